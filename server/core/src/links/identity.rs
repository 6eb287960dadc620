//! This core's identity, as sent to peers in the handshake of every connection.

use replication::group::NodeId;
use replication::link::proof::Keys;
use replication::version::{Version, Versions};

#[derive(Clone, Copy, Debug)]
pub struct LocalIdentity {
    pub cluster: [u8; 16],
    /// Keys derived from the cluster token. `None`: the cluster ID is a hash of the token, and
    /// authenticates the nodes.
    pub keys: Option<Keys>,
    pub node: NodeId,
    pub core: u16,
    pub cores: u16,
    /// Used to pick the link that ends at the core owning a message's shard.
    pub shard_count: usize,
    /// How many times a quorum has been forced.
    pub epoch: u8,
    /// The same on all nodes.
    pub election_timeout_ms: u16,
    /// The cluster's version at bootstrap.
    pub founded: Version,
    /// The cluster versions that this binary supports.
    pub applied: Versions,
    /// Whether links use TLS. False for a binary before version 5.
    pub encrypts: bool,
}

/// The bits of a frame's shard number that hold [`LocalIdentity::split_tag`].
pub(crate) const SPLIT_TAG_MASK: u16 = !(base::limits::SHARDS_MAX as u16 - 1);

impl LocalIdentity {
    /// Marks the frames of a link that began with fewer shards. Each online split at least doubles
    /// their number, and so raises the tag.
    #[inline]
    pub(super) fn split_tag(&self, hello_shard_count: u16) -> u16 {
        let doublings =
            hello_shard_count.leading_zeros() - (self.shard_count as u16).leading_zeros();
        (doublings as u16) << SPLIT_TAG_MASK.trailing_zeros()
    }
}
