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
pub struct FollowerLiveness {
    nodes: BTreeMap<NodeId, PeerActivity>,
}

struct PeerActivity {
    /// The peer's last traffic, or when tracking began.
    last_seen_ns: u64,
    /// The peer's clients have been dismissed since then.
    is_dismissed: bool,
}

impl FollowerLiveness {
    /// Records a peer's last traffic. Returns whether to dismiss its clients now.
    pub(crate) fn check_timeout(
        &mut self,
        node: NodeId,
        last_received_ns: Option<u64>,
        now_ns: u64,
    ) -> bool {
        let activity = self
            .nodes
            .entry(node)
            .or_insert(PeerActivity { last_seen_ns: now_ns, is_dismissed: false });
        if let Some(last_seen_ns) =
            last_received_ns.filter(|last_seen_ns| *last_seen_ns > activity.last_seen_ns)
        {
            *activity = PeerActivity { last_seen_ns, is_dismissed: false };
        }
        let has_timed_out = now_ns.saturating_sub(activity.last_seen_ns) > TUNNEL_SILENCE_NS_MAX;
        has_timed_out && !std::mem::replace(&mut activity.is_dismissed, true)
    }
}
