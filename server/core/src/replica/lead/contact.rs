//! Detects that the leader of shard 0 has become silent, well before the election timeout. A
//! machine may vanish without closing its connections, and a write that is sent to it afterwards
//! would have an unknown outcome. Only the coordinator hears from that leader regularly, so it
//! tells the other cores.

use base::limits::GROUP_HEARTBEAT_TICKS;
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::group::NodeId;

use crate::context::Context;
use crate::mesh::lead::SilentLeader;
use crate::mesh::message::Message;
use crate::replica::Replication;

/// A leader counts as silent one tick before its second heartbeat in a row is due.
const SILENT_TICKS_MIN: u64 = 2 * GROUP_HEARTBEAT_TICKS as u64 - 1;

impl Replication {
    /// Called on each tick.
    pub(crate) fn check_leader_contact(&mut self, context: &mut Context) {
        if !context.is_coordinator() || Fault::SilentLeaderTrusted.is_injected() {
            return;
        }
        let now_ns = context.now.mono_ns;
        let heard_ns = |node: NodeId| match context.is_node_busy(Some(node)) {
            true => Some(now_ns),
            false => self.links.heard_ns(node),
        };
        let contact = &mut self.leadership.contact;
        let leader = self.leadership.leader_view.leader.filter(|it| it.0 != context.node.node);
        if std::mem::replace(&mut contact.leader, leader) != leader {
            contact.last_heard_ns = now_ns;
        }
        let last_heard_ns = leader.and_then(heard_ns).unwrap_or(0).max(contact.last_heard_ns);
        // The clock may have jumped back.
        contact.last_heard_ns = last_heard_ns.min(now_ns);
        let is_silent = now_ns > last_heard_ns + SILENT_TICKS_MIN * context.config.group_tick_ns();
        let silent = match leader {
            Some(node) if is_silent || takes_rare_path(Point::LeaderDoubted) => {
                Some(SilentLeader { node, last_heard_ns })
            }
            // A former leader counts as silent until a message from it arrives.
            _ => contact.announced.filter(|it| {
                Some(it.node) != leader && heard_ns(it.node).is_none_or(|ns| ns <= it.last_heard_ns)
            }),
        };
        if std::mem::replace(&mut contact.announced, silent) != silent {
            for core in 0..context.config.cores as u16 {
                context.outbox.send(core, Message::LeaderSilent(silent));
            }
        }
    }
}
