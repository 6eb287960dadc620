//! The progress of a group, counted in entries. Deletions in the middle of a stream can make it
//! unknown. Source: "XINFO GROUPS" on redis.io, with the answers of Redis 8.2.

use super::{Group, Id, Stream, UNKNOWN};

impl Stream {
    /// Entries that the group has yet to read, if known.
    pub fn lag(&self, group: &Group) -> Option<i64> {
        if self.entries_added == 0 || self.is_empty() {
            return Some(0);
        }
        if group.last_id.max(self.max_deleted_id) < self.first_id() {
            return Some(self.len as i64);
        }
        let read = match self.counts_from(group.last_id, group.entries_read) {
            true => group.entries_read,
            false => self.number_of(group.last_id)?,
        };
        Some((self.entries_added as i64).wrapping_sub(read))
    }

    /// The number of entries above an id.
    pub(crate) fn count_after(&self, id: Id) -> usize {
        let mut nodes = self.nodes.iter_from(&id);
        let first = nodes.next().map_or(0, |node| node.entries().filter(|it| it.id > id).count());
        first + nodes.map(|node| node.len()).sum::<usize>()
    }

    /// The entries that the slowest group has yet to read or to acknowledge.
    pub(crate) fn backlog(&self) -> usize {
        let first_id = if self.is_empty() { Id::MAX } else { self.first_id() };
        let of_group =
            |it: &Group| self.count_after(it.last_id) + it.pending_from(first_id).count();
        self.groups().map(of_group).max().unwrap_or(0)
    }

    /// How many of the `count` oldest entries some group has yet to read or to acknowledge.
    pub(crate) fn unconsumed_of_oldest(&self, count: usize) -> usize {
        let (read_id, oldest) = (self.read_by_all(), self.entries_from(Id::ZERO).take(count));
        oldest.filter(|entry| entry.id > read_id || self.is_pending(entry.id)).count()
    }

    /// How many of the `count` oldest entries precede the first that a group has not consumed.
    pub(crate) fn consumed_of_oldest(&self, count: usize) -> usize {
        let (read_id, oldest) = (self.read_by_all(), self.entries_from(Id::ZERO).take(count));
        oldest.take_while(|entry| entry.id <= read_id && !self.is_pending(entry.id)).count()
    }

    /// A group's `entries_read` once it has moved from `last_id` to the next entry, `id`.
    pub(crate) fn entries_read_at(&self, id: Id, last_id: Id, entries_read: i64) -> i64 {
        match self.counts_from(last_id, entries_read) && last_id >= self.first_id() {
            true => entries_read.saturating_add(1),
            false => self.number_of(id).unwrap_or(UNKNOWN),
        }
    }

    /// Whether the counter is known, and no entry from this id on was deleted.
    fn counts_from(&self, id: Id, entries_read: i64) -> bool {
        entries_read != UNKNOWN && (self.max_deleted_id == Id::ZERO || self.max_deleted_id < id)
    }

    /// Entries that were ever added up to this id. It is known at the ends of the stream.
    fn number_of(&self, id: Id) -> Option<i64> {
        let (added, first_id) = (self.entries_added as i64, self.first_id());
        if id != Id::ZERO && id < self.max_deleted_id {
            return None;
        }
        if id == self.last_id {
            return Some(added);
        }
        let ahead = self.len as i64 - i64::from(id == first_id);
        (id <= first_id && self.max_deleted_id < first_id).then(|| added.wrapping_sub(ahead))
    }
}
