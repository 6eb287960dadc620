//! Identifies peers by the ids of their data directories. A node that returns under its old node id
//! with a new directory has forgotten its votes and acknowledgements, and must be rejected
//! (`docs/adr/0012`). The same holds for a copied or rolled-back directory, which its startup
//! history reveals (0024).

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use replication::link::hello::DirectoryId;
use replication::link::proof::Keys;
use replication::link::start::{KnownStart, StartHistory, StartId};

use super::founding::{Founding, FoundingError};
use super::online_split::SplitHistory;
use super::split::SplitPlan;

/// Computes a node's next token keys, or refuses with a reason.
pub type KeysChange<'a> = &'a dyn Fn(Keys) -> Result<Keys, &'static str>;

/// The peer records in this node's directory, shared by all cores. Queried once per connection.
pub trait KnownPeers: Send + Sync {
    /// This node's own directory.
    fn own(&self) -> DirectoryId;

    /// The current startup of this directory.
    fn start(&self) -> StartId;

    /// Whether a peer knows a startup that this directory lacks, so it is a copy or stale.
    fn lacks_start(&self, known: KnownStart) -> bool;

    /// A peer's directory id at first contact.
    fn known(&self, node: u64) -> Option<DirectoryId>;

    /// A peer's latest known startup.
    fn known_start(&self, node: u64) -> StartId;

    /// Durably records a peer's directory on first contact, and returns the recorded id. If that
    /// matches, also records `start` if it is newer. May block for a small file write, once per
    /// peer startup.
    fn meet(&self, node: u64, directory: DirectoryId, start: StartId) -> io::Result<DirectoryId>;

    fn announced(&self) -> &Announced;

    /// Records that this directory lacks acknowledged writes, which bars it from the cluster.
    fn note_outdated(&self) -> io::Result<()>;

    fn is_outdated(&self) -> bool;

    /// Records that this directory has writes that its cluster has lost, which bars it too.
    fn note_diverged(&self) -> io::Result<()> {
        Ok(())
    }

    /// Changes the stored keys atomically and durably. `current` is the calling core's copy.
    fn change_keys(&self, current: Keys, change: KeysChange<'_>) -> Result<Keys, String> {
        Ok(change(current)?)
    }

    /// Durably revokes the previous token, once all nodes have the newest.
    fn end_token_before(&self) -> io::Result<()>;

    /// Durably converts a standalone server's directory to that of a single-node cluster.
    fn found_cluster(&self, founding: &Founding) -> Result<(), FoundingError>;

    /// The split of the cluster's shards that this node has agreed to.
    fn split(&self) -> Option<SplitPlan>;

    /// Stores the plan durably. Refuses a new plan that the directory could not carry out.
    fn note_split(&self, plan: Option<SplitPlan>) -> io::Result<()>;

    /// The stored state of online splits.
    fn split_history(&self) -> SplitHistory {
        SplitHistory::default()
    }

    /// Stores the history durably, and the number of shards that results from it.
    fn store_split_history(&self, _history: SplitHistory) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Fails if the volume has no room for checkpoints of this many new shards.
    fn check_split_space(&self, _shard_count: usize) -> Result<(), String> {
        Ok(())
    }
}

/// Peers' announced startups, not yet recorded. A peer's first message confirms that its directory
/// has every startup known here. Shared by all cores.
#[derive(Debug, Default)]
pub struct Announced(Mutex<BTreeMap<u64, StartId>>);

