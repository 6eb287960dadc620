//! Detects followers that have vanished or hang. Their proxied clients would stay blocked here, and
//! pop elements that they may never receive. So those clients are dismissed after an election
//! timeout. If the follower recovers, it resends their commands, and they have lost only their
//! place in line. The other clients are dismissed later, since their commands may be running.
//!
//! The coordinator core gets traffic from every live node, and notifies the other cores.

use std::collections::BTreeMap;

use base::limits::TUNNEL_SILENCE_NS_MAX;
use replication::group::NodeId;

use crate::mesh::message::Silence;

/// Peer activity, tracked while this node leads.
#[derive(Default)]
pub(crate) struct FollowerLiveness {
    nodes: BTreeMap<NodeId, PeerActivity>,
}

struct PeerActivity {
    /// The peer's last traffic, or when tracking began.
    last_seen_ns: u64,
    /// The peer's clients have been dismissed since then.
    is_dismissed: bool,
}

impl FollowerLiveness {
    /// Records a peer's last traffic. Returns which of its clients to dismiss now. A brief
    /// silence is reported at every call, since further clients may have blocked.
    pub(crate) fn check(
        &mut self,
        node: NodeId,
        last_received_ns: Option<u64>,
        now_ns: u64,
        brief_ns: Option<u64>,
    ) -> Option<Silence> {
        let activity = self
            .nodes
            .entry(node)
            .or_insert(PeerActivity { last_seen_ns: now_ns, is_dismissed: false });
        if let Some(last_seen_ns) =
            last_received_ns.filter(|last_seen_ns| *last_seen_ns > activity.last_seen_ns)
        {
            *activity = PeerActivity { last_seen_ns, is_dismissed: false };
        }
        let silent_ns = now_ns.saturating_sub(activity.last_seen_ns);
        if silent_ns > TUNNEL_SILENCE_NS_MAX {
            let is_news = !std::mem::replace(&mut activity.is_dismissed, true);
            return is_news.then_some(Silence::Lasting);
        }
        brief_ns.is_some_and(|ns| silent_ns > ns).then_some(Silence::Brief)
    }
}
