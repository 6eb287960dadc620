//! A link between a core of this node and one of another: one connection that carries the messages
//! of every group the two share. Sans-IO: bytes in, frames out, and the reverse.
//!
//! - [`channel`]: what the encryption under a link says of the other side.
//! - [`proof`]: both sides have the cluster's token, which neither says.
//! - [`hello`]: who speaks to whom, in which version; a stranger is refused.
//! - [`start`]: which start of a node's directory it is that speaks.
//! - [`frame`]: a message of a group as it lies in the stream, and how it is read.
//! - [`meeting`]: what a machine says that is no node yet.
//! - [`outbox`]: what waits to be sent, within a bound.
//! - [`backoff`]: when a broken link is tried again.
//!
//! A link may drop a message, and loses what was under way when it breaks: groups send again. It
//! never delivers one twice or changed. Those of one shard keep their order, except heartbeats.

pub mod backoff;
pub mod channel;
pub mod frame;
pub mod hello;
pub mod meeting;
pub mod outbox;
pub mod proof;
pub mod start;
#[cfg(test)]
mod tests;

use crate::version::{NotApplied, Version};

/// Versions of the protocol that this program speaks.
pub const VERSIONS: std::ops::RangeInclusive<u16> = 3..=4;

/// The first one in which a short message may stand between the parts of a long one.
pub const VERSION_OF_PASSING: u16 = 4;

/// Longest payload of a frame: what claims to be longer is damage or no frame. Groups cut what they
/// send to a fraction of it where they can; an entry that is longer goes in parts.
pub const FRAME_BYTES_MAX: usize = 16 << 20;

/// A long message leaves in sends of this length: to copy and seal one takes about a millisecond.
pub const PART_BYTES: usize = 1 << 20;

/// Longest message: one entry as long as the log takes, and what is around it.
pub const MESSAGE_BYTES_MAX: usize = crate::log::limits::PAYLOAD_BYTES_MAX + FRAME_BYTES_MAX;

/// Bytes that wait on a link or are being sent; a message beyond them is dropped, unless nothing
/// else waits (it may be longer than this), and the group
/// hears that its peer is slow by getting no answer.
pub const LINK_BYTES_MAX: usize = 32 << 20;

/// Most cores of a node: what says otherwise is no node. Between two nodes there are as many links
/// as the larger has cores, link k between core k modulo its number of cores of each.
pub const CORES_MAX: u16 = 1024;

