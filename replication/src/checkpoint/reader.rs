//! Reads and verifies a checkpoint file sequentially. Memory use: one stored block, one
//! decompressed block, and the read-ahead.

use faults::Fault;

use super::encrypted::PlainFile;
use super::file::{
    BLOCK_HEADER_BYTES, BlockHeader, FileError, GroupMetadata, PAGE_BYTES, Summary, block_crc,
    decode_summary, start_crc,
};
use crate::cipher::Keyring;

/// Bytes asked for at once: what a disk gives in about a millisecond.
const READ_BYTES: usize = 1 << 20;

/// Where the bytes of a file come from.
pub trait CheckpointSource {
    fn size_bytes(&mut self) -> Result<u64, String>;

    /// Fills `into` from `offset` on.
    fn read(&mut self, offset: u64, into: &mut [u8]) -> Result<(), String>;
}

impl<S: CheckpointSource + ?Sized> CheckpointSource for Box<S> {
    fn size_bytes(&mut self) -> Result<u64, String> {
        (**self).size_bytes()
    }

    fn read(&mut self, offset: u64, into: &mut [u8]) -> Result<(), String> {
        (**self).read(offset, into)
    }
}

pub struct CheckpointReader<S> {
    source: PlainFile<S>,
    summary: Summary,
    chain: Chain,
    /// Offset of the last block returned.
    block_at: u64,
    /// Where the next block begins.
    offset: u64,
    /// Read buffer; `window[used..]` starts at file position `offset`.
    window: Vec<u8>,
    used: usize,
}

/// Verifies that blocks are intact, and follow each other.
pub(super) struct Chain {
    start_crc: u32,
    previous_crc: u32,
    digest: u32,
    blocks: u64,
    payload_bytes: u64,
    /// Of the last block.
    pub payload: Vec<u8>,
}

impl<S: CheckpointSource> CheckpointReader<S> {
    /// Checks header and trailer. The caller must check the identity.
    pub fn open(source: S, keyring: &Keyring) -> Result<CheckpointReader<S>, FileError> {
        let mut source = PlainFile::open(source, keyring)?;
        let file_bytes = source.size_bytes();
        let trailer_at = match file_bytes.checked_sub(PAGE_BYTES as u64) {
            Some(at) if at >= PAGE_BYTES as u64 && at.is_multiple_of(PAGE_BYTES as u64) => at,
            _ => return Err(FileError::Damaged { offset: file_bytes, what: "the file was cut" }),
        };
        let (mut header, mut trailer) = ([0; PAGE_BYTES], [0; PAGE_BYTES]);
        source.read(0, &mut header)?;
        source.read(trailer_at, &mut trailer)?;
        let summary = decode_summary(&header, &trailer, file_bytes)?;
        let mut reader = CheckpointReader {
            source,
            chain: Chain::new(&summary),
            block_at: 0,
            offset: PAGE_BYTES as u64,
            window: Vec::new(),
            used: 0,
            summary,
        };
        reader.rewind()?;
        Ok(reader)
    }

    /// Goes back to the first block.
    pub fn rewind(&mut self) -> Result<(), FileError> {
        self.chain = Chain::new(&self.summary);
        self.offset = PAGE_BYTES as u64;
        self.block_at = 0;
        self.used = 0;
        self.window.clear();
        if self.summary.has_group_block {
            let (offset, what) = (PAGE_BYTES as u64, "malformed Raft group metadata");
            let decode = |bytes: &[u8]| {
                if bytes.is_empty() {
                    Some(GroupMetadata::default())
                } else {
                    GroupMetadata::decode(bytes)
                }
            };
            self.summary.group =
                self.next_payload()?.and_then(decode).ok_or(FileError::Damaged { offset, what })?;
        }
        Ok(())
    }

    pub fn summary(&self) -> &Summary {
        &self.summary
    }

    /// An error located at the last block returned, or at the header before the first.
    pub fn contents_error(&self, message: String) -> FileError {
        FileError::Contents { block: self.chain.blocks, offset: self.block_at, message }
    }

    /// The next block's payload. `None` after the last, once the trailer's totals are verified.
    pub fn next_payload(&mut self) -> Result<Option<&[u8]>, FileError> {
        if self.offset == self.summary.end {
            return self.check_end().map(|()| None);
        }
        let header = self.block_header()?;
        self.fill(BLOCK_HEADER_BYTES + header.stored_bytes)?;
        self.chain.add(header, &self.window[self.used..], self.offset)?;
        self.block_at = self.offset;
        self.used += BLOCK_HEADER_BYTES + header.stored_bytes;
        self.offset += (BLOCK_HEADER_BYTES + header.stored_bytes) as u64;
        Ok(Some(&self.chain.payload))
    }

