//! The container format. A corrupt length cannot allocate more than one frame.

use crc32c::{crc32c, crc32c_append};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::limits::{FRAME_BYTES_MAX, HEAD_BYTES, OBJECT_BYTES};
use crate::store::ObjectStore;
use crate::{Error, Result};

pub const MAGIC: &[u8] = b"QUORARC1";
pub const MAGIC_ENCRYPTED: &[u8] = b"QUORARCE";

/// A frame begins with its plain length, its stored length and a checksum.
const FRAME_HEAD_BYTES: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Entry = 1,
    Contents = 2,
    Block = 3,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    pub kind: Kind,
    pub shard: u16,
    pub index: u64,
    pub bytes: &'a [u8],
}

impl<'a> Record<'a> {
    pub fn put(self, body: &mut Vec<u8>) {
        body.push(self.kind as u8);
        body.extend(self.shard.to_le_bytes());
        body.extend(self.index.to_le_bytes());
        body.extend((self.bytes.len() as u64).to_le_bytes());
        body.extend_from_slice(self.bytes);
    }

    /// Takes the first record off a body.
    pub fn take(body: &mut &'a [u8]) -> Option<Record<'a>> {
        let [number] = take(body)?;
        let kind = [Kind::Entry, Kind::Contents, Kind::Block]
            .into_iter()
            .find(|kind| *kind as u8 == number)?;
        let (shard, index) = (u16::from_le_bytes(take(body)?), u64::from_le_bytes(take(body)?));
        let len = usize::try_from(u64::from_le_bytes(take(body)?)).ok()?;
        Some(Record { kind, shard, index, bytes: body.split_off(..len)? })
    }
}

/// Encodes an object: a JSON head and a body, in compressed and checksummed frames.
pub fn seal(name: &str, head: &impl Serialize, body: &[u8]) -> Vec<u8> {
    let head = serde_json::to_vec(head).expect("heads are plain data");
    let (mut out, mut checksum) = (MAGIC.to_vec(), crc32c(name.as_bytes()));
    // Growing would copy the object. The allowance is for the heads of frames.
    out.reserve(head.len() + body.len() + body.len() / 1024 + 64);
    for section in [&head, body] {
        for plain in section.chunks(FRAME_BYTES_MAX).chain([&[][..]]) {
            let packed = lz4_flex::block::compress(plain);
            let stored = if packed.len() < plain.len() { &packed } else { plain };
            let lengths = [plain, stored].map(|bytes| (bytes.len() as u32).to_le_bytes());
            checksum = crc32c_append(crc32c_append(checksum, lengths.as_flattened()), stored);
            out.extend(lengths.as_flattened().iter().chain(&checksum.to_le_bytes()));
            out.extend_from_slice(stored);
        }
    }
    out
}

pub fn body(name: &str, bytes: &[u8]) -> Result<Vec<u8>> {
    open(name, bytes).map(|(IgnoredAny, body)| body)
}

/// The size that the body claims to have, without expanding it.
pub fn body_len(name: &str, bytes: &[u8]) -> Result<usize> {
    Reader::begin(name, bytes).map(|(IgnoredAny, reader)| section_len(reader.rest))
}

/// The head and the body.
pub fn open<H: DeserializeOwned>(name: &str, bytes: &[u8]) -> Result<(H, Vec<u8>)> {
    let (head, mut reader) = Reader::begin(name, bytes)?;
    let body = reader.section()?;
    if reader.rest.is_empty() { Ok((head, body)) } else { Err(reader.corruption_error()) }
}

/// The head, from the first bytes of an object.
pub(crate) fn head<H: DeserializeOwned>(name: &str, bytes: &[u8]) -> Result<H> {
    Reader::begin(name, bytes).map(|(head, _)| head)
}

pub(crate) fn fetch_head<H: DeserializeOwned>(store: &dyn ObjectStore, name: &str) -> Result<H> {
    head(name, &store.get(name, Some(HEAD_BYTES))?.unwrap_or_default())
        .or_else(|_| head(name, &store.require(name)?))
}

/// Fails unless the object can be read and ends with an empty frame, which a truncated one lacks.
pub(crate) fn check_end(store: &dyn ObjectStore, name: &str) -> Result<()> {
    let end = store.get_end(name, FRAME_HEAD_BYTES as u64)?;
    let (offset, bytes) = end.ok_or_else(|| Error::missing(name))?;
    if bytes.last_chunk::<FRAME_HEAD_BYTES>().is_some_and(|frame| frame.starts_with(&[0; 8])) {
        return Ok(());
    }
    let len = offset + bytes.len() as u64;
    Err(Error::corrupt(name).suffixed(format!(": it is truncated to {len} bytes")))
}

/// Reads an object, and checks all its checksums without expanding it. Returns its length.
pub(crate) fn check_whole(store: &dyn ObjectStore, name: &str) -> Result<u64> {
    let bytes = store.require(name)?;
    let (IgnoredAny, mut reader) = Reader::begin(name, &bytes)?;
    while let Some((len, _, rest)) = reader.check_frame() {
        reader.rest = rest;
        if len == 0 && rest.is_empty() {
            return Ok(bytes.len() as u64);
        }
    }
    Err(reader.corruption_error())
}

/// Stores an object. True also if an earlier attempt, whose reply was lost, has stored it.
pub fn create(store: &dyn ObjectStore, name: &str, bytes: &[u8]) -> Result<bool> {
    Ok(store.create(name, bytes)? || store.require(name)? == bytes)
}

#[derive(Clone)]
struct Reader<'a> {
    name: &'a str,
    len: usize,
    rest: &'a [u8],
    checksum: u32,
}

