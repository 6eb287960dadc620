//! A core's user table. A stored record overrides the configured user of the same name.
//!
//! `requirepass` is the password of `default`, unless a command or the configuration has set that
//! user's passwords while `requirepass` was the same.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::system::{Bytes, Records, Section, Table};

use super::lines::UserLines;
use super::password::{Hash, Passwords};
use super::record::Record;
use super::user::{DEFAULT, RESCUE, RESCUE_GENERATION, User};

pub const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";

#[derive(Clone)]
pub struct Users {
    configured: BTreeMap<Vec<u8>, Arc<User>>,
    stored: BTreeMap<Bytes, Stored>,
    /// Edits of the configuration that apply here before they are stored.
    previews: BTreeMap<Bytes, Preview>,
    /// The records and the names of the previews from which `stored` was built.
    table: Table,
    previewed: Vec<Bytes>,
    /// With `requirepass` applied.
    default: Arc<User>,
    /// The emergency user. It accepts no password, except at a node where `quoring-ctl rescue` was
    /// run.
    rescue: Arc<User>,
    pub(super) requirepass: Option<Hash>,
    pub(super) requirepass_at_start: Option<Hash>,
    /// The `password_changes` of `default` at the last CONFIG SET of `requirepass`.
    requirepass_set_at: Option<u64>,
}

#[derive(Clone)]
struct Stored {
    record: Bytes,
    user: Option<Arc<User>>,
}

#[derive(Clone)]
struct Preview {
    replaced: Bytes,
    record: Bytes,
}

impl Users {
    pub fn new(configured: &[User], requirepass: Option<&[u8]>, rescue: Option<Hash>) -> Users {
        let mut rescue = User::unlimited(RESCUE, Passwords::OneOf(rescue.into_iter().collect()));
        rescue.generation = RESCUE_GENERATION;
        let mut users = Users {
            configured: configured
                .iter()
                .map(|it| (it.name.clone(), Arc::new(it.clone())))
                .collect(),
            stored: BTreeMap::new(),
            previews: BTreeMap::new(),
            table: Table::default(),
            previewed: Vec::new(),
            default: Arc::new(User::unlimited(DEFAULT, Passwords::Any)),
            rescue: Arc::new(rescue),
            requirepass: requirepass.map(Hash::of),
            requirepass_at_start: requirepass.map(Hash::of),
            requirepass_set_at: None,
        };
        users.rebuild_default_user();
        users
    }

    pub fn default_user(&self) -> &Arc<User> {
        &self.default
    }

