//! Cluster-wide settings: their replicated record, and the pure rules that change it (ADR 60). Each
//! node submits a [`Report`] of its configuration. A value comes from CONFIG SET (an [`Order`]), or
//! from the configuration files of the voters.
//!
//! `node` has one node's side: the values that it reports, and those that it applies. A standalone
//! server follows the same rules as the only voter. `password` passes the password on to copies.

pub mod node;
pub mod password;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use engine::tier::Mode;
use faults::Fault;
use serde::{Deserialize, Serialize};

use super::Config;
use super::archive::parse_duration;
use super::settings::{self, ARCHIVE_WINDOW, DATABASES, ENCRYPTION_REQUIRED, PASSWORD};

/// The name of the record in its section of the system keyspace.
pub const RECORD: &[u8] = b"settings";

pub const ARCHIVE: &str = "archive";
pub const MAXMEMORY: &str = "maxmemory";
pub const TIERING: &str = "tiering";
const OFF: &str = "no";
/// These return to their default only by a command, since that opens a server or ends a backup.
const PROTECTIONS: [&str; 3] = [PASSWORD, ARCHIVE, ENCRYPTION_REQUIRED];
/// S3 connection settings. A node configured with the cluster's archive keeps its own.
pub const ARCHIVE_CONNECTION: [&str; 6] = [
    "archive-endpoint",
    "archive-region",
    "archive-path-style",
    "archive-checksum",
    "archive-sse",
    "archive-sse-kms-key-id",
];

/// Values by name. The value of a password is its hash.
pub type Values = BTreeMap<String, String>;

static DEFAULTS: LazyLock<BTreeMap<&str, String>> = LazyLock::new(|| {
    let config = Config::default();
    settings::cluster_rows().map(|row| (row.name, row.shared_value(&config))).collect()
});

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterSettings {
    /// The id of the data. A restored directory has another one, and ignores the record.
    owner: String,
    /// All voters have reported once. From then on a setting without an entry has its default.
    is_complete: bool,
    entries: BTreeMap<String, Entry>,
    /// The `password_changes` of the user `default` at the last CONFIG SET of `requirepass`.
    password_changes: Option<u64>,
    pub nodes: BTreeMap<u64, Report>,
    /// The hash that this copy has last seen as its source's password.
    #[serde(skip_serializing_if = "Option::is_none")]
    source_password: Option<String>,
    /// Present if a standalone server has written the record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standalone: Option<Standalone>,
    /// The settings that a voter's file has changed since the last `reconcile`.
    #[serde(skip)]
    edited: BTreeSet<&'static str>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    value: String,
    /// The value comes from CONFIG SET.
    is_ordered: bool,
    /// What the nodes' files contained when `value` was chosen. These are not new edits, so they do
    /// not replace `value` even if all files agree.
    known: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standalone {
    /// Tells the directory from its copies, which must not inherit its archive.
    copy_id: String,
    /// CONFIG SET has raised the configured `durability` to `sync`.
    is_synced: bool,
}

/// A node's own configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// From the node's file, flags and environment, without defaults.
    #[serde(skip_serializing_if = "Values::is_empty")]
    file: Values,
    /// From a CONFIG SET before the cluster had a value.
    #[serde(skip_serializing_if = "Values::is_empty")]
    changed: Values,
    /// The node's `local-settings`.
    #[serde(skip_serializing_if = "Values::is_empty")]
    pub local: Values,
    /// Cluster settings that the node cannot honour.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unmet: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    pub zone: String,
    pub encrypts: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_tiering: bool,
    /// The node's `maxmemory`, if its data would exceed that without tiering.
    #[serde(skip_serializing_if = "Option::is_none")]
    exceeded_limit: Option<u64>,
    /// The node has joined with another password than the cluster's, and its file is unedited.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_foreign_password: bool,
    /// The id of the node's last `Order`, so that a resent one is applied once.
    pub order: u64,
}

/// New values from CONFIG SET, or `None` from CONFIG RESET.
pub type Order = BTreeMap<String, Option<String>>;

/// The state of the cluster that the rules depend on.
pub struct Electorate {
    /// The leader comes first.
    pub voters: Vec<u64>,
    /// The cluster was upgraded from a version with per-node settings only, so its data may exceed
    /// some nodes' limits.
    pub is_upgraded: bool,
}

