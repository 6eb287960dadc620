//! The handshake message that each side of a link sends first. Little-endian.
//!
//! | offset | size | what |
//! | --- | --- | --- |
//! | 0 | 8 | `QUORLINK`; `QUORTUNL` where a client's commands follow, and replies |
//! | 8 | 2 | lowest supported protocol version |
//! | 10 | 2 | highest supported protocol version |
//! | 12 | 2 | sending core |
//! | 14 | 2 | receiving core |
//! | 16 | 16 | cluster id; zeros to a peer of another cluster, since it may derive from the token |
//! | 32 | 8 | sending node |
//! | 40 | 8 | receiving node |
//! | 48 | 6 | number of this connection: unique for the sending core |
//! | 54 | 2 | port on which the sending node listens for peers; 0: not reported |
//! | 56 | 2 | cores of the sending node: 1 to [`CORES_MAX`] |
//! | 58 | 2 | which link between the two nodes it is |
//! | 60 | 16 | data directory of the sending node |
//! | 76 | 16 | data directory of the receiving node; zeros: they have not met |
//! | 92 | 2 | shards of the sending node |
//! | 94 | 1 | number of forced quorums |
//! | 95 | 1 | a [`Notice`], by its number |
//! | 96 | 4 | CRC32C of bytes 0..96 |
//! | 100 | 2 | election timeout in ms |
//! | 102 | 2 | version of the cluster when it began, less 1 |
//! | 104 | 4 | lowest and highest cluster version that this binary supports, less 1 each |
//! | 108 | 2 | version of the cluster, as far as the sender knows, less 1 |
//! | 110 | 4 | start count of the sender's data directory; 0: not reported |
//! | 114 | 4 | random number, drawn at that start |
//! | 118 | 4 | the last start known here of the receiving node; 0: none |
//! | 122 | 2 | the lower half of that start's random number |
//! | 124 | 4 | CRC32C of bytes 100..124 |

use faults::Fault;

use std::ops::Range;

use super::channel::Fingerprint;
use super::start::{KnownStart, StartId};
use super::{CORES_MAX, LinkError, VERSIONS};
use crate::version::{UnsupportedVersion, Version, Versions};

pub const HELLO_BYTES: usize = 128;
/// The first part of a hello, which has its own checksum. A join request is as long.
pub const FIRST_BYTES: usize = 100;
/// Each range is followed by its checksum.
const CHECKSUMMED_RANGES: [Range<usize>; 2] = [0..96, FIRST_BYTES..HELLO_BYTES - 4];

/// What follows the hellos.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// Frames for groups.
    #[default]
    Link,
    /// Commands of one client of the node that connects, and their replies.
    Client,
}

impl Purpose {
    fn magic(self) -> &'static [u8; 8] {
        match self {
            Purpose::Link => b"QUORLINK",
            Purpose::Client => b"QUORTUNL",
        }
    }

    fn from_magic(bytes: &[u8; FIRST_BYTES]) -> Option<Purpose> {
        let all = [Purpose::Link, Purpose::Client];
        all.into_iter().find(|purpose| bytes.starts_with(purpose.magic()))
    }
}

/// The target core while the peer's core count is unknown.
pub const CORE_UNKNOWN: u16 = u16::MAX;

/// The unique ID of a data directory, assigned at creation. Zeros mean none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct DirectoryId(pub [u8; 16]);

/// A hash of a node's name. The directory ID of a joining node begins with it, so the name enters
/// the roster together with the node (`docs/adr/0076`). The other 80 bits stay random.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NameTag([u8; 6]);

impl NameTag {
    pub fn of(name: &str) -> NameTag {
        NameTag(bytes_at(&Fingerprint::of(name.as_bytes()).0, 0))
    }
}

impl DirectoryId {
    pub fn name_tag(self) -> NameTag {
        NameTag(bytes_at(&self.0, 0))
    }

    pub fn with_name(mut self, name: &str) -> DirectoryId {
        let NameTag(tag) = NameTag::of(name);
        self.0[..tag.len()].copy_from_slice(&tag);
        self
    }
}

/// A placeholder that reveals no directory and matches none.
const NO_DIRECTORY: DirectoryId = DirectoryId([0xff; 16]);

