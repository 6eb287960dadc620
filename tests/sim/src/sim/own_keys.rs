//! Models the allowed values of keys with a single writer. Of the writes whose replies were lost in
//! a crash, only a prefix per shard may survive. With ordered writes, all keys count as one shard.

use std::collections::{BTreeMap, BTreeSet};

use engine::slot::{shard_of_slot, slot_of};

use super::workload::OWN_KEYS;

/// The values of a client's keys; only one shard's keys count.
type State = [Option<u64>; OWN_KEYS as usize];

pub(crate) struct OwnKeys {
    shards: usize,
    /// By client and shard: the states that are possible. One, or more after a crash.
    possible: BTreeMap<(usize, usize), BTreeSet<State>>,
}

impl Default for OwnKeys {
    fn default() -> OwnKeys {
        OwnKeys::of_shards(1)
    }
}

impl OwnKeys {
    pub(crate) fn of_shards(shards: usize) -> OwnKeys {
        OwnKeys { shards, possible: BTreeMap::new() }
    }

    fn shard_of(&self, client: usize, key: u64) -> usize {
        shard_of_slot(slot_of(format!("own:{client}:{key}").as_bytes()), self.shards)
    }

    fn states(&mut self, client: usize, shard: usize) -> &mut BTreeSet<State> {
        let unset = || [[None; OWN_KEYS as usize]].into();
        self.possible.entry((client, shard)).or_insert_with(unset)
    }

    /// A write was acknowledged.
    pub(crate) fn set(&mut self, client: usize, key: u64, value: u64) {
        let shard = self.shard_of(client, key);
        let states = self.states(client, shard);
        *states = with_write(states, key, value);
    }

    /// Checks that a value read is possible, and discards the states that contradict it.
    pub(crate) fn read(
        &mut self,
        client: usize,
        key: u64,
        value: Option<u64>,
    ) -> Result<(), String> {
        let shard = self.shard_of(client, key);
        let states = self.states(client, shard);
        let before = states.clone();
        states.retain(|state| state[key as usize] == value);
        if states.is_empty() {
            return Err(format!("key {key} of shard {shard}: possible were {before:?}"));
        }
        Ok(())
    }

    /// A crash lost the replies to these writes, sent in this order. `may_refuse`: any of them may
    /// have been refused.
    pub(crate) fn lose(&mut self, client: usize, writes: &[(u64, u64)], may_refuse: bool) {
        for shard in 0..self.shards {
            let is_in_shard = |(key, _): &&(u64, u64)| self.shard_of(client, *key) == shard;
            let writes: Vec<(u64, u64)> = writes.iter().filter(is_in_shard).copied().collect();
            let states = self.states(client, shard);
            // With all writes so far.
            let mut latest = states.clone();
            for (key, value) in writes {
                let next = with_write(&latest, key, value);
                if may_refuse {
                    latest.extend(next);
                } else {
                    latest = next;
                }
                states.extend(&latest);
            }
        }
    }
}

fn with_write(states: &BTreeSet<State>, key: u64, value: u64) -> BTreeSet<State> {
    let set = |state: &State| {
        let mut state = *state;
        state[key as usize] = Some(value);
        state
    };
    states.iter().map(set).collect()
}
