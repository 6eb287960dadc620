//! Message framing on links between nodes. Little-endian.
//!
//! | offset | size | what |
//! | --- | --- | --- |
//! | 0 | 4 | length of the payload |
//! | 4 | 2 | shard whose group it is for |
//! | 6 | 1 | kind: 1 a message or its last part, 2 a part that others follow, 3 see below |
//! | 7 | 1 | 0; or in a part, n: the message has less than 2 to the power of n bytes |
//! | 8 | 4 | number of the frame on this link, from 0 |
//! | 12 | 4 | CRC32C of bytes 0..12 and the payload, begun with the link's seed |
//! | 16 | | payload |
//!
//! The parts of a message are consecutive, and a single-frame message has kind 1. From protocol
//! version 4, a complete message may be sent between the parts of another, with kind 3.

use bytes::Bytes;

use super::{FRAME_BYTES_MAX, LinkError, MESSAGE_BYTES_MAX};
use crate::ids::ShardId;

pub const FRAME_HEAD_BYTES: usize = 16;
const MESSAGE: u8 = 1;
const PART: u8 = 2;
const PASSING: u8 = 3;

/// A message for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    pub shard: ShardId,
    pub payload: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Received<'a> {
    pub shard: ShardId,
    pub payload: &'a [u8],
    /// The buffer of a reassembled message, which can be kept without a copy.
    pub block: Option<&'a Bytes>,
}

/// Writes frames in their order.
#[derive(Clone, Debug)]
pub struct FrameWriter {
    seed: u32,
    next: u32,
}

impl FrameWriter {
    pub fn new(seed: u32) -> FrameWriter {
        FrameWriter { seed, next: 0 }
    }

    /// Appends a message to `out`, in parts if long. Panics above [`MESSAGE_BYTES_MAX`].
    pub fn write(&mut self, frame: Frame<'_>, out: &mut Vec<u8>) {
        let Frame { shard, mut payload } = frame;
        assert!(payload.len() <= MESSAGE_BYTES_MAX, "{} bytes", payload.len());
        while payload.len() > FRAME_BYTES_MAX {
            let (part, rest) = payload.split_at(FRAME_BYTES_MAX);
            self.write_part(Frame { shard, payload: part }, frame.payload.len(), out);
            payload = rest;
        }
        self.write_one([MESSAGE, 0], Frame { shard, payload }, out);
    }

    /// Appends a non-final part of a message. [`FrameWriter::write`] appends the last one.
    pub fn write_part(&mut self, part: Frame<'_>, message_bytes: usize, out: &mut Vec<u8>) {
        assert!(part.payload.len() <= FRAME_BYTES_MAX, "{} bytes", part.payload.len());
        self.write_one([PART, (usize::BITS - message_bytes.leading_zeros()) as u8], part, out);
    }

    /// Appends a short message, also between the parts of another one.
    pub fn write_passing(&mut self, frame: Frame<'_>, out: &mut Vec<u8>) {
        assert!(frame.payload.len() <= FRAME_BYTES_MAX, "{} bytes", frame.payload.len());
        self.write_one([PASSING, 0], frame, out);
    }

    fn write_one(&mut self, kind_and_size: [u8; 2], frame: Frame<'_>, out: &mut Vec<u8>) {
        let mut head = [0; FRAME_HEAD_BYTES];
        head[..4].copy_from_slice(&(frame.payload.len() as u32).to_le_bytes());
        head[4..6].copy_from_slice(&frame.shard.0.to_le_bytes());
        head[6..8].copy_from_slice(&kind_and_size);
        head[8..12].copy_from_slice(&self.next.to_le_bytes());
        let checksum = checksum(self.seed, &head, frame.payload);
        head[12..].copy_from_slice(&checksum.to_le_bytes());
        self.next = self.next.wrapping_add(1);
        out.extend_from_slice(&head);
        out.extend_from_slice(frame.payload);
    }
}

/// Parses frames from an arbitrarily fragmented stream. An error is permanent.
#[derive(Clone, Debug)]
pub struct FrameReader {
    seed: u32,
    next: u32,
    bytes: Vec<u8>,
    used: usize,
    /// Parts of a message whose last one has not come.
    parts: Vec<u8>,
    /// The message that was read last, if it came in parts.
    joined: Option<Bytes>,
    failed: Option<LinkError>,
}

impl FrameReader {
    pub fn new(seed: u32) -> FrameReader {
        let (bytes, parts) = (Vec::new(), Vec::new());
        FrameReader { seed, next: 0, bytes, used: 0, parts, joined: None, failed: None }
    }

    /// Buffers received bytes. At most one message plus `bytes` is held.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.bytes.drain(..self.used);
        self.used = 0;
        self.bytes.extend_from_slice(bytes);
    }

    /// A lower bound on the length of the partly received message.
    pub fn awaited_bytes(&self) -> usize {
        let head = self.bytes[self.used..].first_chunk().map_or(0, |len| u32::from_le_bytes(*len));
        head as usize + self.parts.len()
    }

    /// The next whole message, `None` until more has come.
    pub fn read(&mut self) -> Result<Option<Received<'_>>, LinkError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        self.joined = None;
        loop {
            let range = match self.check() {
                Ok(Some(range)) => range,
                Ok(None) => return Ok(None),
                Err(error) => {
                    self.failed = Some(error.clone());
                    return Err(error);
                }
            };
            let [low, high, kind, size] = std::array::from_fn(|at| self.bytes[self.used + 4 + at]);
            let shard = ShardId(u16::from_le_bytes([low, high]));
            self.used = range.end;
            self.next = self.next.wrapping_add(1);
            if kind == MESSAGE && self.parts.is_empty() || kind == PASSING {
                return Ok(Some(Received { shard, payload: &self.bytes[range], block: None }));
            }
            if self.parts.is_empty() {
                // Reserve now to avoid copying later. Untouched pages cost no memory.
                let most_bytes = 1usize.checked_shl(size.into()).unwrap_or(usize::MAX);
                let _ = self.parts.try_reserve_exact(most_bytes.min(MESSAGE_BYTES_MAX));
            }
            self.parts.extend_from_slice(&self.bytes[range]);
            if kind == MESSAGE {
                let block = self.joined.insert(std::mem::take(&mut self.parts).into());
                return Ok(Some(Received { shard, payload: block, block: Some(block) }));
            }
        }
    }

    /// The range of the next frame's payload, if complete and valid.
    fn check(&self) -> Result<Option<std::ops::Range<usize>>, LinkError> {
        let rest = &self.bytes[self.used..];
        let Some(head) = rest.first_chunk::<FRAME_HEAD_BYTES>() else { return Ok(None) };
        let u32_at =
            |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
        let len = u32_at(0) as usize;
        if len > FRAME_BYTES_MAX || self.parts.len() + len > MESSAGE_BYTES_MAX {
            return Err(LinkError::TooLong { bytes: self.parts.len() + len });
        }
        let Some(payload) = rest.get(FRAME_HEAD_BYTES..FRAME_HEAD_BYTES + len) else {
            return Ok(None);
        };
        let sound = u32_at(12) == checksum(self.seed, head, payload);
        if !sound || u32_at(8) != self.next || !matches!(head[6], MESSAGE | PART | PASSING) {
            return Err(LinkError::Damaged);
        }
        let start = self.used + FRAME_HEAD_BYTES;
        Ok(Some(start..start + len))
    }
}

fn checksum(seed: u32, head: &[u8; FRAME_HEAD_BYTES], payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(seed, &head[..12]), payload)
}
