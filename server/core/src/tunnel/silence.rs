//! Detects hung followers. Their kernel still acknowledges TCP data, so their proxied clients would
//! stay blocked here and pop elements that they may never receive. After a timeout those clients
//! are dismissed. If the follower recovers, it resends their commands.
//!
//! The coordinator core gets traffic from every live node, and notifies the other cores.

use std::collections::BTreeMap;

use base::limits::TUNNEL_SILENCE_NS_MAX;
use replication::group::NodeId;

/// Peer activity, tracked while this node leads.
#[derive(Default)]
pub struct Silences {
    nodes: BTreeMap<NodeId, Heard>,
}

struct Heard {
    /// The peer's last traffic, or when tracking began.
    at_ns: u64,
    /// The peer's clients have been dismissed since then.
    let_go: bool,
}

impl Silences {
    /// Records a peer's last traffic. Returns whether to dismiss its clients now.
    pub(crate) fn note(&mut self, node: NodeId, heard_ns: Option<u64>, now_ns: u64) -> bool {
        let heard = self.nodes.entry(node).or_insert(Heard { at_ns: now_ns, let_go: false });
        if let Some(at_ns) = heard_ns.filter(|at_ns| *at_ns > heard.at_ns) {
            *heard = Heard { at_ns, let_go: false };
        }
        let silent = now_ns.saturating_sub(heard.at_ns) > TUNNEL_SILENCE_NS_MAX;
        silent && !std::mem::replace(&mut heard.let_go, true)
    }
}
