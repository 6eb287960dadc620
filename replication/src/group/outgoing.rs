//! Encodes a Raft group's outgoing messages, and drops those that a later one supersedes.

use bytes::Bytes;
use protobuf::wire_format::WireType::WireTypeLengthDelimited;
use protobuf::{CodedOutputStream, Message as _};
use raft::eraftpb::{Message, MessageType};

use super::{Envelope, NodeId};
use crate::buggify::{Point, takes_rare_path};
use crate::ids::Index;
use crate::link::PART_BYTES;

/// Numbers of fields in `eraftpb.proto`.
const MESSAGE_ENTRIES_FIELD: u32 = 7;
const ENTRY_DATA_FIELD: u32 = 4;

pub fn into_envelope(mut message: Message) -> Option<Envelope> {
    let checkpoint = (message.get_msg_type() == MessageType::MsgSnapshot)
        .then(|| Index(message.get_snapshot().get_metadata().index));
    let (bytes, long_entry) = match message.entries.last() {
        Some(last) if last.data.len() >= PART_BYTES => {
            encode_up_to_data(&mut message).map(|(bytes, data)| (bytes, Some(data)))?
        }
        _ => (encode(&message)?, None),
    };
    let is_heartbeat = matches!(
        message.get_msg_type(),
        MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse
    );
    Some(Envelope { to: NodeId(message.to), bytes, long_entry, is_heartbeat, checkpoint })
}

/// Protobuf fields may come in any order, so the last entry's data goes last, and is not copied.
#[cold]
fn encode_up_to_data(message: &mut Message) -> Option<(Vec<u8>, Bytes)> {
    let mut entry = message.entries.pop()?;
    let (entry_bytes, data) = (entry.compute_size(), entry.take_data());
    let mut bytes = encode(message)?;
    let mut stream = CodedOutputStream::vec(&mut bytes);
    stream.write_tag(MESSAGE_ENTRIES_FIELD, WireTypeLengthDelimited).ok()?;
    stream.write_raw_varint32(entry_bytes).ok()?;
    entry.write_to(&mut stream).ok()?;
    stream.write_tag(ENTRY_DATA_FIELD, WireTypeLengthDelimited).ok()?;
    stream.write_raw_varint64(data.len() as u64).and_then(|()| stream.flush()).ok()?;
    drop(stream);
    Some((bytes, data))
}

/// Reserves the byte that the host appends, to avoid a reallocation.
fn encode(message: &Message) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(message.compute_size() as usize + 1);
    let mut stream = CodedOutputStream::vec(&mut bytes);
    message.write_to_with_cached_sizes(&mut stream).and_then(|()| stream.flush()).ok()?;
    drop(stream);
    Some(bytes)
}

/// Drops commit-only appends that a later message in the batch supersedes.
///
/// The crate's `batch_append` must stay off: it merges entries into an earlier empty append
/// regardless of that message's index. A follower that had requested a resend would place them
/// after that index, and acknowledge more than it has.
pub fn without_superseded(messages: Vec<Message>) -> Vec<Message> {
    if messages.len() < 2 {
        return inject_message_faults(messages);
    }
    let is_append = |message: &Message| message.get_msg_type() == MessageType::MsgAppend;
    let superseded: Vec<bool> = (0..messages.len())
        .map(|index| {
            let (current, later) = (&messages[index], &messages[index + 1..]);
            let supersedes = |other: &Message| {
                is_append(other)
                    && (other.to, other.term) == (current.to, current.term)
                    && other.commit >= current.commit
            };
            is_append(current) && current.entries.is_empty() && later.iter().any(supersedes)
        })
        .collect();
    let kept = messages.into_iter().zip(superseded).filter(|(_, superseded)| !superseded);
    inject_message_faults(kept.map(|(message, _)| message).collect())
}

/// Buggify: drops, duplicates or reorders messages. Snapshot messages are never dropped or
/// duplicated, since the leader waits for their outcome.
fn inject_message_faults(mut messages: Vec<Message>) -> Vec<Message> {
    let is_checkpoint = |message: &Message| message.get_msg_type() == MessageType::MsgSnapshot;
    messages.retain(|message| is_checkpoint(message) || !takes_rare_path(Point::MessageLost));
    if takes_rare_path(Point::MessageTwice) {
        let duplicate = messages.iter().find(|message| !is_checkpoint(message)).cloned();
        messages.extend(duplicate);
    }
    if takes_rare_path(Point::MessagesTurned) {
        messages.reverse();
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(to: u64, index: u64, count: usize, commit: u64) -> Message {
        let mut message = Message { to, term: 1, index, commit, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppend);
        message.set_entries(vec![Default::default(); count].into());
        message
    }

    #[test]
    fn a_long_entry_is_not_copied_and_reads_as_any_other() {
        for count in 1..3 {
            let mut message = append(2, 5, count, 4);
            let data = Bytes::from((0..PART_BYTES).map(|at| at as u8).collect::<Vec<_>>());
            let last = message.entries.last_mut().unwrap();
            (last.index, last.term, last.data) = (7, 1, data.clone());
            let Envelope { bytes, long_entry, .. } = into_envelope(message.clone()).unwrap();
            assert_eq!(long_entry.map(|entry| entry.as_ptr()), Some(data.as_ptr()));
            assert!(Message::parse_from_bytes(&[&bytes[..], &data].concat()).unwrap() == message);
        }
    }

    #[test]
    fn only_superseded_messages_are_dropped() {
        let mut vote = append(2, 5, 0, 4);
        vote.set_msg_type(MessageType::MsgRequestVote);
        let all = vec![
            append(2, 5, 0, 4),
            append(3, 5, 0, 4),
            vote,
            append(2, 3, 2, 4),
            append(2, 5, 0, 5),
            append(3, 5, 1, 3),
        ];
        let kept = without_superseded(all.clone());
        assert_eq!(kept, all[1..], "the first one alone");
        let twice = [append(2, 5, 1, 4), append(2, 6, 0, 5), append(2, 6, 0, 6)];
        assert_eq!(without_superseded(twice.to_vec()), [twice[0].clone(), twice[2].clone()]);
    }
}
