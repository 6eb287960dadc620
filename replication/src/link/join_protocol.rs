//! The join protocol on the peer port, for a server that has no node ID yet. The server retries
//! until it is accepted, and each response closes the connection. Sans-IO, little-endian.
//!
//! | offset | size | request |
//! | --- | --- | --- |
//! | 0 | 8 | `QUORMEET` |
//! | 8 | 2 | version: 3 |
//! | 10 | 16 | the cluster |
//! | 26 | 16 | the joining server's data directory |
//! | 42 | 2 | its configured shard count; 0: adopt the cluster's |
//! | 44 | 19 | its address, as in a roster, and zeros |
//! | 64 | 2 | its election timeout in ms |
//! | 66 | 4 | lowest and highest cluster version that its binary supports, less 1 each |
//! | 70 | 1 | bits: 0 it has an encryption key; 1 it can use the archive; 2 it is not to vote |
//! | 72 | 16 | its free disk space and its memory in bytes; 0: not to be checked |
//! | 96 | 4 | CRC32C of all before |
//!
//! A response is `QUORMEET`, a length (u32), the body and its CRC32C. The body's first byte is its
//! kind: 1 a reason to wait, as text; 2 accepted: node ID u64, epoch u8, shards u16, the founders
//! and the lost nodes (each a u8 count and u64 IDs), the roster; 3 as 2, preceded by the cluster's
//! initial version (u16), used if that is not 1; 4 the cluster ID; 5 archive settings that the
//! joining server must test first, as a JSON object.
//!
//! A server authenticated by the token sends a zero cluster ID, since it does not know the ID yet.

use std::net::SocketAddr;

use super::hello::{DirectoryId, FIRST_BYTES};
use crate::group::NodeId;
use crate::group::roster::{Roster, decode_address, encode_address, take};
use crate::version::{UnsupportedVersion, Version, Versions};

pub const MAGIC: &[u8; 8] = b"QUORMEET";
const VERSION: u16 = 3;
pub(crate) const QUESTION_BYTES: usize = FIRST_BYTES;
const CHECKSUMMED_BYTES: usize = QUESTION_BYTES - 4;
const ADDRESS_END: usize = 64;
const CAPACITY_START: usize = 72;
pub const ANSWER_BYTES_MAX: usize = 64 << 10;

pub const READ_REPLICAS_NEED_VERSION: &str =
    "a read replica needs cluster version 12. See quoring-ctl raise-version";

/// A machine's request to join the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    pub cluster: [u8; 16],
    pub directory: DirectoryId,
    pub shards: u16,
    /// The machine's peer address.
    pub address: SocketAddr,
    /// 0 from an older binary.
    pub election_timeout_ms: u16,
    /// The cluster versions that its binary supports.
    pub applied: Versions,
    pub capabilities: JoinerCapabilities,
}

/// Whether a joining machine has what the cluster's settings require, and what it asks to be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JoinerCapabilities {
    pub has_key: bool,
    pub has_archive: bool,
    pub is_read_replica: bool,
}

/// The size of a joining machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    pub disk_bytes: u64,
    pub memory_bytes: u64,
}

