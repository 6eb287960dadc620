//! Encrypts a checkpoint or archive object in chunks. Each chunk authenticates its position and
//! whether it is the last, so reordering and truncation are detected.

use super::{Cipher, CipherError, TAG_BYTES};

/// A stored chunk is a block of the disk, so a part of a file can be written past the page cache.
pub const STORED_BYTES: usize = 4096;
pub const PLAIN_BYTES: usize = STORED_BYTES - TAG_BYTES;

/// Appends `plain` as the chunks from number `first` on. It is whole chunks, unless it `ends`.
pub fn encrypt(cipher: &Cipher, first: u64, plain: &[u8], ends: bool, out: &mut Vec<u8>) {
    assert!(ends || plain.len().is_multiple_of(PLAIN_BYTES), "only the last chunk is short");
    let count = plain.len().div_ceil(PLAIN_BYTES);
    out.reserve(plain.len() + count * TAG_BYTES);
    for (index, chunk) in plain.chunks(PLAIN_BYTES).enumerate() {
        let (start, is_last) = (out.len(), ends && index + 1 == count);
        out.extend_from_slice(chunk);
        let tag = cipher.encrypt(first + index as u64, &[is_last.into()], &mut out[start..]);
        out.extend_from_slice(&tag);
    }
}

/// Appends the plain bytes of the chunks from number `first` on. An error has the chunk's number.
pub fn decrypt(
    cipher: &Cipher,
    first: u64,
    stored: &[u8],
    ends: bool,
    out: &mut Vec<u8>,
) -> Result<(), (u64, CipherError)> {
    let count = stored.len().div_ceil(STORED_BYTES);
    if ends && count == 0 {
        return Err((first, CipherError::Changed));
    }
    out.reserve(stored.len());
    stored.chunks(STORED_BYTES).enumerate().try_for_each(|(index, chunk)| {
        let (number, is_last) = (first + index as u64, ends && index + 1 == count);
        cipher.decrypt(number, &[is_last.into()], chunk, out).map_err(|error| (number, error))
    })
}
