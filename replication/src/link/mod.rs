//! A link between a core of this node and one of another: one connection that carries the messages
//! of every Raft group the two share. Sans-IO: bytes in, frames out, and the reverse.
//!
//! - [`channel`]: the peer's TLS identity.
//! - [`proof`]: mutual authentication without sending the cluster token.
//! - [`hello`]: the handshake, which checks identities and versions.
//! - [`start`]: detection of stale or copied directories.
//! - [`frame`]: message framing.
//! - [`join_protocol`]: the join protocol. [`busy`]: the notice of a long turn.
//! - [`outbox`]: the bounded send queue.
//! - [`backoff`]: when a broken link is tried again.
//!
//! A link may drop a message, and loses those in flight when it breaks: groups send again. It never
//! delivers one twice or changed. Those of one shard keep their order, except heartbeats.

pub mod backoff;
pub mod busy;
pub mod channel;
pub mod frame;
pub mod hello;
pub mod join_protocol;
pub mod outbox;
pub mod proof;
pub mod start;

#[cfg(test)]
mod tests;

use crate::version::{UnsupportedVersion, Version};

/// Versions of the protocol that this program speaks.
pub(crate) const VERSIONS: std::ops::RangeInclusive<u16> = 4..=4;

/// Longest frame payload; a larger length means corruption. Groups keep their messages far smaller
/// where possible, and a longer entry is sent in parts.
pub const FRAME_BYTES_MAX: usize = 16 << 20;

/// A long message is sent in parts of this size. Copying and encrypting one takes about a
/// millisecond.
pub const PART_BYTES: usize = 1 << 20;

/// The longest log entry plus message overhead.
pub const MESSAGE_BYTES_MAX: usize = crate::log::limits::PAYLOAD_BYTES_MAX + FRAME_BYTES_MAX;

/// Limit on a link's queued and in-flight bytes. Further messages are dropped, which the group sees
/// as a missing reply. Beside those bytes, a link accepts one message of any length.
pub const LINK_BYTES_MAX: usize = 32 << 20;

/// The maximum core count of a node; a hello with more is invalid. Two nodes have as many links as
/// the larger has cores, and link `k` ends at core `k % cores` on each.
pub const CORES_MAX: u16 = 1024;

/// Why a link was refused or closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkError {
    /// The peer sent no valid hello, so it is not a Quoring node.
    NoHello,
    /// The peer has another token. `node` is `None` for a joining machine.
    OtherCluster { node: Option<u64> },
    /// The peer's proof does not match this cluster's token.
    OtherToken { node: Option<u64> },
    /// The peer sent no proof of the token.
    Unproven { node: Option<u64> },
    /// The peer uses plaintext, although its binary or the cluster version has encryption.
    Plain { node: Option<u64> },
    /// The peer's key differs from its pin in the roster.
    OtherKey { node: u64 },
    /// The peer's roster pins another key for this node.
    KnownByOtherKey { node: u64 },
    /// The peer belongs to another cluster, regardless of tokens.
    OtherFoundation { node: u64 },
    /// The peer expected node `wanted` at this address.
    NotForMe { wanted: u64 },
    /// The peer is not the expected node.
    OtherNode { node: u64 },
    /// The link number is unexpected or out of range.
    OtherLink { link: u16 },
    /// The peer is not a known member.
    UnknownNode { node: u64 },
    /// The peer connected, but only the node with the lower ID may.
    WrongWay { node: u64 },
    /// The versions that the other side speaks.
    NoCommonVersion { least: u16, most: u16 },
    /// Two nodes have the same ID, or a node has dialled itself.
    SameNode { node: u64 },
    /// The peer has another shard count.
    OtherShards { node: u64, shards: u16, own: u16 },
    /// The peer has another election timeout.
    OtherTimeout { node: u64, timeout_ms: u16, own_ms: u16 },
    /// The peer reports that this node was removed from the cluster.
    Removed { node: u64 },
    /// The peer was removed from the cluster.
    RemovedNode { node: u64 },
    /// The peer's binary does not support this node's cluster version.
    CannotApply { node: u64, error: UnsupportedVersion },
    /// This binary does not support the peer's cluster version.
    MustApply { node: u64, error: UnsupportedVersion },
    /// The peer's directory has another initial cluster version.
    OtherBeginning { node: u64, founded: Version, own: Version },
    /// One of the two nodes was excluded by a forced quorum.
    OtherEpoch { node: u64, epoch: u8, own: u8 },
    /// The peer's data directory has changed since first contact.
    OtherDirectory { node: u64 },
    /// The peer knows this node by another data directory.
    KnownByOther { node: u64 },
    /// A later start of the peer is known, so its directory is stale or a copy.
    EarlierStart { node: u64 },
    /// The peer knows a start of this node that this directory lacks.
    StartedSince { node: u64 },
    /// Another process with the peer's directory is linked here, and was just active.
    Twin { node: u64 },
    /// Like `Twin`, but the other process may have died unnoticed.
    PerhapsTwin { node: u64 },
    /// The peer is linked to another process with this node's directory.
    TwinLinked { node: u64 },
    /// The peer reports that its directory has lost acknowledged entries.
    Outdated { node: u64 },
    /// The peer's directory ID could not be stored.
    NotNoted { node: u64 },
    /// A frame or message exceeds its length limit.
    TooLong { bytes: usize },
    /// A frame's checksum is wrong, or it is not the next one.
    Damaged,
}

