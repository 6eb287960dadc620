//! Writes values in the plain RDB encodings. The loading server packs small values itself.

use std::collections::BTreeMap;

use super::input::{INTEGER_8, LENGTH_32, LENGTH_64};
use super::packed::{fits, is_disputed_length, listpack};
use super::stream::SHARED_FIELDS;
use super::{
    REDIS_7_0, REDIS_7_2, REDIS_7_4, REDIS_8_8, REDIS_8_12_RELEASE, VALKEY_9, kind, module, seal,
};
use crate::keyspace::ValueRef;
use crate::number::parse_i64;
use crate::types::value::{collections, expiring, strings};
use crate::value::stream::{Edit, Group, Id, Idempotence, Stream, StreamEntry, UNKNOWN, Word};
use crate::value::{LiveFields, LiveMembers};

/// The oldest server that reads the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// As `Redis72`, and stream consumers also lose their active times.
    Redis70,
    /// Hash fields lose their deadlines.
    Redis72,
    Redis74,
    /// The first format with arrays, idempotent ids, and pending entries that have no owner.
    Redis88,
    /// The only format in which members of sets keep their deadlines.
    Redis812,
    Valkey9,
}

impl Format {
    /// The format with the oldest encoding that loses nothing of a value.
    pub(crate) fn oldest_for(value: ValueRef<'_>) -> Format {
        let has_released = |group: &Group| group.released_from(Id::ZERO).next().is_some();
        match value {
            ValueRef::Stream(it) if it.idempotence().is_some() || it.groups().any(has_released) => {
                Format::Redis88
            }
            ValueRef::ExpiringSet(_) if value.has_deadlines() => Format::Redis812,
            _ if has_disputed_length(value) || value.is_array() => Format::Redis88,
            _ if needs_newer_than_7_0(value) => Format::Redis74,
            _ => Format::Redis70,
        }
    }

    /// Whether streams have the encoding of Redis 8.8.
    pub fn is_since_8_8(self) -> bool {
        matches!(self, Format::Redis88 | Format::Redis812)
    }

    /// Whether the fields or members of this value keep their deadlines.
    pub fn keeps_deadlines_of(self, value: ValueRef<'_>) -> bool {
        match value {
            _ if !value.has_deadlines() => true,
            ValueRef::ExpiringSet(_) => self == Format::Redis812,
            _ => !matches!(self, Format::Redis70 | Format::Redis72),
        }
    }

    pub(crate) fn version(self) -> u16 {
        match self {
            Format::Redis70 => REDIS_7_0,
            Format::Redis72 => REDIS_7_2,
            Format::Redis74 => REDIS_7_4,
            Format::Redis88 => REDIS_8_8,
            Format::Redis812 => REDIS_8_12_RELEASE,
            Format::Valkey9 => VALKEY_9,
        }
    }
}

/// The payload of a value, as DUMP returns it.
pub fn dump(value: ValueRef<'_>) -> Vec<u8> {
    dump_for_unknown_server(Format::Redis74, value)
}

/// As [`dump`], and in the format of Redis 7.0 where that loses nothing more.
pub fn dump_portable(value: ValueRef<'_>) -> Vec<u8> {
    let format = if needs_newer_than_7_0(value) { Format::Redis74 } else { Format::Redis70 };
    dump_for_unknown_server(format, value)
}

/// Whether the value is a stream that no single encoding carries safely to all servers: it has a
/// field or value of 16,378, 2,097,146 or 268,435,450 bytes. Redis 8.8 and Valkey 9.1 load such a
/// stream in any format but [`Format::Redis88`], and abort when they read that entry.
pub fn has_disputed_length(value: ValueRef<'_>) -> bool {
    let ValueRef::Stream(stream) = value else { return false };
    let mut words =
        stream.entries_from(Id::ZERO).flat_map(|it| it.pairs().flat_map(<[_; 2]>::from));
    words.any(|word| matches!(word, Word::Bytes(bytes) if is_disputed_length(bytes.len())))
}

