//! The settings of the keyspace; each core holds a copy.

use crate::error::{CommandError, CommandResult};
use crate::limits::{
    DATABASES_MIN, ENTRY_CLOSED_BYTES, ENTRY_COPIED_BYTES_MAX, ENTRY_WORDS_BYTES_MAX,
    UNCHECKED_BYTES_MAX,
};
use crate::value::limits::EncodingLimits;
pub use crate::value::stream::IdempotenceBounds;

#[derive(Clone, Debug)]
pub struct Settings {
    pub databases: DatabaseCount,
    pub encoding: EncodingLimits,
    /// Longest string a command may build (`proto-max-bulk-len`).
    pub string_bytes_max: usize,
    /// DEBUG SET-ACTIVE-EXPIRE.
    pub active_expire: bool,
    pub cluster_enabled: bool,
    pub eviction: Eviction,
    /// The bounds of a stream that first gets an idempotent id without XCFGSET.
    pub idempotence: IdempotenceBounds,
    pub entry: EntryLimits,
    /// Set while a script calls commands.
    pub is_in_script: bool,
    /// Set during a script or transaction that can be undone.
    pub is_in_job: bool,
    /// Set while a thread runs one step of a transaction or script, which must not block.
    pub is_in_transaction: bool,
    /// The search indexes that the command sees.
    pub catalog: std::sync::Arc<crate::search::Catalog>,
    pub search: search::request::Defaults,
    /// The memory that backfills may take. The server renews it in each turn.
    pub backfill_spare_bytes: usize,
    /// Without a log, effects only tell that something has changed.
    pub has_log: bool,
    pub has_archive: bool,
    /// From the system records: see [`crate::system::tombstones`].
    pub tombstones_until_ms: i64,
    /// Strings from this length on are shared. The simulator lowers it.
    pub shared_bytes_min: usize,
    pub can_spare: CanSpare,
    /// 0 for no limit.
    pub maxmemory_bytes: u64,
    pub tiering: crate::tier::Tiering,
    /// Set while a restricted user's command lists keys.
    pub visible_keys: VisibleKeys,
}

/// The databases that clients may name.
#[derive(Clone, Copy, Debug)]
pub struct DatabaseCount {
    pub count: usize,
    /// A higher count that the node is configured with, and that its cluster has not adopted.
    pub awaited: usize,
}

impl DatabaseCount {
    pub fn check(self, index: i32) -> Result<u16, CommandError> {
        match u16::try_from(index) {
            Ok(db) if usize::from(db) < self.count => Ok(db),
            Ok(db) if usize::from(db) < self.awaited => Err(CommandError::new(
                "ERR DB index is out of range until the cluster adopts the setting databases, \
                 which needs cluster version 12. See quoring-ctl raise-version",
            )),
            _ => Err(CommandError::new("ERR DB index is out of range")),
        }
    }
}

/// The patterns of the keys whose names a user may see. `None` stands for all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VisibleKeys(pub Option<std::sync::Arc<[Vec<u8>]>>);

/// Whether the process has enough free memory to grow and copy a buffer of this size.
pub type CanSpare = fn(usize) -> bool;

pub const NO_MEMORY: &str = search::meter::NO_MEMORY;

impl Settings {
    pub fn with_blocking(mut self, blocking: crate::tier::Blocking) -> Settings {
        self.tiering.blocking = blocking;
        self
    }

    /// Fails if a value of a size that the client chose could not be stored.
    pub(crate) fn check_reservation(&self, bytes: usize) -> CommandResult {
        let limit = self.maxmemory_bytes;
        if limit > 0 && bytes as u64 > limit {
            let text = format!("OOM the value needs {bytes} bytes, and maxmemory is {limit}");
            return Err(CommandError::from_text(text));
        }
        self.check_growth(0, bytes)
    }

    /// Fails if there is no memory for a buffer that grows from `before` to `after` bytes.
    #[inline]
    pub fn check_growth(&self, before: usize, after: usize) -> CommandResult {
        let is_due = after >= UNCHECKED_BYTES_MAX
            && after / UNCHECKED_BYTES_MAX > before / UNCHECKED_BYTES_MAX;
        if is_due && !(self.can_spare)(after) { Err(CommandError::new(NO_MEMORY)) } else { Ok(()) }
    }
}

/// The beginning of the errors of [`EntryLimits`].
pub const ENTRY_TOO_LARGE: &str = "ERR too much to change at once";

/// How large a shard's entry in the log may become; see `limits.rs`. Tests lower it.
#[derive(Clone, Copy, Debug)]
pub struct EntryLimits {
    /// The size at which an entry is closed early, and a new one begins.
    pub closed_bytes: usize,
    /// The limit on log bytes that come from the arguments of one command or transaction.
    pub words_bytes_max: usize,
    /// The limit on an entry's size when it takes data from stored values, as for COPY.
    pub copied_bytes_max: usize,
    /// Set in a cluster, whose nodes hold an entry several times while they replicate it.
    pub can_spare: Option<CanSpare>,
}

/// The memory for a replicated entry is checked from this size on, and again after each further
/// quarter of this size.
const REPLICATED_UNCHECKED_BYTES_MAX: usize = 64 << 20;

impl Default for EntryLimits {
    fn default() -> EntryLimits {
        EntryLimits {
            closed_bytes: ENTRY_CLOSED_BYTES,
            words_bytes_max: ENTRY_WORDS_BYTES_MAX,
            copied_bytes_max: ENTRY_COPIED_BYTES_MAX,
            can_spare: None,
        }
    }
}

impl EntryLimits {
    /// The maximum size of a log entry.
    pub fn bytes_max(&self) -> usize {
        self.copied_bytes_max.max(self.closed_bytes) + self.words_bytes_max
    }

