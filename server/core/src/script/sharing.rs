//! Copies cached scripts to the other nodes, so that EVALSHA survives a leader change (ADR 61).
//! Runs on the coordinator core, and does no I/O.
//!
//! | message | bytes, little-endian |
//! | --- | --- |
//! | scripts | position u64, last flush u64; for each: stamp u64, flags u8, length u32, source |
//! | receipt | position u64 |

use std::collections::BTreeMap;

use replication::group::NodeId;
use replication::group::roster::take;
use replication::link::start::Start;

use super::Scripts;
use crate::context::Context;
use crate::mesh::scripts::{Load, ScriptNews, Source};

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
    owed: Option<(NodeId, u64)>,
}

struct Peer {
    /// Identifies the peer's process, since a restart empties its cache.
    start: Start,
    /// The cache position when this process was first seen. The peer gets all scripts up to here.
    first_seen: u64,
    received: u64,
    /// The position of the message in flight, and when to resend it.
    sent: Option<(u64, u64)>,
}

impl Sharing {
    pub fn retain_peers(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.peers.retain(|node, _| is_member(*node));
    }
}

impl Scripts {
    /// The next message for a linked node. `relays`: it also gets the scripts of third nodes, in
    /// case its link to them is cut.
    pub fn next_shared(
        &mut self,
        context: &Context,
        (node, start): (NodeId, Start),
        relays: bool,
    ) -> Option<Vec<u8>> {
        let (cache, now_ns) = (&self.cache, context.now.mono_ns);
        let new = || Peer { start, first_seen: cache.position(), received: 0, sent: None };
        let peer = self.sharing.peers.entry(node).or_insert_with(new);
        if peer.start != start {
            *peer = new();
        }
        if peer.received == cache.position() || peer.sent.is_some_and(|it| now_ns < it.1) {
            return None;
        }
        let (mut body, mut through) = (Vec::new(), cache.position());
        for cached in cache.since(peer.received) {
            if body.len() >= MESSAGE_BYTES {
                through = cached.position - 1;
                break;
            }
            let (Load { stamp, is_pinned, source }, text) = (cached.load, &cached.script.source);
            let is_wanted = match source {
                Source::Client => true,
                Source::Node(from) => relays && from != node,
                Source::Relay => false,
            };
            if (is_wanted || cached.position <= peer.first_seen) && text.len() <= SOURCE_BYTES_MAX {
                body.extend(stamp.to_le_bytes());
                body.push(
                    u8::from(is_pinned) * PINNED + u8::from(source != Source::Client) * RELAYED,
                );
                body.extend((text.len() as u32).to_le_bytes());
                body.extend_from_slice(text);
            }
        }
        let (flush_position, flush_stamp) = cache.last_flush();
        if body.is_empty() && flush_position <= peer.received {
            (peer.received, peer.sent) = (through, None);
            return None;
        }
        peer.sent = Some((through, now_ns + context.config.election_timeout_ns()));
        Some([&through.to_le_bytes()[..], &flush_stamp.to_le_bytes(), &body].concat())
    }

    /// Handles a message from another node. Returns the receipt to send, if any.
    pub fn on_shared(
        &mut self,
        context: &mut Context,
        from: NodeId,
        mut message: &[u8],
    ) -> Option<Vec<u8>> {
        let rest = &mut message;
        let position = u64::from_le_bytes(take(rest)?);
        let Some(flushed) = take(rest).map(u64::from_le_bytes) else {
            let peer = self.sharing.peers.get_mut(&from)?;
            let (sent, _) = peer.sent?;
            if (peer.received + 1..=sent).contains(&position) {
                (peer.received, peer.sent) = (position, None);
            }
            return None;
        };
        if flushed > self.cache.last_flush().1 {
            self.tell(context, ScriptNews::Flushed { stamp: Some(flushed) });
        }
        while !rest.is_empty() {
            let (stamp, [flags]) = (u64::from_le_bytes(take(rest)?), take(rest)?);
            let length = u32::from_le_bytes(take(rest)?) as usize;
            let source = if flags & RELAYED == 0 { Source::Node(from) } else { Source::Relay };
            let load = Load { stamp, is_pinned: flags & PINNED != 0, source };
            // Skip scripts that the sender's version compiles but this one does not.
            if let Ok(script) = self.compile(rest.split_off(..length)?) {
                self.tell(context, ScriptNews::Cached { script, load });
            }
        }
        Some(position.to_le_bytes().into())
    }

    /// Whether a new leader may still lack scripts that this node's clients rely on.
    pub fn are_owed_to(&mut self, leader: Option<NodeId>) -> bool {
        let Sharing { peers, owed } = &mut self.sharing;
        owed.take_if(|(node, _)| Some(*node) != leader);
        let Some(leader) = leader else { return false };
        let (_, position) = *owed.get_or_insert((leader, self.cache.position()));
        peers.get(&leader).is_some_and(|peer| peer.received < position.max(peer.first_seen))
    }
}