/// Why a link was given up. All of it is the other side's doing, or the network's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkError {
    /// It does not begin as a link does: no node of ours.
    NoHello,
    /// It has another token; of a machine that asks to become a node there is no number.
    OtherCluster { node: Option<u64> },
    /// It has not the token of this cluster, or who asks to become a node has not.
    OtherToken { node: Option<u64> },
    /// It does not prove that it has the token.
    Unproven { node: Option<u64> },
    /// It speaks without encryption, although its program or the cluster's version has it.
    Plain { node: Option<u64> },
    /// That node has another key than the one that the roster pins.
    OtherKey { node: u64 },
    /// That node's roster pins another key for this one.
    KnownByOtherKey { node: u64 },
    /// It is of another cluster, whatever the tokens are.
    OtherFoundation { node: u64 },
    /// It is meant for this node, which is another.
    NotForMe { wanted: u64 },
    /// Another node than the one that was meant.
    OtherNode { node: u64 },
    /// Another link than the one that was meant, or one that two such nodes do not have.
    OtherLink { link: u16 },
    /// This node does not know of it.
    UnknownNode { node: u64 },
    /// It connected here, but the node with the lower id is who connects.
    WrongWay { node: u64 },
    /// The versions that the other side speaks.
    NoCommonVersion { least: u16, most: u16 },
    /// Two nodes go by one id, or one talks to itself.
    SameNode { node: u64 },
    /// That node spreads the keys over another number of shards than this one does.
    OtherShards { node: u64, shards: u16, own: u16 },
    /// That node has another election timeout than this one.
    OtherTimeout { node: u64, timeout_ms: u16, own_ms: u16 },
    /// That node says that this one was removed from the cluster.
    Removed { node: u64 },
    /// That node was removed from the cluster.
    RemovedNode { node: u64 },
    /// That node's program does not apply the version of the cluster that this node has.
    CannotApply { node: u64, error: NotApplied },
    /// This node's program does not apply the version of the cluster that that node has.
    MustApply { node: u64, error: NotApplied },
    /// That node's directory was made for a cluster that begins with another version.
    OtherBeginning { node: u64, founded: Version, own: Version },
    /// One of the two was left behind when a survivor went on alone.
    OtherEpoch { node: u64, epoch: u8, own: u8 },
    /// That node was known by another data directory.
    OtherDirectory { node: u64 },
    /// That node knows this one by another data directory.
    KnownByOther { node: u64 },
    /// That node's directory has been started more often than it says: it is an old one, or a copy.
    EarlierStart { node: u64 },
    /// That node knows of a start of this one's directory that this directory does not have.
    StartedSince { node: u64 },
    /// Another process with that node's directory is linked here. It has just said something.
    Twin { node: u64 },
    /// The same, unless that process is no more and this has not been noticed.
    PerhapsTwin { node: u64 },
    /// That node is linked with another process with this one's directory.
    TwinLinked { node: u64 },
    /// That node says that its directory is older than what it had confirmed.
    Outdated { node: u64 },
    /// By which directory that node is known cannot be written down.
    NotNoted { node: u64 },
    /// A frame's length cannot be.
    TooLong { bytes: usize },
    /// A frame's checksum is wrong, or it is not the next one.
    Damaged,
}

impl LinkError {
    /// One of the two has not the directory, the settings or the program that it should have: an
    /// operator has to do something.
    pub fn needs_operator(&self) -> bool {
        matches!(
            self,
            LinkError::OtherDirectory { .. }
                | LinkError::OtherCluster { .. }
                | LinkError::OtherToken { .. }
                | LinkError::Unproven { .. }
                | LinkError::OtherFoundation { .. }
                | LinkError::Plain { .. }
                | LinkError::OtherKey { .. }
                | LinkError::KnownByOtherKey { .. }
                | LinkError::NoCommonVersion { .. }
                | LinkError::OtherTimeout { .. }
                | LinkError::KnownByOther { .. }
                | LinkError::EarlierStart { .. }
                | LinkError::StartedSince { .. }
                | LinkError::Twin { .. }
                | LinkError::TwinLinked { .. }
                | LinkError::Outdated { .. }
                | LinkError::OtherShards { .. }
                | LinkError::RemovedNode { .. }
                | LinkError::OtherEpoch { .. }
                | LinkError::CannotApply { .. }
                | LinkError::MustApply { .. }
                | LinkError::OtherBeginning { .. }
        )
    }

    /// It belongs to nodes that join or move, and ends by itself.
    pub fn is_passing(&self) -> bool {
        matches!(self, LinkError::OtherNode { .. } | LinkError::WrongWay { .. })
    }
}

