//! Idempotency keys for XADD IDMP. A *mark* maps a producer's name for an entry to its id.
//!
//! Invariant: each mark is in both lists of its producer, and every producer has a mark.

use std::sync::Arc;

use super::edit::Edit;
use super::id::Id;
use super::sorted::{Item, Sorted, arc_bytes};
use crate::defrag::relocate_fields;
use crate::table::alloc_size;

/// How long, and how many for each producer, a stream keeps idempotent ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotenceBounds {
    pub duration_s: u64,
    pub len_max: u64,
}

impl IdempotenceBounds {
    pub const MAX: IdempotenceBounds = IdempotenceBounds { duration_s: 86_400, len_max: 10_000 };
}

impl Default for IdempotenceBounds {
    fn default() -> IdempotenceBounds {
        IdempotenceBounds { duration_s: 100, len_max: 100 }
    }
}

#[derive(Clone)]
pub(crate) struct Idempotence {
    /// A mark's lifetime, from the timestamp in its entry's id.
    pub duration_s: u64,
    /// Maximum marks per producer.
    pub len_max: u64,
    pub added: u64,
    pub duplicates: u64,
    pub(super) marks: Sorted<Mark>,
    producers: Sorted<Producer>,
}

#[derive(Clone)]
pub(super) struct Mark {
    pub id: Id,
    pub producer: Arc<[u8]>,
    pub name: Arc<[u8]>,
}

#[derive(Clone)]
struct Producer {
    name: Arc<[u8]>,
    ids: Sorted<Id>,
    names: Sorted<(Arc<[u8]>, Id)>,
}

/// With the bounds that Redis has by default.
impl Default for Idempotence {
    fn default() -> Idempotence {
        Idempotence::new(IdempotenceBounds::default())
    }
}

impl Idempotence {
    pub(crate) fn new(IdempotenceBounds { duration_s, len_max }: IdempotenceBounds) -> Idempotence {
        let (marks, producers) = Default::default();
        Idempotence { duration_s, len_max, added: 0, duplicates: 0, marks, producers }
    }

    pub(crate) fn producer_count(&self) -> usize {
        self.producers.len()
    }

    pub(crate) fn mark_count(&self) -> usize {
        self.marks.len()
    }

    /// The entry that a producer added under this name, unless the mark has expired.
    pub(crate) fn find(&self, producer: &[u8], name: &[u8], now_ms: i64) -> Option<Id> {
        self.id_of(producer, name).filter(|id| now_ms <= self.expires_at_ms(*id))
    }

    /// The times at which the marks expire, ascending.
    pub(crate) fn deadlines_ms(&self) -> impl Iterator<Item = i64> {
        self.marks.iter().map(|mark| self.expires_at_ms(mark.id))
    }

    /// An edit that only adds `more` to the duplicate count.
    pub(crate) fn with_duplicates(&self, more: u64) -> Edit<'static> {
        let Idempotence { duration_s, len_max, added, .. } = *self;
        let duplicates = self.duplicates.wrapping_add(more);
        Edit::SetIdempotence { duration_s, len_max, added, duplicates }
    }

    fn expires_at_ms(&self, id: Id) -> i64 {
        let at_ms = id.ms.saturating_add(self.duration_s.saturating_mul(1000));
        i64::try_from(at_ms).unwrap_or(i64::MAX)
    }

    fn id_of(&self, producer: &[u8], name: &[u8]) -> Option<Id> {
        self.producers.get(producer)?.names.get(name).map(|(_, id)| *id)
    }

    pub(super) fn set_bounds(&mut self, duration_s: u64, len_max: u64) {
        if (duration_s, len_max) != (self.duration_s, self.len_max) {
            *self = Idempotence::new(IdempotenceBounds { duration_s, len_max });
        }
    }

    pub(super) fn remember(&mut self, producer: &[u8], name: &[u8], id: Id) {
        // Remove conflicting marks: an expired one with this name, or one with this id, which
        // XSETID can make reusable.
        for replaced in self.id_of(producer, name).into_iter().chain([id]) {
            self.forget(replaced);
        }
        if self.producers.get(producer).is_none() {
            let (ids, names) = Default::default();
            self.producers.insert(Producer { name: producer.into(), ids, names });
        }
        let surplus = self.producers.change(producer, |producer| {
            let name: Arc<[u8]> = name.into();
            producer.ids.insert(id);
            producer.names.insert((name.clone(), id));
            self.marks.insert(Mark { id, producer: producer.name.clone(), name });
            producer.ids.first().copied().filter(|_| producer.ids.len() as u64 > self.len_max)
        });
        if let Some(oldest) = surplus.flatten() {
            self.forget(oldest);
        }
        self.added = self.added.saturating_add(1).min(i64::MAX as u64);
    }

    pub(super) fn forget_oldest(&mut self) -> Option<()> {
        self.forget(self.marks.first()?.id);
        Some(())
    }

    fn forget(&mut self, id: Id) {
        let Some(mark) = self.marks.remove(&id) else { return };
        let left = self.producers.change(&mark.producer, |producer| {
            producer.names.remove(&mark.name);
            producer.ids.remove(&id);
            producer.ids.len()
        });
        if left == Some(0) {
            self.producers.remove(&mark.producer);
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        alloc_size(size_of::<Self>()) + self.marks.memory_bytes() + self.producers.memory_bytes()
    }
}

impl Item for Mark {
    type Key = Id;

    fn key(&self) -> &Id {
        &self.id
    }

    fn owned_bytes(&self) -> usize {
        arc_bytes(self.name.len())
    }
}

impl Item for Producer {
    type Key = [u8];

    fn key(&self) -> &[u8] {
        &self.name
    }

    fn owned_bytes(&self) -> usize {
        arc_bytes(self.name.len()) + self.ids.memory_bytes() + self.names.memory_bytes()
    }
}

impl Item for (Arc<[u8]>, Id) {
    type Key = [u8];

    fn key(&self) -> &[u8] {
        &self.0
    }
}

relocate_fields!(Idempotence: marks, producers);
relocate_fields!(Producer: ids, names);
relocate_fields!(Mark);
relocate_fields!((Arc<[u8]>, Id));
