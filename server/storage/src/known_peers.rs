//! The known peers, stored in `node.toml` and shared by all cores. The first core to reach a new
//! peer records it durably before exchanging messages.
//!
//! Each peer's directory id and latest start are kept, to detect a replaced or stale data
//! directory.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use base::directory::identity::{Identity, random};
use base::machine::founding::{Founding, FoundingError};
use base::machine::known_peers::{Announced, KeysChange, KnownPeer, KnownPeers};
use base::machine::online_split::SplitHistory;
use base::machine::split::SplitPlan;
use replication::link::hello::DirectoryId;
use replication::link::proof::Keys;
use replication::link::start::{KnownStart, StartId};

use super::marker::Marker;

pub struct PersistedPeers {
    directory: PathBuf,
    /// It identifies the directory that this process has opened.
    log_inode: Option<u64>,
    identity: Mutex<Identity>,
    announced: Announced,
    /// The process's memory use: an upper bound on its data's size on disk.
    pub memory_bytes: fn() -> u64,
    /// The membership marker, written once the node needs one.
    pub marker: Option<Marker>,
}

impl PersistedPeers {
    /// `identity` must match the directory's `node.toml`.
    pub fn new(directory: PathBuf, identity: Identity) -> PersistedPeers {
        PersistedPeers {
            log_inode: log_inode(&directory),
            directory,
            identity: Mutex::new(identity),
            announced: Announced::default(),
            memory_bytes: || u64::MAX,
            marker: None,
        }
    }

    fn identity(&self) -> MutexGuard<'_, Identity> {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl PersistedPeers {
    /// Writes `node.toml` again if it is missing or invalid. A directory without this process's
    /// logs is left alone, since it may be another one.
    pub(crate) fn rewrite_if_damaged(&self) {
        let identity = self.identity();
        let Err(fault) = Identity::load(&self.directory) else { return };
        let has_logs = self.log_inode.is_some() && self.log_inode == log_inode(&self.directory);
        if has_logs && identity.create(&self.directory).is_ok() {
            tracing::error!(
                "a file of the data directory is damaged: {fault}. It is rewritten from memory. \
                 Check the disk"
            );
        }
    }

    /// Updates the identity durably, or not at all.
    fn update_identity(&self, change: impl FnOnce(&mut Identity)) -> io::Result<()> {
        let mut identity = self.identity();
        let mut changed = identity.clone();
        change(&mut changed);
        changed.create(&self.directory)?;
        let is_due = |it: &&Marker| it.is_needed(&changed) && !it.is_needed(&identity);
        self.marker.iter().filter(is_due).for_each(Marker::write_outside);
        *identity = changed;
        Ok(())
    }
}

fn log_inode(directory: &Path) -> Option<u64> {
    directory.join("core-0").metadata().ok().map(|it| it.ino())
}

impl KnownPeers for PersistedPeers {
    fn own(&self) -> DirectoryId {
        self.identity().directory
    }

    fn start(&self) -> StartId {
        self.identity().origin.start
    }

    fn lacks_start(&self, known: KnownStart) -> bool {
        self.identity().origin.starts.lack(known)
    }

    fn known(&self, node: u64) -> Option<DirectoryId> {
        self.identity().met.get(&node).copied()
    }

    fn known_start(&self, node: u64) -> StartId {
        self.identity().origin.met.get(&node).copied().unwrap_or_default()
    }

    fn meet(&self, node: u64, directory: DirectoryId, start: StartId) -> io::Result<DirectoryId> {
        let known_directory = self.known(node);
        let known_peer = KnownPeer {
            directory: known_directory.unwrap_or(directory),
            start: self.known_start(node),
        };
        if known_directory.is_none() || known_peer.lacks(directory, start) {
            self.update_identity(|identity| {
                let known_directory = *identity.met.entry(node).or_insert(directory);
                let last = identity.origin.met.entry(node).or_default();
                if (KnownPeer { directory: known_directory, start: *last }).lacks(directory, start)
                {
                    *last = start;
                }
            })?;
        }
        Ok(self.known(node).unwrap_or(directory))
    }

    fn announced(&self) -> &Announced {
        &self.announced
    }

    fn note_outdated(&self) -> io::Result<()> {
        self.update_identity(|identity| identity.origin.outdated = true)
    }

    fn note_diverged(&self) -> io::Result<()> {
        base::directory::origin::mark_diverged(&self.directory)
    }

