//! Encodes a checkpoint with references as a self-contained file, chunk by chunk. The receiver
//! needs no tiering, and learns the file's size with the last chunk.

use replication::checkpoint::file::{Encoder, PAGE_BYTES};

use super::reader::ResolvingReader;
use crate::node::OpenCheckpoint;

/// The size that all chunks before the last one carry.
pub const UNKNOWN_SIZE: u64 = u64::MAX - (PAGE_BYTES as u64 - 1);

pub struct Stream {
    reader: ResolvingReader<OpenCheckpoint>,
    encoder: Encoder,
    /// The encoded bytes from `offset` on.
    buffer: Vec<u8>,
    offset: u64,
    /// The file's size, or the error that has ended it.
    end: Option<Result<u64, String>>,
}

impl Stream {
    pub fn new(reader: ResolvingReader<OpenCheckpoint>) -> Stream {
        let (summary, mut buffer) = (reader.summary(), Vec::new());
        let group = Some(&summary.group).filter(|group| **group != Default::default());
        let encoder = Encoder::begin(&summary.identity, group, &summary.contents, &mut buffer);
        Stream { reader, encoder, buffer, offset: 0, end: None }
    }

    /// The earliest offset that can still be read.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    pub fn stamp(&self) -> u64 {
        self.reader.summary().identity.stamp
    }

    /// Returns the file's size, and its bytes at `offset`. Earlier bytes are dropped.
    pub fn read(&mut self, offset: u64, bytes_max: usize) -> Result<(u64, Vec<u8>), String> {
        loop {
            let skipped = offset
                .checked_sub(self.offset)
                .ok_or("the chunk has been dropped")?
                .min(self.buffer.len() as u64);
            self.buffer.drain(..skipped as usize);
            self.offset += skipped;
            if self.buffer.len() > bytes_max {
                return Ok((UNKNOWN_SIZE, self.buffer[..bytes_max].to_vec()));
            }
            if let Some(end) = self.end.clone() {
                return Ok((end?, self.buffer.clone()));
            }
            match self.reader.next_block() {
                Ok(Some(block)) => self.encoder.block(block, &mut self.buffer),
                end => self.end = Some(end.map(|_| self.encoder.end(&mut self.buffer))),
            }
        }
    }
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a checkpoint stream at byte {}", self.offset)
    }
}
