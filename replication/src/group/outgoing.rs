//! Encodes a Raft group's outgoing messages, and drops those that a later one supersedes.

use raft::eraftpb::{Message, MessageType};

use super::codec::{encode, encode_up_to_data};
use super::{Envelope, NodeId};
use crate::buggify::{Point, takes_rare_path};
use crate::ids::Index;
use crate::link::PART_BYTES;

pub(crate) fn to_envelope(message: &Message) -> Option<Envelope> {
    let checkpoint = (message.get_msg_type() == MessageType::MsgSnapshot)
        .then(|| Index(message.get_snapshot().get_metadata().index));
    let (bytes, long_entry) = match message.entries.last() {
        Some(last) if last.data.len() >= PART_BYTES => {
            encode_up_to_data(message).map(|(bytes, data)| (bytes, Some(data)))?
        }
        _ => (encode(message)?, None),
    };
    let is_heartbeat = matches!(
        message.get_msg_type(),
        MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse
    );
    Some(Envelope { to: NodeId(message.to), bytes, long_entry, is_heartbeat, checkpoint })
}

/// Drops commit-only appends and confirmations that a later message in the batch supersedes.
///
/// The crate's `batch_append` must stay off: it merges entries into an earlier empty append
/// regardless of that message's index. A follower that had requested a resend would place them
/// after that index, and acknowledge more than it has.
pub(crate) fn drop_superseded(messages: &mut Vec<Message>) {
    let mut kept_count = 0;
    for index in 0..messages.len() {
        if is_superseded(&messages[index], &messages[index + 1..]) {
            continue;
        }
        if kept_count < index {
            messages.swap(kept_count, index);
        }
        kept_count += 1;
    }
    messages.truncate(kept_count);
    inject_message_faults(messages);
}

fn is_superseded(message: &Message, later: &[Message]) -> bool {
    let key = |it: &Message| (it.msg_type, it.to, it.term, it.reject);
    let mut alike =
        later.iter().filter(|it| key(it) == key(message) && it.commit >= message.commit);
    match message.msg_type {
        MessageType::MsgAppend => message.entries.is_empty() && alike.next().is_some(),
        MessageType::MsgAppendResponse => {
            !message.reject && alike.any(|it| it.index >= message.index)
        }
        _ => false,
    }
}

/// Buggify: drops, duplicates or reorders messages. Snapshot messages are never dropped or
/// duplicated, since the leader waits for their outcome.
fn inject_message_faults(messages: &mut Vec<Message>) {
    let is_checkpoint = |message: &Message| message.get_msg_type() == MessageType::MsgSnapshot;
    messages.retain(|message| is_checkpoint(message) || !takes_rare_path(Point::MessageLost));
    if takes_rare_path(Point::MessageTwice) {
        let duplicate = messages.iter().find(|message| !is_checkpoint(message)).cloned();
        messages.extend(duplicate);
    }
    if takes_rare_path(Point::MessagesTurned) {
        messages.reverse();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use protobuf::Message as _;

    use super::*;

    fn without_superseded(mut messages: Vec<Message>) -> Vec<Message> {
        drop_superseded(&mut messages);
        messages
    }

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
            last.index = 7;
            last.term = 1;
            last.data = data.clone();
            let Envelope { bytes, long_entry, .. } = to_envelope(&message).unwrap();
            assert_eq!(long_entry.map(|entry| entry.as_ptr()), Some(data.as_ptr()));
            assert!(Message::parse_from_bytes(&[&bytes[..], &data].concat()).unwrap() == message);
        }
    }

    #[test]
    fn a_confirmation_replaces_lower_ones_but_no_rejection() {
        let response = |(index, reject)| Message {
            msg_type: MessageType::MsgAppendResponse,
            reject,
            ..append(2, index, 0, 4)
        };
        let all = [(5, false), (6, true), (7, false), (9, true), (4, false)].map(response);
        assert_eq!(without_superseded(all.to_vec()), all[1..]);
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
