//! Protobuf for the Raft messages of the commit path. The `protobuf` crate takes several times the
//! instructions, so it handles only snapshots, unknown fields and malformed input.

use bytes::Bytes;
use protobuf::{Message as _, ProtobufEnum, ProtobufResult};
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

/// Wire types.
const VARINT: u64 = 0;
const DELIMITED: u64 = 2;

/// Bounds for the tags, numbers and lengths of a message, and for those of an entry.
const MESSAGE_OVERHEAD_BYTES_MAX: usize = 144;
const ENTRY_OVERHEAD_BYTES_MAX: usize = 64;

/// Encodes a message, with room for the byte that the host appends.
pub(super) fn encode(message: &Message) -> Option<Vec<u8>> {
    if message.has_snapshot() {
        return message.write_to_bytes().ok();
    }
    Some(encode_with_entries(message, &message.entries))
}

/// Encodes all but the data of the last entry, which must follow. Fields may come in any order.
pub(super) fn encode_up_to_data(message: &Message) -> Option<(Vec<u8>, Bytes)> {
    let (last, others) = message.entries.split_last()?;
    let mut out = encode_with_entries(message, others);
    put_entry_up_to_data(&mut out, last);
    Some((out, last.data.clone()))
}

/// Decodes a message into an empty one.
pub(super) fn decode(bytes: &[u8], message: &mut Message) -> ProtobufResult<()> {
    if decode_common_fields(bytes, message).is_none() {
        *message = Message::parse_from_bytes(bytes)?;
    }
    Ok(())
}

/// The field numbers are those of `eraftpb.proto`.
fn encode_with_entries(message: &Message, entries: &[Entry]) -> Vec<u8> {
    let entry_bytes = |it: &Entry| ENTRY_OVERHEAD_BYTES_MAX + it.context.len() + it.data.len();
    let content_bytes = message.context.len() + entries.iter().map(entry_bytes).sum::<usize>();
    let mut out = Vec::with_capacity(MESSAGE_OVERHEAD_BYTES_MAX + content_bytes);
    put_number(&mut out, 1, message.msg_type as u64);
    put_number(&mut out, 2, message.to);
    put_number(&mut out, 3, message.from);
    put_number(&mut out, 4, message.term);
    put_number(&mut out, 5, message.log_term);
    put_number(&mut out, 6, message.index);
    put_number(&mut out, 8, message.commit);
    put_number(&mut out, 10, message.reject.into());
    put_number(&mut out, 11, message.reject_hint);
    put_bytes(&mut out, 12, &message.context);
    put_number(&mut out, 13, message.request_snapshot);
    put_number(&mut out, 14, message.deprecated_priority);
    put_number(&mut out, 15, message.commit_term);
    put_number(&mut out, 16, message.priority as u64);
    for entry in entries {
        put_entry_up_to_data(&mut out, entry);
        out.extend_from_slice(&entry.data);
    }
    out
}

fn put_entry_up_to_data(out: &mut Vec<u8>, entry: &Entry) {
    let (kind, sync_log) = (entry.entry_type as u64, entry.sync_log.into());
    let (context_bytes, data_bytes) = (entry.context.len() as u64, entry.data.len() as u64);
    // A tag of one byte and a varint, unless the value is zero.
    let field_bytes = |value: u64| value.checked_ilog2().map_or(0, |bits| u64::from(2 + bits / 7));
    let values = [kind, entry.term, entry.index, sync_log, context_bytes, data_bytes];
    put_length(out, 7, values.map(field_bytes).iter().sum::<u64>() + context_bytes + data_bytes);
    put_number(out, 1, kind);
    put_number(out, 2, entry.term);
    put_number(out, 3, entry.index);
    put_number(out, 5, sync_log);
    put_bytes(out, 6, &entry.context);
    if data_bytes > 0 {
        put_length(out, 4, data_bytes);
    }
}

#[inline(always)]
fn put_number(out: &mut Vec<u8>, field: u64, value: u64) {
    if value != 0 {
        put_varint(out, field << 3 | VARINT);
        put_varint(out, value);
    }
}

#[inline]
fn put_bytes(out: &mut Vec<u8>, field: u64, bytes: &[u8]) {
    if !bytes.is_empty() {
        put_length(out, field, bytes.len() as u64);
        out.extend_from_slice(bytes);
    }
}

#[inline]
fn put_length(out: &mut Vec<u8>, field: u64, length: u64) {
    put_varint(out, field << 3 | DELIMITED);
    put_varint(out, length);
}

#[inline(always)]
fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// `None` if the input has anything but the fields of appends, heartbeats and their confirmations.
fn decode_common_fields(mut bytes: &[u8], message: &mut Message) -> Option<()> {
    while !bytes.is_empty() {
        let (tag, value) = take_field(&mut bytes)?;
        match (tag >> 3, tag & 7) {
            (1, VARINT) => message.msg_type = MessageType::from_i32(value.try_into().ok()?)?,
            (2, VARINT) => message.to = value,
            (3, VARINT) => message.from = value,
            (4, VARINT) => message.term = value,
            (5, VARINT) => message.log_term = value,
            (6, VARINT) => message.index = value,
            (7, DELIMITED) => message.entries.push(decode_entry(take(&mut bytes, value)?)?),
            (8, VARINT) => message.commit = value,
            (12, DELIMITED) => message.context = Bytes::copy_from_slice(take(&mut bytes, value)?),
            (16, VARINT) => message.priority = value as i64,
            _ => return None,
        }
    }
    Some(())
}

