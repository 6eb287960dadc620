//! Encodes and decodes the header, blocks and trailer of a checkpoint file, as `FORMAT.md`
//! specifies.

use crate::cipher::{CipherError, LABEL_BYTES, Label};
use crate::group::Members;
use crate::ids::{Index, ShardId, Term};
use crate::version::UnsupportedVersion;

/// Version 1 had no group metadata.
pub(crate) const FORMAT_VERSION: u32 = 2;
/// Marks the label page of an encrypted file. Older binaries refuse it as a newer format.
const VERSION_ENCRYPTED: u32 = 3;
/// Marks a file whose group metadata is too long for the header, and is in the first block.
const VERSION_LONG_GROUP: u32 = 4;
/// Marks a file that refers to value files. Its first block has the group metadata, or is empty.
const VERSION_REFERENCES: u32 = 5;
/// Header, trailer and the unit of the file's length.
pub const PAGE_BYTES: usize = 4096;
/// Longest contents that a header carries.
pub(crate) const CONTENTS_BYTES_MAX: usize = 4000;
/// Longest payload of a block: a reader never takes more memory than this for one.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 2 << 30;
pub(crate) const BLOCK_HEADER_BYTES: usize = 24;

const MAGIC: &[u8; 8] = b"QUORCKP1";
const END_MAGIC: &[u8; 8] = b"QUORCKPE";
const BLOCK_MAGIC: &[u8; 4] = b"QCKB";
/// Where a file's header has its stamp.
pub const STAMP_AT: u64 = 56;
const CHECKSUM_AT: usize = PAGE_BYTES - 4;
/// Offset of the length of the group metadata, which ends there.
const GROUP_LEN_AT: usize = PAGE_BYTES - 8;

/// Which checkpoint a file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointIdentity {
    pub cluster: u128,
    pub node: u64,
    pub shard: ShardId,
    pub index: Index,
    pub term: Term,
    /// A number that this node never gives to two files.
    pub stamp: u64,
}

/// The Raft group's metadata as of the checkpoint's index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupMetadata {
    pub members: Members,
    /// The index from which the log has no valid parts of cross-shard transactions, because of a
    /// leader change. `None` once a leader serves. See [`crate::release::takeover`].
    pub ended: Option<Index>,
}

impl GroupMetadata {
    fn encode(&self, out: &mut Vec<u8>) {
        let ended = self.ended.map_or(0, |index| index.0);
        out.extend_from_slice(&ended.to_le_bytes());
        self.members.encode(out);
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<GroupMetadata> {
        let (ended, members) = bytes.split_first_chunk()?;
        let ended = u64::from_le_bytes(*ended);
        let ended = (ended > 0).then_some(Index(ended));
        Some(GroupMetadata { members: Members::decode(members)?, ended })
    }
}

/// The decoded header and trailer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub identity: CheckpointIdentity,
    /// Without members where the node has no peers.
    pub group: GroupMetadata,
    /// The caller's description of the shard, stored in the header.
    pub contents: Vec<u8>,
    pub blocks: u64,
    /// Bytes of all payloads.
    pub payload_bytes: u64,
    pub file_bytes: u64,
    pub(super) has_group_block: bool,
    has_references: bool,
    pub(super) end: u64,
    pub(super) digest: u32,
    pub(super) header_crc: u32,
    pub(super) last_crc: u32,
}

impl Summary {
    /// Whether the blocks may refer to value files.
    pub fn has_references(&self) -> bool {
        self.has_references
    }
}

/// Why a checkpoint is unusable. Offsets are file offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileError {
    Newer {
        version: u32,
    },
    /// This binary does not support the cluster's version.
    Version(UnsupportedVersion),
    Damaged {
        offset: u64,
        what: &'static str,
    },
    Cipher {
        offset: u64,
        error: CipherError,
    },
    /// The header names another cluster or node, or contradicts the file name.
    Foreign {
        found: CheckpointIdentity,
    },
    /// The file is intact, but its contents are not a valid shard: a bug in the writer.
    Contents {
        /// 0: the description in the header.
        block: u64,
        /// Where that block begins in the file.
        offset: u64,
        message: String,
    },
    Read {
        offset: u64,
        message: String,
    },
}