impl ClusterSettings {
    /// Empty unless the record belongs to this owner.
    pub fn decode(record: Option<&[u8]>, owner: u128) -> ClusterSettings {
        let owner = format!("{owner:x}");
        let stored = record.and_then(|it| serde_json::from_slice::<ClusterSettings>(it).ok());
        stored.filter(|it| it.owner == owner).unwrap_or(Self { owner, ..Self::default() })
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("its maps have texts or numbers as keys")
    }

    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Whether a node has tiering, so that the data may exceed `maxmemory`.
    pub fn has_tiering(&self) -> bool {
        self.nodes.values().any(|report| report.has_tiering)
    }

    /// The most databases that CONFIG SET or any node's file asks for. More of them harm nobody,
    /// so no agreement is needed.
    pub fn wanted_databases(&self) -> usize {
        let files = self.nodes.values().map(|report| report.file_value(DATABASES));
        files.chain(self.value(DATABASES)).filter_map(|it| it.parse().ok()).max().unwrap_or(0)
    }

    /// `None` until the cluster has chosen a value.
    pub fn value(&self, name: &str) -> Option<&str> {
        let default = || DEFAULTS.get(name).filter(|_| self.is_complete);
        self.entries.get(name).map(|entry| &entry.value).or_else(default).map(String::as_str)
    }

