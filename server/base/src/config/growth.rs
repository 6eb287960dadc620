//! The settings of a standalone server that becomes the first node of a cluster.

use replication::group::NodeId;

use super::cluster::Cluster;
use super::{Config, Durability};
use crate::limits::DESCRIPTORS_LINKS_CORE;
use crate::limits::MEMBER_ENTRY;
use crate::machine::founding::Founding;

impl Config {
    /// The peer port to use when growing into a cluster, or why this server cannot grow.
    pub fn port_to_grow(&self, requested: Option<u16>) -> Result<u16, String> {
        let port = requested.unwrap_or(self.peer_port);
        Err(match self.durability {
            _ if self.is_member() => "this directory was detached from a cluster and still has \
                its id, so it cannot grow. Copy its keys to a new server with quoring-ctl export \
                and import"
                .into(),
            Durability::None => "a server with durability none has no log to replicate. Copy its \
                keys to a cluster with quoring-ctl export and import"
                .into(),
            Durability::Interval => {
                "a cluster has durability sync only. Run CONFIG SET durability sync first".into()
            }
            // The next startup would listen on another port.
            _ if self.is_peer_port_given && port != self.peer_port => {
                format!("this server was started with --peer-port {}: use that", self.peer_port)
            }
            _ if port == 0 => "the peer port cannot be 0".into(),
            Durability::Sync => return Ok(port),
        })
    }

    /// The server is the only node of this cluster from now on.
    pub fn grow(&mut self, cluster: Cluster) {
        self.peer_port = cluster.own_port().unwrap_or(self.peer_port);
        self.entry = MEMBER_ENTRY;
        self.cluster = Some(cluster);
        let link_descriptors = DESCRIPTORS_LINKS_CORE as usize * self.cores;
        self.limit_clients(self.clients_possible.saturating_sub(link_descriptors).max(self.cores));
    }

    /// Adjusts settings left over from running as a standalone server.
    pub(super) fn adjust_after_growth(&mut self) {
        if self.has_grown() && self.durability == Durability::Interval {
            tracing::warn!("ignoring `durability interval`: cluster nodes always use `sync`");
            self.durability = Durability::Sync;
        }
    }

    /// Whether this node began as a standalone server.
    pub fn has_grown(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.grown)
    }
}

impl Cluster {
    /// The cluster of one that a standalone server has become.
    pub fn grown(id: u128, node: NodeId, founding: &Founding) -> Cluster {
        let (keys, founded) = (Some(founding.key.into()), founding.version);
        let nodes = vec![(node, founding.address)];
        Cluster { keys, founded, grown: true, ..Cluster::of(id, node, nodes) }
    }
}
