//! Turns edits of a node's configured users into changes of the stored users (ADR 114).
//!
//! Each user is one line of the configuration. The system keyspace keeps a digest of each line,
//! both as each node last reported it and as it was last applied. A line is applied only if it
//! differs from both digests. So an unchanged file never undoes an ACL command, and an edit that
//! reaches the nodes one by one is applied once. A digest has three parts, and only the edited
//! parts are applied. So adding a right does not restore a password that a command has replaced.

use std::collections::{BTreeMap, BTreeSet};

use engine::system::{Edit, Records, Section};
use serde::{Deserialize, Serialize};

use super::password::Hash;
use super::record::Record;
use super::table::Users;
use super::user::{DEFAULT, User};

/// The name of the record of the last applied lines. A node's record appends a colon and its id.
const RECORD: &str = "user-lines";

/// The users in one node's configuration.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct UserLines {
    node: u64,
    digests: Digests,
    /// The rules by name.
    rules: BTreeMap<String, String>,
    /// False if ACL SAVE or ACL LOAD has already made the file match the stored users.
    is_edit: bool,
}

/// The stored digests of a set of lines.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Digests {
    /// The id of the database. A restored copy has other files, and so ignores these digests.
    owner: String,
    /// Identifies the run of the node that sent the lines.
    start: u64,
    /// Whether the lines come from an `aclfile`.
    #[serde(default)]
    has_file: bool,
    lines: BTreeMap<String, Digest>,
}

/// A hash of each part of a user: `on` or `off`, the ways to log in, and the rights.
type Digest = [String; 3];

fn digest(user: &User) -> Digest {
    let blank = User::new(&user.name, Default::default());
    [[true, false, false], [false, true, false], [false, false, true]].map(|parts| {
        let part = with_parts(blank.clone(), user, parts);
        Hash::of(&part.describe()).to_string()[..16].to_owned()
    })
}

/// Replaces the selected parts of `user`, in the order of a [`Digest`].
fn with_parts(user: User, source: &User, [state, login, rights]: [bool; 3]) -> User {
    let mut merged = if rights { source.clone() } else { user.clone() };
    merged.is_enabled = if state { source.is_enabled } else { user.is_enabled };
    let login = if login { source } else { &user };
    merged.method = login.method.clone();
    merged.passwords = login.passwords.clone();
    merged
}

/// The parts in which a line differs from an earlier one. All differ if there is none.
fn differing_parts(line: &Digest, earlier: Option<&Digest>) -> [bool; 3] {
    std::array::from_fn(|part| earlier.is_none_or(|earlier| earlier[part] != line[part]))
}

impl UserLines {
    /// The lines that a node read at startup. `start` identifies that run of the node.
    pub fn new(users: &[User], public_id: u128, node: u64, start: u64) -> UserLines {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let rules: BTreeMap<_, _> =
            users.iter().map(|user| (text(&user.name), text(&user.describe()))).collect();
        let lines = users.iter().map(|user| (text(&user.name), digest(user))).collect();
        let owner = format!("{public_id:x}");
        let digests = Digests { owner, start, has_file: false, lines };
        UserLines { node, digests, rules, is_edit: true }
    }

    pub fn with_file(mut self, has_file: bool) -> UserLines {
        self.digests.has_file = has_file;
        self
    }

    /// Whether the node had an `aclfile` and now has no users at all. No user is removed then.
    pub fn lack_their_file(&self, records: &Records) -> bool {
        self.is_empty()
            && !self.digests.has_file
            && self.previous(records).is_some_and(|it| it.has_file)
    }

    /// Marks lines that ACL SAVE has written or ACL LOAD has applied. Such lines change no stored
    /// user, and only add the users that have no record yet.
    pub fn already_applied(self) -> UserLines {
        UserLines { is_edit: false, ..self }
    }

    pub fn is_empty(&self) -> bool {
        self.digests.lines.is_empty()
    }

    pub fn node(&self) -> u64 {
        self.node
    }

    pub fn has_user(&self, name: &str) -> bool {
        self.digests.lines.contains_key(name)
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

    /// The edits to stored users. A node's first lines may be outdated, so they only create users.
    pub fn user_edits(&self, users: &Users, records: &Records) -> Vec<Edit> {
        let (edited, applied) = (self.edited_names(records), self.applied(records));
        let stored = |name: &str| records.get(Section::Users, name.as_bytes());
        let mut edits = Vec::new();
        let previous = self.previous(records).unwrap_or_default();
        for ((name, rules), line) in self.rules.iter().zip(self.digests.lines.values()) {
            let is_new_here = differing_parts(line, previous.lines.get(name));
            let is_new_anywhere = differing_parts(line, applied.lines.get(name));
            let parts: [bool; 3] = std::array::from_fn(|part| {
                self.is_edit && edited.contains(name) && is_new_here[part] && is_new_anywhere[part]
            });
            let [_, edits_login, _] = parts;
            let (before, name) = (stored(name), name.as_bytes());
            let mut record = before.map(|it| Record::decode(name, it)).unwrap_or_default();
            let Some(line) = Record::decode(name, format!("0 0 - {rules}").as_bytes()).user else {
                continue;
            };
            let user = match record.user.take() {
                Some(user) if parts.contains(&true) => with_parts(user, &line, parts),
                // A user that a command has deleted is recreated only if the login was edited.
                None if before.is_none() || edits_login => line,
                _ => continue,
            };
            if name == DEFAULT && (before.is_none() || edits_login) {
                let is_of_start = self.is_edit && !edits_login;
                let replaced =
                    if is_of_start { users.requirepass_at_start } else { users.requirepass };
                record.replaced_requirepass =
                    replaced.filter(|_| !user.passwords.hashes().is_empty());
                record.password_changes += u64::from(edits_login);
            }
            edits.push(Record { user: Some(user), ..record }.edit(name));
        }
        // Removing the line of `default` would open it to everybody, so it stays unchanged.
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

    /// The edits that store the digests of these lines in the settings section.
    pub fn digest_edits(&self, records: &Records) -> Vec<Edit> {
        let (own, mut applied) = (&self.digests.lines, self.applied(records));
        let previous = self.previous(records).unwrap_or_default();
        for name in self.edited_names(records) {
            let stored = records.get(Section::Users, name.as_bytes());
            let user = stored.and_then(|it| Record::decode(name.as_bytes(), it).user);
            let present = user.as_ref().map(digest);
            match own.get(&name) {
                Some(line) => {
                    let is_edited = differing_parts(line, previous.lines.get(&name));
                    let kept = applied.lines.get(&name).unwrap_or(line);
                    let merged = std::array::from_fn(|part| {
                        if is_edited[part] { line[part].clone() } else { kept[part].clone() }
                    });
                    applied.lines.insert(name, merged)
                }
                // A command has overridden the removed line. Keep the digest, so that restoring the
                // line does not undo the command.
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