/// The sender's reason for refusing a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Notice {
    #[default]
    None,
    /// The receiver was removed from the cluster.
    Removed,
    /// Another process with the receiver's directory is linked to the sender.
    OtherProcess,
    /// The sender's directory has lost entries that it had acknowledged.
    Outdated,
    /// The roster pins another key for the receiver.
    OtherKey,
}

impl Notice {
    fn from_byte(byte: u8) -> Notice {
        let all = [Notice::Removed, Notice::OtherProcess, Notice::Outdated, Notice::OtherKey];
        all.into_iter().find(|notice| *notice as u8 == byte).unwrap_or_default()
    }
}

/// The handshake message: the sender's identity and settings, and the intended receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    pub purpose: Purpose,
    pub versions: (u16, u16),
    pub cluster: [u8; 16],
    pub node: u64,
    pub core: u16,
    /// The sender's core count.
    pub cores: u16,
    pub to_node: u64,
    pub to_core: u16,
    /// Which of the links between the two nodes this is.
    pub link: u16,
    /// The sender's number for this connection, and in the upper 16 bits its peer port.
    pub number: u64,
    /// The shard count, which must be equal on all nodes.
    pub shards: u16,
    /// The sender's data directory, which holds its votes and acknowledged entries.
    pub directory: DirectoryId,
    /// The receiver's directory at first contact, if any.
    pub known_by: Option<DirectoryId>,
    /// The number of forced quorums. Excluded nodes have a lower epoch.
    pub epoch: u8,
    pub notice: Notice,
    /// How long the sender withholds votes after a leader's message. Leases depend on it.
    pub election_timeout_ms: u16,
    /// The cluster's initial version, equal on all nodes.
    pub founded: Version,
    /// The sender's supported versions, and its cluster version: see [`crate::version`].
    pub applied: Versions,
    pub version: Version,
    /// The ID of the sender's process start, and the last such ID that it knows of the receiver.
    /// They expose a stale or copied data directory.
    pub start: StartId,
    pub known_start: KnownStart,
}

/// The negotiated parameters of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkParameters {
    /// Checksum seeds for each direction, so that frames of another link are rejected.
    pub send_seed: u32,
    pub receive_seed: u32,
}

impl Hello {
    pub fn new(
        cluster: [u8; 16],
        (node, core, cores): (u64, u16, u16),
        (to_node, to_core): (u64, u16),
        link: u16,
        number: u64,
        shards: u16,
        (directory, known_by): (DirectoryId, Option<DirectoryId>),
    ) -> Hello {
        let versions = (*VERSIONS.start(), *VERSIONS.end());
        Hello {
            purpose: Purpose::Link,
            versions,
            cluster,
            node,
            core,
            cores,
            to_node,
            to_core,
            link,
            number,
            shards,
            directory,
            known_by,
            epoch: 0,
            notice: Notice::None,
            election_timeout_ms: 0,
            founded: Version(1),
            applied: Versions::OWN,
            version: Version::OLDEST_SERVED,
            start: StartId::UNSAID,
            known_start: KnownStart::default(),
        }
    }

    /// Adds the port on which the sender listens.
    pub fn with_peer_port(self, port: u16) -> Hello {
        Hello { number: self.number << 16 >> 16 | u64::from(port) << 48, ..self }
    }

    pub fn peer_port(&self) -> Option<u16> {
        Some((self.number >> 48) as u16).filter(|port| *port > 0)
    }

    /// The reply to a peer with a wrong token: names this node, but reveals nothing exploitable.
    pub fn to_stranger(&self) -> Hello {
        let (directory, start) = (NO_DIRECTORY, StartId::UNSAID);
        let known_start = KnownStart::default();
        Hello { cluster: [0; 16], directory, known_by: None, start, known_start, ..*self }
    }

    /// The reply to a second process running on a copy of a directory.
    pub fn to_twin(&self) -> Hello {
        Hello { notice: Notice::OtherProcess, known_by: Some(NO_DIRECTORY), ..*self }
    }

    /// Announces that this node's directory has lost acknowledged entries.
    pub fn to_warn_of_this_node(&self) -> Hello {
        Hello { notice: Notice::Outdated, directory: NO_DIRECTORY, ..*self }
    }