impl std::fmt::Display for LinkError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LinkError::NoHello => f.write_str("the peer is not a Quoring node"),
            LinkError::NotForMe { wanted } => {
                write!(
                    f,
                    "the peer expects node {wanted} at this address; check the peer addresses"
                )
            }
            LinkError::OtherNode { node } => {
                write!(f, "the peer is node {node}; the address list is outdated")
            }
            LinkError::OtherLink { link } => write!(f, "there is no link {link} here"),
            LinkError::UnknownNode { node } => {
                write!(f, "the peer is node {node}, which is not a known member")
            }
            LinkError::WrongWay { node } => {
                write!(
                    f,
                    "simultaneous connection with node {node}; this node's attempt takes \
                     precedence"
                )
            }
            LinkError::NoCommonVersion { least, most } => write!(
                f,
                "the peer speaks versions {least} to {most} of the protocol, this one {} to {}; \
                 upgrade one release at a time",
                VERSIONS.start(),
                VERSIONS.end()
            ),
            LinkError::SameNode { node } => {
                write!(f, "the peer claims this node's id, {node}")
            }
            LinkError::PerhapsTwin { node } => write!(
                f,
                "node {node} is still connected; it can reconnect once that connection closes"
            ),
            LinkError::TooLong { bytes } => write!(f, "a frame claims {bytes} bytes"),
            LinkError::Damaged => f.write_str("a frame is corrupt"),
            _ => self.say_what_to_do(f),
        }
    }
}

impl LinkError {
    /// An operator has to act.
    fn say_what_to_do(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LinkError::OtherFoundation { node } => write!(
                f,
                "node {node} belongs to another cluster (cluster id mismatch). Correct the \
                 addresses in --nodes or --join, or restart the wrong node with an empty \
                 directory"
            ),
            LinkError::Unproven { node } => {
                match node {
                    Some(node) => write!(f, "node {node}")?,
                    None => f.write_str("a joining node")?,
                }
                f.write_str(
                    " does not prove that it has the --cluster-token: its binary is older than \
                     this cluster. Start it with an empty directory and the same binary as its \
                     peers",
                )
            }
            LinkError::OtherCluster { node } | LinkError::OtherToken { node } => {
                match node {
                    Some(node) => write!(f, "node {node}")?,
                    None => f.write_str("a joining node")?,
                }
                f.write_str(
                    " was started with another --cluster-token than this node. Correct the \
                     addresses in --nodes or --join, or restart the wrong node with an empty \
                     directory and the cluster's token",
                )
            }
            LinkError::OtherShards { node, shards, own } => write!(
                f,
                "the directory of node {node} has {shards} shards, this node's has {own}: all \
                 nodes of a cluster need the same number. This is temporary during a split. \
                 Otherwise stop the misconfigured node, and start it with an empty directory and \
                 --shards of the others, if it never joined"
            ),
            LinkError::OtherTimeout { node, timeout_ms, own_ms } => write!(
                f,
                "node {node} was started with --election-timeout-ms {timeout_ms}, this node with \
                 {own_ms}: all nodes of a cluster need the same. Stop the misconfigured node, \
                 and start it with the cluster's value; to change it, stop all nodes, then start \
                 all with the new one"
            ),
            LinkError::Removed { node } => {
                write!(f, "node {node} says that this node was removed from the cluster")
            }
            LinkError::RemovedNode { node } => write!(
                f,
                "node {node} was removed from the cluster. To use the machine again, start it \
                 with an empty directory and --join"
            ),
            LinkError::OtherEpoch { node, epoch, own } if epoch < own => write!(
                f,
                "node {node} was excluded by force-quorum, and its data may have diverged. \
                 Restart it with an empty directory and --join"
            ),
            LinkError::OtherEpoch { node, .. } => write!(
                f,
                "this node was excluded by force-quorum, according to node {node}. Restart it \
                 with an empty directory and --join"
            ),
            _ => self.fmt_of_directory(f),
        }
    }
}

impl LinkError {
    fn fmt_of_directory(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LinkError::OtherDirectory { node } => write!(
                f,
                "node {node} is rejected: it connected with another data directory (wiped, or a \
                 duplicate node id). Restart it with its original directory. If that is lost, \
                 remove the node (quoring-ctl remove-node {node}), and start it with an empty \
                 directory and --join"
            ),
            LinkError::KnownByOther { node } => write!(
                f,
                "this node is rejected: node {node} knows it by another data directory. Restart \
                 it with its original directory. If that is lost, remove this node (quoring-ctl \
                 remove-node, on another node), and start it with an empty directory and --join"
            ),
            LinkError::NotNoted { node } => write!(
                f,
                "cannot record the directory id of node {node} in node.toml; check that the data \
                 directory is writable"
            ),
            _ => self.fmt_of_starts(f),
        }
    }
}