    fn is_outdated(&self) -> bool {
        self.identity().origin.outdated
    }

    fn found_cluster(&self, founding: &Founding) -> Result<(), FoundingError> {
        let nonce = random().map_err(|why| FoundingError::Unchanged(io::Error::other(why)))?;
        let updated = self.update_identity(|identity| {
            identity.grown = true;
            identity.keys = Some(founding.key.into());
            identity.founded = founding.version;
            identity.voters = vec![identity.node];
            identity.addresses = [(identity.node, founding.address)].into();
            identity.election_timeout_ms = founding.election_timeout_ms;
            identity.origin.start = StartId { count: 1, chance: nonce as u32 };
            identity.origin.starts.begin(identity.origin.start);
        });
        updated.map_err(|error| match Identity::load(&self.directory) {
            Ok(on_disk) if !on_disk.grown => FoundingError::Unchanged(error),
            _ => FoundingError::InDoubt(error),
        })
    }

    fn split(&self) -> Option<SplitPlan> {
        self.identity().split.clone()
    }

    fn note_split(&self, plan: Option<SplitPlan>) -> io::Result<()> {
        if let Some(plan) = plan.as_ref().filter(|plan| !plan.is_decided) {
            let checked = super::split::check_ahead(
                &self.directory,
                plan.shards.into(),
                (self.memory_bytes)(),
            );
            checked.map_err(io::Error::other)?;
        }
        self.update_identity(|identity| identity.split = plan)
    }

    fn split_history(&self) -> SplitHistory {
        self.identity().online_splits.clone()
    }

    fn store_split_history(&self, history: SplitHistory) -> io::Result<()> {
        self.update_identity(|identity| {
            identity.shards = history.last.as_ref().map_or(identity.shards, |it| it.point.shards);
            identity.online_splits = history;
        })
    }

    fn check_split_space(&self, shard_count: usize) -> Result<(), String> {
        super::split::check_space(&self.directory, shard_count, (self.memory_bytes)())
            .map_err(|error| error.to_string())
    }

    fn change_keys(&self, current_keys: Keys, change: KeysChange<'_>) -> Result<Keys, String> {
        // Each core calls this independently.
        let mut identity = self.identity();
        let keys = change(identity.keys.unwrap_or(current_keys))?;
        if identity.keys != Some(keys) {
            let changed = Identity { keys: Some(keys), ..identity.clone() };
            changed
                .create(&self.directory)
                .map_err(|why| format!("cannot write node.toml: {why}"))?;
            *identity = changed;
            if !keys.is_being_replaced() {
                tracing::info!("cluster token rotation complete; the old token is no longer valid");
            }
        }
        Ok(keys)
    }

    fn end_token_before(&self) -> io::Result<()> {
        let Some(current_keys) = self.identity().keys else { return Ok(()) };
        self.change_keys(current_keys, &|keys| Ok(keys.newest.into()))
            .map(drop)
            .map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_peer_directory_survives_restart() {
        let folder = tempfile::tempdir().unwrap();
        let made = Identity::load_or_create(folder.path(), 1, None).unwrap();
        Identity { voters: vec![1, 2], ..made }.create(folder.path()).unwrap();
        let load = || Identity::load(folder.path()).unwrap();
        let (first, second) = (DirectoryId([1; 16]), DirectoryId([2; 16]));
        let updated = PersistedPeers::new(folder.path().into(), load());
        let start = |count| StartId { count, chance: 7 };
        assert_eq!(updated.meet(2, first, start(3)).unwrap(), first);
        assert_eq!(updated.meet(2, second, start(9)).unwrap(), first);
        assert_eq!(updated.meet(2, first, start(4)).unwrap(), first);
        assert_eq!(updated.meet(2, first, start(2)).unwrap(), first);
        let again = PersistedPeers::new(folder.path().into(), load());
        assert_eq!((again.known(2), again.known(3)), (Some(first), None));
        assert_eq!(again.own(), updated.own());
        assert_eq!((again.known_start(2), again.known_start(3)), (start(4), StartId::UNSAID));
        let elsewhere = tempfile::tempdir().unwrap();
        let other = Identity::load_or_create(elsewhere.path(), 1, None).unwrap();
        assert_ne!(other.directory, again.own());
        // A peer that cannot be persisted stays unknown.
        let gone = PersistedPeers::new(folder.path().join("none"), load());
        assert!(gone.meet(3, first, start(1)).is_err() && gone.known(3).is_none());
    }
}
