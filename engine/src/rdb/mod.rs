//! RDB, the format of Redis's files and of DUMP's payloads. `FORMAT.md` lists the encodings.
//!
//! - [`input`]: lengths and strings; `packed`: the containers inside strings.
//! - [`walk`], with `stream` and [`module`]: a value of any encoding as a sequence of items.
//! - [`template`], `bitmap`: hashes with shared field names, and compressed bitmaps.
//! - [`foreign`]: what Quoring lacks, and skips. [`compressed`]: files that are compressed whole.
//! - `build`: items into a value; `write`: a value into plain encodings.
//! - [`crate::rdb_file`] reads and writes whole files.
//!
//! Invariant: a count or length in the input never reserves memory. Only decoded content does.
//! The trailing zeros of a bitmap are content, within the reader's budget.

mod bitmap;
mod build;
pub mod compressed;
pub mod foreign;
pub mod input;
pub mod module;
mod packed;
pub mod pieces;
mod stream;
pub mod template;
pub mod walk;
pub(crate) mod write;

pub use build::build;
use crc::{CRC_64_REDIS, Crc, Table};
pub use write::{Format, dump, dump_as, dump_portable, has_disputed_length};

/// The checksum of payloads and files.
pub static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

const REDIS_7_0: u16 = 10;
const REDIS_7_2: u16 = 11;
const REDIS_7_4: u16 = 12;
const REDIS_8_8: u16 = 14;
const REDIS_8_10: u16 = 15;
/// Its previews wrote 16, and the release writes 17.
const REDIS_8_12: u16 = 16;
const REDIS_8_12_RELEASE: u16 = 17;
pub(crate) const VALKEY_9: u16 = 80;

/// How far beyond the known versions input is read. A changed layout always gets a new type byte.
const NEWER_VERSIONS_MAX: u16 = 25;

/// The type bytes.
pub(crate) mod kind {
    pub(crate) const STRING: u8 = 0;
    pub(crate) const LIST: u8 = 1;
    pub(crate) const SET: u8 = 2;
    pub(crate) const ZSET_TEXT: u8 = 3;
    pub(crate) const HASH: u8 = 4;
    pub(crate) const ZSET: u8 = 5;
    pub(crate) const MODULE: u8 = 7;
    pub(crate) const HASH_ZIPMAP: u8 = 9;
    pub(crate) const LIST_ZIPLIST: u8 = 10;
    pub(crate) const SET_INTSET: u8 = 11;
    pub(crate) const ZSET_ZIPLIST: u8 = 12;
    pub(crate) const HASH_ZIPLIST: u8 = 13;
    pub(crate) const LIST_ZIPLISTS: u8 = 14;
    pub(crate) const STREAM_1: u8 = 15;
    pub(crate) const HASH_LISTPACK: u8 = 16;
    pub(crate) const ZSET_LISTPACK: u8 = 17;
    pub(crate) const LIST_NODES: u8 = 18;
    pub(crate) const STREAM_2: u8 = 19;
    pub(crate) const SET_LISTPACK: u8 = 20;
    pub(crate) const STREAM_3: u8 = 21;
    /// Valkey 9 and the release candidates of Redis 7.4 lay it out differently.
    pub(crate) const HASH_DEADLINES: u8 = 22;
    pub(crate) const HASH_TRIPLES_1: u8 = 23;
    pub(crate) const HASH_DELAYS: u8 = 24;
    pub(crate) const HASH_TRIPLES_2: u8 = 25;
    pub(crate) const STREAM_4: u8 = 26;
    pub(crate) const STREAM_5: u8 = 27;
    pub(crate) const ARRAY: u8 = 28;
    pub(crate) const TEMPLATE_PACKED: u8 = 29;
    pub(crate) const TEMPLATE_PACKED_BY_ID: u8 = 30;
    pub(crate) const TEMPLATE_PLAIN: u8 = 31;
    pub(crate) const TEMPLATE_PLAIN_BY_ID: u8 = 32;
    pub(crate) const BITMAP: u8 = 33;
    pub(crate) const SET_PAIRS: u8 = 34;
    pub(crate) const SET_DELAYS: u8 = 35;
    pub(crate) const RATE_LIMITER: u8 = 36;
    /// In Valkey's numbering.
    pub(crate) const PATH_HASH: u8 = 23;

    pub(crate) const STREAMS: [u8; 5] = [STREAM_1, STREAM_2, STREAM_3, STREAM_4, STREAM_5];
}

