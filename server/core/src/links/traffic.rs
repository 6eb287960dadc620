//! Sends messages to peers over links (established connections). With older versions heartbeats
//! queue behind a large message, so its progress counts as a sign of life.

use base::limits::LINK_LONG_BYTES_MIN;
use base::machine::io::ConnId;
use bytes::Bytes;
use replication::group::NodeId;
use replication::ids::ShardId;
use replication::link::PART_BYTES;
use replication::link::frame::Frame;
use replication::link::outbox::Outbox;

use super::Links;
use super::connection::{EstablishedLink, Stage};

impl Links {
    /// Queues a message for a peer's replica of a shard. A shard always uses the same link while
    /// the set of links is unchanged. Returns false if it is dropped: no link, or a full queue.
    pub fn send(&mut self, to: NodeId, shard: ShardId, payload: &[u8]) -> bool {
        self.enqueue(to, shard, |outbox, shard| outbox.push(Frame { shard, payload }))
    }

    /// As [`Links::send`] for a message that may overtake others.
    pub(crate) fn send_unordered(&mut self, to: NodeId, shard: ShardId, payload: &[u8]) -> bool {
        self.enqueue(to, shard, |outbox, shard| outbox.push_unordered(Frame { shard, payload }))
    }

    /// As [`Links::send`] for a long message, which is not copied as a whole.
    pub(crate) fn send_pieces(&mut self, to: NodeId, shard: ShardId, pieces: &[Bytes]) -> bool {
        // The simulators send short messages this way. Split those too, to exercise reassembly.
        let bytes: usize = pieces.iter().map(Bytes::len).sum();
        self.enqueue(to, shard, |outbox, shard| {
            outbox.part_bytes = if bytes < PART_BYTES { bytes / 2 + 1 } else { PART_BYTES };
            outbox.push_pieces(shard, pieces)
        })
    }

    fn enqueue(
        &mut self,
        to: NodeId,
        shard: ShardId,
        push: impl FnOnce(&mut Outbox, ShardId) -> bool,
    ) -> bool {
        let Some(conn) = self.connection_to(to, shard) else {
            self.stats.dropped_unlinked += 1;
            return false;
        };
        let Some(Stage::Standing(established)) =
            self.connections.get_mut(conn).map(|c| &mut c.stage)
        else {
            unreachable!("an established route must have a connection");
        };
        let tagged = ShardId(shard.0 | self.identity.split_tag(established.shard_count));
        if !push(&mut established.outbox, tagged) {
            self.stats.dropped_full += 1;
            return false;
        }
        self.stats.frames_sent += 1;
        self.mark_dirty(conn);
        true
    }

    /// Bytes queued on the link that this shard uses.
    pub(crate) fn queued_bytes(&mut self, to: NodeId, shard: ShardId) -> usize {
        self.link_of(to, shard).map_or(0, |link| link.outbox.bytes())
    }

    /// Bytes queued on all links.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.connections.unsent_bytes()
    }

    /// The connection that this shard's messages use now.
    pub(crate) fn connection_to(&self, to: NodeId, shard: ShardId) -> Option<ConnId> {
        self.peers.get(&to)?.choose(shard, &self.identity)
    }

    /// Records the progress of a partial send.
    pub(crate) fn on_sent_part(&mut self, conn: ConnId) {
        if let Some(Stage::Standing(link)) = self.connections.get_mut(conn).map(|it| &mut it.stage)
            && link.outbox.in_flight_bytes() >= LINK_LONG_BYTES_MIN
        {
            link.long_out_ns = Some(self.now_ns);
        }
    }

    /// Whether part of a large message was received, and whether one was sent, within `within_ns`.
    pub(crate) fn long_traffic(
        &mut self,
        node: NodeId,
        shard: ShardId,
        within_ns: u64,
    ) -> (bool, bool) {
        let now_ns = self.now_ns;
        let is_recent = |at_ns: Option<u64>| at_ns.is_some_and(|at_ns| now_ns < at_ns + within_ns);
        let link = self.link_of(node, shard);
        link.map_or((false, false), |it| (is_recent(it.long_in_ns), is_recent(it.long_out_ns)))
    }

    fn link_of(&mut self, node: NodeId, shard: ShardId) -> Option<&EstablishedLink> {
        let conn = self.connection_to(node, shard)?;
        match &self.connections.get_mut(conn)?.stage {
            Stage::Standing(established) => Some(established),
            _ => None,
        }
    }
}