fn decode_entry(mut bytes: &[u8]) -> Option<Entry> {
    let mut entry = Entry::default();
    while !bytes.is_empty() {
        let (tag, value) = take_field(&mut bytes)?;
        match (tag >> 3, tag & 7) {
            (1, VARINT) => entry.entry_type = EntryType::from_i32(value.try_into().ok()?)?,
            (2, VARINT) => entry.term = value,
            (3, VARINT) => entry.index = value,
            (4, DELIMITED) => entry.data = Bytes::copy_from_slice(take(&mut bytes, value)?),
            _ => return None,
        }
    }
    Some(entry)
}

fn take<'a>(bytes: &mut &'a [u8], length: u64) -> Option<&'a [u8]> {
    bytes.split_off(..usize::try_from(length).ok()?)
}

/// A field's tag, and its value or length. In most fields each has one byte.
#[inline(always)]
fn take_field(bytes: &mut &[u8]) -> Option<(u64, u64)> {
    match bytes.split_first_chunk() {
        Some((&[tag, value], rest)) if tag | value < 0x80 => {
            *bytes = rest;
            Some((tag.into(), value.into()))
        }
        _ => Some((take_varint(bytes)?, take_varint(bytes)?)),
    }
}

/// `None` also for a number of more than 63 bits.
#[inline(always)]
fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let (mut value, mut shift) = (0, 0);
    while shift < 63 {
        let byte = *bytes.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
        shift += 7;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::rng::SplitMix64;

    /// Zero, or a number of any width.
    fn number(rng: &mut SplitMix64) -> u64 {
        (rng.below(u64::MAX) >> rng.below(64)) * rng.below(4).min(1)
    }

    fn data(rng: &mut SplitMix64) -> Bytes {
        (0..number(rng) % 300).map(|_| rng.below(256) as u8).collect()
    }

    fn random_message(rng: &mut SplitMix64) -> Message {
        let has_rare_fields = rng.below(2) == 0;
        let entry = |rng: &mut SplitMix64| Entry {
            entry_type: EntryType::values()[rng.below(3) as usize],
            term: number(rng),
            index: number(rng),
            data: data(rng),
            context: if has_rare_fields { data(rng) } else { Bytes::new() },
            sync_log: has_rare_fields && rng.below(2) == 0,
            ..Entry::default()
        };
        let rare = |rng: &mut SplitMix64| if has_rare_fields { number(rng) } else { 0 };
        // Exhaustive, so that a field in a later version of the crate cannot be missed.
        Message {
            msg_type: MessageType::values()[rng.below(MessageType::values().len() as u64) as usize],
            to: number(rng),
            from: number(rng),
            term: number(rng),
            log_term: number(rng),
            index: number(rng),
            entries: (0..rng.below(4)).map(|_| entry(rng)).collect(),
            commit: number(rng),
            commit_term: rare(rng),
            snapshot: (rare(rng) % 8 == 7).then(Default::default).into(),
            request_snapshot: rare(rng),
            reject: rare(rng) > 0,
            reject_hint: rare(rng),
            context: data(rng),
            deprecated_priority: rare(rng),
            priority: number(rng) as i64,
            unknown_fields: Default::default(),
            cached_size: Default::default(),
        }
    }

    fn decoded(bytes: &[u8]) -> Option<Message> {
        let mut message = Message::default();
        decode(bytes, &mut message).ok().map(|()| message)
    }

    #[test]
    fn either_codec_reads_what_the_other_writes() {
        let mut common_count = 0;
        for seed in 0..3_000 {
            let message = random_message(&mut SplitMix64(seed));
            let (ours, theirs) = (encode(&message).unwrap(), message.write_to_bytes().unwrap());
            assert_eq!(Message::parse_from_bytes(&ours).unwrap(), message, "seed {seed}");
            assert_eq!(ours.len(), theirs.len(), "seed {seed}");
            assert_eq!(decoded(&theirs), Some(message), "seed {seed}");
            common_count += decode_common_fields(&ours, &mut Message::default()).map_or(0, |()| 1);
        }
        assert!(common_count > 1_000, "{common_count}");
    }

    #[test]
    fn damaged_input_reads_as_with_the_crate() {
        for seed in 0..10_000 {
            let mut rng = SplitMix64(seed);
            let mut bytes = encode(&random_message(&mut rng)).unwrap();
            let at = (rng.below(bytes.len() as u64) >> rng.below(4)) as usize;
            match rng.below(4) {
                0 => bytes.truncate(at),
                _ => bytes[at] ^= 1 << rng.below(7),
            }
            let mut message = Message::default();
            if decode_common_fields(&bytes, &mut message).is_some() {
                assert_eq!(Message::parse_from_bytes(&bytes).ok(), Some(message), "seed {seed}");
            }
        }
    }
}