    pub fn encode(&self) -> [u8; HELLO_BYTES] {
        let mut out = [0; HELLO_BYTES];
        let mut put =
            |offset: usize, bytes: &[u8]| out[offset..offset + bytes.len()].copy_from_slice(bytes);
        put(0, self.purpose.magic());
        put(8, &self.versions.0.to_le_bytes());
        put(10, &self.versions.1.to_le_bytes());
        put(12, &self.core.to_le_bytes());
        put(14, &self.to_core.to_le_bytes());
        put(16, &self.cluster);
        put(32, &self.node.to_le_bytes());
        put(40, &self.to_node.to_le_bytes());
        put(48, &self.number.to_le_bytes());
        put(56, &self.cores.to_le_bytes());
        put(58, &self.link.to_le_bytes());
        put(60, &self.directory.0);
        put(76, &self.known_by.unwrap_or_default().0);
        put(92, &self.shards.to_le_bytes());
        put(94, &[self.epoch, self.notice as u8]);
        put(100, &self.election_timeout_ms.to_le_bytes());
        put(102, &self.founded.encode());
        put(104, &self.applied.encode());
        put(108, &self.version.encode());
        put(110, &self.start.encode());
        put(118, &self.known_start.encode());
        for range in CHECKSUMMED_RANGES {
            let checksum = crc32c::crc32c(&out[range.clone()]);
            out[range.end..range.end + 4].copy_from_slice(&checksum.to_le_bytes());
        }
        out
    }

    /// Parses a hello; `None` while it is incomplete.
    pub fn read(bytes: &[u8]) -> Result<Option<Hello>, LinkError> {
        bytes.first_chunk().map(Hello::decode_first).transpose()?;
        bytes.first_chunk().map(Hello::decode).transpose()
    }

    pub fn decode(bytes: &[u8; HELLO_BYTES]) -> Result<Hello, LinkError> {
        if !has_valid_checksum(bytes, 1) {
            return Err(LinkError::NoHello);
        }
        let first = bytes.first_chunk().ok_or(LinkError::NoHello)?;
        let [low, high] = bytes_at(bytes, 100);
        let election_timeout_ms = u16::from_le_bytes([low, high]);
        Ok(Hello {
            election_timeout_ms,
            founded: Version::decode(bytes_at(bytes, 102)),
            applied: Versions::decode(bytes_at(bytes, 104)),
            version: Version::decode(bytes_at(bytes, 108)),
            start: StartId::decode(bytes_at(bytes, 110)),
            known_start: KnownStart::decode(bytes_at(bytes, 118)),
            ..Hello::decode_first(first)?
        })
    }

    /// Decodes the first part. The other fields get placeholders.
    pub fn decode_first(bytes: &[u8; FIRST_BYTES]) -> Result<Hello, LinkError> {
        let is_valid = has_valid_checksum(bytes, 0);
        let purpose = Purpose::from_magic(bytes).filter(|_| is_valid).ok_or(LinkError::NoHello)?;
        let u16_at = |offset: usize| u16::from_le_bytes([bytes[offset], bytes[offset + 1]]);
        let cores = u16_at(56);
        let directory = DirectoryId(bytes_at(bytes, 60));
        if !(1..=CORES_MAX).contains(&cores) || directory == DirectoryId::default() {
            return Err(LinkError::NoHello);
        }
        Ok(Hello {
            purpose,
            versions: (u16_at(8), u16_at(10)),
            core: u16_at(12),
            cores,
            link: u16_at(58),
            to_core: u16_at(14),
            cluster: bytes_at(bytes, 16),
            node: u64::from_le_bytes(bytes_at(bytes, 32)),
            to_node: u64::from_le_bytes(bytes_at(bytes, 40)),
            number: u64::from_le_bytes(bytes_at(bytes, 48)),
            shards: u16_at(92),
            directory,
            known_by: Some(DirectoryId(bytes_at(bytes, 76)))
                .filter(|known| *known != DirectoryId::default()),
            epoch: bytes[94],
            notice: Notice::from_byte(bytes[95]),
            election_timeout_ms: 0,
            founded: Version(1),
            applied: Versions::OWN,
            version: Version::OLDEST_SERVED,
            start: StartId::UNSAID,
            known_start: KnownStart::default(),
        })
    }