/// Every server either reads the format of Redis 8.8 correctly, or refuses it.
fn dump_for_unknown_server(format: Format, value: ValueRef<'_>) -> Vec<u8> {
    let format = match value {
        ValueRef::ExpiringSet(_) if value.has_deadlines() => Format::Redis812,
        _ if has_disputed_length(value) || value.is_array() => Format::Redis88,
        _ => format,
    };
    dump_as(format, value)
}

fn needs_newer_than_7_0(value: ValueRef<'_>) -> bool {
    match value {
        expiring!() => value.has_deadlines(),
        ValueRef::Stream(stream) => {
            stream.groups().flat_map(Group::consumers).any(|it| it.active_ms != it.seen_ms)
        }
        strings!() | collections!() | ValueRef::Extension(_) => false,
    }
}

/// A payload has at most the version of Redis 7.2, unless its encoding is newer.
pub fn dump_as(format: Format, value: ValueRef<'_>) -> Vec<u8> {
    let mut out = Output::new(format);
    out.value(None, value);
    let version = if out.bytes[0] > kind::STREAM_3 { format.version() } else { REDIS_7_2 };
    seal(&mut out.bytes, version.min(format.version()));
    out.bytes
}

pub(crate) struct Output {
    pub bytes: Vec<u8>,
    pub format: Format,
    /// Fields and members that have expired by then are left out.
    pub now_ms: i64,
    /// Listpacks have the back-lengths of Redis 8.8, whatever the format.
    pub has_new_listpacks: bool,
}

impl Output {
    pub(crate) fn new(format: Format) -> Output {
        Output { bytes: Vec::new(), format, now_ms: 0, has_new_listpacks: false }
    }

    /// In a file the key stands between the type byte and the content.
    pub(crate) fn value(&mut self, key: Option<&[u8]>, value: ValueRef<'_>) {
        let kind = self.kind_of(value);
        self.kind(kind);
        if let Some(key) = key {
            self.string(key);
        }
        match value {
            ValueRef::Integer(integer) => self.string(integer.to_string().as_bytes()),
            ValueRef::Embedded(text) => self.string(text),
            ValueRef::Raw(text) => self.string(text),
            ValueRef::Extension(value) => module::write(self, Some(key.unwrap_or_default()), value),
            ValueRef::List(list) => {
                self.count(list.len());
                list.iter().for_each(|element| self.string(&element));
            }
            ValueRef::Set(set) => self.set(kind, set.into(), 0),
            ValueRef::ExpiringSet(set) => {
                let earliest_ms = set.earliest().map_or(0, |(_, at_ms)| at_ms);
                self.set(kind, set.live(self.now_ms), earliest_ms);
            }
            ValueRef::ZSet(zset) => {
                self.count(zset.len());
                // Redis's skip list loads fastest from the highest score down.
                for (member, score) in zset.iter().rev() {
                    self.string(member);
                    self.bytes.extend(score.to_le_bytes());
                }
            }
            ValueRef::Hash(hash) => self.hash(kind, hash.into(), 0),
            ValueRef::ExpiringHash(hash) => {
                let earliest_ms = hash.earliest().map_or(0, |(_, at_ms)| at_ms);
                self.hash(kind, hash.live(self.now_ms), earliest_ms);
            }
            ValueRef::Stream(stream) => {
                self.stream(stream);
                if kind == kind::STREAM_5 {
                    self.idempotence(
                        stream,
                        stream.idempotence().unwrap_or(&Idempotence::default()),
                    );
                }
            }
        }
    }