impl std::fmt::Display for FileError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            FileError::Newer { version } => write!(
                f,
                "it has format version {version}; this binary supports up to \
                 {VERSION_REFERENCES}: start a newer one"
            ),
            FileError::Version(error) => write!(f, "it requires {error}"),
            FileError::Damaged { offset, what } => write!(f, "corrupt at byte {offset}: {what}"),
            FileError::Cipher { offset, error } => write!(f, "at byte {offset}: {error}"),
            FileError::Foreign { found } => write!(
                f,
                "it belongs to cluster {:032x}, node {}, shard {}, index {}: the file is misplaced",
                found.cluster, found.node, found.shard.0, found.index.0
            ),
            FileError::Contents { block, offset, message } => write!(
                f,
                "checksums match, but block {block} at byte {offset} has invalid shard data: \
                 {message}"
            ),
            FileError::Read { offset, message } => {
                write!(f, "cannot read it at byte {offset}: {message}")
            }
        }
    }
}

impl std::error::Error for FileError {}

/// Turns payloads into the bytes of a file, from first to last.
pub struct Encoder {
    start_crc: u32,
    previous_crc: u32,
    digest: u32,
    blocks: u32,
    payload_bytes: u64,
    /// Bytes encoded so far.
    offset: u64,
    scratch: Vec<u8>,
}

impl Encoder {
    /// Begins a file: its header goes to `out`.
    ///
    /// # Panics
    /// When the contents are longer than [`CONTENTS_BYTES_MAX`].
    pub fn begin(
        identity: &CheckpointIdentity,
        group: Option<&GroupMetadata>,
        contents: &[u8],
        out: &mut Vec<u8>,
    ) -> Encoder {
        Encoder::begin_with(identity, group, (contents, false), out)
    }

    pub(super) fn begin_with(
        identity: &CheckpointIdentity,
        group: Option<&GroupMetadata>,
        (contents, has_references): (&[u8], bool),
        out: &mut Vec<u8>,
    ) -> Encoder {
        let mut group_bytes = Vec::new();
        group.iter().for_each(|group| group.encode(&mut group_bytes));
        let fits = !has_references && contents.len() + group_bytes.len() <= CONTENTS_BYTES_MAX;
        let page = match has_references {
            true => encode_header(VERSION_REFERENCES, identity, &[], contents),
            false if fits => encode_header(FORMAT_VERSION, identity, &group_bytes, contents),
            false => encode_header(VERSION_LONG_GROUP, identity, &[], contents),
        };
        out.extend_from_slice(&page);
        let mut encoder = Encoder {
            start_crc: crc32c::crc32c(&page[12..64]),
            previous_crc: u32_at(&page, CHECKSUM_AT),
            digest: 0,
            blocks: 0,
            payload_bytes: 0,
            offset: PAGE_BYTES as u64,
            scratch: Vec::new(),
        };
        if !fits {
            encoder.block(&group_bytes, out);
        }
        encoder
    }

    /// Appends a block with this payload.
    ///
    /// # Panics
    /// When the payload is longer than [`PAYLOAD_BYTES_MAX`].
    pub fn block(&mut self, payload: &[u8], out: &mut Vec<u8>) {
        assert!(payload.len() <= PAYLOAD_BYTES_MAX, "a payload stays below its bound");
        self.scratch.resize(lz4_flex::block::get_maximum_output_size(payload.len()), 0);
        let compressed = lz4_flex::block::compress_into(payload, &mut self.scratch);
        let stored = match compressed {
            Ok(len) if len < payload.len() => &self.scratch[..len],
            _ => payload,
        };
        self.blocks += 1;
        let mut header = [0; BLOCK_HEADER_BYTES];
        header[..4].copy_from_slice(BLOCK_MAGIC);
        header[4..8].copy_from_slice(&self.blocks.to_le_bytes());
        header[8..12].copy_from_slice(&(stored.len() as u32).to_le_bytes());
        header[12..16].copy_from_slice(&(payload.len() as u32).to_le_bytes());
        header[16..20].copy_from_slice(&self.previous_crc.to_le_bytes());
        self.previous_crc = block_crc(self.start_crc, &header, stored);
        header[20..].copy_from_slice(&self.previous_crc.to_le_bytes());
        out.extend_from_slice(&header);
        out.extend_from_slice(stored);
        self.digest = crc32c::crc32c_append(self.digest, payload);
        self.payload_bytes += payload.len() as u64;
        self.offset += (BLOCK_HEADER_BYTES + stored.len()) as u64;
    }

