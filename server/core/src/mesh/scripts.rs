//! Cross-core messages about cached scripts.

use std::sync::Arc;

use engine::args::OwnedArgs;
use lua::{Bytecode, Sha};
use replication::group::NodeId;

#[derive(Clone, Debug)]
pub enum ScriptMessage {
    Cached {
        script: Arc<Script>,
        load: ScriptLoad,
    },
    /// Flushes scripts up to this stamp on all nodes. `None` flushes all, on this node only.
    Flushed {
        stamp: Option<u64>,
    },
}

/// The arrival of a script in the cache.
#[derive(Clone, Copy, Debug)]
pub struct ScriptLoad {
    /// Orders loads and flushes among nodes: microseconds since 1970, and above every known stamp.
    pub stamp: u64,
    /// It came by SCRIPT LOAD, and is never evicted.
    pub is_pinned: bool,
    pub origin: ScriptOrigin,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptOrigin {
    Client,
    /// From the peer on which a client loaded it.
    Node(NodeId),
    /// From a node that has it from a third one.
    Relay,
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

/// The flags from a script's shebang line.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flags {
    pub has_shebang: bool,
    pub no_writes: bool,
    pub allow_oom: bool,
    pub no_cluster: bool,
    /// A script that ends with an error is undone.
    pub rolls_back: bool,
}

impl Flags {
    /// False for an unknown name.
    pub fn set(&mut self, name: &[u8]) -> bool {
        match name {
            b"no-writes" => self.no_writes = true,
            b"allow-oom" => self.allow_oom = true,
            b"no-cluster" => self.no_cluster = true,
            b"rollback" => self.rolls_back = true,
            // Every script may do both.
            b"allow-stale" | b"allow-cross-slot-keys" => {}
            _ => return false,
        }
        true
    }
}

/// A function call that has run for longer than one event loop iteration.
#[derive(Clone, Debug)]
pub struct RunningFunction {
    pub name: Vec<u8>,
    pub command: OwnedArgs,
    pub duration_ms: u64,
}
