//! The load of a link. Heartbeats wait behind a long message, so its progress counts as a sign of
//! life.

use replication::group::NodeId;
use replication::ids::ShardId;

use super::Links;
use super::connection::{Stage, Standing};
use crate::limits::LINK_LONG_BYTES_MIN;
use crate::machine::io::ConnId;

impl Links {
    /// What waits on the link that a message of this shard would take.
    pub fn queued_bytes(&mut self, to: NodeId, shard: ShardId) -> usize {
        self.link_of(to, shard).map_or(0, |link| link.outbox.bytes())
    }

    /// The socket of a link has taken more.
    pub fn on_sent_part(&mut self, conn: ConnId) {
        if let Some(Stage::Standing(link)) = self.table.get_mut(conn).map(|it| &mut it.stage)
            && link.outbox.in_flight_bytes() >= LINK_LONG_BYTES_MIN
        {
            link.long_out_ns = Some(self.now_ns);
        }
    }

    /// Whether a part of a long message has come by a shard's link within so long, and whether one
    /// has left.
    pub fn long_traffic(&mut self, node: NodeId, shard: ShardId, within_ns: u64) -> (bool, bool) {
        let now_ns = self.now_ns;
        let is_recent = |at_ns: Option<u64>| at_ns.is_some_and(|at_ns| now_ns < at_ns + within_ns);
        let link = self.link_of(node, shard);
        link.map_or((false, false), |it| (is_recent(it.long_in_ns), is_recent(it.long_out_ns)))
    }

    fn link_of(&mut self, node: NodeId, shard: ShardId) -> Option<&Standing> {
        let conn = self.peers.get(&node)?.choose(shard, &self.place)?;
        match &self.table.get_mut(conn)?.stage {
            Stage::Standing(standing) => Some(standing),
            _ => None,
        }
    }
}