impl Announced {
    fn starts(&self) -> MutexGuard<'_, BTreeMap<u64, StartId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn add(&self, node: u64, start: StartId) {
        self.starts().insert(node, start);
    }

    pub fn has(&self, node: u64, start: StartId) -> bool {
        self.starts().get(&node) == Some(&start)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KnownPeer {
    pub directory: DirectoryId,
    pub start: StartId,
}

impl KnownPeer {
    /// Whether `start` is newer than the recorded startup of this directory.
    pub fn lacks(&self, directory: DirectoryId, start: StartId) -> bool {
        self.directory == directory && start.count > self.start.count
    }
}

/// An in-memory implementation for simulators and tests.
#[derive(Clone, Debug)]
pub struct InMemoryPeers {
    directory: DirectoryId,
    start: StartId,
    starts: StartHistory,
    peers: Arc<Mutex<BTreeMap<u64, KnownPeer>>>,
    outdated: Arc<AtomicBool>,
    announced: Arc<Announced>,
    founding: Arc<OnceLock<Founding>>,
    split: Arc<Mutex<Option<SplitPlan>>>,
    split_history: Arc<Mutex<SplitHistory>>,
}

impl InMemoryPeers {
    pub fn new(directory: DirectoryId) -> InMemoryPeers {
        InMemoryPeers {
            directory,
            start: StartId::UNSAID,
            starts: StartHistory::NONE,
            peers: Arc::default(),
            outdated: Arc::default(),
            announced: Arc::default(),
            founding: Arc::default(),
            split: Arc::default(),
            split_history: Arc::default(),
        }
    }

    /// Simulates a restart. Existing handles keep the previous startup.
    pub fn begin(&self, chance: u32) -> InMemoryPeers {
        let start = StartId { count: self.start.count + 1, chance };
        let mut restarted = InMemoryPeers { start, announced: Arc::default(), ..self.clone() };
        restarted.starts.begin(start);
        restarted
    }

    /// Simulates a copy of the directory, which misses later updates.
    pub fn copied(&self) -> InMemoryPeers {
        let peers = Arc::new(Mutex::new(self.peers().clone()));
        let outdated = Arc::new(AtomicBool::new(self.is_outdated()));
        let split_history = Arc::new(Mutex::new(self.split_history()));
        InMemoryPeers { peers, outdated, split_history, ..self.clone() }
    }

    /// Set once the standalone server of this directory has grown.
    pub fn founding(&self) -> Option<&Founding> {
        self.founding.get()
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<u64, KnownPeer>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl KnownPeers for InMemoryPeers {
    fn own(&self) -> DirectoryId {
        self.directory
    }

    fn start(&self) -> StartId {
        self.start
    }

    fn lacks_start(&self, known: KnownStart) -> bool {
        self.starts.lack(known)
    }

    fn known(&self, node: u64) -> Option<DirectoryId> {
        self.peers().get(&node).map(|known| known.directory)
    }

    fn known_start(&self, node: u64) -> StartId {
        self.peers().get(&node).map_or(StartId::UNSAID, |known| known.start)
    }

    fn meet(&self, node: u64, directory: DirectoryId, start: StartId) -> io::Result<DirectoryId> {
        let mut peers = self.peers();
        let peer = peers.entry(node).or_insert(KnownPeer { directory, start });
        if peer.lacks(directory, start) {
            peer.start = start;
        }
        Ok(peer.directory)
    }

    fn announced(&self) -> &Announced {
        &self.announced
    }

    fn note_outdated(&self) -> io::Result<()> {
        self.outdated.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn is_outdated(&self) -> bool {
        self.outdated.load(Ordering::Relaxed)
    }

    fn found_cluster(&self, founding: &Founding) -> Result<(), FoundingError> {
        self.founding.get_or_init(|| *founding);
        Ok(())
    }

    fn end_token_before(&self) -> io::Result<()> {
        Ok(())
    }

    fn split(&self) -> Option<SplitPlan> {
        self.split.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn note_split(&self, plan: Option<SplitPlan>) -> io::Result<()> {
        *self.split.lock().unwrap_or_else(PoisonError::into_inner) = plan;
        Ok(())
    }

    fn split_history(&self) -> SplitHistory {
        self.split_history.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn store_split_history(&self, history: SplitHistory) -> io::Result<()> {
        *self.split_history.lock().unwrap_or_else(PoisonError::into_inner) = history;
        Ok(())
    }
}
