//! Appends a shard's keyspace events to a stream in the same shard and database (ADR 98).
//!
//! Invariant: an event is in the log entry of its change, and is undone with it.

use super::entry::{Entry, Value, ValueMut};
use super::notices::Notice;
use super::shard::Shard;
use super::value::STREAMS_VERSION;
use crate::classes::Classes;
use crate::effect::Kind;
use crate::slot::{first_slot_of, tag_of_slot};
use crate::value::limits::EncodingLimits;
use crate::value::stream::{Edit, Id, Word, Words, pack};

/// Keys that begin with this cause no entries.
pub const PREFIX: &str = "__events__:";
/// Nor do the markers of tools, which a restore writes before the streams.
const TOOL_PREFIX: &str = "quoring-ctl:";
/// A stream that is far above a lowered limit shrinks by this much with each event.
const TRIMMED_MAX: usize = 1000;
/// A key's events take up to this many times the log bytes that its name is counted with.
pub const LOG_BYTES_FACTOR: usize = 8;

#[cfg(feature = "testing")]
thread_local! {
    /// A deliberate bug for the simulator: events are not logged.
    pub static SKIPS_LOG: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventStreams {
    /// Empty if there are no streams.
    pub classes: Classes,
    /// The entries that each stream keeps.
    pub len_max: usize,
}

/// One shard's stream.
pub(crate) struct EventStream {
    settings: EventStreams,
    key: Box<[u8]>,
}

impl Default for EventStreams {
    fn default() -> EventStreams {
        EventStreams { classes: Classes::default(), len_max: 1_000_000 }
    }
}

impl EventStreams {
    pub fn are_on(&self) -> bool {
        self.classes != Classes::default()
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
            let key = key_of(self.id().into(), shard_count).into_bytes().into();
            self.event_stream = wanted.map(|settings| Box::new(EventStream { settings, key }));
        }
    }

    pub(crate) fn streamed_classes(&self) -> Option<Classes> {
        self.event_stream.as_ref().map(|stream| stream.settings.classes)
    }

    pub(super) fn event_stream_key(&self) -> Option<&[u8]> {
        self.event_stream.as_ref().map(|stream| &*stream.key)
    }

    /// Records an event for subscribers and for the stream. Call after its change.
    pub(crate) fn record_event(
        &mut self,
        (class, name): (Classes, &'static str),
        db: u16,
        key: &[u8],
        now_ms: i64,
    ) {
        if self.notices.is_on {
            self.notices.push(Notice::Event(class, name), db, key);
        }
        let is_wanted = self.streamed_classes().is_some_and(|classes| classes.has(class))
            && ![PREFIX, TOOL_PREFIX].iter().any(|prefix| key.starts_with(prefix.as_bytes()))
            && self.cluster_version >= STREAMS_VERSION;
        if let Some(stream) = self.event_stream.take_if(|_| is_wanted) {
            self.append_event(&stream, db, [name.as_bytes(), key], now_ms);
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

    pub(super) fn record_field_expiry(&mut self, db: u16, key: &[u8], is_empty: bool, now_ms: i64) {
        self.record_removal((Classes::HASH, "hexpired"), db, key, now_ms);
        if is_empty {
            self.record_event((Classes::GENERIC, "del"), db, key, now_ms);
        }
    }

    /// A client's value of another type under the stream's key is kept, and the event is dropped.
    fn append_event(&mut self, target: &EventStream, db: u16, values: [&[u8]; 2], now_ms: i64) {
        let (key, len_max) = (&*target.key, target.settings.len_max);
        let hash = self.table(db).hash(key);
        self.expire_if_due(db, hash, key, now_ms);
        if self.table(db).get(hash, key).is_none() {
            self.insert_entry(db, hash, Entry::new(key, Value::Stream(Box::default()), None));
        }
        self.save_whole(db, hash, key);
        self.before_change(db, hash, key);
        let entry = self.databases[usize::from(db)].table.get_mut(hash, key);
        let value = entry.filter(|entry| entry.type_name() == "stream").map(Entry::value_mut);
        let Some(ValueMut::Stream(stream)) = value else { return };
        let Some(lowest) = stream.last_id().next() else { return };
        let id = lowest.max(Id { ms: now_ms.max(0) as u64, seq: 0 });
        let [fields, values] = [[b"event", &b"key"[..]], values].map(|it| pack(it.map(Word::new)));
        let add = Edit::Add { id, fields: Words::new(&fields), values: Words::new(&values) };
        // Trimming is cheaper in batches.
        let excess = (stream.len() + 1).saturating_sub(len_max).min(TRIMMED_MAX);
        let trim =
            (excess > (len_max / 100).min(100)).then_some(Edit::Trim { count: excess as u64 });
        let before = stream.memory_bytes() as isize;
        for edit in [add].into_iter().chain(trim) {
            stream.apply(edit, &EncodingLimits::default()).expect("the edit fits the stream");
            #[cfg(feature = "testing")]
            if SKIPS_LOG.get() {
                continue;
            }
            self.effects.begin(Kind::Stream, db, key).edit(edit);
        }
        let delta_bytes = stream.memory_bytes() as isize - before;
        self.adjust_entry_bytes(db, delta_bytes);
        self.key_changed(db, hash, key);
        self.waiters.signal(db, key);
    }
}