    /// The name, old value and new value of each setting that differs from `before`.
    pub fn changes_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = [&'a str; 3]> {
        let values = |name: &&'static str| {
            // CONFIG SET can precede a new cluster's choice of initial values.
            let unset = self.entries.get(*name).filter(|it| it.is_ordered).map(|_| "");
            Some([*name, before.value(name).or(unset)?, self.value(name)?])
        };
        DEFAULTS.keys().filter_map(values).filter(|[_, old, new]| old != new)
    }

    /// The values that come from CONFIG SET, and so are in no configuration file.
    pub fn config_set_values(&self) -> impl Iterator<Item = (&str, &str)> {
        let set_entries = self.entries.iter().filter(|(_, entry)| entry.is_ordered);
        set_entries.map(|(name, entry)| (name.as_str(), entry.value.as_str()))
    }

    /// Settings whose value in a node's file is neither in effect nor replaced by CONFIG SET.
    pub fn drift(&self, report: &Report) -> Vec<&'static str> {
        let drifts = |name: &&str| {
            self.value(name).is_some_and(|value| value != report.file_value(name))
                && !self.overrides_file_value(name, report.file_value(name))
                && !report.local.contains_key(*name)
                && !ARCHIVE_CONNECTION.contains(name)
                && ![DATABASES, TIERING].contains(name)
        };
        DEFAULTS.keys().copied().filter(drifts).collect()
    }

    /// Stores a node's report, and applies its CONFIG SET or RESET unless that is a duplicate.
    pub fn submit(
        &mut self,
        (node, report): (u64, Report),
        request: &Order,
        electorate: &Electorate,
        password_changes: u64,
    ) {
        let last_id = self.nodes.get(&node).map_or(0, |before| before.order);
        let id = if request.is_empty() { last_id } else { report.order };
        // An outvoted value becomes eligible again once a file changes to it.
        for (name, entry) in self.entries.iter_mut().filter(|(_, entry)| !entry.is_ordered) {
            let value = report.file_value(name);
            if self.nodes.get(&node).is_some_and(|before| before.file_value(name) != value) {
                entry.known.retain(|known| known != value || *known == entry.value);
            }
        }
        if let Some(before) = self.nodes.get(&node).filter(|_| electorate.voters.contains(&node)) {
            let differs = |name: &str| before.file_value(name) != report.file_value(name);
            let is_edited = |name: &&str| {
                differs(name) || differs(ARCHIVE) && ARCHIVE_CONNECTION.contains(name)
            };
            self.edited.extend(DEFAULTS.keys().copied().filter(is_edited));
        }
        let has_foreign_password = self.is_foreign_password(node, report.file_value(PASSWORD));
        self.nodes.insert(node, Report { order: id, has_foreign_password, ..report });
        for (name, value) in request.iter().filter(|_| id != last_id) {
            let mut known = self.file_values(name);
            // A file that was edited since its node's start may have any of the replaced passwords.
            if let Some(old) = self.entries.get(name).filter(|_| name == PASSWORD) {
                known.extend(old.known.iter().take(password::REPLACED_MAX).cloned());
                known.insert(old.value.clone());
                known.retain(|hash| Some(hash) != value.as_ref());
                known.extend(self.file_values(name));
            }
            let entry = match value.clone() {
                Some(value) => Entry { value, is_ordered: true, known },
                None => self.choose(name, electorate),
            };
            if name == TIERING && entry.value == OFF {
                self.nodes.values_mut().for_each(|report| report.has_tiering = false);
            }
            if name == PASSWORD {
                self.password_changes = value.as_ref().map(|_| password_changes);
            }
            self.entries.insert(name.clone(), entry);
        }
    }

    /// Forgets nodes that have left. The file of a sole survivor does not become the cluster's.
    pub fn retain_nodes(&mut self, is_member: impl Fn(u64) -> bool) {
        let count = self.nodes.len();
        self.nodes.retain(|node, _| is_member(*node));
        if count > 1 && self.nodes.len() == 1 {
            for name in DEFAULTS.keys() {
                let Some(mut entry) = self.entry(name) else { continue };
                entry.known.extend(self.file_values(name));
                self.entries.insert((*name).into(), entry);
            }
        }
    }

    /// Chooses the initial values, and adopts new values on which all voters' files agree.
    ///
    /// Files that name nothing also agree once the only node with a value is replaced or removed.
    /// So a setting returns to its default only if an edit completes that agreement, and only if no
    /// protection is lost.
    pub fn reconcile(&mut self, electorate: &Electorate) {
        let edited = std::mem::take(&mut self.edited);
        if !electorate.voters.iter().all(|node| self.nodes.contains_key(node)) {
            return;
        }
        // In the order of the names, so `archive` is settled before its connection settings.
        for (&name, default) in DEFAULTS.iter() {
            let mut entry = self.entry(name).unwrap_or_else(|| self.choose(name, electorate));
            if !self.is_complete {
                entry.known = self.file_values(name);
            }
            if name == TIERING
                && entry.value == OFF
                && let Some(value) = self.requested_tiering(electorate)
            {
                entry = Entry { value, is_ordered: false, known: self.file_values(name) };
            }
            if let Some(agreed) = self.agreed_value(name, electorate) {
                let is_by_membership = agreed == *default
                    && !edited.contains(name)
                    && !Fault::MembershipResetsSettings.is_injected();
                let is_protected = agreed == *default
                    && is_protection(name, &entry.value)
                    && !Fault::MembershipResetsSettings.is_injected();
                let is_kept = entry.known.contains(&agreed) || is_by_membership;
                if entry.value != agreed && (is_protected || is_kept && entry.revokes(name)) {
                    // A flag that is forgotten and then returns is no edit.
                    entry.known.insert(agreed);
                } else if entry.value != agreed && is_kept {
                    entry.known = [agreed].into();
                } else {
                    self.password_changes.take_if(|_| name == PASSWORD && entry.value != agreed);
                    entry = Entry::agreed(&agreed);
                }
            }
            match entry == Entry::agreed(default) {
                true => self.entries.remove(name),
                false => self.entries.insert(name.into(), entry),
            };
        }
        self.is_complete = true;
    }

    /// The location of the archive and its connection settings, if there is one.
    pub fn archive(&self) -> Option<Values> {
        self.value(ARCHIVE).filter(|location| !location.is_empty())?;
        // Omit the upload settings: a joining node only reads the archive, and an older version
        // rejects unknown names.
        let names = ARCHIVE_CONNECTION
            .into_iter()
            .filter(|name| !name.starts_with("archive-sse"))
            .chain([ARCHIVE]);
        names.map(|name| Some((name.into(), self.value(name)?.into()))).collect()
    }

    fn entry(&self, name: &str) -> Option<Entry> {
        self.entries.get(name).cloned().or_else(|| self.value(name).map(Entry::agreed))
    }

    fn overrides_file_value(&self, name: &str, file_value: &str) -> bool {
        self.entries.get(name).is_some_and(|it| it.is_ordered && it.known.contains(file_value))
    }

    /// Whether the password in a node's file came with the node, and so is no edit at a member. It
    /// may be one that the cluster has revoked.
    fn is_foreign_password(&self, node: u64, hash: &str) -> bool {
        let is_unedited = |it: &Report| it.has_foreign_password && it.file_value(PASSWORD) == hash;
        self.is_complete
            && !hash.is_empty()
            && self.value(PASSWORD).is_some_and(|shared| !shared.is_empty() && shared != hash)
            && self.nodes.get(&node).is_none_or(is_unedited)
    }

    fn file_values(&self, name: &str) -> BTreeSet<String> {
        self.nodes.values().map(|report| report.file_value(name).into()).collect()
    }

    /// The reports that vote on a setting.
    fn voting_reports(&self, name: &str, electorate: &Electorate) -> Vec<&Report> {
        let can_vote = |report: &&Report| match ARCHIVE_CONNECTION.contains(&name) {
            true => report.file_value(ARCHIVE) == self.value(ARCHIVE).unwrap_or_default(),
            false => !report.local.contains_key(name),
        };
        let is_foreign = |report: &Report| {
            name == PASSWORD
                && report.has_foreign_password
                && self.value(name) != Some(report.file_value(name))
        };
        let reports = electorate.voters.iter().filter_map(|node| self.nodes.get(node));
        reports.filter(|report| can_vote(report) && !is_foreign(report)).collect()
    }

    /// One voter suffices to turn tiering on, since a leader without it would evict keys.
    fn requested_tiering(&self, electorate: &Electorate) -> Option<String> {
        self.voting_reports(TIERING, electorate).into_iter().find_map(|report| {
            let changed = report.changed.get(TIERING).map(String::as_str).filter(|it| *it != OFF);
            changed.or(self.tiering_of_file(&report.file)).map(Into::into)
        })
    }

    /// The mode that a file turns on, unless CONFIG SET has replaced it.
    fn tiering_of_file<'a>(&self, file: &'a Values) -> Option<&'a str> {
        file.get(TIERING).map(String::as_str).filter(|it| !self.overrides_file_value(TIERING, it))
    }

    fn agreed_value(&self, name: &str, electorate: &Electorate) -> Option<String> {
        let reports = self.voting_reports(name, electorate);
        let first = reports.first()?.file_value(name);
        reports.iter().all(|report| report.file_value(name) == first).then(|| first.into())
    }

    /// Picks the most common value; the leader breaks ties. A value that preserves data takes
    /// precedence, as does an earlier CONFIG SET.
    fn choose(&self, name: &str, electorate: &Electorate) -> Entry {
        let reports = self.voting_reports(name, electorate);
        let values = reports.iter().map(|report| match report.changed.get(name) {
            Some(changed) => (changed.as_str(), true),
            None => (report.file_value(name), false),
        });
        let is_upgrade = electorate.is_upgraded && !self.is_complete;
        let safety = |value: &str| match name {
            ARCHIVE => u64::from(!value.is_empty()),
            ARCHIVE_WINDOW => parse_duration(value).unwrap_or(0),
            MAXMEMORY if is_upgrade => value.parse().unwrap_or(0_u64).wrapping_sub(1),
            "maxmemory-policy" if is_upgrade => u64::from(
                value == "noeviction" && values.clone().next().is_some_and(|it| it.0 == value),
            ),
            _ => 0,
        };
        let rank = |(value, is_ordered): &(&str, bool)| {
            let votes = values.clone().filter(|other| other.0 == *value).count();
            let protects =
                [PASSWORD, ENCRYPTION_REQUIRED].contains(&name) && *value != default_of(name);
            (safety(value), *is_ordered, votes, protects)
        };
        let (value, is_ordered) =
            values.clone().rev().max_by_key(rank).unwrap_or((default_of(name), false));
        Entry { value: value.into(), is_ordered, known: self.file_values(name) }
    }
}

