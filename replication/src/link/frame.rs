//! Message framing on links between nodes. Little-endian.
//!
//! | offset | size | what |
//! | --- | --- | --- |
//! | 0 | 4 | length of the payload |
//! | 4 | 2 | shard whose group it is for. Top 4 bits: rise of log2(shards) since the hello |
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
use crate::checksum;
use crate::ids::ShardId;

pub const FRAME_HEAD_BYTES: usize = 16;
const MESSAGE: u8 = 1;
const PART: u8 = 2;
const INTERLEAVED: u8 = 3;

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
    next_sequence: u32,
}

impl FrameWriter {
    pub fn new(seed: u32) -> FrameWriter {
        FrameWriter { seed, next_sequence: 0 }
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
        self.write_frame([MESSAGE, 0], Frame { shard, payload }, out);
    }

    /// Appends a non-final part of a message. [`FrameWriter::write`] appends the last one.
    pub(crate) fn write_part(&mut self, part: Frame<'_>, message_bytes: usize, out: &mut Vec<u8>) {
        assert!(part.payload.len() <= FRAME_BYTES_MAX, "{} bytes", part.payload.len());
        self.write_frame([PART, (usize::BITS - message_bytes.leading_zeros()) as u8], part, out);
    }

    /// Appends a short message, also between the parts of another one.
    pub(crate) fn write_passing(&mut self, frame: Frame<'_>, out: &mut Vec<u8>) {
        assert!(frame.payload.len() <= FRAME_BYTES_MAX, "{} bytes", frame.payload.len());
        self.write_frame([INTERLEAVED, 0], frame, out);
    }

    fn write_frame(&mut self, kind_and_size: [u8; 2], frame: Frame<'_>, out: &mut Vec<u8>) {
        let mut header = [0; FRAME_HEAD_BYTES];
        header[..4].copy_from_slice(&(frame.payload.len() as u32).to_le_bytes());
        header[4..6].copy_from_slice(&frame.shard.0.to_le_bytes());
        header[6..8].copy_from_slice(&kind_and_size);
        header[8..12].copy_from_slice(&self.next_sequence.to_le_bytes());
        let checksum = checksum(self.seed, &header, frame.payload);
        header[12..].copy_from_slice(&checksum.to_le_bytes());
        self.next_sequence = self.next_sequence.wrapping_add(1);
        out.extend_from_slice(&header);
        out.extend_from_slice(frame.payload);
    }
}

/// Parses frames from an arbitrarily fragmented stream. An error is permanent.
#[derive(Clone, Debug)]
pub struct FrameReader {
    seed: u32,
    next_sequence: u32,
    bytes: Vec<u8>,
    consumed: usize,
    /// Parts of a message whose last one has not come.
    parts: Vec<u8>,
    /// The message that was read last, if it came in parts.
    reassembled: Option<Bytes>,
    error: Option<LinkError>,
}

impl FrameReader {
    pub fn new(seed: u32) -> FrameReader {
        let (bytes, parts) = (Vec::new(), Vec::new());
        FrameReader {
            seed,
            next_sequence: 0,
            bytes,
            consumed: 0,
            parts,
            reassembled: None,
            error: None,
        }
    }

    /// Buffers received bytes. At most one message plus `bytes` is held.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.bytes.drain(..self.consumed);
        self.consumed = 0;
        self.bytes.extend_from_slice(bytes);
    }

    /// A lower bound on the length of the partly received message.
    pub fn awaited_bytes(&self) -> usize {
        let frame_len =
            self.bytes[self.consumed..].first_chunk().map_or(0, |len| u32::from_le_bytes(*len));
        frame_len as usize + self.parts.len()
    }

    /// The next whole message, `None` until more has come.
    pub fn read(&mut self) -> Result<Option<Received<'_>>, LinkError> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        self.reassembled = None;
        loop {
            let range = match self.validate_next_frame() {
                Ok(Some(range)) => range,
                Ok(None) => return Ok(None),
                Err(error) => {
                    self.error = Some(error.clone());
                    return Err(error);
                }
            };
            let [low, high, kind, size] =
                std::array::from_fn(|offset| self.bytes[self.consumed + 4 + offset]);
            let shard = ShardId(u16::from_le_bytes([low, high]));
            self.consumed = range.end;
            self.next_sequence = self.next_sequence.wrapping_add(1);
            if kind == MESSAGE && self.parts.is_empty() || kind == INTERLEAVED {
                return Ok(Some(Received { shard, payload: &self.bytes[range], block: None }));
            }
            if self.parts.is_empty() {
                // Reserve now to avoid copying later. Untouched pages cost no memory.
                let max_bytes = 1usize.checked_shl(size.into()).unwrap_or(usize::MAX);
                let _ = self.parts.try_reserve_exact(max_bytes.min(MESSAGE_BYTES_MAX));
            }
            self.parts.extend_from_slice(&self.bytes[range]);
            if kind == MESSAGE {
                let block = self.reassembled.insert(std::mem::take(&mut self.parts).into());
                return Ok(Some(Received { shard, payload: block, block: Some(block) }));
            }
        }
    }

    /// The range of the next frame's payload, if complete and valid.
    fn validate_next_frame(&self) -> Result<Option<std::ops::Range<usize>>, LinkError> {
        let rest = &self.bytes[self.consumed..];
        let Some(header) = rest.first_chunk::<FRAME_HEAD_BYTES>() else { return Ok(None) };
        let u32_at = |offset: usize| {
            u32::from_le_bytes([
                header[offset],
                header[offset + 1],
                header[offset + 2],
                header[offset + 3],
            ])
        };
        let len = u32_at(0) as usize;
        if len > FRAME_BYTES_MAX || self.parts.len() + len > MESSAGE_BYTES_MAX {
            return Err(LinkError::TooLong { bytes: self.parts.len() + len });
        }
        let Some(payload) = rest.get(FRAME_HEAD_BYTES..FRAME_HEAD_BYTES + len) else {
            return Ok(None);
        };
        let is_valid = u32_at(12) == checksum(self.seed, header, payload);
        if !is_valid
            || u32_at(8) != self.next_sequence
            || !matches!(header[6], MESSAGE | PART | INTERLEAVED)
        {
            return Err(LinkError::Damaged);
        }
        let start = self.consumed + FRAME_HEAD_BYTES;
        Ok(Some(start..start + len))
    }
}

fn checksum(seed: u32, header: &[u8; FRAME_HEAD_BYTES], payload: &[u8]) -> u32 {
    checksum::append(checksum::append(seed, &header[..12]), payload)
}