    fn block_header(&mut self) -> Result<BlockHeader, FileError> {
        self.fill(BLOCK_HEADER_BYTES)?;
        let fixed = self.window[self.used..].first_chunk::<BLOCK_HEADER_BYTES>();
        let header = fixed.and_then(BlockHeader::decode);
        // Check the claimed length against the file before allocating.
        let remaining = self.summary.end - self.offset;
        header
            .filter(|header| (BLOCK_HEADER_BYTES + header.stored_bytes) as u64 <= remaining)
            .ok_or(FileError::Damaged { offset: self.offset, what: "invalid block header" })
    }

    fn check_end(&mut self) -> Result<(), FileError> {
        self.chain.check_totals(&self.summary)?;
        let end = self.summary.end;
        let mut padding = [0; PAGE_BYTES];
        let padding = &mut padding[..(end.next_multiple_of(PAGE_BYTES as u64) - end) as usize];
        self.source.read(end, padding)?;
        match padding.iter().position(|byte| *byte != 0) {
            None => Ok(()),
            Some(at) => Err(FileError::Damaged {
                offset: end + at as u64,
                what: "trailing data after the last block",
            }),
        }
    }

    /// Buffers at least `bytes` bytes from `offset` on.
    fn fill(&mut self, bytes: usize) -> Result<(), FileError> {
        let buffered = self.window.len() - self.used;
        if buffered >= bytes {
            return Ok(());
        }
        let from = self.offset + buffered as u64;
        let remaining = self.summary.end.saturating_sub(from);
        let read_len = (bytes - buffered)
            .max(READ_BYTES)
            .min(usize::try_from(remaining).unwrap_or(usize::MAX));
        if buffered + read_len < bytes {
            return Err(FileError::Damaged { offset: self.offset, what: "the blocks end early" });
        }
        self.window.drain(..self.used);
        self.used = 0;
        self.window.resize(buffered + read_len, 0);
        self.source.read(from, &mut self.window[buffered..])
    }
}

impl Chain {
    pub(super) fn new(summary: &Summary) -> Chain {
        Chain {
            start_crc: start_crc(&summary.identity, &summary.contents),
            previous_crc: summary.header_crc,
            digest: 0,
            blocks: 0,
            payload_bytes: 0,
            payload: Vec::new(),
        }
    }

    /// Takes the whole block at the start of `bytes`, which is at `offset` in the file.
    pub(super) fn add(
        &mut self,
        header: BlockHeader,
        bytes: &[u8],
        offset: u64,
    ) -> Result<(), FileError> {
        let (fixed, rest) = bytes.split_at(BLOCK_HEADER_BYTES);
        let stored = &rest[..header.stored_bytes];
        let damaged = |what| Err(FileError::Damaged { offset, what });
        let verifies_crc = !Fault::BlocksUnchecked.is_injected();
        if verifies_crc && block_crc(self.start_crc, fixed, stored) != header.crc {
            return damaged("block checksum mismatch");
        }
        if header.previous_crc != self.previous_crc || u64::from(header.number) != self.blocks + 1 {
            return damaged("the block does not follow the one before");
        }
        if header.stored_bytes == header.payload_bytes {
            self.payload.clear();
            self.payload.extend_from_slice(stored);
        } else {
            self.payload.resize(header.payload_bytes, 0);
            match lz4_flex::block::decompress_into(stored, &mut self.payload) {
                Ok(len) if len == header.payload_bytes => {}
                _ => return damaged("the block does not decompress"),
            }
        }
        self.digest = crc32c::crc32c_append(self.digest, &self.payload);
        self.previous_crc = header.crc;
        self.blocks += 1;
        self.payload_bytes += header.payload_bytes as u64;
        Ok(())
    }

    pub(crate) fn check_totals(&self, summary: &Summary) -> Result<(), FileError> {
        let Summary { blocks, payload_bytes, digest, last_crc, end, .. } = *summary;
        let counts_match = (self.blocks, self.payload_bytes) == (blocks, payload_bytes);
        let digest_matches = self.digest == digest || Fault::BlocksUnchecked.is_injected();
        if !counts_match || self.previous_crc != last_crc || !digest_matches {
            return Err(FileError::Damaged {
                offset: end,
                what: "the blocks are not those that the trailer counts",
            });
        }
        Ok(())
    }
}
