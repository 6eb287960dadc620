//! The send queue of a link: the frames of a turn go out as one send, and while one is in flight
//! the next ones collect. A long message is framed a part at a time, as the socket takes it.
//! Heartbeats and the messages of other shards overtake it, so no lease expires meanwhile.

use std::collections::VecDeque;

use bytes::Bytes;

use super::frame::{FRAME_HEAD_BYTES, Frame, FrameWriter};
use super::{LINK_BYTES_MAX, MESSAGE_BYTES_MAX, PART_BYTES, VERSION_OF_PASSING};
use crate::buggify::{Point, is_taken};
use crate::ids::ShardId;

#[derive(Debug)]
pub struct Outbox {
    writer: FrameWriter,
    waiting: Vec<u8>,
    /// The other side understands a message between the parts of another one.
    allows_passing: bool,
    /// Sent after `waiting`: a long message, and the messages that must not overtake it.
    unframed: VecDeque<Piece>,
    unframed_bytes: usize,
    /// Bytes of `unframed` per send. The simulators make it small.
    pub part_bytes: usize,
    in_flight_bytes: usize,
    /// Messages that found no room.
    pub dropped: u64,
}

#[derive(Debug)]
struct Piece {
    shard: ShardId,
    bytes: Bytes,
    message_bytes: usize,
    ends_message: bool,
}

impl Outbox {
    pub fn new(send_seed: u32, version: u16) -> Outbox {
        Outbox {
            writer: FrameWriter::new(send_seed),
            waiting: Vec::new(),
            allows_passing: version >= VERSION_OF_PASSING,
            unframed: VecDeque::new(),
            unframed_bytes: 0,
            part_bytes: PART_BYTES,
            in_flight_bytes: 0,
            dropped: 0,
        }
    }

    /// Adds a message, or drops it if more than [`LINK_BYTES_MAX`] would wait. Returns whether it
    /// was added.
    pub fn push(&mut self, frame: Frame<'_>) -> bool {
        if !self.unframed.is_empty() {
            let is_in_line = self.unframed.iter().any(|piece| piece.shard == frame.shard);
            return self.push_beside_long(frame, is_in_line);
        }
        let has_room = self.admit(self.bytes(), frame.payload.len());
        if has_room {
            self.writer.write(frame, &mut self.waiting);
        }
        has_room
    }

    /// As [`Outbox::push`] for a message whose order does not matter.
    pub fn push_unordered(&mut self, frame: Frame<'_>) -> bool {
        if self.has_unframed() { self.push_beside_long(frame, false) } else { self.push(frame) }
    }

    #[cold]
    fn push_beside_long(&mut self, frame: Frame<'_>, is_in_line: bool) -> bool {
        if is_in_line || !self.allows_passing || frame.payload.len() >= PART_BYTES {
            return self.push_pieces(frame.shard, &[Bytes::copy_from_slice(frame.payload)]);
        }
        // A long message alone may fill the link.
        let has_room = self.admit(self.waiting.len() + self.in_flight_bytes, frame.payload.len());
        if has_room {
            self.writer.write_passing(frame, &mut self.waiting);
        }
        has_room
    }

    /// As [`Outbox::push`] for a message in pieces, which are not copied before they are sent.
    pub fn push_pieces(&mut self, shard: ShardId, pieces: &[Bytes]) -> bool {
        let message_bytes = pieces.iter().map(Bytes::len).sum();
        assert!(message_bytes <= MESSAGE_BYTES_MAX, "{message_bytes} bytes");
        let has_room = self.admit(self.bytes(), message_bytes);
        if has_room {
            self.unframed_bytes += message_bytes + pieces.len() * FRAME_HEAD_BYTES;
            self.unframed.extend(pieces.iter().zip(1..).map(|(bytes, number)| Piece {
                shard,
                bytes: bytes.clone(),
                message_bytes,
                ends_message: number == pieces.len(),
            }));
        }
        has_room
    }

    fn admit(&mut self, ahead_bytes: usize, message_bytes: usize) -> bool {
        let bytes = ahead_bytes + FRAME_HEAD_BYTES + message_bytes;
        let is_full = bytes > LINK_BYTES_MAX && ahead_bytes > 0 || is_taken(Point::LinkFull);
        self.dropped += u64::from(is_full);
        !is_full
    }

    /// The next bytes to send; `None` while a send is in flight.
    pub fn take(&mut self) -> Option<Vec<u8>> {
        if self.in_flight_bytes > 0 {
            return None;
        }
        self.frame_pieces();
        self.in_flight_bytes = self.waiting.len();
        (self.in_flight_bytes > 0).then(|| std::mem::take(&mut self.waiting))
    }

    /// Whether another send has to follow the one that [`Outbox::take`] gave.
    pub fn has_unframed(&self) -> bool {
        !self.unframed.is_empty()
    }

    fn frame_pieces(&mut self) {
        let end = self.waiting.len() + self.part_bytes;
        while let Some(piece) = self.unframed.front_mut()
            && self.waiting.len() < end
        {
            let part = piece.bytes.split_to(piece.bytes.len().min(end - self.waiting.len()));
            let frame = Frame { shard: piece.shard, payload: &part };
            match piece.ends_message && piece.bytes.is_empty() {
                true => self.writer.write(frame, &mut self.waiting),
                false => self.writer.write_part(frame, piece.message_bytes, &mut self.waiting),
            }
            self.unframed_bytes -= part.len();
            if piece.bytes.is_empty() {
                self.unframed.pop_front();
                self.unframed_bytes -= FRAME_HEAD_BYTES;
            }
        }
    }

    /// Completes the send from [`Outbox::take`], and reuses its buffer.
    pub fn on_sent(&mut self, mut buffer: Vec<u8>) {
        self.in_flight_bytes = 0;
        if self.waiting.is_empty() {
            buffer.clear();
            self.waiting = buffer;
        }
    }

    pub fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// Bytes that wait or are being sent.
    pub fn bytes(&self) -> usize {
        self.waiting.len() + self.unframed_bytes + self.in_flight_bytes
    }
}