impl Capacity {
    pub fn decode(request: &[u8; QUESTION_BYTES]) -> Capacity {
        let mut rest = &request[CAPACITY_START..];
        let mut next = || take(&mut rest).map_or(0, u64::from_le_bytes);
        Capacity { disk_bytes: next(), memory_bytes: next() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinResponse {
    /// Retry later, for this reason.
    Wait(String),
    Welcome(Welcome),
    /// The cluster ID, if only that was requested.
    Cluster([u8; 16]),
    /// Ask again once the archive with these settings can be read.
    TryArchive(Vec<u8>),
}

/// The initial configuration of an admitted node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    pub node: NodeId,
    /// The number of forced quorums.
    pub epoch: u8,
    pub shards: u16,
    /// The cluster's initial version.
    pub founded: Version,
    /// The nodes that bootstrapped the cluster.
    pub founders: Vec<NodeId>,
    /// The nodes excluded by a forced quorum.
    pub lost: Vec<NodeId>,
    /// The replicated member list.
    pub roster: Roster,
}

impl JoinRequest {
    pub fn encode(&self) -> [u8; QUESTION_BYTES] {
        self.encode_with(Capacity::default())
    }

    pub fn encode_with(&self, capacity: Capacity) -> [u8; QUESTION_BYTES] {
        let mut out = Vec::with_capacity(QUESTION_BYTES);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&self.cluster);
        out.extend_from_slice(&self.directory.0);
        out.extend_from_slice(&self.shards.to_le_bytes());
        encode_address(&self.address, &mut out);
        out.resize(ADDRESS_END, 0);
        out.extend_from_slice(&self.election_timeout_ms.to_le_bytes());
        out.extend_from_slice(&self.applied.encode());
        let JoinerCapabilities { has_key, has_archive, is_read_replica } = self.capabilities;
        out.push(u8::from(has_key) | u8::from(has_archive) << 1 | u8::from(is_read_replica) << 2);
        out.resize(CAPACITY_START, 0);
        out.extend_from_slice(&capacity.disk_bytes.to_le_bytes());
        out.extend_from_slice(&capacity.memory_bytes.to_le_bytes());
        out.resize(CHECKSUMMED_BYTES, 0);
        let checksum = crc32c::crc32c(&out);
        out.extend_from_slice(&checksum.to_le_bytes());
        out.try_into().expect("a join request has a fixed length")
    }

    pub fn decode(bytes: &[u8; QUESTION_BYTES]) -> Option<JoinRequest> {
        let (checked, checksum) = bytes.split_at(CHECKSUMMED_BYTES);
        let is_valid = crc32c::crc32c(checked).to_le_bytes() == *checksum;
        let rest = &mut checked.strip_prefix(MAGIC).filter(|_| is_valid)?;
        let _version = u16::from_le_bytes(take(rest)?);
        let (cluster, directory) = (take(rest)?, DirectoryId(take(rest)?));
        let shards = u16::from_le_bytes(take(rest)?);
        let address = decode_address(rest)?;
        let rest = &mut &bytes[ADDRESS_END..];
        let election_timeout_ms = u16::from_le_bytes(take(rest)?);
        let supported = Versions::decode(take(rest)?);
        let [bits] = take(rest)?;
        let [has_key, has_archive, is_read_replica] = [1, 2, 4].map(|bit| bits & bit != 0);
        let capabilities = JoinerCapabilities { has_key, has_archive, is_read_replica };
        Some(JoinRequest {
            cluster,
            directory,
            shards,
            address,
            election_timeout_ms,
            applied: supported,
            capabilities,
        })
    }
}

impl JoinRequest {
    /// The refusal for a token mismatch, if any. `local_name` names the refusing node.
    pub fn differs_in_token(&self, cluster: [u8; 16], local_name: &str) -> Option<String> {
        (self.cluster != cluster).then(|| {
            format!(
                "{local_name} was started with another --cluster-token than this machine, or \
                 has since rotated to one. Start this machine with the cluster's current token, \
                 or correct its --join"
            )
        })
    }

    /// The refusal for an election timeout mismatch, if any.
    pub fn differs_in_timeout(&self, local_ms: u16) -> Option<String> {
        let requested_ms = self.election_timeout_ms;
        (requested_ms != local_ms).then(|| {
            format!(
                "the others were started with --election-timeout-ms {local_ms}, this one with \
                 {requested_ms}: all nodes of a cluster need the same"
            )
        })
    }
}

impl JoinRequest {
    /// The refusal for a shard count mismatch, if both sides specify a count.
    pub fn differs_in_shards(&self, local_count: u16) -> Option<String> {
        let requested = self.shards;
        (requested != local_count && requested > 0 && local_count > 0).then(|| {
            format!(
                "the others were started with --shards {local_count}, this one with {requested}: \
                 all nodes of a cluster have the same"
            )
        })
    }

    /// The refusal for a binary that does not support `version`, if any.
    pub fn lacks_version(&self, version: Version) -> Option<String> {
        if self.capabilities.is_read_replica && version < Version::READ_REPLICAS {
            return Some(READ_REPLICAS_NEED_VERSION.into());
        }
        let checked = UnsupportedVersion::check(self.applied, version);
        checked.err().map(|error| {
            let UnsupportedVersion { version, applied: supported } = error;
            let remedy = error.remedy("here");
            format!("the cluster has version {version}, this binary supports {supported}. {remedy}")
        })
    }
}

impl JoinResponse {
    pub fn encode(&self) -> Vec<u8> {
        let mut body = Vec::new();
        match self {
            JoinResponse::Wait(reason) => {
                body.push(1);
                body.extend_from_slice(reason.as_bytes());
            }
            JoinResponse::Cluster(cluster) => {
                body.push(4);
                body.extend_from_slice(cluster);
            }
            JoinResponse::TryArchive(settings) => {
                body.push(5);
                body.extend_from_slice(settings);
            }
            JoinResponse::Welcome(welcome) => {
                if welcome.founded == Version(1) {
                    body.push(2);
                } else {
                    body.push(3);
                    body.extend_from_slice(&welcome.founded.0.to_le_bytes());
                }
                body.extend_from_slice(&welcome.node.0.to_le_bytes());
                body.push(welcome.epoch);
                body.extend_from_slice(&welcome.shards.to_le_bytes());
                for list in [&welcome.founders, &welcome.lost] {
                    body.push(list.len() as u8);
                    list.iter().for_each(|node| body.extend_from_slice(&node.0.to_le_bytes()));
                }
                welcome.roster.encode(&mut body);
            }
        }
        let mut out = MAGIC.to_vec();
        out.extend_from_slice(&(body.len() as u32).to_le_bytes());
        out.extend_from_slice(&body);
        out.extend_from_slice(&crc32c::crc32c(&body).to_le_bytes());
        out
    }

