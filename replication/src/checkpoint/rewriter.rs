//! Verifies a checkpoint as its bytes arrive, and encodes another with changed blocks. Memory use:
//! one block, and the bytes that the caller has not taken.

use super::file::{
    BLOCK_HEADER_BYTES, BlockHeader, CheckpointIdentity, Encoder, FileError, GroupMetadata,
    PAGE_BYTES, Summary, decode_header, decode_summary,
};
use super::reader::Chain;

pub struct Rewriter {
    header: Box<[u8; PAGE_BYTES]>,
    summary: Summary,
    chain: Chain,
    /// The received bytes from `offset` on.
    input: Vec<u8>,
    offset: u64,
    stamp: u64,
    /// `None` until the group's metadata is known.
    encoder: Option<Encoder>,
    output: Vec<u8>,
}

impl Rewriter {
    /// Takes the first bytes, at least a page. The new file gets `stamp`.
    pub fn new(bytes: &[u8], stamp: u64) -> Result<Rewriter, FileError> {
        let (header, rest) = bytes
            .split_first_chunk()
            .ok_or(FileError::Damaged { offset: 0, what: "the file was cut" })?;
        let summary = decode_header(header)?;
        let mut rewriter = Rewriter {
            header: Box::new(*header),
            chain: Chain::new(&summary),
            summary,
            input: rest.to_vec(),
            offset: PAGE_BYTES as u64,
            stamp,
            encoder: None,
            output: Vec::new(),
        };
        if !rewriter.summary.has_group_block {
            rewriter.begin_output();
        }
        Ok(rewriter)
    }

    pub fn push(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// The next block's payload. `None` if it has not arrived in full, and after the last.
    pub fn next_payload(&mut self) -> Result<Option<Vec<u8>>, FileError> {
        let offset = self.offset;
        let damaged = |what| FileError::Damaged { offset, what };
        let Some(header) = self.input.first_chunk().and_then(BlockHeader::decode) else {
            // Only padding and the trailer follow the last block.
            let may_be_end = self.input.len() < 2 * PAGE_BYTES;
            return if may_be_end { Ok(None) } else { Err(damaged("invalid block header")) };
        };
        let len = BLOCK_HEADER_BYTES + header.stored_bytes;
        if self.input.len() < len {
            return Ok(None);
        }
        self.chain.add(header, &self.input, offset)?;
        self.input.drain(..len);
        self.offset += len as u64;
        if self.encoder.is_some() {
            return Ok(Some(std::mem::take(&mut self.chain.payload)));
        }
        self.summary.group = GroupMetadata::decode(&self.chain.payload)
            .ok_or(damaged("malformed Raft group metadata"))?;
        self.begin_output();
        self.next_payload()
    }

    /// Adds a block to the new file, in place of the one last returned.
    pub fn write_block(&mut self, payload: &[u8]) {
        self.encoder
            .as_mut()
            .expect("a payload has been returned")
            .block(payload, &mut self.output);
    }

    /// Checks that all blocks have arrived, and ends the new file.
    pub fn finish(&mut self) -> Result<(), FileError> {
        let (Some(trailer), Some(encoder)) = (self.input.last_chunk(), &mut self.encoder) else {
            return Err(FileError::Damaged { offset: self.offset, what: "the file was cut" });
        };
        let file_bytes = self.offset + self.input.len() as u64;
        self.chain.check_totals(&decode_summary(&self.header, trailer, file_bytes)?)?;
        encoder.end(&mut self.output);
        Ok(())
    }

    /// The next whole pages of the new file.
    pub fn take_pages(&mut self) -> Vec<u8> {
        let rest = self.output.split_off(self.output.len() / PAGE_BYTES * PAGE_BYTES);
        std::mem::replace(&mut self.output, rest)
    }

    fn begin_output(&mut self) {
        let identity = CheckpointIdentity { stamp: self.stamp, ..self.summary.identity };
        let group = Some(&self.summary.group).filter(|it| **it != GroupMetadata::default());
        let contents = (&self.summary.contents[..], true);
        self.encoder = Some(Encoder::begin_with(&identity, group, contents, &mut self.output));
    }
}
