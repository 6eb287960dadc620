//! The progress of the shards that a read at a follower has collected (ADR 65).
//!
//! They are *aligned* if every transaction that one of them has applied is applied by all of them
//! that take part in it.

use replication::ids::Index;

#[derive(Debug)]
pub struct Alignment {
    positions: Vec<Position>,
    /// By shard: its last part of a transaction that a collected shard has applied.
    required: Vec<Index>,
    /// The newest time at which one of them was loaded from a checkpoint; 0 for none.
    loaded_ns: u64,
    /// The read waits for entries until then.
    deadline_ns: Option<u64>,
    is_given_up: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Position {
    pub shard: u16,
    pub applied: Index,
    pub floor: Floor,
}

/// The leader's commit index of a shard, asked for after a load. A checkpoint does not name its
/// transactions, but none of their parts lies beyond this index.
#[derive(Clone, Copy, Debug, Default)]
pub struct Floor {
    pub loaded_ns: u64,
    pub index: Index,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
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
            is_given_up: false,
        }
    }

    /// Adds a shard, or replaces its position.
    pub fn note(&mut self, position: Position, loaded_ns: u64) {
        match self.positions.binary_search_by_key(&position.shard, |known| known.shard) {
            Ok(place) => self.positions[place] = position,
            Err(place) => self.positions.insert(place, position),
        }
        self.loaded_ns = self.loaded_ns.max(loaded_ns);
    }

    pub fn require(&mut self, shard: usize, index: Index) {
        if let Some(required) = self.required.get_mut(shard) {
            *required = index.max(*required);
        }
    }

    /// An entry is missing. Gives up once all waits together have taken `wait_ns_max`.
    pub fn may_wait(&mut self, now_ns: u64, wait_ns_max: u64) -> bool {
        self.is_given_up = now_ns >= *self.deadline_ns.get_or_insert(now_ns + wait_ns_max);
        !self.is_given_up
    }

    pub fn state(&self) -> State {
        for &Position { shard, applied, floor } in &self.positions {
            if self.is_given_up || floor.loaded_ns < self.loaded_ns {
                return State::Failed;
            }
            let least = if self.loaded_ns > 0 { floor.index } else { Index(0) };
            let target = self.required[usize::from(shard)].max(least);
            if applied < target {
                return State::Behind { shard, target };
            }
        }
        State::Aligned
    }

    /// Adds the shards of another.
    pub fn merge(&mut self, other: &Alignment) {
        other.positions.iter().for_each(|position| self.note(*position, other.loaded_ns));
        other.required.iter().enumerate().for_each(|(shard, index)| self.require(shard, *index));
    }
}
