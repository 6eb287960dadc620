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

    /// A group's `entries_read` once it has moved from `last_id` to the next entry, `id`.
    pub fn entries_read_at(&self, id: Id, last_id: Id, entries_read: i64) -> i64 {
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
