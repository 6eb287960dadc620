//! Version checks on links (`docs/adr/0018`). Links require the highest cluster version declared in
//! this core's groups, and at least [`Version::OLDEST_SERVED`]. Links to peers that do not support
//! it are closed before any message of that version is sent.

use faults::Fault;
use replication::group::NodeId;
use replication::link::LinkError;
use replication::link::start::StartId;
use replication::version::{UnsupportedVersion, Version, Versions};

use super::Links;

impl Links {
    /// Requires peers to support `version`. Other links are closed, and later hellos give the
    /// reason.
    pub fn require(&mut self, version: Version) {
        if version <= self.required_version {
            return;
        }
        self.required_version = version;
        if Fault::VersionsUnchecked.is_injected() {
            return;
        }
        let incompatible = self.peers.iter().filter(|(_, peer)| !peer.applied.contains(version));
        let incompatible: Vec<(NodeId, Versions)> =
            incompatible.map(|(node, peer)| (*node, peer.applied)).collect();
        for (node, supported) in incompatible {
            let Some(peer) = self.peers.get(&node) else { continue };
            let established = peer.routes.iter().filter(|route| route.stands());
            let conns: Vec<_> = established.filter_map(|route| route.conn()).collect();
            let (node, address) = (node.0, peer.addresses.best());
            for conn in conns {
                let error = UnsupportedVersion { version, applied: supported };
                let error = LinkError::CannotApply { node, error };
                self.stats.on_refused(address, error, self.now_ns);
                self.close_connection(conn);
            }
        }
    }

    /// The versions that a node supports; `None` if it is disconnected.
    pub(crate) fn applied_by(&self, node: NodeId) -> Option<Versions> {
        if node == self.identity.node {
            return Some(self.identity.applied);
        }
        self.peers.get(&node).filter(|peer| peer.is_linked()).map(|peer| peer.applied)
    }

    /// Connected peers that share support for `version` with this node, and their start IDs.
    pub(crate) fn peers_supporting(&self, version: Version) -> Vec<(NodeId, StartId)> {
        let linked = self.peers.iter().filter(|(_, peer)| peer.is_linked());
        let compatible =
            linked.filter(|(_, peer)| peer.applied.most.min(self.identity.applied.most) >= version);
        compatible.map(|(node, peer)| (*node, peer.start)).collect()
    }

    /// All connected peers, and their start IDs.
    pub(crate) fn linked_peers(&self) -> Vec<(NodeId, StartId)> {
        self.peers_supporting(Version::OLDEST_SERVED)
    }
}
