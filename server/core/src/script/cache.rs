//! A core's script cache, with hints from each script's earlier runs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use base::limits::SCRIPTS_UNPINNED_MAX;
use base::machine::io::Now;
use lua::{Function, Sha};

use crate::mesh::scripts::{Script, ScriptLoad};

#[derive(Default)]
pub struct Cache {
    scripts: BTreeMap<Sha, CachedScript>,
    /// Evictable scripts, in eviction order.
    unpinned: VecDeque<Sha>,
    /// Functions of removed scripts, for the sandbox to free.
    pub(super) retired: Vec<Function>,
    pub(super) bytes: usize,
    pub(super) evicted: u64,
    /// Sequence number of loads and flushes. Other nodes receive them in this order.
    position: u64,
    reported_position: u64,
    by_position: BTreeMap<u64, Sha>,
    last_flush: (u64, u64),
    last_stamp: u64,
}

pub struct CachedScript {
    pub script: Arc<Script>,
    /// Set at the script's first run on this core.
    pub(super) function: Option<Function>,
    /// The script has run since eviction last considered it.
    pub(super) was_used: bool,
    pub habits: RunHints,
    pub(super) load: ScriptLoad,
    pub(super) position: u64,
}

/// Scheduling hints from earlier runs of a script or function.
#[derive(Clone, Copy, Default)]
pub struct RunHints {
    /// Recent runs needed shards outside their declared keys, so the next starts with all shards.
    pub roams: bool,
    undeclared_score: u8,
    /// The last run took more than one time slice, so the next starts as a long job.
    pub is_long: bool,
    /// The next runs that are not delegated, because one could not finish at another core.
    local_runs: u8,
}

impl RunHints {
    pub(crate) fn record_failed_delegation(&mut self) {
        self.local_runs = u8::MAX;
    }

    /// Whether the next run may be delegated. Call once for each.
    pub(crate) fn allows_delegation(&mut self) -> bool {
        let is_local = self.local_runs > 0;
        self.local_runs -= u8::from(is_local);
        !is_local && !self.is_long
    }

    /// Sets `roams` after three runs in a row that used undeclared shards. Eight runs without clear
    /// it.
    pub(crate) fn record_run(&mut self, used_undeclared: bool) {
        self.undeclared_score = if used_undeclared {
            (self.undeclared_score + 4).min(16)
        } else {
            self.undeclared_score.saturating_sub(1)
        };
        self.roams = self.undeclared_score > 8;
    }
}

impl Cache {
    pub fn count(&self) -> usize {
        self.scripts.len()
    }

    pub fn get(&self, sha: &Sha) -> Option<&CachedScript> {
        self.scripts.get(sha)
    }

    pub fn get_mut(&mut self, sha: &Sha) -> Option<&mut CachedScript> {
        self.scripts.get_mut(sha)
    }

    /// Whether a load or flush has happened since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::replace(&mut self.reported_position, self.position) != self.position
    }

    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// The position and timestamp of the last flush.
    pub(super) fn last_flush(&self) -> (u64, u64) {
        self.last_flush
    }

    /// The scripts that were loaded after a position, in order.
    pub(super) fn loaded_since(&self, position: u64) -> impl Iterator<Item = &CachedScript> {
        self.by_position.range(position + 1..).filter_map(|(_, sha)| self.scripts.get(sha))
    }

    /// A hybrid timestamp, which orders loads and flushes across nodes.
    pub(super) fn next_stamp(&self, now: Now) -> u64 {
        self.last_stamp.saturating_add(1).max(now.unix_us.max(0) as u64)
    }

    /// Caches a script. Returns those that eviction spared because this core uses them.
    pub(super) fn insert(&mut self, script: Arc<Script>, mut load: ScriptLoad) -> Vec<Arc<Script>> {
        let (sha, mut spared) = (script.sha, Vec::new());
        let existing = self.get(&sha).map(|cached| (cached.load, cached.position));
        let is_redundant = |(old, _): (ScriptLoad, u64)| {
            old.stamp >= load.stamp && (old.is_pinned || !load.is_pinned)
        };
        if load.stamp <= self.last_flush.1 || existing.is_some_and(is_redundant) {
            return spared;
        }
        if let Some((old, position)) = existing {
            load.is_pinned = load.is_pinned || old.is_pinned;
            load.stamp = load.stamp.max(old.stamp);
            self.unpinned.retain(|other| *other != sha);
            self.by_position.remove(&position);
        } else {
            self.bytes += entry_bytes(&script);
        }
        if !load.is_pinned {
            self.evict_unpinned(&mut spared);
            self.unpinned.push_back(sha);
        }
        self.position += 1;
        self.last_stamp = self.last_stamp.max(load.stamp);
        let (position, hints) = (self.position, RunHints::default());
        self.by_position.insert(position, sha);
        (self.scripts.entry(sha))
            .and_modify(|cached| (cached.load, cached.position) = (load, position))
            .or_insert(CachedScript {
                script,
                function: None,
                was_used: false,
                habits: hints,
                load,
                position,
            });
        spared
    }

    /// Removes the scripts loaded at or before the timestamp `stamp`, or all for `None`.
    pub(super) fn flush(&mut self, stamp: Option<u64>) {
        let old = self.scripts.values().filter(|it| stamp.is_none_or(|last| it.load.stamp <= last));
        for sha in old.map(|cached| cached.script.sha).collect::<Vec<_>>() {
            self.remove(&sha);
        }
        self.unpinned.retain(|sha| self.scripts.contains_key(sha));
        if let Some(stamp) = stamp.filter(|stamp| *stamp > self.last_flush.1) {
            self.position += 1;
            self.last_stamp = self.last_stamp.max(stamp);
            self.last_flush = (self.position, stamp);
        }
    }

    fn evict_unpinned(&mut self, spared: &mut Vec<Arc<Script>>) {
        while self.unpinned.len() >= SCRIPTS_UNPINNED_MAX
            && let Some(sha) = self.unpinned.pop_front()
        {
            if let Some(cached) = self.scripts.get_mut(&sha).filter(|cached| cached.was_used) {
                cached.was_used = false;
                spared.push(Arc::clone(&cached.script));
                self.unpinned.push_back(sha);
            } else {
                self.remove(&sha);
                self.evicted += 1;
            }
        }
    }

    fn remove(&mut self, sha: &Sha) {
        if let Some(cached) = self.scripts.remove(sha) {
            self.bytes -= entry_bytes(&cached.script);
            self.by_position.remove(&cached.position);
            self.retired.extend(cached.function);
        }
    }
}

fn entry_bytes(script: &Script) -> usize {
    size_of::<(Script, Sha, CachedScript)>() + script.source.len() + script.code.bytes()
}
