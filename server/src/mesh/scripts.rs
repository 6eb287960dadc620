//! The news about scripts that cores tell each other.

use std::sync::Arc;

use lua::{Bytecode, Sha};

use crate::placement::ShardSet;

#[derive(Clone, Debug)]
pub enum ScriptNews {
    /// A pinned script came by SCRIPT LOAD, and is never evicted.
    Cached {
        script: Arc<Script>,
        is_pinned: bool,
    },
    Flushed,
    Occupied(Occupation),
    /// The home of an occupied shard needs it back.
    Recalled(u16),
    Vacated {
        core: u16,
        trip: u64,
    },
}

/// Shards that have been with a script for so long that no trip should wait for them.
#[derive(Clone, Debug)]
pub struct Occupation {
    pub core: u16,
    pub trip: u64,
    pub shards: ShardSet,
    pub since_ns: u64,
}

/// A compiled script, shared by all cores.
pub struct Script {
    pub sha: Sha,
    pub source: Box<[u8]>,
    pub flags: Flags,
    pub code: Bytecode,
}

impl std::fmt::Debug for Script {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.sha.escape_ascii())
    }
}

/// The first line of a script.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flags {
    pub has_shebang: bool,
    pub no_writes: bool,
    pub allow_oom: bool,
    pub no_cluster: bool,
}