impl<'a> Reader<'a> {
    fn begin<H: DeserializeOwned>(name: &'a str, bytes: &'a [u8]) -> Result<(H, Reader<'a>)> {
        if bytes.starts_with(MAGIC_ENCRYPTED) {
            return Err(format!("the object {name} is encrypted: give --encryption-key").into());
        }
        let rest = bytes
            .strip_prefix(MAGIC)
            .ok_or_else(|| Error::corrupt(name).suffixed(", or of a newer format"))?;
        let mut reader = Reader { name, len: bytes.len(), rest, checksum: crc32c(name.as_bytes()) };
        let head = serde_json::from_slice(&reader.section()?);
        Ok((head.map_err(|error| format!("the head of {name} is invalid: {error}"))?, reader))
    }

    fn section(&mut self) -> Result<Vec<u8>> {
        // Growing would copy a large entry, but a corrupt length must not reserve that much.
        let len = section_len(self.rest);
        let is_trusted = len <= 2 * OBJECT_BYTES || self.clone().has_whole_section();
        let mut out = Vec::with_capacity(if is_trusted { len } else { 0 });
        while self.frame(&mut out).ok_or_else(|| self.corruption_error())? > 0 {}
        Ok(out)
    }

    fn has_whole_section(mut self) -> bool {
        while let Some((len, _, rest)) = self.check_frame() {
            if len == 0 {
                return true;
            }
            self.rest = rest;
        }
        false
    }

    /// Checks the next frame. Returns its plain length, its stored bytes and what follows it.
    fn check_frame(&mut self) -> Option<(usize, &'a [u8], &'a [u8])> {
        let mut rest = self.rest;
        let [len, stored_len, stored_checksum] =
            [take(&mut rest)?, take(&mut rest)?, take(&mut rest)?].map(u32::from_le_bytes);
        let (len, stored) = (len as usize, rest.split_off(..stored_len as usize)?);
        self.checksum = crc32c_append(crc32c_append(self.checksum, &self.rest[..8]), stored);
        (self.checksum == stored_checksum && len <= FRAME_BYTES_MAX).then_some((len, stored, rest))
    }

    fn frame(&mut self, out: &mut Vec<u8>) -> Option<usize> {
        let ((len, stored, rest), start) = (self.check_frame()?, out.len());
        if stored.len() == len {
            out.extend_from_slice(stored);
        } else {
            out.resize(start + len, 0);
            lz4_flex::block::decompress_into(stored, &mut out[start..])
                .ok()
                .filter(|got| *got == len)?;
        }
        self.rest = rest;
        Some(len)
    }

    fn corruption_error(&self) -> Error {
        Error::corrupt(self.name).suffixed(format!(" at offset {}", self.len - self.rest.len()))
    }
}

/// What the frames of a section claim, before they are checked. LZ4 expands at most 255 times.
fn section_len(mut rest: &[u8]) -> usize {
    let next = || {
        let [len, stored_len, _] =
            [take(&mut rest)?, take(&mut rest)?, take(&mut rest)?].map(u32::from_le_bytes);
        Some((len as usize).min(255 * rest.split_off(..stored_len as usize)?.len()))
    };
    std::iter::from_fn(next).take_while(|len| *len > 0).sum()
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}
