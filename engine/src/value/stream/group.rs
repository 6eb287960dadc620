//! Consumer groups, their consumers and their pending entries.
//!
//! Invariant: an id is pending in a group exactly if it is in its owner's pending list or, if it
//! has no owner, in `released`.

use std::sync::Arc;

use super::id::Id;
use super::sequence::{Delivery, Sequence};
use super::sorted::{Item, Sorted, arc_bytes};
use crate::defrag::{Defrag, Relocate, relocate_fields};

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
    released: Sorted<Id>,
    /// Pending entries by delivery time. Built on the first CLAIM, and not persisted.
    by_time: Option<Box<Sorted<(i64, Id)>>>,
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
    /// `None` after XNACK.
    pub consumer: Option<Arc<[u8]>>,
}

impl Group {
    pub(crate) fn consumer_count(&self) -> usize {
        self.consumers.len()
    }

    /// In the order of their names.
    pub fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.consumers.iter()
    }

    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.consumers.get(name)
    }

    pub(crate) fn pending_count(&self) -> usize {
        self.pending.len()
    }

    pub fn pending(&self, id: Id) -> Option<&Pending> {
        self.pending.get(&id)
    }

    /// The lowest and the highest pending id.
    pub(crate) fn pending_bounds(&self) -> Option<(Id, Id)> {
        Some((self.pending.first()?.delivery.id, self.pending.last()?.delivery.id))
    }

    pub(crate) fn pending_from(&self, start: Id) -> impl Iterator<Item = &Pending> {
        self.pending.iter_from(&start)
    }

    /// The pending entries of one of its consumers, from an id on.
    pub(crate) fn pending_of<'a>(
        &'a self,
        consumer: &'a Consumer,
        start: Id,
    ) -> impl Iterator<Item = &'a Pending> {
        consumer.pending.iter_from(&start).filter_map(|id| self.pending.get(id))
    }

    pub(crate) fn released_count(&self) -> usize {
        self.released.len()
    }

    /// The pending entries without an owner, from an id on.
    pub(crate) fn released_from(&self, start: Id) -> impl Iterator<Item = Delivery> {
        self.released.iter_from(&start).filter_map(|id| Some(self.pending.get(id)?.delivery))
    }

    /// Entries delivered by `until_ms`: oldest first if `by_time` exists, otherwise by id.
    pub(crate) fn delivered_until(&self, until_ms: i64) -> impl Iterator<Item = Delivery> {
        let indexed = self.by_time.iter().flat_map(|index| index.iter());
        let indexed = indexed.take_while(move |(at_ms, _)| *at_ms <= until_ms);
        let scanned = self.pending.iter().take_while(|_| self.by_time.is_none());
        let found = indexed.filter_map(|(_, id)| self.pending.get(id)).chain(scanned);
        found.map(|pending| pending.delivery).filter(move |it| it.at_ms <= until_ms)
    }

    pub(super) fn index_by_time(&mut self) {
        if self.by_time.is_none() {
            let index = self.by_time.insert(Box::default());
            for Pending { delivery, .. } in self.pending.iter() {
                index.insert((delivery.at_ms, delivery.id));
            }
        }
    }

    pub(super) fn new(name: &[u8], last_id: Id, entries_read: i64) -> Group {
        let (pending, consumers, released, by_time) = Default::default();
        Group { name: name.into(), last_id, entries_read, pending, consumers, released, by_time }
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
            consumer.seen_ms = seen_ms;
            consumer.active_ms = active_ms;
            for delivery in deliveries.iter() {
                let pending = Pending { delivery, consumer: Some(consumer.name.clone()) };
                let before = self.pending.insert(pending);
                reindex(&mut self.by_time, before.as_ref(), Some(delivery));
                if consumer.pending.insert(delivery.id).is_none() {
                    claimed.extend(before);
                }
            }
        });
        claimed.iter().for_each(|pending| self.disown(pending));
    }

    pub(super) fn remove_consumer(&mut self, name: &[u8]) -> Option<()> {
        for id in self.consumers.remove(name)?.pending.iter() {
            reindex(&mut self.by_time, self.pending.remove(id).as_ref(), None);
        }
        Some(())
    }

    pub(super) fn acknowledge(&mut self, ids: Sequence<'_, Id>) {
        for id in ids.iter() {
            if let Some(pending) = self.pending.remove(&id) {
                reindex(&mut self.by_time, Some(&pending), None);
                self.disown(&pending);
            }
        }
    }

    pub(super) fn release(&mut self, deliveries: Sequence<'_, Delivery>) {
        for delivery in deliveries.iter() {
            let before = self.pending.insert(Pending { delivery, consumer: None });
            reindex(&mut self.by_time, before.as_ref(), Some(delivery));
            before.iter().for_each(|pending| self.disown(pending));
            self.released.insert(delivery.id);
        }
    }

    fn disown(&mut self, pending: &Pending) {
        let id = pending.delivery.id;
        match &pending.consumer {
            Some(name) => self.consumers.change(name, |it| it.pending.remove(&id)).flatten(),
            None => self.released.remove(&id),
        };
    }

    pub(super) fn drain_step(&mut self) -> bool {
        self.pending.drain_step(|_| false)
            || self.released.drain_step(|_| false)
            || self.by_time.as_mut().is_some_and(|index| index.drain_step(|_| false))
            || self.consumers.drain_step(|consumer| consumer.pending.drain_step(|_| false))
    }
}

fn reindex(
    by_time: &mut Option<Box<Sorted<(i64, Id)>>>,
    old: Option<&Pending>,
    new: Option<Delivery>,
) {
    let Some(index) = by_time else { return };
    if let Some(Pending { delivery, .. }) = old {
        index.remove(&(delivery.at_ms, delivery.id));
    }
    if let Some(delivery) = new {
        index.insert((delivery.at_ms, delivery.id));
    }
}

impl Pending {
    /// Whether the entry has been idle for `idle_ms_min`. Always true without an owner.
    pub fn is_idle(&self, idle_ms_min: i64, now_ms: i64) -> bool {
        self.consumer.is_none() || now_ms.saturating_sub(self.delivery.at_ms).max(0) >= idle_ms_min
    }
}

impl Consumer {
    pub(crate) fn pending_count(&self) -> usize {
        self.pending.len()
    }
}

impl Item for Group {
    type Key = [u8];

    fn key(&self) -> &[u8] {
        &self.name
    }

    fn owned_bytes(&self) -> usize {
        arc_bytes(self.name.len())
            + self.pending.memory_bytes()
            + self.consumers.memory_bytes()
            + self.released.memory_bytes()
            + self.by_time.as_deref().map_or(0, |it| size_of_val(it) + it.memory_bytes())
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

impl Item for (i64, Id) {
    type Key = Self;

    fn key(&self) -> &Self {
        self
    }
}

impl Relocate for Group {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        let Group { name, pending, consumers, released, by_time, .. } = self;
        defrag.each(2, |defrag, part| match part {
            0 => defrag.all(&mut [name, consumers, released, by_time]),
            // Consumer names may have been reallocated: point pending entries at the new copies.
            _ => pending.relocate_with(defrag, |entry, defrag| {
                if let Some(name) = &mut entry.consumer
                    && defrag.selects_arc(name)
                    && let Some(consumer) = consumers.get(name)
                {
                    *name = Arc::clone(&consumer.name);
                }
                true
            }),
        })
    }
}

relocate_fields!(Consumer: name, pending);
relocate_fields!(Id);
relocate_fields!((i64, Id));