    /// Ends the file: padding and trailer. Returns the file's length.
    pub fn end(&mut self, out: &mut Vec<u8>) -> u64 {
        let end = self.offset;
        let padded = end.next_multiple_of(PAGE_BYTES as u64);
        out.resize(out.len() + (padded - end) as usize, 0);
        let file_bytes = padded + PAGE_BYTES as u64;
        let mut page = [0; PAGE_BYTES];
        page[..8].copy_from_slice(END_MAGIC);
        page[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        page[12..16].copy_from_slice(&self.previous_crc.to_le_bytes());
        page[16..24].copy_from_slice(&u64::from(self.blocks).to_le_bytes());
        page[24..32].copy_from_slice(&self.payload_bytes.to_le_bytes());
        page[32..40].copy_from_slice(&end.to_le_bytes());
        page[40..48].copy_from_slice(&file_bytes.to_le_bytes());
        page[48..52].copy_from_slice(&self.digest.to_le_bytes());
        let crc = crc32c::crc32c_append(self.start_crc, &page[..CHECKSUM_AT]);
        page[CHECKSUM_AT..].copy_from_slice(&crc.to_le_bytes());
        out.extend_from_slice(&page);
        file_bytes
    }
}

fn encode_header(
    version: u32,
    identity: &CheckpointIdentity,
    group_bytes: &[u8],
    contents: &[u8],
) -> [u8; PAGE_BYTES] {
    assert!(contents.len() + group_bytes.len() <= CONTENTS_BYTES_MAX, "they fit into the header");
    let mut page = [0; PAGE_BYTES];
    page[..8].copy_from_slice(MAGIC);
    page[8..12].copy_from_slice(&version.to_le_bytes());
    page[12..14].copy_from_slice(&identity.shard.0.to_le_bytes());
    page[14..16].copy_from_slice(&(contents.len() as u16).to_le_bytes());
    page[16..32].copy_from_slice(&identity.cluster.to_le_bytes());
    page[32..40].copy_from_slice(&identity.node.to_le_bytes());
    page[40..48].copy_from_slice(&identity.index.0.to_le_bytes());
    page[48..56].copy_from_slice(&identity.term.0.to_le_bytes());
    page[56..64].copy_from_slice(&identity.stamp.to_le_bytes());
    page[64..64 + contents.len()].copy_from_slice(contents);
    page[GROUP_LEN_AT - group_bytes.len()..GROUP_LEN_AT].copy_from_slice(group_bytes);
    page[GROUP_LEN_AT..GROUP_LEN_AT + 2].copy_from_slice(&(group_bytes.len() as u16).to_le_bytes());
    let crc = crc32c::crc32c(&page[..CHECKSUM_AT]);
    page[CHECKSUM_AT..].copy_from_slice(&crc.to_le_bytes());
    page
}

/// The first page of an encrypted file.
pub(super) fn encode_label(label: Label) -> [u8; PAGE_BYTES] {
    let mut page = [0; PAGE_BYTES];
    page[..8].copy_from_slice(MAGIC);
    page[8..12].copy_from_slice(&VERSION_ENCRYPTED.to_le_bytes());
    page[16..16 + LABEL_BYTES].copy_from_slice(&label.encode());
    let crc = crc32c::crc32c(&page[..CHECKSUM_AT]);
    page[CHECKSUM_AT..].copy_from_slice(&crc.to_le_bytes());
    page
}

/// `None` for the first page of a plain file.
pub(super) fn decode_label(page: &[u8; PAGE_BYTES]) -> Result<Option<Label>, FileError> {
    check_header(page)?;
    match u32_at(page, 8) {
        VERSION_ENCRYPTED => Ok(Label::split(&page[16..]).map(|(label, _)| label)),
        version => check_version(version).map(|()| None),
    }
}

fn check_header(page: &[u8; PAGE_BYTES]) -> Result<(), FileError> {
    if page[..8] != MAGIC[..] || crc32c::crc32c(&page[..CHECKSUM_AT]) != u32_at(page, CHECKSUM_AT) {
        return Err(FileError::Damaged { offset: 0, what: "invalid checkpoint header" });
    }
    Ok(())
}

/// The part of a summary that the header has. The trailer's figures are 0.
pub(super) fn decode_header(header: &[u8; PAGE_BYTES]) -> Result<Summary, FileError> {
    let damaged = |offset, what| Err(FileError::Damaged { offset, what });
    check_header(header)?;
    check_version(u32_at(header, 8))?;
    let contents_len = usize::from(u16::from_le_bytes([header[14], header[15]]));
    if contents_len > CONTENTS_BYTES_MAX {
        return damaged(14, "the contents exceed the maximum length");
    }
    let Some(group) = decode_group(header, contents_len) else {
        return damaged(GROUP_LEN_AT as u64, "malformed Raft group metadata");
    };
    Ok(Summary {
        identity: CheckpointIdentity {
            cluster: u128::from_le_bytes(array_at(header, 16)),
            node: u64_at(header, 32),
            shard: ShardId(u16::from_le_bytes([header[12], header[13]])),
            index: Index(u64_at(header, 40)),
            term: Term(u64_at(header, 48)),
            stamp: u64_at(header, 56),
        },

        group,
        contents: header[64..64 + contents_len].to_vec(),
        has_group_block: u32_at(header, 8) >= VERSION_LONG_GROUP,
        has_references: u32_at(header, 8) == VERSION_REFERENCES,
        header_crc: u32_at(header, CHECKSUM_AT),
        blocks: 0,
        payload_bytes: 0,
        file_bytes: 0,
        end: 0,
        digest: 0,
        last_crc: 0,
    })
}

/// The header and trailer of a file of this length, both whole.
pub(crate) fn decode_summary(
    header: &[u8; PAGE_BYTES],
    trailer: &[u8; PAGE_BYTES],
    file_bytes: u64,
) -> Result<Summary, FileError> {
    let damaged = |offset, what| Err(FileError::Damaged { offset, what });
    let trailer_at = file_bytes.saturating_sub(PAGE_BYTES as u64);
    let summary = decode_header(header)?;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&header[12..64]), &trailer[..CHECKSUM_AT]);
    if trailer[..8] != END_MAGIC[..] || crc != u32_at(trailer, CHECKSUM_AT) {
        return damaged(trailer_at, "this is not the file's trailer");
    }
    check_version(u32_at(trailer, 8))?;
    let (end, declared_bytes) = (u64_at(trailer, 32), u64_at(trailer, 40));
    let fits = end.checked_next_multiple_of(PAGE_BYTES as u64) == Some(trailer_at);
    if declared_bytes != file_bytes || !fits {
        return damaged(trailer_at, "the file is not as long as its trailer says");
    }
    Ok(Summary {
        blocks: u64_at(trailer, 16),
        payload_bytes: u64_at(trailer, 24),
        file_bytes,
        end,
        digest: u32_at(trailer, 48),
        last_crc: u32_at(trailer, 12),
        ..summary
    })
}