    /// Fails if a command's arguments could produce too many log bytes.
    pub fn check_words(&self, effect_bytes: usize) -> CommandResult {
        self.check_more_words(0, effect_bytes)
    }

    /// As [`EntryLimits::check_words`], for a job that has passed the check with `checked_bytes`.
    pub fn check_more_words(&self, checked_bytes: usize, effect_bytes: usize) -> CommandResult {
        if effect_bytes <= self.words_bytes_max {
            // The bound counts each argument twice.
            return self.check_memory(checked_bytes / 2, effect_bytes / 2);
        }
        let limit = self.words_bytes_max;
        Err(CommandError::from_text(format!(
            "{ENTRY_TOO_LARGE}: {effect_bytes} bytes of the log, which takes {limit}"
        )))
    }

    /// Fails if a log entry of `len` bytes has no room for `effect_bytes` more.
    pub(crate) fn check_copied(&self, len: usize, effect_bytes: usize) -> CommandResult {
        let (wanted, limit) = (len.saturating_add(effect_bytes), self.copied_bytes_max);
        if wanted <= limit {
            return self.check_memory(len, wanted);
        }
        Err(CommandError::from_text(format!(
            "{ENTRY_TOO_LARGE}: {wanted} bytes of the log, which takes {limit}"
        )))
    }

    #[inline]
    fn check_memory(&self, bytes_before: usize, bytes: usize) -> CommandResult {
        if bytes <= REPLICATED_UNCHECKED_BYTES_MAX {
            return Ok(());
        }
        self.check_replication_memory(bytes_before, bytes)
    }

    /// A follower cannot refuse an entry, so the leader judges by its own memory.
    #[cold]
    fn check_replication_memory(&self, bytes_before: usize, bytes: usize) -> CommandResult {
        let step_bytes = REPLICATED_UNCHECKED_BYTES_MAX / 4;
        let is_due = bytes / step_bytes > bytes_before / step_bytes;
        // `can_spare` asks for twice the given size.
        match self.can_spare {
            Some(can_spare) if is_due && !can_spare(2 * bytes) => {
                let mib = bytes >> 20;
                Err(CommandError::from_text(format!(
                    "{NO_MEMORY}. To replicate {mib} MiB at once, each node needs {} MiB free",
                    4 * mib
                )))
            }
            _ => Ok(()),
        }
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            databases: DatabaseCount { count: DATABASES_MIN, awaited: 0 },
            encoding: EncodingLimits::default(),
            string_bytes_max: crate::limits::STRING_BYTES_MAX,
            active_expire: true,
            cluster_enabled: false,
            eviction: Eviction::default(),
            idempotence: IdempotenceBounds::default(),
            entry: EntryLimits::default(),
            is_in_script: false,
            is_in_job: false,
            is_in_transaction: false,
            catalog: Default::default(),
            search: Default::default(),
            backfill_spare_bytes: usize::MAX,
            has_log: true,
            has_archive: false,
            tombstones_until_ms: i64::MIN,
            can_spare: |_| true,
            maxmemory_bytes: 0,
            tiering: Default::default(),
            visible_keys: Default::default(),
            shared_bytes_min: crate::limits::SHARED_BYTES_MIN,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Eviction {
    pub policy: Policy,
    /// Keys sampled per eviction (`maxmemory-samples`).
    pub samples: usize,
    pub lfu_log_factor: u32,
    pub lfu_decay_minutes: u32,
}

impl Default for Eviction {
    fn default() -> Eviction {
        Eviction {
            policy: Policy::Noeviction,
            samples: 5,
            lfu_log_factor: 10,
            lfu_decay_minutes: 1,
        }
    }
}

/// `maxmemory-policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    Noeviction,
    AllkeysLru,
    AllkeysLfu,
    AllkeysRandom,
    AllkeysLrm,
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    VolatileTtl,
    VolatileLrm,
}

impl Policy {
    /// In the order in which Redis's errors name them.
    pub const ALL: [(&str, Policy); 10] = [
        ("volatile-lru", Policy::VolatileLru),
        ("volatile-lfu", Policy::VolatileLfu),
        ("volatile-random", Policy::VolatileRandom),
        ("volatile-ttl", Policy::VolatileTtl),
        ("volatile-lrm", Policy::VolatileLrm),
        ("allkeys-lru", Policy::AllkeysLru),
        ("allkeys-lfu", Policy::AllkeysLfu),
        ("allkeys-random", Policy::AllkeysRandom),
        ("allkeys-lrm", Policy::AllkeysLrm),
        ("noeviction", Policy::Noeviction),
    ];

    pub fn name(self) -> &'static str {
        Policy::ALL.iter().find(|(_, policy)| *policy == self).map_or("", |(name, _)| name)
    }

    pub fn parse(name: &str) -> Option<Policy> {
        let known = |(known, _): &&(&str, Policy)| known.eq_ignore_ascii_case(name);
        Policy::ALL.iter().find(known).map(|(_, policy)| *policy)
    }

    pub(crate) fn is_lfu(self) -> bool {
        matches!(self, Policy::AllkeysLfu | Policy::VolatileLfu)
    }

    pub(crate) fn is_random(self) -> bool {
        matches!(self, Policy::AllkeysRandom | Policy::VolatileRandom)
    }

    /// Whether only keys with a TTL may be evicted.
    pub fn is_volatile(self) -> bool {
        matches!(
            self,
            Policy::VolatileLru
                | Policy::VolatileLfu
                | Policy::VolatileRandom
                | Policy::VolatileTtl
                | Policy::VolatileLrm
        )
    }

    pub fn evicts(self) -> bool {
        self != Policy::Noeviction
    }
}
