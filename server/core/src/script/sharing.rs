//! Copies cached scripts to the other nodes, so that EVALSHA survives a leader change (ADR 61).
//! Runs on core 0, and does no I/O.
//!
//! | message | bytes, little-endian |
//! | --- | --- |
//! | scripts | position u64, last flush u64; for each: stamp u64, flags u8, length u32, source |
//! | receipt | position u64 |
//!
//! A position is the sequence number of a load or flush in the sender's cache. A stamp is the
//! timestamp that orders loads and flushes across nodes.

use std::collections::BTreeMap;

use faults::Fault;
use replication::group::NodeId;
use replication::group::roster::take;
use replication::link::start::StartId;

use super::Scripts;
use crate::context::Context;
use crate::mesh::scripts::{ScriptLoad, ScriptMessage, ScriptOrigin};

/// Source bytes per message. The receiver compiles them in one turn, in about 3 ms.
const MESSAGE_BYTES: usize = 32 << 10;
/// A longer script is not shared: compiling it would stall the other nodes.
const SOURCE_BYTES_MAX: usize = 4 << 20;

const PINNED: u8 = 1;
const RELAYED: u8 = 2;

#[derive(Default)]
pub struct Sharing {
    peers: BTreeMap<NodeId, Peer>,
    /// The leader, and the cache's position when it became known.
    leader_target: Option<(NodeId, u64)>,
}

struct Peer {
    /// Identifies the peer's process, since a restart empties its cache.
    start: StartId,
    /// The peer gets all scripts up to this position, whatever their origin.
    send_all_until: u64,
    acked: u64,
    /// The position of the message in flight, and when to resend it.
    in_flight: Option<(u64, u64)>,
    /// The first and last position that were skipped because the peer should have those scripts.
    skipped: Option<(u64, u64)>,
}

impl Peer {
    /// The leader gets proxied scripts through their tunnels. After a change of leader such a
    /// command may run elsewhere, so the old leader needs those scripts after all.
    fn rewind_to_skipped(&mut self) {
        if let Some((first, last)) = self.skipped.take()
            && !Fault::SkippedScriptsUnsent.is_injected()
        {
            self.acked = self.acked.min(first - 1);
            self.in_flight = None;
            self.send_all_until = self.send_all_until.max(last);
        }
    }
}

impl Sharing {
    pub(crate) fn retain_peers(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.peers.retain(|node, _| is_member(*node));
    }
}

impl Scripts {
    /// The next message for a linked node. `relays`: it also gets the scripts of third nodes, in
    /// case its link to them is cut.
    pub(crate) fn next_sharing_message(
        &mut self,
        context: &Context,
        (node, start): (NodeId, StartId),
        relays: bool,
    ) -> Option<Vec<u8>> {
        let (cache, now_ns) = (&self.cache, context.now.mono_ns);
        // A script that was forwarded in an earlier term of the leader may never have reached it.
        let leader_target = self.sharing.leader_target;
        let is_tunnelled = |position| {
            leader_target.is_some_and(|(leader, since)| {
                leader == node && (position > since || Fault::OldScriptsSkipped.is_injected())
            })
        };
        let send_all_until = cache.position();
        let new_peer = || Peer { start, send_all_until, acked: 0, in_flight: None, skipped: None };
        let peer = self.sharing.peers.entry(node).or_insert_with(new_peer);
        if peer.start != start {
            *peer = new_peer();
        }
        if peer.acked == cache.position() || peer.in_flight.is_some_and(|it| now_ns < it.1) {
            return None;
        }
        let (mut body, mut last_position) = (Vec::new(), cache.position());
        for cached in cache.loaded_since(peer.acked) {
            if body.len() >= MESSAGE_BYTES {
                last_position = cached.position - 1;
                break;
            }
            let ScriptLoad { stamp, is_pinned, origin: source } = cached.load;
            let text = &cached.script.source;
            let is_wanted = match source {
                ScriptOrigin::Client => true,
                ScriptOrigin::Node(from) if from == node && is_tunnelled(cached.position) => {
                    peer.skipped.get_or_insert((cached.position, 0)).1 = cached.position;
                    false
                }
                ScriptOrigin::Node(from) => relays || from == node,
                ScriptOrigin::Relay => false,
            };
            if (is_wanted || cached.position <= peer.send_all_until)
                && text.len() <= SOURCE_BYTES_MAX
            {
                body.extend(stamp.to_le_bytes());
                body.push(
                    u8::from(is_pinned) * PINNED
                        + u8::from(source != ScriptOrigin::Client) * RELAYED,
                );
                body.extend((text.len() as u32).to_le_bytes());
                body.extend_from_slice(text);
            }
        }
        let (flush_position, flush_stamp) = cache.last_flush();
        if body.is_empty() && flush_position <= peer.acked {
            peer.acked = last_position;
            peer.in_flight = None;
            return None;
        }
        peer.in_flight = Some((last_position, now_ns + context.config.election_timeout_ns()));
        Some([&last_position.to_le_bytes()[..], &flush_stamp.to_le_bytes(), &body].concat())
    }

    /// Handles a message from another node. Returns the receipt to send, if any.
    pub(crate) fn on_sharing_message(
        &mut self,
        context: &mut Context,
        from: NodeId,
        mut message: &[u8],
    ) -> Option<Vec<u8>> {
        let rest = &mut message;
        let position = u64::from_le_bytes(take(rest)?);
        let Some(flush_stamp) = take(rest).map(u64::from_le_bytes) else {
            let peer = self.sharing.peers.get_mut(&from)?;
            let (sent, _) = peer.in_flight?;
            if (peer.acked + 1..=sent).contains(&position) {
                peer.acked = position;
                peer.in_flight = None;
            }
            return None;
        };
        if flush_stamp > self.cache.last_flush().1 {
            self.tell(context, ScriptMessage::Flushed { stamp: Some(flush_stamp) });
        }
        while !rest.is_empty() {
            let (stamp, [flags]) = (u64::from_le_bytes(take(rest)?), take(rest)?);
            let length = u32::from_le_bytes(take(rest)?) as usize;
            let source =
                if flags & RELAYED == 0 { ScriptOrigin::Node(from) } else { ScriptOrigin::Relay };
            let load = ScriptLoad { stamp, is_pinned: flags & PINNED != 0, origin: source };
            // Skip scripts that the sender's version compiles but this one does not.
            if let Ok(script) = self.compile(rest.split_off(..length)?) {
                self.tell(context, ScriptMessage::Cached { script, load });
            }
        }
        Some(position.to_le_bytes().into())
    }

    /// Whether a new leader may still lack scripts that this node's clients rely on.
    pub(crate) fn has_unsent_to_leader(&mut self, leader: Option<NodeId>) -> bool {
        self.note_leader(leader);
        let Some((leader, position)) = self.sharing.leader_target else { return false };
        let peer = self.sharing.peers.get(&leader);
        peer.is_some_and(|peer| peer.acked < position.max(peer.send_all_until))
    }

    pub(crate) fn has_cached(&self) -> bool {
        self.cache.position() > 0
    }

    pub(crate) fn note_leader(&mut self, leader: Option<NodeId>) {
        let Sharing { peers, leader_target } = &mut self.sharing;
        if let Some((old, _)) = leader_target.take_if(|(node, _)| Some(*node) != leader)
            && let Some(peer) = peers.get_mut(&old)
        {
            peer.rewind_to_skipped();
        }
        *leader_target = leader_target.or(leader.map(|node| (node, self.cache.position())));
    }
}
