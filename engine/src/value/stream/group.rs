//! Consumer groups, their consumers and their pending entries.
//!
//! Invariant: an id is pending in a group exactly if it is in the list of the consumer it names.

use std::sync::Arc;

use super::id::Id;
use super::sequence::{Delivery, Sequence};
use super::sorted::{Item, Sorted, arc_bytes};

/// Stands for a count or a time that is not known.
pub const UNKNOWN: i64 = -1;

#[derive(Clone)]
pub struct Group {
    pub name: Arc<[u8]>,
    /// The last id that was delivered.
    pub last_id: Id,
    /// Number of the entry at `last_id` among all that were ever added, or [`UNKNOWN`].
    pub entries_read: i64,
    pending: Sorted<Pending>,
    pub(super) consumers: Sorted<Consumer>,
}

#[derive(Clone)]
pub struct Consumer {
    pub name: Arc<[u8]>,
    /// Time of its last attempt to read or claim.
    pub seen_ms: i64,
    /// Time at which it last received an entry, or [`UNKNOWN`].
    pub active_ms: i64,
    pending: Sorted<Id>,
}

#[derive(Clone)]
pub struct Pending {
    pub delivery: Delivery,
    pub consumer: Arc<[u8]>,
}

impl Group {
    pub fn consumer_count(&self) -> usize {
        self.consumers.len()
    }

    /// In the order of their names.
    pub fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.consumers.iter()
    }

    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.consumers.get(name)
    }

    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    pub fn pending(&self, id: Id) -> Option<&Pending> {
        self.pending.get(&id)
    }

    /// The lowest and the highest pending id.
    pub fn pending_bounds(&self) -> Option<(Id, Id)> {
        Some((self.pending.first()?.delivery.id, self.pending.last()?.delivery.id))
    }

    pub fn pending_from(&self, start: Id) -> impl Iterator<Item = &Pending> {
        self.pending.iter_from(&start)
    }

    /// The pending entries of one of its consumers, from an id on.
    pub fn pending_of<'a>(
        &'a self,
        consumer: &'a Consumer,
        start: Id,
    ) -> impl Iterator<Item = &'a Pending> {
        consumer.pending.iter_from(&start).filter_map(|id| self.pending.get(id))
    }

    pub(super) fn new(name: &[u8], last_id: Id, entries_read: i64) -> Group {
        let (pending, consumers) = Default::default();
        Group { name: name.into(), last_id, entries_read, pending, consumers }
    }

    pub(super) fn set_consumer(
        &mut self,
        name: &[u8],
        (seen_ms, active_ms): (i64, i64),
        deliveries: Sequence<'_, Delivery>,
    ) {
        if self.consumers.get(name).is_none() {
            let pending = Sorted::default();
            self.consumers.insert(Consumer { name: name.into(), seen_ms, active_ms, pending });
        }
        let mut claimed = Vec::new();
        self.consumers.change(name, |consumer| {
            (consumer.seen_ms, consumer.active_ms) = (seen_ms, active_ms);
            for delivery in deliveries.iter() {
                let pending = Pending { delivery, consumer: consumer.name.clone() };
                let before = self.pending.insert(pending);
                if consumer.pending.insert(delivery.id).is_none() {
                    claimed.extend(before);
                }
            }
        });
        claimed.iter().for_each(|pending| self.disown(pending));
    }

    pub(super) fn remove_consumer(&mut self, name: &[u8]) -> Option<()> {
        for id in self.consumers.remove(name)?.pending.iter() {
            self.pending.remove(id);
        }
        Some(())
    }

    pub(super) fn acknowledge(&mut self, ids: Sequence<'_, Id>) {
        for id in ids.iter() {
            if let Some(pending) = self.pending.remove(&id) {
                self.disown(&pending);
            }
        }
    }

    fn disown(&mut self, pending: &Pending) {
        let id = pending.delivery.id;
        self.consumers.change(&pending.consumer, |consumer| consumer.pending.remove(&id));
    }

    pub(super) fn drain_step(&mut self) -> bool {
        self.pending.drain_step(|_| false)
            || self.consumers.drain_step(|consumer| consumer.pending.drain_step(|_| false))
    }
}

impl Consumer {
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }
}

impl Item for Group {
    type Key = [u8];

    fn key(&self) -> &[u8] {
        &self.name
    }

    fn owned_bytes(&self) -> usize {
        arc_bytes(self.name.len()) + self.pending.memory_bytes() + self.consumers.memory_bytes()
    }
}

impl Item for Consumer {
    type Key = [u8];

    fn key(&self) -> &[u8] {
        &self.name
    }

    fn owned_bytes(&self) -> usize {
        arc_bytes(self.name.len()) + self.pending.memory_bytes()
    }
}

impl Item for Pending {
    type Key = Id;

    fn rank(id: &Id) -> Id {
        *id
    }

    fn key(&self) -> &Id {
        &self.delivery.id
    }
}

impl Item for Id {
    type Key = Id;

    fn rank(id: &Id) -> Id {
        *id
    }

    fn key(&self) -> &Id {
        self
    }
}