/// The ways out for who has an old directory, or a copy.
const OLD_DIRECTORY: &str = "Restart it with its latest data directory. If that is lost, remove \
                             the node (quoring-ctl remove-node) and start it with an empty \
                             directory and --join. To inspect the old one: quoring-ctl detach \
                             DIR";

impl LinkError {
    fn fmt_of_starts(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LinkError::EarlierStart { node } => write!(
                f,
                "node {node} is rejected: its data directory is stale (a copy), and \
                 may lack votes and acknowledged writes. {OLD_DIRECTORY}"
            ),
            LinkError::StartedSince { node } => write!(
                f,
                "this node is rejected: its data directory is a stale copy, and node {node} has \
                 seen a later start. {OLD_DIRECTORY}"
            ),
            LinkError::Twin { node } => write!(
                f,
                "a second process connected as node {node}, with a copy of its data directory, \
                 while the first one is still connected. The second one is refused. Stop it; to \
                 inspect the copy: quoring-ctl detach DIR"
            ),
            LinkError::TwinLinked { node } => write!(
                f,
                "another process runs as this node, with the original of this data directory or \
                 another copy: node {node} is connected to it, and refuses this one. Stop this \
                 server; to inspect its directory: quoring-ctl detach DIR"
            ),
            LinkError::Outdated { node } => write!(
                f,
                "node {node} is rejected: its data directory is stale and lacks acknowledged \
                 writes. Stop it, remove the node (quoring-ctl remove-node {node}), and start it \
                 with an empty directory and --join"
            ),
            _ => self.fmt_of_versions(f),
        }
    }
}

impl LinkError {
    fn fmt_of_versions(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LinkError::CannotApply { node, error } => write!(
                f,
                "the cluster has version {}, and the binary of node {node} supports {}: node \
                 {node} is excluded. {}",
                error.version,
                error.applied,
                error.remedy("there")
            ),
            LinkError::MustApply { node, error } => write!(
                f,
                "the cluster has version {}, as node {node} says, and this binary supports {}: \
                 this node is excluded. {}",
                error.version,
                error.applied,
                error.remedy("here")
            ),
            LinkError::OtherBeginning { node, founded, own } => write!(
                f,
                "the directory of node {node} was made for a cluster that begins with version \
                 {founded}, this node's with {own}: they were first started with different \
                 binaries. Stop the misconfigured node, and start it with an empty directory and \
                 the same binary as its peers, if it never joined"
            ),
            _ => self.fmt_of_encryption(f),
        }
    }

    fn fmt_of_encryption(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LinkError::Plain { node } => {
                match node {
                    Some(node) => write!(f, "node {node}")?,
                    None => f.write_str("a machine")?,
                }
                f.write_str(
                    " connected without encryption, which is allowed only for older binaries \
                     before cluster version 5. Upgrade it, or check that no proxy between the \
                     nodes terminates TLS",
                )
            }
            LinkError::OtherKey { node } => write!(
                f,
                "node {node} connected with another key than its pinned key: its node.key was \
                 lost or replaced, or it is being impersonated. It is excluded. Stop it, and put \
                 its node.key back. If that is lost, remove the node (quoring-ctl remove-node \
                 {node}), and start it with an empty directory and --join"
            ),
            LinkError::KnownByOtherKey { node } => write!(
                f,
                "node {node} knows this node by another key: node.key in the data directory was \
                 lost or replaced. Stop this node, and put its node.key back. If that is lost, \
                 remove this node (quoring-ctl remove-node, on another node), and start it with \
                 an empty directory and --join"
            ),
            _ => Ok(()),
        }
    }
}

impl std::error::Error for LinkError {}
