//! The record by which `requirepass` reaches restored copies and standbys (ADR 115). They have
//! settings of their own, but must not be easier to enter than their source.

use engine::system::{Edit, Records, Section};
use serde::{Deserialize, Serialize};

pub use archive::standby::role::PASSWORD_RECORD;

use super::{ClusterSettings, Entry, PASSWORD, RECORD};
use crate::acl::password::Hash;
use crate::acl::table::Users;

/// A copy that is configured with an even older password takes it for its own.
pub(super) const REPLACED_MAX: usize = 64;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct SourcePassword {
    owner: String,
    /// Empty if the password was removed.
    hash: String,
    /// As in [`ClusterSettings`].
    password_changes: Option<u64>,
    /// The hashes of earlier passwords, the newest last.
    replaced: Vec<String>,
}

impl SourcePassword {
    fn edit(&self) -> Edit {
        let json = serde_json::to_vec(self).expect("it has no map");
        (PASSWORD_RECORD.into(), Some(json.into()))
    }

    /// A cluster before version 12 has the password only among its settings.
    fn of(records: &Records) -> Option<SourcePassword> {
        if let Some(record) = records.get(Section::Settings, PASSWORD_RECORD) {
            return serde_json::from_slice(record).ok();
        }
        let record = records.get(Section::Settings, RECORD)?;
        serde_json::from_slice::<ClusterSettings>(record).ok()?.source_password(None)
    }
}

/// The hash of the password that the data requires, if any.
pub fn hash_of(records: &Records) -> Option<String> {
    SourcePassword::of(records).map(|source| source.hash).filter(|hash| !hash.is_empty())
}

/// The hashes with which `default` logs in to this data. `None` if it needs no password.
pub fn default_hashes(records: &Records) -> Option<Vec<Hash>> {
    let source = SourcePassword::of(records).unwrap_or_default();
    let mut users = Users::new(&[], None, None);
    users.set_records(records);
    users.set_cluster_requirepass(Hash::parse(source.hash.as_bytes()), source.password_changes);
    let user = users.default_user();
    let hashes = if user.is_enabled { user.passwords.hashes() } else { &[] };
    (!user.is_open()).then(|| hashes.into())
}

/// The edit that gives a copy the password of these records.
pub fn edit_for_copy(records: &Records) -> Option<Edit> {
    SourcePassword::of(records).map(|source| source.edit())
}

impl ClusterSettings {
    /// Follows the password of the data's source, unless this copy was given one of its own. A
    /// password that the source has replaced does not count as such.
    pub fn inherit_password(&mut self, records: &Records) {
        let source = SourcePassword::of(records).filter(|source| source.owner != self.owner);
        let Some(source) = source else { return };
        let own = self.value(PASSWORD).unwrap_or_default().to_owned();
        let last_seen = self.source_password.replace(source.hash.clone());
        let follows =
            own.is_empty() || last_seen.as_ref() == Some(&own) || source.replaced.contains(&own);
        if last_seen.as_ref() == Some(&source.hash) || !follows && own != source.hash {
            return;
        }
        self.password_changes = source.password_changes;
        if own != source.hash {
            let known = self.file_values(PASSWORD);
            let entry = Entry { value: source.hash, is_ordered: true, known };
            self.entries.insert(PASSWORD.into(), entry);
        }
    }

    /// The record that a primary keeps for its copies. `None` if it has never had a password.
    pub fn password_edit(&self, records: &Records) -> Option<Edit> {
        self.source_password(SourcePassword::of(records)).map(|source| source.edit())
    }

    fn source_password(&self, before: Option<SourcePassword>) -> Option<SourcePassword> {
        let hash = self.value(PASSWORD).filter(|hash| !hash.is_empty() || before.is_some())?;
        let SourcePassword { hash: previous, mut replaced, .. } = before.unwrap_or_default();
        let in_files = self.entries.get(PASSWORD).filter(|entry| entry.is_ordered);
        for old in in_files.into_iter().flat_map(|entry| &entry.known).chain([&previous]) {
            if !replaced.contains(old) {
                replaced.push(old.clone());
            }
        }
        replaced.retain(|old| !old.is_empty() && old != hash);
        replaced.drain(..replaced.len().saturating_sub(REPLACED_MAX));
        let (owner, password_changes) = (self.owner.clone(), self.password_changes);
        Some(SourcePassword { owner, hash: hash.into(), password_changes, replaced })
    }
}
