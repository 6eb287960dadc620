//! A client's Pub/Sub subscriptions. The sets are ordered to keep simulations deterministic.

use std::collections::BTreeSet;
use std::sync::Arc;

use engine::table::alloc_size;

/// Overhead per name: a slot in a B-tree node that may be half empty, and the core's index entry.
const ENTRY_BYTES: usize = size_of::<Name>() * 2 + 64;

#[derive(Debug, Default)]
pub struct Subscriptions {
    names: [BTreeSet<Name>; 3],
    bytes: usize,
}

impl Subscriptions {
    /// Returns false if already subscribed.
    pub fn add(&mut self, kind: Kind, name: &Name) -> bool {
        let added = self.names[kind as usize].insert(Name::clone(name));
        self.bytes += if added { entry_bytes(name) } else { 0 };
        added
    }

    /// The name, if it was there.
    pub fn remove(&mut self, kind: Kind, name: &[u8]) -> Option<Name> {
        let name = self.names[kind as usize].take(name)?;
        self.bytes -= entry_bytes(&name);
        Some(name)
    }

    /// Removes any one subscription of this kind.
    pub fn pop(&mut self, kind: Kind) -> Option<Name> {
        let name = self.names[kind as usize].pop_first()?;
        self.bytes -= entry_bytes(&name);
        Some(name)
    }

    pub fn names(&self, kind: Kind) -> &BTreeSet<Name> {
        &self.names[kind as usize]
    }

    pub fn count(&self, kind: Kind) -> usize {
        self.names[kind as usize].len()
    }

    /// The count shown in confirmations: channels and patterns together, shard channels separately.
    pub(crate) fn shown_count(&self, kind: Kind) -> usize {
        match kind {
            Kind::Shard => self.count(Kind::Shard),
            Kind::Channel | Kind::Pattern => self.count(Kind::Channel) + self.count(Kind::Pattern),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }

    pub fn memory_bytes(&self) -> usize {
        alloc_size(size_of::<Subscriptions>()) + self.bytes
    }
}

fn entry_bytes(name: &Name) -> usize {
    alloc_size(name.len() + 2 * size_of::<usize>()) + ENTRY_BYTES
}

/// A channel or a pattern.
pub(crate) type Name = Arc<[u8]>;

/// What clients subscribe to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Channel,
    Pattern,
    /// A sharded channel, distinct from the plain channel of the same name.
    Shard,
}

impl Kind {
    pub const ALL: [Kind; 3] = [Kind::Channel, Kind::Pattern, Kind::Shard];
}
