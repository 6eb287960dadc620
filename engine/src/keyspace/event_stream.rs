//! Appends a shard's keyspace events to a stream in the same shard and database (ADR 98).
//!
//! Invariant: an event is in the log entry of its change, and is undone with it.
//! Invariant: an event that a consumer group can no longer receive is counted as lost.

use std::collections::BTreeSet;

use faults::Fault;

use super::entry::{Entry, Value, ValueMut, ValueRef};
use super::notices::{Notice, join_subkeys};
use super::shard::Shard;
use crate::classes::Classes;
use crate::effect::Kind;
use crate::slot::{first_slot_of, shard_of_slot, tag_of_slot};
use crate::value::limits::EncodingLimits;
use crate::value::stream::{Edit, Id, Stream, Word, Words, pack};

/// Keys that begin with this cause no entries.
pub const PREFIX: &str = "__events__:";
/// Nor do the markers of tools, which a restore writes before the streams.
pub const TOOL_PREFIX: &str = "quoring-ctl:";
/// A stream that is far above a lowered limit shrinks by this much with each event.
const TRIMMED_MAX: usize = 1000;
/// A key's events take up to this many times the log bytes that its name is counted with.
pub(crate) const LOG_BYTES_FACTOR: usize = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventCounts {
    /// Events that were removed at the length limit, read or not.
    pub trimmed: u64,
    /// Events that were removed before a group had them, or that could not be appended.
    pub lost: u64,
}

impl std::ops::Add for EventCounts {
    type Output = EventCounts;