    fn kind_of(&self, value: ValueRef<'_>) -> u8 {
        match value {
            ValueRef::Integer(_) | ValueRef::Embedded(_) | ValueRef::Raw(_) => kind::STRING,
            ValueRef::List(_) => kind::LIST,
            ValueRef::ExpiringSet(_)
                if value.has_deadlines() && self.format == Format::Redis812 =>
            {
                kind::SET_DELAYS
            }
            ValueRef::Set(_) | ValueRef::ExpiringSet(_) => kind::SET,
            ValueRef::ZSet(_) => kind::ZSET,
            ValueRef::ExpiringHash(hash) if hash.earliest().is_some() => match self.format {
                Format::Redis70 | Format::Redis72 => kind::HASH,
                Format::Redis74 | Format::Redis88 | Format::Redis812 => kind::HASH_DELAYS,
                Format::Valkey9 => kind::HASH_DEADLINES,
            },
            ValueRef::Hash(_) | ValueRef::ExpiringHash(_) => kind::HASH,
            ValueRef::Stream(_) if self.format.is_since_8_8() => kind::STREAM_5,
            ValueRef::Stream(_) if self.format == Format::Redis70 => kind::STREAM_2,
            ValueRef::Stream(_) => kind::STREAM_3,
            ValueRef::Extension(_) if value.is_array() => kind::ARRAY,
            ValueRef::Extension(_) => kind::MODULE,
        }
    }

    fn hash(&mut self, kind: u8, fields: LiveFields<'_>, earliest_ms: i64) {
        if kind == kind::HASH_DELAYS {
            self.time(earliest_ms);
        }
        self.count(fields.len());
        for (name, value) in fields.iter() {
            if kind == kind::HASH_DELAYS {
                self.delay(earliest_ms, fields.deadline_ms(name));
            }
            self.string(name);
            self.string(value);
            if kind == kind::HASH_DEADLINES {
                self.time(fields.deadline_ms(name).unwrap_or(-1));
            }
        }
    }

    fn set(&mut self, kind: u8, members: LiveMembers<'_>, earliest_ms: i64) {
        if kind == kind::SET_DELAYS {
            self.time(earliest_ms);
        }
        self.count(members.len());
        for member in members.iter() {
            if kind == kind::SET_DELAYS {
                self.delay(earliest_ms, members.deadline_ms(&member));
            }
            self.string(&member);
        }
    }

    fn delay(&mut self, earliest_ms: i64, at_ms: Option<i64>) {
        self.length(at_ms.map_or(0, |at_ms| at_ms.abs_diff(earliest_ms) + 1));
    }

    fn idempotence(&mut self, stream: &Stream, idempotence: &Idempotence) {
        let mut producers: BTreeMap<Vec<u8>, Vec<(Vec<u8>, Id)>> = BTreeMap::new();
        stream.for_each_edit(|edit| {
            if let Edit::Remember { producer, name, id } = edit {
                producers.entry(producer.into()).or_default().push((name.into(), id));
            }
        });
        self.length(idempotence.duration_s);
        self.length(idempotence.len_max);
        self.count(producers.len());
        for (producer, marks) in producers {
            self.string(&producer);
            self.count(marks.len());
            for (name, id) in marks {
                self.string(&name);
                self.id(id);
            }
        }
        self.length(idempotence.added);
        self.length(idempotence.duplicates);
    }

    fn stream(&mut self, stream: &Stream) {
        self.count(stream.node_count());
        let mut entries = stream.entries_from(Id::ZERO);
        for (len, ..) in stream.nodes() {
            let node: Vec<_> = entries.by_ref().take(len).collect();
            self.string(&u128::from(node[0].id).to_be_bytes());
            let format = if self.has_new_listpacks { Format::Redis88 } else { self.format };
            self.string(&listpack(format, &words_of(&node)));
        }
        self.count(stream.len());
        self.id(stream.last_id());
        self.id(stream.first_id());
        self.id(stream.max_deleted_id());
        self.length(stream.entries_added());
        self.count(stream.group_count());
        stream.groups().for_each(|group| self.group(group));
    }