/// The layout of a value: its type byte, in a version of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encoding {
    pub kind: u8,
    pub version: u16,
}

impl Encoding {
    pub fn is_string(self) -> bool {
        self.kind == kind::STRING
    }

    /// Whether fields or members may have deadlines.
    pub fn has_part_deadlines(self) -> bool {
        matches!(
            self.kind,
            kind::HASH_DEADLINES..=kind::HASH_TRIPLES_2 | kind::SET_PAIRS | kind::SET_DELAYS
        )
    }

    pub fn is_bitmap(self) -> bool {
        self.kind == kind::BITMAP && self.is_since(REDIS_8_12)
    }

    pub fn is_stream(self) -> bool {
        kind::STREAMS.contains(&self.kind)
    }

    /// The type of a module's value that has this encoding.
    pub fn extension_type(self, value: &[u8]) -> Option<&'static crate::types::ValueType> {
        let id = (self.kind == kind::MODULE).then(|| input::Input::new(value, 0).length())?;
        module::find(id.ok()?).map(|(kind, _)| kind)
    }

    /// The length of the string that a compressed bitmap with this encoding becomes.
    pub(crate) fn bitmap_bytes(self, value: &[u8]) -> Option<usize> {
        self.is_bitmap().then(|| input::Input::new(value, 0).length())?.ok().map(|len| len as usize)
    }

    /// Whether Redis wrote the value, in this version or a later one.
    fn is_since(self, version: u16) -> bool {
        (version..VALKEY_9).contains(&self.version)
    }
}

/// A reason to refuse the input. [`input::Input::offset`] gives the position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RdbError {
    /// At least this many more bytes are needed.
    Truncated {
        missing_bytes: u64,
    },
    /// The named part is invalid.
    Malformed(&'static str),
    UnknownType(u8),
    UnknownVersion(u16),
    /// The content is larger than the reader's budget.
    TooLarge,
    /// The named feature is valid, and cannot be read.
    Unsupported(&'static str),
}

impl std::fmt::Display for RdbError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            RdbError::Truncated { .. } => write!(f, "the data ends early"),
            RdbError::Malformed(part) => write!(f, "invalid {part}"),
            RdbError::UnknownType(kind) => write!(f, "type {kind} is not supported"),
            RdbError::UnknownVersion(version) => write!(f, "version {version} is not supported"),
            RdbError::TooLarge => write!(f, "the value is too large"),
            RdbError::Unsupported(feature) => write!(f, "no support for {feature}"),
        }
    }
}

impl std::error::Error for RdbError {}

pub type Result<T> = std::result::Result<T, RdbError>;

/// Makes a payload of a type byte and a value, by appending version and checksum.
pub fn seal(bytes: &mut Vec<u8>, version: u16) {
    bytes.extend(version.to_le_bytes());
    bytes.extend(CHECKSUM.checksum(bytes).to_le_bytes());
}

/// The encoding and the value of a payload; `None` if its version or checksum is wrong.
pub fn unseal(payload: &[u8]) -> Option<(Encoding, &[u8])> {
    let (version, content) = checked_content(payload)?;
    let mut input = input::Input::new(content, u64::MAX);
    let skipped = foreign::skip_attributes(&mut input, version);
    skipped
        .map_or(content, |()| input.rest())
        .split_first()
        .map(|(&kind, value)| (Encoding { kind, version }, value))
}

pub(crate) fn checked_content(payload: &[u8]) -> Option<(u16, &[u8])> {
    let (summed, checksum) = payload.split_last_chunk()?;
    let (content, version) = summed.split_last_chunk()?;
    let version = u16::from_le_bytes(*version);
    // Redis replicates HIMPORT as a RESTORE without a checksum.
    let is_omitted = *checksum == [0; 8] && (REDIS_8_10..VALKEY_9).contains(&version);
    (is_known(version) && (is_omitted || CHECKSUM.checksum(summed).to_le_bytes() == *checksum))
        .then_some((version, content))
}

pub(crate) fn is_known(version: u16) -> bool {
    let newest = if version < VALKEY_9 { REDIS_8_8 } else { VALKEY_9 };
    version <= newest + NEWER_VERSIONS_MAX
}

pub(crate) fn require(holds: bool, part: &'static str) -> Result<()> {
    if holds { Ok(()) } else { Err(RdbError::Malformed(part)) }
}

#[cfg(test)]
mod newer_tests;
#[cfg(test)]
mod tests;