    fn add(self, other: EventCounts) -> EventCounts {
        EventCounts { trimmed: self.trimmed + other.trimmed, lost: self.lost + other.lost }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventStreams {
    /// Empty if there are no streams.
    pub classes: Classes,
    /// The entries that each stream keeps.
    pub len_max: usize,
    /// While the streams of all shards are smaller than this, each keeps the entries that a group
    /// has not consumed, however many they are.
    pub unconsumed_bytes_max: usize,
}

/// One shard's stream.
pub(crate) struct EventStream {
    settings: EventStreams,
    key: Box<[u8]>,
    /// The streams that splits have left in this shard.
    retired_keys: Vec<Box<[u8]>>,
    shard_count: usize,
}

impl Default for EventStreams {
    fn default() -> EventStreams {
        EventStreams { classes: Classes::default(), len_max: 1_000_000, unconsumed_bytes_max: 0 }
    }
}

impl EventStreams {
    pub fn are_on(&self) -> bool {
        self.classes != Classes::default()
    }

    /// The entries to remove from a stream of this length. Trimming is cheaper in batches.
    fn excess(&self, len: usize) -> usize {
        let excess =
            len.saturating_sub(self.len_max - usize::from(Fault::EventsTrimmedEarly.is_injected()));
        if excess > (self.len_max / 100).min(100) { excess } else { 0 }
    }
}

impl EventStream {
    /// How many entries to remove from a stream that is about to get `added` more.
    fn trim_count(&self, stream: &Stream, added: usize, max: usize) -> usize {
        let count = self.settings.excess(stream.len() + added).min(max);
        match count > 0
            && stream.memory_bytes() < self.settings.unconsumed_bytes_max / self.shard_count
        {
            true => stream.consumed_of_oldest(count),
            false => count,
        }
    }
}

/// The key is in the shard's first slot, so it remains some shard's stream after a split.
pub fn key_of(shard: usize, shard_count: usize) -> String {
    format!("{PREFIX}{{{}}}", tag_of_slot(first_slot_of(shard, shard_count)))
}

impl Shard {
    #[inline]
    pub(super) fn configure_event_stream(&mut self, settings: EventStreams, shard_count: usize) {
        let wanted = settings.are_on().then_some(settings);
        if self.event_stream.as_ref().map(|stream| stream.settings) != wanted {
            self.event_stream = wanted.map(|it| self.new_event_stream(it, shard_count));
        }
    }

    #[cold]
    fn new_event_stream(&self, settings: EventStreams, shard_count: usize) -> Box<EventStream> {
        let key: Box<[u8]> = key_of(self.id().into(), shard_count).into_bytes().into();
        let exists = |key: &[u8]| self.databases().any(|(db, _)| self.events_at(db, key).is_some());
        let retired_keys = (self.possible_stream_keys(shard_count).into_iter())
            .map(|it| Box::<[u8]>::from(it.into_bytes()))
            .filter(|it| *it != key && exists(it))
            .collect();
        Box::new(EventStream { settings, key, retired_keys, shard_count })
    }

    /// Each smaller number of shards may have left one stream here, which a split has retired.
    fn possible_stream_keys(&self, shard_count: usize) -> BTreeSet<String> {
        let last_slot = first_slot_of(usize::from(self.id()) + 1, shard_count) - 1;
        (1..=shard_count).map(|it| key_of(shard_of_slot(last_slot, it), it)).collect()
    }

    /// The keys of the shard's stream and of its retired ones, which are never evicted.
    pub(super) fn event_stream_keys(&self) -> impl Iterator<Item = &[u8]> {
        let streams = self.event_stream.iter();
        streams.flat_map(|it| std::iter::once(&it.key).chain(&it.retired_keys)).map(|key| &**key)
    }

    pub(crate) fn streamed_classes(&self) -> Option<Classes> {
        self.event_stream.as_ref().map(|stream| stream.settings.classes)
    }

    pub(crate) fn event_stream_key(&self) -> Option<&[u8]> {
        self.event_stream.as_ref().map(|stream| &*stream.key)
    }

    /// Records an event for subscribers and for the stream. Call after its change.
    pub(crate) fn record_event(
        &mut self,
        event: (Classes, &'static str),
        db: u16,
        key: &[u8],
        now_ms: i64,
    ) {
        self.record_event_of_parts(event, (db, key), &[], now_ms);
    }

    /// As [`Shard::record_event`], for an event that names these fields or members.
    pub(crate) fn record_event_of_parts(
        &mut self,
        (class, name): (Classes, &'static str),
        (db, key): (u16, &[u8]),
        parts: &[&[u8]],
        now_ms: i64,
    ) {
        if self.notices.is_on {
            parts.iter().for_each(|part| self.notices.push(Notice::Subkey, db, part));
            self.notices.push(Notice::Event(class, name), db, key);
        }
        let is_wanted = self.streamed_classes().is_some_and(|classes| classes.has(class))
            && ![PREFIX, TOOL_PREFIX].iter().any(|prefix| key.starts_with(prefix.as_bytes()));
        if let Some(stream) = self.event_stream.take_if(|_| is_wanted) {
            let subkeys = (stream.settings.classes.has_subkeys() && !parts.is_empty())
                .then(|| join_subkeys(parts));
            let values = [name.as_bytes(), key].into_iter().chain(subkeys.as_deref());
            if self.append_event(&stream, db, values, now_ms).is_none() {
                self.event_counts.lost += 1;
            }
            self.event_stream = Some(stream);
        }
    }

    /// As [`Shard::record_event`], for the expiry or eviction that was the last change.
    pub(super) fn record_removal(
        &mut self,
        event: (Classes, &'static str),
        db: u16,
        key: &[u8],
        now_ms: i64,
    ) {
        self.notices.mark_last_as_removal();
        self.record_event(event, db, key, now_ms);
    }

    /// The same for fields or members that have expired. `is_empty`: the key has gone with them.
    pub(super) fn record_part_expiry(
        &mut self,
        event: (Classes, &'static str),
        (db, key): (u16, &[u8]),
        parts: &[&[u8]],
        is_empty: bool,
        now_ms: i64,
    ) {
        self.notices.mark_last_as_removal();
        self.record_event_of_parts(event, (db, key), parts, now_ms);
        if is_empty {
            self.record_event((Classes::GENERIC, "del"), db, key, now_ms);
        }
    }

    /// The counts since the last call. Those of a job that may still be undone stay.
    pub fn take_event_counts(&mut self) -> EventCounts {
        if self.undo.is_on {
            EventCounts::default()
        } else {
            std::mem::take(&mut self.event_counts)
        }
    }

    /// The event stream under a key, which may be one that a split has retired.
    pub(crate) fn events_at(&self, db: u16, key: &[u8]) -> Option<&Stream> {
        if !key.starts_with(PREFIX.as_bytes()) {
            return None;
        }
        let table = &self.database(db).table;
        match table.get(table.hash(key), key)?.resident()? {
            ValueRef::Stream(stream) => Some(stream),
            _ => None,
        }
    }

    /// The events that would be lost with this key.
    pub(crate) fn unconsumed_events(&self, db: u16, key: &[u8]) -> u64 {
        self.events_at(db, key).map_or(0, Stream::backlog) as u64
    }

    /// Call before a client flushes the database.
    pub(super) fn count_flushed_events(&mut self, db: u16) {
        let Some(stream) = self.event_stream.as_ref().filter(|_| !self.effects.muted()) else {
            return;
        };
        let keys = self.possible_stream_keys(stream.shard_count);
        let unconsumed = |key: &String| self.unconsumed_events(db, key.as_bytes());
        self.event_counts.lost += keys.iter().map(unconsumed).sum::<u64>();
    }

    /// Shrinks a stream whose limit was lowered, by at most `max` entries. Returns their number.
    pub(super) fn trim_events(&mut self, db: u16, max: usize) -> usize {
        let Some(target) = &self.event_stream else { return 0 };
        let count = self.events_at(db, &target.key).map_or(0, |it| target.trim_count(it, 0, max));
        if count > 0 {
            let key = target.key.clone();
            self.edit_events(db, &key, |_| Some([Edit::Trim { count: count as u64 }]));
        }
        count
    }

    /// `None` if the stream has no id left, or its key had another value before streams were on.
    fn append_event<'v>(
        &mut self,
        target: &EventStream,
        db: u16,
        values: impl Iterator<Item = &'v [u8]> + Clone,
        now_ms: i64,
    ) -> Option<()> {
        let key = &*target.key;
        let hash = self.table(db).hash(key);
        self.expire_if_due(db, hash, key, now_ms);
        if self.table(db).get(hash, key).is_none() {
            self.insert_entry(db, hash, Entry::new(key, Value::Stream(Box::default()), None));
        }
        let names = [&b"event"[..], b"key", b"subkeys"].into_iter().take(values.clone().count());
        let (fields, values) = (pack(names.map(Word::new)), pack(values.map(Word::new)));
        self.edit_events(db, key, |stream| {
            let id = stream.last_id().next()?.max(Id { ms: now_ms.max(0) as u64, seq: 0 });
            let add = Edit::Add { id, fields: Words::new(&fields), values: Words::new(&values) };
            let count = target.trim_count(stream, 1, TRIMMED_MAX) as u64;
            Some([add].into_iter().chain((count > 0).then_some(Edit::Trim { count })))
        })
    }

    fn edit_events<'a, Edits: IntoIterator<Item = Edit<'a>>>(
        &mut self,
        db: u16,
        key: &[u8],
        edits: impl FnOnce(&Stream) -> Option<Edits>,
    ) -> Option<()> {
        let hash = self.table(db).hash(key);
        self.save_whole(db, hash, key);
        self.before_change(db, hash, key);
        let entry = self.databases[db].table.get_mut(hash, key);
        let value = entry.filter(|entry| entry.type_name() == "stream").map(Entry::value_mut);
        let Some(ValueMut::Stream(stream)) = value else { return None };
        let before = stream.memory_bytes() as isize;
        for edit in edits(stream)? {
            if let Edit::Trim { count } = edit
                && !Fault::EventLossUncounted.is_injected()
            {
                self.event_counts.trimmed += count;
                self.event_counts.lost += stream.unconsumed_of_oldest(count as usize) as u64;
            }
            stream.apply(edit, &EncodingLimits::default()).expect("the edit fits the stream");
            if Fault::EventUnlogged.is_injected() {
                continue;
            }
            self.effects.begin(Kind::Stream, db, key).edit(edit);
        }
        let delta_bytes = stream.memory_bytes() as isize - before;
        self.adjust_entry_bytes(db, delta_bytes);
        self.key_changed(db, hash, key);
        self.waiters.signal(db, key);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unconsumed_events_outlast_the_length_limit_while_memory_lasts() {
        let mut shard = Shard::new(0, crate::hash::Hasher64::new([1, 2, 3, 4]));
        let settings =
            EventStreams { classes: Classes::GENERIC, len_max: 5, unconsumed_bytes_max: 1 << 18 };
        shard.configure_event_stream(settings, 1);
        let key = key_of(0, 1).into_bytes();
        let add = |shard: &mut Shard, count| {
            (0..count)
                .for_each(|_| shard.record_event((Classes::GENERIC, "del"), 0, &[b'k'; 100], 1));
            shard.events_at(0, &key).unwrap().len()
        };
        assert_eq!(add(&mut shard, 10), 5, "without a group, the length decides");
        let read_through = |shard: &mut Shard, last_id| {
            let edit = Edit::SetGroup { group: b"g", last_id, entries_read: -1 };
            shard.edit_events(0, &key, |_| Some([edit]));
        };
        read_through(&mut shard, Id::ZERO);
        assert_eq!((add(&mut shard, 100), shard.take_event_counts().lost), (105, 0));
        read_through(&mut shard, Id { ms: 1, seq: 109 });
        assert_eq!(add(&mut shard, 1), 5);
        assert!(add(&mut shard, 10_000) < 10_000 && shard.take_event_counts().lost > 0);
    }
}