    fn group(&mut self, group: &Group) {
        self.string(&group.name);
        self.id(group.last_id);
        self.length(group.entries_read as u64);
        self.count(group.pending_count());
        for pending in group.pending_from(Id::ZERO) {
            self.raw_id(pending.delivery.id);
            self.time(pending.delivery.at_ms);
            self.length(pending.delivery.count);
        }
        let mut released: Vec<_> = group.released_from(Id::ZERO).map(|it| it.id).collect();
        // Older formats need an owner for each entry: the consumer with the empty name.
        let has_list = self.format.is_since_8_8();
        let adds_owner = !has_list && !released.is_empty() && group.consumer(b"").is_none();
        self.count(group.consumer_count() + usize::from(adds_owner));
        for consumer in group.consumers() {
            let mut ids: Vec<_> =
                group.pending_of(consumer, Id::ZERO).map(|it| it.delivery.id).collect();
            if !has_list && consumer.name.is_empty() {
                ids.append(&mut released);
            }
            self.consumer(&consumer.name, [consumer.seen_ms, consumer.active_ms], &ids);
        }
        if adds_owner {
            self.consumer(b"", [0, UNKNOWN], &released);
        } else if has_list {
            self.raw_ids(&released);
        }
    }

    fn consumer(&mut self, name: &[u8], [seen_ms, active_ms]: [i64; 2], pending: &[Id]) {
        self.string(name);
        self.time(seen_ms);
        if self.format != Format::Redis70 {
            self.time(active_ms);
        }
        self.raw_ids(pending);
    }

    fn raw_ids(&mut self, ids: &[Id]) {
        self.count(ids.len());
        ids.iter().for_each(|id| self.raw_id(*id));
    }

    pub(crate) fn kind(&mut self, kind: u8) -> &mut Output {
        self.bytes.push(kind);
        self
    }

    pub(crate) fn string(&mut self, text: &[u8]) {
        if let Some(integer) = parse_i64(text)
            && let Some(size) = (0..3).find(|size| fits(integer, 1 << size))
        {
            self.bytes.push(INTEGER_8 + size);
            self.bytes.extend(&integer.to_le_bytes()[..1 << size]);
        } else {
            self.count(text.len());
            self.bytes.extend(text);
        }
    }

    fn count(&mut self, count: usize) {
        self.length(count as u64);
    }

    pub(crate) fn length(&mut self, length: u64) {
        match u32::try_from(length) {
            Ok(..0x40) => self.bytes.push(length as u8),
            Ok(0x40..0x4000) => self.bytes.extend((0x4000 | length as u16).to_be_bytes()),
            Ok(length) => self.bytes.extend([LENGTH_32].into_iter().chain(length.to_be_bytes())),
            Err(_) => self.bytes.extend([LENGTH_64].into_iter().chain(length.to_be_bytes())),
        }
    }

    pub(crate) fn time(&mut self, at_ms: i64) {
        self.bytes.extend(at_ms.to_le_bytes());
    }

    fn id(&mut self, id: Id) {
        self.length(id.ms);
        self.length(id.seq);
    }

    fn raw_id(&mut self, id: Id) {
        self.bytes.extend(u128::from(id).to_be_bytes());
    }
}

/// The elements of a node's listpack. A node is never empty.
fn words_of<'a>(node: &[StreamEntry<'a>]) -> Vec<Word<'a>> {
    let (first, number) = (node[0], |count: usize| Word::Integer(count as i64));
    let mut words = [node.len(), 0, first.fields.iter().count()].map(number).to_vec();
    words.extend(first.fields.iter().chain([number(0)]));
    for entry in node {
        let (start, shares) = (words.len(), entry.fields == first.fields);
        let ms = entry.id.ms.wrapping_sub(first.id.ms) as i64;
        let seq = entry.id.seq.wrapping_sub(first.id.seq) as i64;
        words.extend([if shares { SHARED_FIELDS } else { 0 }, ms, seq].map(Word::Integer));
        if shares {
            words.extend(entry.values.iter());
        } else {
            words.push(number(entry.fields.iter().count()));
            words.extend(entry.pairs().flat_map(<[_; 2]>::from));
        }
        words.push(number(words.len() - start));
    }
    words
}
