//! Turns edits of a node's configured users into changes of the stored users (ADR 114).
//!
//! The system keyspace remembers a digest of each line, for every node and for the database. A line
//! applies if it differs from both. So an unchanged file undoes no command, and an edit that
//! reaches the nodes one by one applies once.

use std::collections::{BTreeMap, BTreeSet};

use engine::system::{Edit, Records, Section};
use serde::{Deserialize, Serialize};

use super::password::Hash;
use super::record::Record;
use super::table::Users;
use super::user::{DEFAULT, User};

/// The record of the lines that were applied last. That of a node adds a colon and its id.
const RECORD: &str = "user-lines";

/// The users in one node's configuration.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct UserLines {
    node: u64,
    digests: Digests,
    /// The rules by name. Empty if ACL SAVE or ACL LOAD has made file and users equal.
    rules: BTreeMap<String, String>,
    is_edit: bool,
}

/// A record that remembers lines.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Digests {
    /// The id of the data. The nodes of a restored copy have other files.
    owner: String,
    /// The start of the node that has sent the lines.
    start: u64,
    /// The lines come from an `aclfile`.
    #[serde(default)]
    has_file: bool,
    lines: BTreeMap<String, String>,
}

fn digest(rules: &str) -> String {
    Hash::of(rules.as_bytes()).to_string()[..16].to_owned()
}

impl UserLines {
    /// The lines that a node has read at its start with this number.
    pub fn new(users: &[User], public_id: u128, node: u64, start: u64) -> UserLines {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let rules: BTreeMap<_, _> =
            users.iter().map(|user| (text(&user.name), text(&user.describe()))).collect();
        let lines = rules.iter().map(|(name, rules)| (name.clone(), digest(rules))).collect();
        let owner = format!("{public_id:x}");
        let digests = Digests { owner, start, has_file: false, lines };
        UserLines { node, digests, rules, is_edit: true }
    }

    pub fn with_file(mut self, has_file: bool) -> UserLines {
        self.digests.has_file = has_file;
        self
    }

    /// Whether the node had an `aclfile`, and now has no users at all. That is no edit of a line.
    pub fn lack_their_file(&self, records: &Records) -> bool {
        self.is_empty()
            && !self.digests.has_file
            && self.previous(records).is_some_and(|it| it.has_file)
    }

    /// Marks lines that ACL SAVE has written or ACL LOAD has applied. They change no user.
    pub fn already_applied(self) -> UserLines {
        UserLines { rules: BTreeMap::new(), is_edit: false, ..self }
    }

    pub fn is_empty(&self) -> bool {
        self.digests.lines.is_empty()
    }

    /// Whether the records have no lines of this node.
    pub fn are_first(&self, records: &Records) -> bool {
        self.previous(records).is_none()
    }

    /// Whether the records have these lines, or later ones of the same node.
    pub fn are_recorded(&self, records: &Records) -> bool {
        let is_same = |it: Digests| {
            it.lines == self.digests.lines && it.has_file == self.digests.has_file
                || self.is_edit && it.start == self.digests.start
        };
        self.previous(records).is_some_and(is_same) || self.lack_their_file(records)
    }

    /// The changes of users. A node's first lines only create users, since they may be outdated.
    pub fn user_edits(&self, users: &Users, records: &Records) -> Vec<Edit> {
        let (edited, applied) = (self.edited_names(records), self.applied(records));
        let stored = |name: &str| records.get(Section::Users, name.as_bytes());
        let mut edits = Vec::new();
        for (name, rules) in &self.rules {
            let is_edited =
                edited.contains(name) && applied.lines.get(name) != self.digests.lines.get(name);
            if !is_edited && stored(name).is_some() {
                continue;
            }
            let (before, name) = (stored(name), name.as_bytes());
            let mut record = before.map(|it| Record::decode(name, it)).unwrap_or_default();
            let user = Record::decode(name, format!("0 0 - {rules}").as_bytes()).user;
            if name == DEFAULT {
                let has_passwords = user.iter().any(|it| !it.passwords.hashes().is_empty());
                let replaced =
                    if is_edited { users.requirepass } else { users.requirepass_at_start };
                record.replaced_requirepass = replaced.filter(|_| has_passwords);
                record.password_changes += u64::from(is_edited);
            }
            edits.push(Record { user, ..record }.edit(name));
        }
        // Without its line, `default` would be open to everybody. So it stays as it is.
        let is_removed = |name: &&String| {
            self.is_edit
                && !self.rules.contains_key(*name)
                && applied.lines.contains_key(*name)
                && name.as_bytes() != DEFAULT
        };
        let deleted = Record { generation: records.revision() + 1, ..Record::default() };
        edits.extend(edited.iter().filter(is_removed).map(|name| deleted.edit(name.as_bytes())));
        edits
    }

    /// The records of the settings section that remember these lines.
    pub fn digest_edits(&self, records: &Records) -> Vec<Edit> {
        let (own, mut applied) = (&self.digests.lines, self.applied(records));
        for name in self.edited_names(records) {
            let stored = records.get(Section::Users, name.as_bytes());
            let user = stored.and_then(|it| Record::decode(name.as_bytes(), it).user);
            let present = user.map(|it| digest(&String::from_utf8_lossy(&it.describe())));
            match own.get(&name) {
                Some(digest) => applied.lines.insert(name, digest.clone()),
                // A command has overridden the removed line, which must not apply if it returns.
                None if applied.lines.get(&name) != present.as_ref() => None,
                None => applied.lines.remove(&name),
            };
        }
        if !self.is_edit {
            applied.lines.clone_from(own);
        } else if self.are_first(records) {
            applied.lines = own.clone().into_iter().chain(applied.lines).collect();
        }
        vec![applied.edit(RECORD), self.digests.edit(&format!("{RECORD}:{}", self.node))]
    }

    /// The users whose line was added, changed or removed since this node's previous lines.
    fn edited_names(&self, records: &Records) -> BTreeSet<String> {
        let previous = self.previous(records).filter(|_| !self.lack_their_file(records));
        let Some(Digests { lines: before, .. }) = previous else { return [].into() };
        let own = &self.digests.lines;
        let names = own.keys().chain(before.keys());
        names.filter(|name| own.get(*name) != before.get(*name)).cloned().collect()
    }

    fn previous(&self, records: &Records) -> Option<Digests> {
        self.read(records, &format!("{RECORD}:{}", self.node))
    }

    fn applied(&self, records: &Records) -> Digests {
        let empty = || Digests { owner: self.digests.owner.clone(), ..Digests::default() };
        self.read(records, RECORD).unwrap_or_else(empty)
    }

    fn read(&self, records: &Records, name: &str) -> Option<Digests> {
        let record = records.get(Section::Settings, name.as_bytes())?;
        serde_json::from_slice(record).ok().filter(|it: &Digests| it.owner == self.digests.owner)
    }
}

/// Removes the records of the nodes that have left.
pub fn forget_nodes(records: &Records, is_member: impl Fn(u64) -> bool) -> Vec<Edit> {
    let node_of = |name: &[u8]| {
        str::from_utf8(name).ok()?.strip_prefix(RECORD)?.strip_prefix(':')?.parse::<u64>().ok()
    };
    let names = records.table(Section::Settings).keys();
    let gone = names.filter(|name| node_of(name).is_some_and(|node| !is_member(node)));
    gone.map(|name| (name.clone(), None)).collect()
}

impl Digests {
    fn edit(&self, name: &str) -> Edit {
        let json = serde_json::to_vec(self).expect("its map has texts as keys");
        (name.as_bytes().into(), Some(json.into()))
    }
}