    /// Validates the peer's hello against this node's.
    pub fn agree(&self, peer: &Hello) -> Result<LinkParameters, LinkError> {
        if peer.purpose != self.purpose {
            return Err(LinkError::NoHello);
        }
        if peer.cluster != self.cluster {
            return Err(LinkError::OtherCluster { node: Some(peer.node) });
        }
        if peer.node == self.node {
            return Err(LinkError::SameNode { node: self.node });
        }
        if peer.to_node != self.node {
            return Err(LinkError::NotForMe { wanted: peer.to_node });
        }
        if peer.node != self.to_node {
            return Err(LinkError::OtherNode { node: peer.node });
        }
        self.check_notice(peer)?;
        if peer.epoch != self.epoch {
            let node = peer.node;
            let epoch = peer.epoch;
            let local = self.epoch;
            return Err(LinkError::OtherEpoch { node, epoch, own: local });
        }
        if peer.known_by.is_some_and(|known| known != self.directory)
            && !Fault::DirectoriesUnchecked.is_injected()
        {
            return Err(LinkError::KnownByOther { node: peer.node });
        }
        // `known_start` is meaningless if it refers to another directory.
        let knows_local_directory = peer.known_by.is_none_or(|known| known == self.directory);
        if knows_local_directory
            && peer.known_start.passes(self.start)
            && !Fault::StartsUnchecked.is_injected()
        {
            return Err(LinkError::StartedSince { node: peer.node });
        }
        // There is one link per core of the larger node.
        if peer.link != self.link || peer.link >= self.cores.max(peer.cores) {
            return Err(LinkError::OtherLink { link: peer.link });
        }
        if peer.shards != self.shards {
            let node = peer.node;
            let shards = peer.shards;
            let local = self.shards;
            return Err(LinkError::OtherShards { node, shards, own: local });
        }
        if peer.election_timeout_ms != self.election_timeout_ms {
            let (node, local_ms) = (peer.node, self.election_timeout_ms);
            let timeout_ms = peer.election_timeout_ms;
            return Err(LinkError::OtherTimeout { node, timeout_ms, own_ms: local_ms });
        }
        self.check_versions(peer)?;
        let (least, most) = peer.versions;
        if self.versions.1.min(most) < self.versions.0.max(least) {
            return Err(LinkError::NoCommonVersion { least, most });
        }
        let (local, remote) = (self.encode(), peer.encode());
        Ok(LinkParameters {
            send_seed: checksum_seed(&local, &remote),
            receive_seed: checksum_seed(&remote, &local),
        })
    }
}

impl Hello {
    fn check_notice(&self, peer: &Hello) -> Result<(), LinkError> {
        let node = peer.node;
        match peer.notice {
            Notice::None => Ok(()),
            Notice::Removed => Err(LinkError::Removed { node }),
            Notice::OtherProcess => Err(LinkError::TwinLinked { node }),
            Notice::Outdated => Err(LinkError::Outdated { node }),
            Notice::OtherKey => Err(LinkError::KnownByOtherKey { node }),
        }
    }

    /// Checks that each binary supports the other node's cluster version, and that the initial
    /// versions match, so that both can read each other's entries.
    pub fn check_versions(&self, peer: &Hello) -> Result<(), LinkError> {
        let node = peer.node;
        if Fault::VersionsUnchecked.is_injected() {
            return Ok(());
        }
        UnsupportedVersion::check(peer.applied, self.version)
            .map_err(|error| LinkError::CannotApply { node, error })?;
        UnsupportedVersion::check(self.applied, peer.version)
            .map_err(|error| LinkError::MustApply { node, error })?;
        match (peer.founded, self.founded) {
            (founded, local) if founded == local => Ok(()),
            (founded, local) => Err(LinkError::OtherBeginning { node, founded, own: local }),
        }
    }
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    std::array::from_fn(|index| bytes[offset + index])
}

fn has_valid_checksum(bytes: &[u8], part: usize) -> bool {
    let range = CHECKSUMMED_RANGES[part].clone();
    crc32c::crc32c(&bytes[range.clone()]).to_le_bytes() == bytes_at(bytes, range.end)
}

/// The CRC of both hellos, sender's first. Their own checksums are excluded, since the CRC of data
/// followed by its CRC is constant.
fn checksum_seed(from: &[u8; HELLO_BYTES], to: &[u8; HELLO_BYTES]) -> u32 {
    let parts =
        [from, to].into_iter().flat_map(|hello| CHECKSUMMED_RANGES.map(|part| &hello[part]));
    parts.fold(0, crc32c::crc32c_append)
}