impl Entry {
    /// Whether `known` has passwords that a command has replaced.
    fn revokes(&self, name: &str) -> bool {
        name == PASSWORD && self.is_ordered
    }

    fn agreed(value: &str) -> Entry {
        Entry { value: value.into(), is_ordered: false, known: [value.into()].into() }
    }
}

impl Report {
    pub fn file_value(&self, name: &str) -> &str {
        value_or_default(&self.file, name)
    }

    /// Keeps tiering on in the cluster while the data, with `used_bytes` in memory, needs it.
    pub fn note_memory(&mut self, config: &Config, used_bytes: u64) {
        let total_bytes = used_bytes + config.tiering.usage().cold_bytes;
        if config.tiering.mode != Mode::No && (1..total_bytes).contains(&config.maxmemory_bytes) {
            self.has_tiering = true;
            self.exceeded_limit = Some(config.maxmemory_bytes);
        }
    }
}

/// Whether a return from this value to the default would open the server, or delete backups.
pub fn is_protection(name: &str, value: &str) -> bool {
    match name {
        ARCHIVE_WINDOW => parse_duration(value).ok() > parse_duration(default_of(name)).ok(),
        _ => PROTECTIONS.contains(&name) && value != default_of(name),
    }
}

/// A value for display, with passwords hidden.
pub fn display_value<'a>(name: &str, value: &'a str) -> &'a str {
    if name == PASSWORD && !value.is_empty() { "(hidden)" } else { value }
}

fn value_or_default<'a>(values: &'a Values, name: &str) -> &'a str {
    values.get(name).map_or(default_of(name), String::as_str)
}

fn default_of(name: &str) -> &'static str {
    DEFAULTS.get(name).map_or("", String::as_str)
}