    /// Decodes a complete response.
    pub fn decode(bytes: &[u8]) -> Option<JoinResponse> {
        let rest = &mut bytes.strip_prefix(MAGIC)?;
        let len = u32::from_le_bytes(take(rest)?) as usize;
        let (body, mut checksum) = rest.split_at_checked(len)?;
        let is_valid = take::<4>(&mut checksum)? == crc32c::crc32c(body).to_le_bytes();
        let (kind, mut body) = body.split_first().filter(|_| is_valid)?;
        let rest = &mut body;
        match kind {
            1 => Some(JoinResponse::Wait(String::from_utf8_lossy(rest).into_owned())),
            2 | 3 => {
                let founded = match kind {
                    2 => Version(1),
                    _ => Version(u16::from_le_bytes(take(rest)?)),
                };
                let node = NodeId(u64::from_le_bytes(take(rest)?));
                let [epoch] = take(rest)?;
                let shards = u16::from_le_bytes(take(rest)?);
                let (founders, lost) = (read_node_list(rest)?, read_node_list(rest)?);
                let roster = Roster::decode(rest)?;
                Some(JoinResponse::Welcome(Welcome {
                    node,
                    epoch,
                    shards,
                    founded,
                    founders,
                    lost,
                    roster,
                }))
            }
            4 => Some(JoinResponse::Cluster(take(rest)?)),
            5 => Some(JoinResponse::TryArchive(rest.to_vec())),
            _ => None,
        }
    }
}

fn read_node_list(rest: &mut &[u8]) -> Option<Vec<NodeId>> {
    let [count] = take(rest)?;
    (0..count).map(|_| Some(NodeId(u64::from_le_bytes(take(rest)?)))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_responses_decode_only_if_complete() {
        let address = SocketAddr::from(([10, 0, 0, 1], 7));
        let directory = DirectoryId([3; 16]);
        let (shards, election_timeout_ms) = (4, 300);
        let supported = Versions { least: Version(1), most: Version(4) };
        let cluster = [1; 16];
        let capabilities = JoinerCapabilities { has_archive: true, ..Default::default() };
        let question = JoinRequest {
            cluster,
            directory,
            shards,
            address,
            election_timeout_ms,
            applied: supported,
            capabilities,
        };
        let mut bytes = question.encode();
        assert_eq!(JoinRequest::decode(&bytes), Some(question));
        bytes[30] ^= 1;
        assert_eq!(JoinRequest::decode(&bytes), None);
        let mut roster = Roster::default();
        roster.add(address, directory);
        let (founders, lost) = (vec![NodeId(1)], vec![NodeId(2), NodeId(3)]);
        let (node, founded) = (NodeId(4), Version(1));
        let welcome = Welcome { node, epoch: 1, shards: 4, founded, founders, lost, roster };
        let newer = Welcome { founded: Version(2), ..welcome.clone() };
        let welcomes = [welcome, newer].map(JoinResponse::Welcome);
        assert_eq!(welcomes[0].encode().len() + 2, welcomes[1].encode().len());
        assert_eq!(question.lacks_version(Version(4)), None);
        assert!(
            question.lacks_version(Version(5)).is_some_and(|reason| reason.contains("version 5"))
        );
        let others = [
            JoinResponse::Wait("soon".into()),
            JoinResponse::Cluster([8; 16]),
            JoinResponse::TryArchive(b"{}".into()),
        ];
        for answer in welcomes.into_iter().chain(others) {
            let bytes = answer.encode();
            assert_eq!(JoinResponse::decode(&bytes), Some(answer));
            assert_eq!(JoinResponse::decode(&bytes[..bytes.len() - 1]), None);
            let mut damaged = bytes.clone();
            damaged[14] ^= 1;
            assert_eq!(JoinResponse::decode(&damaged), None);
        }
    }
}