fn decode_group(header: &[u8; PAGE_BYTES], contents_len: usize) -> Option<GroupMetadata> {
    let len = u16::from_le_bytes([header[GROUP_LEN_AT], header[GROUP_LEN_AT + 1]]);
    match usize::from(len) {
        0 => Some(GroupMetadata::default()),
        len if contents_len + len > CONTENTS_BYTES_MAX => None,
        len => GroupMetadata::decode(&header[GROUP_LEN_AT - len..GROUP_LEN_AT]),
    }
}

fn check_version(version: u32) -> Result<(), FileError> {
    match version {
        ..=FORMAT_VERSION | VERSION_LONG_GROUP | VERSION_REFERENCES => Ok(()),
        _ => Err(FileError::Newer { version }),
    }
}

/// The fixed part of a block.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlockHeader {
    pub number: u32,
    pub stored_bytes: usize,
    pub payload_bytes: usize,
    pub previous_crc: u32,
    pub crc: u32,
}

impl BlockHeader {
    pub(super) fn decode(bytes: &[u8; BLOCK_HEADER_BYTES]) -> Option<BlockHeader> {
        let (stored_bytes, payload_bytes) = (u32_at(bytes, 8) as usize, u32_at(bytes, 12) as usize);
        let fits = stored_bytes <= payload_bytes && payload_bytes <= PAYLOAD_BYTES_MAX;
        (bytes[..4] == BLOCK_MAGIC[..] && fits).then_some(BlockHeader {
            number: u32_at(bytes, 4),
            stored_bytes,
            payload_bytes,
            previous_crc: u32_at(bytes, 16),
            crc: u32_at(bytes, 20),
        })
    }
}

/// A block's checksum, seeded by `start_crc`.
pub(super) fn block_crc(start: u32, header: &[u8], stored: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(start, &header[..20]), stored)
}

/// The seed of a file's block checksums.
pub(super) fn start_crc(identity: &CheckpointIdentity, contents: &[u8]) -> u32 {
    crc32c::crc32c(&encode_header(FORMAT_VERSION, identity, &[], contents)[12..64])
}

fn array_at<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let mut array = [0; N];
    array.copy_from_slice(&bytes[at..at + N]);
    array
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(array_at(bytes, at))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(array_at(bytes, at))
}
