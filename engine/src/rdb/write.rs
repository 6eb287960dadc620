//! The writer of payloads. It uses the plain encodings; the reading server packs what is small.

use super::input::{INTEGER_8, LENGTH_32, LENGTH_64};
use super::packed::{fits, listpack};
use super::stream::SHARED_FIELDS;
use super::{REDIS_7_2, REDIS_7_4, kind, seal};
use crate::keyspace::ValueRef;
use crate::number::parse_i64;
use crate::value::Hash;
use crate::value::expiring_hash::ExpiringHash;
use crate::value::stream::{Group, Id, Stream, StreamEntry, Word};

/// The payload of a value, as DUMP returns it.
pub fn dump(value: ValueRef<'_>) -> Vec<u8> {
    let mut out = Output(Vec::new());
    match value {
        ValueRef::Integer(integer) => out.kind(kind::STRING).string(integer.to_string().as_bytes()),
        ValueRef::Embedded(text) => out.kind(kind::STRING).string(text),
        ValueRef::Raw(text) => out.kind(kind::STRING).string(text),
        ValueRef::List(list) => {
            out.kind(kind::LIST).count(list.len());
            list.iter().for_each(|element| out.string(element));
        }
        ValueRef::Set(set) => {
            out.kind(kind::SET).count(set.len());
            set.iter().for_each(|member| out.string(&member));
        }
        ValueRef::ZSet(zset) => {
            out.kind(kind::ZSET).count(zset.len());
            // Redis's skip list loads fastest from the highest score down.
            for (member, score) in zset.iter().rev() {
                out.string(member);
                out.0.extend(score.to_le_bytes());
            }
        }
        ValueRef::Hash(hash) => out.hash(hash),
        ValueRef::ExpiringHash(hash) => out.expiring_hash(hash),
        ValueRef::Stream(stream) => out.stream(stream),
    }
    let Output(mut bytes) = out;
    let version = if bytes[0] == kind::HASH_DELAYS { REDIS_7_4 } else { REDIS_7_2 };
    seal(&mut bytes, version);
    bytes
}

struct Output(Vec<u8>);

impl Output {
    fn hash(&mut self, hash: &Hash) {
        self.kind(kind::HASH).count(hash.len());
        hash.iter().flat_map(<[_; 2]>::from).for_each(|text| self.string(text));
    }

    fn expiring_hash(&mut self, hash: &ExpiringHash) {
        let Some((_, earliest_ms)) = hash.earliest() else { return self.hash(hash.fields()) };
        self.kind(kind::HASH_DELAYS).time(earliest_ms);
        self.count(hash.fields().len());
        for (name, value) in hash.fields().iter() {
            self.length(hash.deadline_ms(name).map_or(0, |at_ms| at_ms.abs_diff(earliest_ms) + 1));
            self.string(name);
            self.string(value);
        }
    }

    fn stream(&mut self, stream: &Stream) {
        self.kind(kind::STREAM_3).count(stream.node_count());
        let mut entries = stream.entries_from(Id::ZERO);
        for (len, ..) in stream.nodes() {
            let node: Vec<_> = entries.by_ref().take(len).collect();
            self.string(&u128::from(node[0].id).to_be_bytes());
            self.string(&listpack(&words_of(&node)));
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
        self.count(group.consumer_count());
        for consumer in group.consumers() {
            self.string(&consumer.name);
            self.time(consumer.seen_ms);
            self.time(consumer.active_ms);
            self.count(consumer.pending_count());
            group.pending_of(consumer, Id::ZERO).for_each(|owned| self.raw_id(owned.delivery.id));
        }
    }

    fn kind(&mut self, kind: u8) -> &mut Output {
        self.0.push(kind);
        self
    }

    fn string(&mut self, text: &[u8]) {
        if let Some(integer) = parse_i64(text)
            && let Some(size) = (0..3).find(|size| fits(integer, 1 << size))
        {
            self.0.push(INTEGER_8 + size);
            self.0.extend(&integer.to_le_bytes()[..1 << size]);
        } else {
            self.count(text.len());
            self.0.extend(text);
        }
    }

    fn count(&mut self, count: usize) {
        self.length(count as u64);
    }

    fn length(&mut self, length: u64) {
        match u32::try_from(length) {
            Ok(..0x40) => self.0.push(length as u8),
            Ok(0x40..0x4000) => self.0.extend((0x4000 | length as u16).to_be_bytes()),
            Ok(length) => self.0.extend([LENGTH_32].into_iter().chain(length.to_be_bytes())),
            Err(_) => self.0.extend([LENGTH_64].into_iter().chain(length.to_be_bytes())),
        }
    }

    fn time(&mut self, at_ms: i64) {
        self.0.extend(at_ms.to_le_bytes());
    }

    fn id(&mut self, id: Id) {
        self.length(id.ms);
        self.length(id.seq);
    }

    fn raw_id(&mut self, id: Id) {
        self.0.extend(u128::from(id).to_be_bytes());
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
