//! Nodes that hang. The system of one goes on confirming what is sent to it, so connections with
//! it stand although nobody reads them. Its clients would wait for keys here, and take elements
//! that they may never get. Once it has been silent for a while they are let go of. When it goes on
//! it hears so, and asks for them anew.
//!
//! The first core hears from every node that runs, and tells the others.

use std::collections::BTreeMap;

use base::limits::TUNNEL_SILENCE_NS_MAX;
use replication::group::NodeId;

/// When other nodes were heard, as long as this one leads.
#[derive(Default)]
pub struct Silences {
    nodes: BTreeMap<NodeId, Heard>,
}

struct Heard {
    /// When it was heard last, or this node began to listen.
    at_ns: u64,
    /// Its clients were let go of since.
    let_go: bool,
}

impl Silences {
    /// Notes when a node was heard last. Returns whether its clients are to be let go of now.
    pub(crate) fn note(&mut self, node: NodeId, heard_ns: Option<u64>, now_ns: u64) -> bool {
        let heard = self.nodes.entry(node).or_insert(Heard { at_ns: now_ns, let_go: false });
        if let Some(at_ns) = heard_ns.filter(|at_ns| *at_ns > heard.at_ns) {
            *heard = Heard { at_ns, let_go: false };
        }
        let silent = now_ns.saturating_sub(heard.at_ns) > TUNNEL_SILENCE_NS_MAX;
        silent && !std::mem::replace(&mut heard.let_go, true)
    }
}
