//! Streams: entries in the order of their ids, with consumer groups and idempotent ids.
//! A stream changes only by [`Stream::apply`] (`docs/adr/0035`).
//!
//! # Layout
//! `id` · `sequence` packed words and ids · `edit` the changes · `sorted` the container of all
//! parts · `node` entries · `group` · `lag` · `idempotence` · `walk` images and checkpoints

mod edit;
mod group;
mod id;
mod idempotence;
mod lag;
mod node;
mod sequence;
pub(crate) mod sorted;
mod walk;

pub use edit::Edit;
pub(crate) use group::Consumer;
pub use group::{Group, Pending, UNKNOWN};
pub use id::Id;
pub(crate) use idempotence::Idempotence;
pub use idempotence::IdempotenceBounds;
use node::Node;
pub(crate) use node::StreamEntry;
pub use sequence::{Delivery, Element, Ids, Sequence, Word, Words, pack};
use sorted::Sorted;
use walk::Walk;

use super::limits::EncodingLimits;
use crate::defrag::relocate_fields;
use crate::limits::STREAM_FREED_UNIT_BYTES;
use crate::table::alloc_size;

/// A stream value. Unlike other collections it may be empty. A key holds it in a box.
#[derive(Default)]
pub struct Stream {
    nodes: Sorted<Node>,
    len: usize,
    /// Invariant: no entry has a higher id.
    last_id: Id,
    max_deleted_id: Id,
    entries_added: u64,
    groups: Sorted<Group>,
    idempotence: Option<Box<Idempotence>>,
    walk: Option<Box<Walk>>,
}

impl Stream {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The next entry must have a higher id.
    pub fn last_id(&self) -> Id {
        self.last_id
    }

    /// The highest id that XDEL and its variants have deleted. Trimming does not count.
    pub fn max_deleted_id(&self) -> Id {
        self.max_deleted_id
    }

    pub fn entries_added(&self) -> u64 {
        self.entries_added
    }

    /// Id of the oldest entry; zero without entries.
    pub fn first_id(&self) -> Id {
        self.nodes.first().and_then(|node| node.entries().next()).map_or(Id::ZERO, |entry| entry.id)
    }

    /// Id of the newest entry; zero without entries.
    pub(crate) fn top_id(&self) -> Id {
        self.nodes.last().map_or(Id::ZERO, |node| node.last)
    }