impl LinkError {
    /// Whether either node has a wrong directory, setting or binary.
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

    /// Whether the error is transient, as when nodes join or change address.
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
            _ => self.format_with_remedy(f),
        }
    }
}

impl LinkError {
    /// Formats the errors that need an operator.
    fn format_with_remedy(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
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
            _ => self.fmt_directory_error(f),
        }
    }
}

impl LinkError {
    fn fmt_directory_error(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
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
            _ => self.fmt_stale_copy_error(f),
        }
    }
}

/// The remedies for a stale or copied directory.
const STALE_DIRECTORY_REMEDY: &str = "Restart it with its latest data directory. If that is lost, \
                             remove the node (quoring-ctl remove-node) and start it with an empty \
                             directory and --join. To inspect the old one: quoring-ctl detach DIR";

impl LinkError {
    fn fmt_stale_copy_error(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LinkError::EarlierStart { node } => write!(
                f,
                "node {node} is rejected: its data directory is stale (a copy), and \
                 may lack votes and acknowledged writes. {STALE_DIRECTORY_REMEDY}"
            ),
            LinkError::StartedSince { node } => write!(
                f,
                "this node is rejected: its data directory is a stale copy, and node {node} has \
                 seen a later start. {STALE_DIRECTORY_REMEDY}"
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
            _ => self.fmt_version_error(f),
        }
    }
}

impl LinkError {
    fn fmt_version_error(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            // The cluster may still have that binary's version, and may be served by it.
            LinkError::CannotApply { node, error }
                if error.applied.most < Version::OLDEST_SERVED =>
            {
                write!(
                    f,
                    "the binary of node {node} supports the cluster versions {}, so this node \
                     has no link with it. {}",
                    error.applied,
                    error.remedy("there")
                )
            }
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
            _ => self.fmt_encryption_error(f),
        }
    }

    fn fmt_encryption_error(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LinkError::Plain { node } => {
                match node {
                    Some(node) => write!(f, "node {node}")?,
                    None => f.write_str("a machine")?,
                }
                f.write_str(
                    " connected without encryption, as only release 0.1 does. Upgrade it, or \
                     check that no proxy between the nodes terminates TLS",
                )
            }
            LinkError::OtherKey { node } => write!(
                f,
                "node {node} connected with another key than its pinned key, and is excluded. \
                 This is expected while an empty machine replaces it. Otherwise put its node.key \
                 back. If that is lost, remove the node (quoring-ctl remove-node {node}), and \
                 start it with an empty directory and --join"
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
