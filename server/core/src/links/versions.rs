//! Version checks on links (`docs/adr/0018`). Links require the highest cluster version declared in
//! this core's groups. Links to peers that do not support it are closed before any message of that
//! version is sent.

use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::link::LinkError;
use replication::link::start::Start;
use replication::version::{NotApplied, Version, Versions};

use super::Links;

impl Links {
    /// Requires peers to support `version`. Other links are closed, and later hellos give the
    /// reason.
    pub fn require(&mut self, version: Version) {
        if version <= self.required {
            return;
        }
        self.required = version;
        if is_planted(Fault::VersionsUnchecked) {
            return;
        }
        let lacking = self.peers.iter().filter(|(_, peer)| !peer.applied.contains(version));
        let lacking: Vec<(NodeId, Versions)> =
            lacking.map(|(node, peer)| (*node, peer.applied)).collect();
        for (node, applied) in lacking {
            let Some(peer) = self.peers.get(&node) else { continue };
            let standing = peer.routes.iter().filter(|route| route.stands());
            let conns: Vec<_> = standing.filter_map(|route| route.conn()).collect();
            let (node, address) = (node.0, peer.addresses.best());
            for conn in conns {
                let error = NotApplied { version, applied };
                let error = LinkError::CannotApply { node, error };
                self.stats.on_refused(address, error, self.now_ns);
                self.give_up(conn);
            }
        }
    }

    /// The versions that a node supports; `None` if it is disconnected.
    pub fn applied_by(&self, node: NodeId) -> Option<Versions> {
        if node == self.place.node {
            return Some(self.place.applied);
        }
        self.peers.get(&node).filter(|peer| peer.is_linked()).map(|peer| peer.applied)
    }

    /// Connected peers that share support for `version` with this node, and their start IDs.
    pub fn peers_applying(&self, version: Version) -> Vec<(NodeId, Start)> {
        let linked = self.peers.iter().filter(|(_, peer)| peer.is_linked());
        let able =
            linked.filter(|(_, peer)| peer.applied.most.min(self.place.applied.most) >= version);
        able.map(|(node, peer)| (*node, peer.start)).collect()
    }
}
