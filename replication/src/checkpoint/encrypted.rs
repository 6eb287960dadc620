//! Checkpoint encryption. An encrypted file is a label page, which identifies the key, followed by
//! the plain file in encrypted chunks. Nodes send each other the plain file, so each has its own
//! keys.

use super::file::{FileError, PAGE_BYTES, decode_label, encode_label};
use super::reader::CheckpointSource;
use crate::cipher::chunks::{self, PLAIN_BYTES, STORED_BYTES};
use crate::cipher::{Cipher, Keyring};
use crate::log::BlockBuffer;

const PURPOSE: &[&[u8]] = &[b"checkpoint"];

/// Turns the bytes of a plain file into writes, encrypted if the keyring is on.
pub struct FileEncryptor {
    cipher: Option<Cipher>,
    /// Less than a chunk, which waits for more.
    partial_chunk: Vec<u8>,
    written_bytes: u64,
}

impl FileEncryptor {
    pub fn new(keyring: &Keyring) -> FileEncryptor {
        FileEncryptor {
            cipher: keyring.begin(PURPOSE),
            partial_chunk: Vec::new(),
            written_bytes: 0,
        }
    }

    /// The length of the file so far.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Offset and bytes of the write for the next `pages`, which are whole and at least one.
    pub fn write(&mut self, pages: &[u8], is_last: bool) -> (u64, BlockBuffer) {
        assert!(!pages.is_empty() && pages.len().is_multiple_of(PAGE_BYTES));
        let (offset, mut encrypted) = (self.written_bytes, Vec::new());
        if let Some(cipher) = &self.cipher {
            if offset == 0 {
                encrypted.extend(encode_label(cipher.label()));
            }
            self.partial_chunk.extend_from_slice(pages);
            if is_last {
                self.partial_chunk
                    .resize(self.partial_chunk.len().next_multiple_of(PLAIN_BYTES), 0);
            }
            let first = offset.saturating_sub(PAGE_BYTES as u64) / STORED_BYTES as u64;
            let full_chunk_bytes = self.partial_chunk.len() / PLAIN_BYTES * PLAIN_BYTES;
            chunks::encrypt(
                cipher,
                first,
                &self.partial_chunk[..full_chunk_bytes],
                is_last,
                &mut encrypted,
            );
            self.partial_chunk.drain(..full_chunk_bytes);
        }
        let stored = if self.cipher.is_some() { &encrypted } else { pages };
        let mut buffer = BlockBuffer::with_capacity(stored.len());
        buffer.extend(stored);
        self.written_bytes += stored.len() as u64;
        (offset, buffer)
    }
}

/// The plain bytes of a file, whether it is encrypted or not.
pub struct PlainFile<S> {
    source: S,
    cipher: Option<Cipher>,
    stored_bytes: u64,
    stored: Vec<u8>,
    plain: Vec<u8>,
}

impl<S: CheckpointSource> PlainFile<S> {
    pub fn open(mut source: S, keyring: &Keyring) -> Result<PlainFile<S>, FileError> {
        let read_error = |message| FileError::Read { offset: 0, message };
        let stored_bytes = source.size_bytes().map_err(read_error)?;
        if stored_bytes < 2 * PAGE_BYTES as u64 || !stored_bytes.is_multiple_of(PAGE_BYTES as u64) {
            return Err(FileError::Damaged { offset: stored_bytes, what: "the file was cut" });
        }
        let mut page = [0; PAGE_BYTES];
        source.read(0, &mut page).map_err(read_error)?;
        let cipher = match decode_label(&page)? {
            Some(label) => keyring.cipher(label, PURPOSE).map(Some),
            None => keyring.check_plain().map(|()| None),
        };
        let cipher = cipher.map_err(|error| FileError::Cipher { offset: 0, error })?;
        Ok(PlainFile { source, cipher, stored_bytes, stored: Vec::new(), plain: Vec::new() })
    }

    pub fn is_encrypted(&self) -> bool {
        self.cipher.is_some()
    }

    pub fn has_newest_key(&self, keyring: &Keyring) -> bool {
        self.cipher.as_ref().is_some_and(|cipher| keyring.is_newest(cipher.label().key))
    }

    /// The plain file's size. It is whole pages, so rounding down removes the last chunk's padding.
    pub fn size_bytes(&self) -> u64 {
        match self.cipher {
            Some(_) => {
                self.chunk_count() * PLAIN_BYTES as u64 / PAGE_BYTES as u64 * PAGE_BYTES as u64
            }
            None => self.stored_bytes,
        }
    }

    /// Fills `into` from `offset` on.
    pub fn read(&mut self, offset: u64, into: &mut [u8]) -> Result<(), FileError> {
        let read_error = |offset, message| FileError::Read { offset, message };
        let Some(cipher) = &self.cipher else {
            return self.source.read(offset, into).map_err(|message| read_error(offset, message));
        };
        let end = offset.saturating_add(into.len() as u64);
        if end > self.size_bytes() {
            return Err(FileError::Damaged { offset: self.stored_bytes, what: "the file was cut" });
        }
        let (first, end_chunk) = (offset / PLAIN_BYTES as u64, end.div_ceil(PLAIN_BYTES as u64));
        let chunk_offset = |chunk: u64| PAGE_BYTES as u64 + chunk * STORED_BYTES as u64;
        self.stored.resize((end_chunk - first) as usize * STORED_BYTES, 0);
        let read = self.source.read(chunk_offset(first), &mut self.stored);
        read.map_err(|message| read_error(chunk_offset(first), message))?;
        self.plain.clear();
        let is_last = first < end_chunk && end_chunk == self.chunk_count();
        chunks::decrypt(cipher, first, &self.stored, is_last, &mut self.plain)
            .map_err(|(chunk, error)| FileError::Cipher { offset: chunk_offset(chunk), error })?;
        into.copy_from_slice(&self.plain[(offset % PLAIN_BYTES as u64) as usize..][..into.len()]);
        Ok(())
    }

    fn chunk_count(&self) -> u64 {
        (self.stored_bytes - PAGE_BYTES as u64) / STORED_BYTES as u64
    }
}
