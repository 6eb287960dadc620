//! Checks that a multi-shard read at a follower sees no partial transaction (ADR 65). A follower
//! applies each shard's log independently, so the read tracks the applied index of each shard that
//! it has borrowed.
//!
//! The shards are *aligned* if every transaction that one of them has applied is applied by all of
//! them that take part in it.

use replication::ids::Index;

#[derive(Debug)]
pub struct Alignment {
    positions: Vec<ShardPosition>,
    /// By shard: the index that it must reach to match the transactions that the others have
    /// applied.
    required: Vec<Index>,
    /// The newest time at which one of them was loaded from a checkpoint; 0 for none.
    loaded_ns: u64,
    /// When the read stops waiting for missing entries. Set by the first wait.
    deadline_ns: Option<u64>,
    has_timed_out: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ShardPosition {
    pub shard: u16,
    pub applied: Index,
    pub floor: Floor,
}

/// The leader's commit index of a shard, queried after a checkpoint was loaded. A checkpoint does
/// not list the transactions that it contains, so other shards cannot be checked against them. A
/// shard that has applied this index has its part of all of them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Floor {
    /// The time of the checkpoint load after which `index` was queried.
    pub loaded_ns: u64,
    pub index: Index,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AlignmentState {
    Aligned,
    Behind {
        shard: u16,
        target: Index,
    },
    /// The leader has not answered since a load, or entries have not come in time.
    Failed,
}

impl Alignment {
    pub fn new(shard_count: usize) -> Alignment {
        let required = vec![Index(0); shard_count];
        Alignment {
            positions: Vec::new(),
            required,
            loaded_ns: 0,
            deadline_ns: None,
            has_timed_out: false,
        }
    }

    /// Adds a shard, or replaces its position.
    pub(crate) fn set_position(&mut self, position: ShardPosition, loaded_ns: u64) {
        match self.positions.binary_search_by_key(&position.shard, |existing| existing.shard) {
            Ok(index) => self.positions[index] = position,
            Err(index) => self.positions.insert(index, position),
        }
        self.loaded_ns = self.loaded_ns.max(loaded_ns);
    }

    /// Raises the index that `shard` must have applied.
    pub fn require(&mut self, shard: usize, index: Index) {
        if let Some(required) = self.required.get_mut(shard) {
            *required = index.max(*required);
        }
    }

    /// Whether the read may keep waiting for a missing entry: false from `wait_ns_max` after the
    /// first call on.
    pub(crate) fn may_wait(&mut self, now_ns: u64, wait_ns_max: u64) -> bool {
        self.has_timed_out = now_ns >= *self.deadline_ns.get_or_insert(now_ns + wait_ns_max);
        !self.has_timed_out
    }

    pub fn state(&self) -> AlignmentState {
        for &ShardPosition { shard, applied, floor } in &self.positions {
            if self.has_timed_out || floor.loaded_ns < self.loaded_ns {
                return AlignmentState::Failed;
            }
            let floor_index = if self.loaded_ns > 0 { floor.index } else { Index(0) };
            let target = self.required[usize::from(shard)].max(floor_index);
            if applied < target {
                return AlignmentState::Behind { shard, target };
            }
        }
        AlignmentState::Aligned
    }

    /// Adds the shards of another.
    pub fn merge(&mut self, other: &Alignment) {
        other.positions.iter().for_each(|position| self.set_position(*position, other.loaded_ns));
        other.required.iter().enumerate().for_each(|(shard, index)| self.require(shard, *index));
    }
}
