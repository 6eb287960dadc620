//! The scripts that a core knows, and what it has learnt of each.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use lua::{Function, Sha};

use crate::limits::SCRIPTS_UNPINNED_MAX;
use crate::mesh::scripts::Script;

#[derive(Default)]
pub struct Cache {
    scripts: BTreeMap<Sha, Cached>,
    /// Those that may be evicted, the next one first.
    unpinned: VecDeque<Sha>,
    /// Functions of scripts that are gone, for the sandbox to free.
    pub(super) retired: Vec<Function>,
    pub(super) bytes: usize,
    pub(super) evicted: u64,
}

pub struct Cached {
    pub script: Arc<Script>,
    /// From its first run on this core.
    pub(super) function: Option<Function>,
    /// It has run again since eviction last looked at it.
    pub(super) was_used: bool,
    pub habits: Habits,
}

/// What a core has learnt from the runs of a script or function.
#[derive(Clone, Copy, Default)]
pub struct Habits {
    /// It has needed a shard that none of its keys names: it starts with all.
    pub roams: bool,
    /// Its last run took more than one slice: it starts as a long job.
    pub is_long: bool,
}

impl Cache {
    pub fn count(&self) -> usize {
        self.scripts.len()
    }

    pub fn get(&self, sha: &Sha) -> Option<&Cached> {
        self.scripts.get(sha)
    }

    pub fn get_mut(&mut self, sha: &Sha) -> Option<&mut Cached> {
        self.scripts.get_mut(sha)
    }

    pub(super) fn insert(&mut self, script: Arc<Script>, is_pinned: bool) {
        let sha = script.sha;
        if self.scripts.contains_key(&sha) {
            return self.unpinned.retain(|other| !is_pinned || *other != sha);
        }
        if !is_pinned {
            self.make_room();
            self.unpinned.push_back(sha);
        }
        self.bytes += bytes_of(&script);
        self.scripts.insert(
            sha,
            Cached { script, function: None, was_used: false, habits: Habits::default() },
        );
    }

    pub(super) fn clear(&mut self) {
        let all = std::mem::take(&mut self.scripts).into_values();
        self.retired.extend(all.filter_map(|cached| cached.function));
        self.unpinned.clear();
        self.bytes = 0;
    }

    fn make_room(&mut self) {
        while self.unpinned.len() >= SCRIPTS_UNPINNED_MAX
            && let Some(sha) = self.unpinned.pop_front()
        {
            if self.get_mut(&sha).is_some_and(|cached| std::mem::take(&mut cached.was_used)) {
                self.unpinned.push_back(sha);
            } else if let Some(cached) = self.scripts.remove(&sha) {
                self.bytes -= bytes_of(&cached.script);
                self.retired.extend(cached.function);
                self.evicted += 1;
            }
        }
    }
}

fn bytes_of(script: &Script) -> usize {
    size_of::<(Script, Sha, Cached)>() + script.source.len() + script.code.bytes()
}
