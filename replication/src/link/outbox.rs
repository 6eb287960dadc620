//! The send queue of a link (a connection between nodes). The frames of one event loop iteration go
//! out as one send, and while one is in flight the next ones collect. A long message is framed a
//! part at a time, as the socket accepts it. Heartbeats and the messages of other shards overtake
//! it, so no lease expires meanwhile.

use std::collections::VecDeque;

use bytes::Bytes;

use super::frame::{FRAME_HEAD_BYTES, Frame, FrameWriter};
use super::{LINK_BYTES_MAX, MESSAGE_BYTES_MAX, PART_BYTES};
use crate::buggify::{Point, takes_rare_path};
use crate::ids::ShardId;

#[derive(Debug)]
pub struct Outbox {
    writer: FrameWriter,
    framed: Vec<u8>,
    /// Sent after `framed`: a long message, and the messages that must not overtake it.
    unframed: VecDeque<Piece>,
    unframed_bytes: usize,
    /// Bytes of `unframed` per send. The simulators make it small.
    pub part_bytes: usize,
    in_flight_bytes: usize,
    /// Messages dropped because the queue was full.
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
    pub fn new(send_seed: u32) -> Outbox {
        Outbox {
            writer: FrameWriter::new(send_seed),
            framed: Vec::new(),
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
            let must_keep_order = self.unframed.iter().any(|piece| piece.shard == frame.shard);
            return self.push_during_long_message(frame, must_keep_order);
        }
        let has_capacity = self.check_capacity(self.bytes(), frame.payload.len());
        if has_capacity {
            self.writer.write(frame, &mut self.framed);
        }
        has_capacity
    }

    /// As [`Outbox::push`] for a message whose order does not matter.
    pub fn push_unordered(&mut self, frame: Frame<'_>) -> bool {
        if self.has_unframed() {
            self.push_during_long_message(frame, false)
        } else {
            self.push(frame)
        }
    }

    #[cold]
    fn push_during_long_message(&mut self, frame: Frame<'_>, must_keep_order: bool) -> bool {
        if must_keep_order || frame.payload.len() >= PART_BYTES {
            return self.push_pieces(frame.shard, &[Bytes::copy_from_slice(frame.payload)]);
        }
        // Do not count the long message, which alone may exceed the limit and block heartbeats.
        let has_capacity =
            self.check_capacity(self.framed.len() + self.in_flight_bytes, frame.payload.len());
        if has_capacity {
            self.writer.write_passing(frame, &mut self.framed);
        }
        has_capacity
    }

    /// As [`Outbox::push`] for a message in pieces, which are not copied before they are sent.
    pub fn push_pieces(&mut self, shard: ShardId, pieces: &[Bytes]) -> bool {
        let message_bytes = pieces.iter().map(Bytes::len).sum();
        assert!(message_bytes <= MESSAGE_BYTES_MAX, "{message_bytes} bytes");
        // A busy link is never empty, so short messages must not keep a long one out.
        let is_only_long = self.unframed.is_empty() && self.bytes() <= LINK_BYTES_MAX;
        let queued_bytes = if is_only_long { 0 } else { self.bytes() };
        let has_capacity = self.check_capacity(queued_bytes, message_bytes);
        if has_capacity {
            self.unframed_bytes += message_bytes + pieces.len() * FRAME_HEAD_BYTES;
            self.unframed.extend(pieces.iter().zip(1..).map(|(bytes, number)| Piece {
                shard,
                bytes: bytes.clone(),
                message_bytes,
                ends_message: number == pieces.len(),
            }));
        }
        has_capacity
    }

    fn check_capacity(&mut self, queued_bytes: usize, message_bytes: usize) -> bool {
        let bytes = queued_bytes + FRAME_HEAD_BYTES + message_bytes;
        let is_full =
            bytes > LINK_BYTES_MAX && queued_bytes > 0 || takes_rare_path(Point::LinkFull);
        self.dropped += u64::from(is_full);
        !is_full
    }

    /// The next bytes to send; `None` while a send is in flight.
    pub fn take(&mut self) -> Option<Vec<u8>> {
        if self.in_flight_bytes > 0 {
            return None;
        }
        self.frame_pieces();
        self.in_flight_bytes = self.framed.len();
        (self.in_flight_bytes > 0).then(|| std::mem::take(&mut self.framed))
    }

    /// Whether another send has to follow the one that [`Outbox::take`] gave.
    pub fn has_unframed(&self) -> bool {
        !self.unframed.is_empty()
    }

    fn frame_pieces(&mut self) {
        let end = self.framed.len() + self.part_bytes;
        while let Some(piece) = self.unframed.front_mut()
            && self.framed.len() < end
        {
            let part = piece.bytes.split_to(piece.bytes.len().min(end - self.framed.len()));
            let frame = Frame { shard: piece.shard, payload: &part };
            match piece.ends_message && piece.bytes.is_empty() {
                true => self.writer.write(frame, &mut self.framed),
                false => self.writer.write_part(frame, piece.message_bytes, &mut self.framed),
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
        if self.framed.is_empty() {
            buffer.clear();
            self.framed = buffer;
        }
    }

    pub fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    /// Bytes that wait or are being sent.
    pub fn bytes(&self) -> usize {
        self.framed.len() + self.unframed_bytes + self.in_flight_bytes
    }
}