    /// Whether a connection needs no login.
    pub fn is_open(&self) -> bool {
        self.default.is_open()
    }

    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        match self.stored.get(name) {
            _ if name == DEFAULT => Some(&self.default),
            Some(stored) => stored.user.as_ref(),
            None => self.configured.get(name),
        }
    }

    /// The user of an earlier login, unless it was deleted since.
    pub fn get_again(&self, name: &[u8], generation: u64) -> Option<&Arc<User>> {
        match generation {
            RESCUE_GENERATION => Some(&self.rescue),
            _ => self.get(name).filter(|user| user.generation == generation),
        }
    }

    /// Sorted by name.
    pub fn all(&self) -> Vec<&Arc<User>> {
        let mut names: Vec<_> =
            self.stored.keys().map(|name| &name[..]).chain(self.unstored_names()).collect();
        names.sort_unstable();
        names.dedup();
        names.into_iter().filter_map(|name| self.get(name)).collect()
    }

    /// Checks a login. The password is hashed even for an unknown user, so that timing does not
    /// reveal which users exist.
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<&Arc<User>> {
        let given = Hash::of(password);
        let mut candidates =
            (name == RESCUE).then_some(&self.rescue).into_iter().chain(self.get(name));
        candidates.find(|user| user.passwords.accept(&given) & user.is_enabled)
    }

    /// Lets edited lines apply from the next [`Users::set_records`] on, each until the record of
    /// its user changes. So a revoked password is refused from the start, also on a full disk.
    pub fn preview(&mut self, lines: &UserLines, records: &Records) {
        let preview = |(name, record): (Bytes, Option<Bytes>)| {
            let replaced = records.get(Section::Users, &name)?.clone();
            Some((name, Preview { replaced, record: record? }))
        };
        self.previews = lines.user_edits(self, records).into_iter().filter_map(preview).collect();
    }

    pub fn end_preview(&mut self) {
        self.previews.clear();
    }

    /// Decodes only the changed records, and does not visit the others.
    pub fn set_records(&mut self, records: &Records) {
        self.previews.retain(|name, it| records.get(Section::Users, name) == Some(&it.replaced));
        let table = records.table(Section::Users);
        let previous = std::mem::replace(&mut self.table, Arc::clone(table));
        let previewed =
            std::mem::replace(&mut self.previewed, self.previews.keys().cloned().collect());
        let changed = table.difference(&previous).chain(previous.difference(table));
        for name in changed.map(|(name, _)| name).chain(&previewed).chain(&self.previewed) {
            match self.previews.get(name).map(|it| &it.record).or(table.get(name)) {
                None => _ = self.stored.remove(name),
                Some(record) if self.stored.get(name).is_some_and(|it| it.record == *record) => {}
                Some(record) => {
                    let user = Record::decode(name, record).user.map(Arc::new);
                    self.stored.insert(name.clone(), Stored { record: record.clone(), user });
                }
            }
        }
        self.rebuild_default_user();
    }

    /// For CONFIG SET: replaces the current passwords of `default`.
    pub fn set_requirepass(&mut self, password: Option<&[u8]>) {
        self.set_cluster_requirepass(
            password.map(Hash::of),
            Some(self.default_record().password_changes),
        );
    }

    /// The cluster's `requirepass`, with [`Users::password_changes`] as of its CONFIG SET.
    pub(crate) fn set_cluster_requirepass(&mut self, hash: Option<Hash>, set_at: Option<u64>) {
        self.requirepass = hash;
        self.requirepass_set_at = set_at;
        self.rebuild_default_user();
    }

    /// Counts the ACL commands that have set passwords of `default`.
    pub fn password_changes(&self, records: &Records) -> u64 {
        let stored = records.get(Section::Users, DEFAULT).map(|record| &record[..]);
        self.record(DEFAULT, stored).password_changes
    }

    /// Users whose stored record differs from the configuration.
    pub fn overruled_names(&self) -> Vec<String> {
        let differs = |user: &&Arc<User>| {
            let stored = self.stored.get(&user.name[..]).map(|stored| stored.user.as_deref());
            stored.is_some_and(|stored| stored.map(User::describe) != Some(user.describe()))
        };
        self.configured
            .values()
            .filter(differs)
            .map(|it| it.name.escape_ascii().to_string())
            .collect()
    }

    /// A warning if `requirepass` is not among the configured passwords of `default`.
    pub fn password_conflict(&self) -> Option<&'static str> {
        let (hash, configured) = (self.requirepass_at_start?, self.configured.get(DEFAULT)?);
        let warning = match self.default.passwords.accept(&hash) {
            true => {
                "requirepass logs in, although the configured user `default` lacks that password. \
                 If it was revoked, remove requirepass from the configuration"
            }
            false => "requirepass is ignored: the user `default` has other passwords",
        };
        (!configured.passwords.accept(&hash)).then_some(warning)
    }

    /// The record for a configured user. Configured passwords of `default` override `requirepass`,
    /// because Redis's CONFIG REWRITE leaves a revoked `requirepass` in the file.
    fn configured_record(&self, user: &User) -> Record {
        let replaces = user.name == DEFAULT && !user.passwords.hashes().is_empty();
        let replaced_requirepass = self.requirepass_at_start.filter(|_| replaces);
        Record { replaced_requirepass, ..Record::of(user.clone()) }
    }

    pub(super) fn is_configured(&self, name: &[u8]) -> bool {
        self.configured.contains_key(name)
    }

    /// Users that exist without a record.
    pub(super) fn unstored_names(&self) -> impl Iterator<Item = &[u8]> {
        self.configured.keys().map(Vec::as_slice).chain([DEFAULT])
    }

    /// Decodes a stored record, or falls back to the configured or default user.
    pub(super) fn record(&self, name: &[u8], bytes: Option<&[u8]>) -> Record {
        match (bytes, self.configured.get(name)) {
            (Some(bytes), _) => Record::decode(name, bytes),
            (None, Some(user)) => self.configured_record(user),
            (None, None) if name == DEFAULT => Record::of(User::unlimited(name, Passwords::Any)),
            (None, None) => Record::default(),
        }
    }

    /// Builds the user `default` from its record and this node's `requirepass`.
    pub(super) fn apply_requirepass(&self, record: &Record) -> User {
        let mut user =
            record.user.clone().unwrap_or_else(|| User::new(DEFAULT, Default::default()));
        let is_newer = self.requirepass_set_at == Some(record.password_changes);
        match self.requirepass {
            _ if !user.method.takes_password() => {}
            Some(hash) if is_newer || record.replaced_requirepass != Some(hash) => {
                user.passwords = Passwords::OneOf(vec![hash]);
            }
            None if is_newer => user.passwords = Passwords::Any,
            _ => {}
        }
        user
    }

    fn default_record(&self) -> Record {
        self.record(DEFAULT, self.stored.get(DEFAULT).map(|stored| &stored.record[..]))
    }

    fn rebuild_default_user(&mut self) {
        let user = self.apply_requirepass(&self.default_record());
        if user != *self.default {
            self.default = Arc::new(user);
        }
    }
}