    pub fn get(&self, id: Id) -> Option<StreamEntry<'_>> {
        self.entries_from(id).next().filter(|entry| entry.id == id)
    }

    /// The entries from an id on, ascending.
    pub(crate) fn entries_from(&self, start: Id) -> impl Iterator<Item = StreamEntry<'_>> {
        let entries = self.nodes.iter_from(&start).flat_map(Node::entries);
        entries.skip_while(move |entry| entry.id < start)
    }

    /// The entries above an id, ascending.
    pub(crate) fn entries_after(&self, id: Id) -> impl Iterator<Item = StreamEntry<'_>> {
        self.entries_from(id.next().unwrap_or(id)).filter(move |entry| entry.id > id)
    }

    /// The entries up to an id, descending.
    pub(crate) fn entries_down_from(&self, end: Id) -> impl Iterator<Item = StreamEntry<'_>> {
        let nodes = self.nodes.iter_from(&end).take(1).chain(self.nodes.iter_below(&end));
        nodes.flat_map(move |node| {
            let mut entries = Vec::with_capacity(node.len());
            entries.extend(node.entries().take_while(|entry| entry.id <= end));
            entries.into_iter().rev()
        })
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Of each node: its number of entries, its last id, and all its ids.
    pub fn nodes(&self) -> impl Iterator<Item = (usize, Id, impl Iterator<Item = Id>)> {
        self.nodes.iter().map(|node| (node.len(), node.last, node.entries().map(|entry| entry.id)))
    }

    pub fn group_count(&self) -> usize {
        self.groups.len()
    }

    /// In the order of their names.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.groups.iter()
    }

    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name)
    }

    /// The pending entries of a group that still exist, and were delivered up to a time.
    pub(crate) fn claimable<'a>(
        &'a self,
        group: &'a Group,
        until_ms: i64,
    ) -> impl Iterator<Item = (StreamEntry<'a>, Delivery)> {
        group.delivered_until(until_ms).filter_map(|it| Some((self.get(it.id)?, it)))
    }

    /// Whether the group has an unread entry, or a pending entry idle for `claim_ms`.
    pub fn has_news(&self, group: &Group, claim_ms: Option<i64>, now_ms: i64) -> bool {
        self.top_id() > group.last_id
            || claim_ms.is_some_and(|ms| self.claimable(group, now_ms - ms).next().is_some())
    }

    pub(crate) fn index_by_time(&mut self, group: &[u8]) {
        self.groups.change(group, Group::index_by_time);
    }

    /// Whether any group has the id pending.
    pub fn is_pending(&self, id: Id) -> bool {
        self.groups().any(|group| group.pending(id).is_some())
    }

    /// The highest id that all groups have read.
    pub(crate) fn read_by_all(&self) -> Id {
        self.groups().map(|group| group.last_id).min().unwrap_or(Id::MAX)
    }

    /// `None` until idempotent ids are used or configured.
    pub(crate) fn idempotence(&self) -> Option<&Idempotence> {
        self.idempotence.as_deref()
    }

    /// Size of its allocations, with its own box.
    #[inline(never)]
    pub fn memory_bytes(&self) -> usize {
        alloc_size(size_of::<Stream>())
            + self.nodes.memory_bytes()
            + self.groups.memory_bytes()
            + self.idempotence().map_or(0, Idempotence::memory_bytes)
            + self.walk.as_ref().map_or(0, |walk| walk.memory_bytes())
    }

    /// Applies an edit. `None` if it is invalid: an id out of order, or a missing target.
    #[must_use]
    pub fn apply(&mut self, edit: Edit<'_>, limits: &EncodingLimits) -> Option<()> {
        let Some(mut walk) = self.walk.take() else { return self.apply_edit(edit, limits) };
        let before = self.memory_bytes();
        let applied = self.apply_edit(edit, limits);
        walk.dropped_bytes += before.saturating_sub(self.memory_bytes());
        self.walk = Some(walk);
        applied
    }

    /// Applies the edits of a serialized stream, or of one checkpoint piece. Returns how many count
    /// as elements: entries and the final counters.
    pub(crate) fn apply_all(&mut self, mut bytes: &[u8], limits: &EncodingLimits) -> Option<u64> {
        let mut elements = 0;
        while !bytes.is_empty() {
            let edit = Edit::take(&mut bytes)?;
            elements += u64::from(edit.is_element());
            self.apply(edit, limits)?;
        }
        Some(elements)
    }

    fn apply_edit(&mut self, edit: Edit<'_>, limits: &EncodingLimits) -> Option<()> {
        match edit {
            Edit::Add { id, fields, values } => {
                self.add(StreamEntry { id, fields, values }, limits)?;
            }
            Edit::Trim { count } => self.trim(usize::try_from(count).ok()?)?,
            Edit::Remove { ids } => ids.iter().try_for_each(|id| self.remove(id))?,
            Edit::SetCounters { last_id, .. } if last_id < self.top_id() => return None,
            Edit::SetCounters { last_id, max_deleted_id, entries_added } => {
                self.last_id = last_id;
                self.max_deleted_id = max_deleted_id;
                self.entries_added = entries_added;
            }
            Edit::SetGroup { group, last_id, entries_read } => {
                let moved = self.groups.change(group, |group| {
                    group.last_id = last_id;
                    group.entries_read = entries_read;
                });
                if moved.is_none() {
                    self.groups.insert(Group::new(group, last_id, entries_read));
                }
            }
            Edit::RemoveGroup { group } => drop(self.groups.remove(group)?),
            Edit::SetConsumer { group, consumer, seen_ms, active_ms, deliveries } => {
                let times = (seen_ms, active_ms);
                self.groups.change(group, |it| it.set_consumer(consumer, times, deliveries))?;
            }
            Edit::RemoveConsumer { group, consumer } => {
                self.groups.change(group, |group| group.remove_consumer(consumer))??;
            }
            Edit::Acknowledge { group, ids } => {
                self.groups.change(group, |group| group.acknowledge(ids))?;
            }
            Edit::Release { group, deliveries } => {
                self.groups.change(group, |group| group.release(deliveries))?;
            }
            Edit::AcknowledgeEverywhere { ids } => {
                self.groups.change_each(|group| group.acknowledge(ids));
            }
            Edit::SetIdempotence { duration_s, len_max, added, duplicates } => {
                let idempotence = self.idempotence.get_or_insert_default();
                idempotence.set_bounds(duration_s, len_max);
                idempotence.added = added;
                idempotence.duplicates = duplicates;
            }
            Edit::Remember { producer, name, id } => {
                self.idempotence.as_mut()?.remember(producer, name, id);
            }
            Edit::Forget { count } => {
                (0..count).try_for_each(|_| self.idempotence.as_mut()?.forget_oldest())?;
            }
        }
        Some(())
    }

    fn add(&mut self, entry: StreamEntry<'_>, limits: &EncodingLimits) -> Option<()> {
        if entry.id <= self.last_id {
            return None;
        }
        if self.nodes.change_last(|node| node.push(entry, limits)) != Some(true) {
            self.nodes.insert(Node::new(entry));
        }
        self.len += 1;
        self.last_id = entry.id;
        // Replies and RDB payloads cannot represent a higher count.
        self.entries_added = self.entries_added.saturating_add(1).min(i64::MAX as u64);
        Some(())
    }

    fn trim(&mut self, count: usize) -> Option<()> {
        let left = self.len.checked_sub(count)?;
        while self.len > left {
            let node = self.nodes.first()?;
            self.remove_from(node.last, node.len(), 0..node.len().min(self.len - left));
        }
        Some(())
    }

    fn remove(&mut self, id: Id) -> Option<()> {
        let node = self.nodes.iter_from(&id).next()?;
        let index = node.entries().position(|entry| entry.id == id)?;
        self.remove_from(node.last, node.len(), index..index + 1);
        Some(())
    }

    fn remove_from(&mut self, node: Id, node_len: usize, indexes: std::ops::Range<usize>) {
        self.len -= indexes.len();
        if indexes.len() == node_len {
            self.nodes.remove(&node);
        } else {
            self.nodes.change(&node, |node| node.remove(indexes));
        }
    }

    /// The work of freeing the stream, in the units of [`Stream::drain_slice`].
    pub fn undrained(&self) -> usize {
        self.memory_bytes() / STREAM_FREED_UNIT_BYTES
    }

    /// Frees about `max` units of a discarded stream. Returns true once empty.
    pub fn drain_slice(&mut self, max: usize) -> bool {
        self.walk = None;
        let goal = self.undrained().checked_sub(max);
        while goal.is_none_or(|goal| self.undrained() > goal) {
            let stepped = self.nodes.drain_step(|_| false)
                || self.groups.drain_step(Group::drain_step)
                || self.idempotence.as_mut().and_then(|marks| marks.forget_oldest()).is_some();
            if !stepped {
                return true;
            }
        }
        false
    }
}

/// A deep copy, so that both streams account for their own memory.
impl Clone for Stream {
    fn clone(&self) -> Stream {
        let (mut copy, limits) = (Stream::default(), EncodingLimits::default());
        self.for_each_edit(|edit| copy.apply(edit, &limits).expect("its own edits build a stream"));
        copy
    }
}

relocate_fields!(Stream: nodes, groups, idempotence);

#[cfg(test)]
mod tests;
