//! Checks after each turn that a finished reply waits only for requests that arrived with its own.
//!
//! For a shared client, the check counts requests and replies, and so is exact. The requests of
//! other connections, such as a follower's tunnels, cannot be counted. There a reply that was
//! already waiting must leave when further bytes arrive.

use std::collections::{BTreeMap, VecDeque};

use base::machine::io::ConnId;
use server_core::core::view::Inspection;

use super::{Effect, QueuedInput};
use crate::sim::client::parse;

const VIOLATION: &str = "a finished reply waits for a later request";

#[derive(Default)]
pub(crate) struct ReplyAges {
    watched: BTreeMap<ConnId, Requests>,
    /// By core: the time of its last turn, and the replies that it kept then.
    kept: BTreeMap<u16, (u64, Vec<KeptReplies>)>,
}

/// A connection, with the bytes that it has received and sent.
type KeptReplies = (ConnId, u64, u64);

#[derive(Default)]
struct Requests {
    /// The time of the turn that has received each unanswered command.
    arrivals_ns: VecDeque<u64>,
    received: Vec<u8>,
    sent: Vec<u8>,
}

impl ReplyAges {
    /// Each command of this new connection will have exactly one reply.
    pub(crate) fn watch(&mut self, conn: ConnId) {
        self.watched.insert(conn, Requests::default());
    }

    pub(super) fn on_input(&mut self, input: &QueuedInput, now_ns: u64) {
        if let QueuedInput::Received(conn, bytes) = input
            && let Some(requests) = self.watched.get_mut(conn)
        {
            let count = count_frames(&mut requests.received, bytes);
            requests.arrivals_ns.extend(std::iter::repeat_n(now_ns, count));
        }
    }

    pub(super) fn check(&mut self, id: u16, core: Inspection<'_>, effects: &[Effect], now_ns: u64) {
        for effect in effects {
            match effect {
                Effect::Send { conn, bytes } if self.watched.contains_key(conn) => {
                    let requests = self.watched.entry(*conn).or_default();
                    let count = count_frames(&mut requests.sent, bytes);
                    requests.arrivals_ns.drain(..count.min(requests.arrivals_ns.len()));
                }
                Effect::Close(conn) => drop(self.watched.remove(conn)),
                _ => {}
            }
        }
        let (last_turn_ns, before) = self.kept.entry(id).or_default();
        // The replies of a frozen client could be stale. The world bounds that state.
        let is_thawed = |it: &KeptReplies| core.frozen_clients().all(|conn| conn != it.0);
        let kept = Vec::from_iter(core.kept_replies().filter(is_thawed));
        for (conn, bytes_in, bytes_out) in &kept {
            if let Some(Requests { arrivals_ns, .. }) = self.watched.get(conn) {
                let is_one_arrival = arrivals_ns.front() == arrivals_ns.back();
                assert!(is_one_arrival, "{VIOLATION}: {conn:?} at {now_ns}, since {arrivals_ns:?}");
            }
            let has_waited =
                |it: &KeptReplies| (&it.0, &it.2) == (conn, bytes_out) && it.1 < *bytes_in;
            let is_late = *last_turn_ns < now_ns && before.iter().any(has_waited);
            assert!(!is_late, "{VIOLATION}: {conn:?} of core {id} has received more at {now_ns}");
        }
        *last_turn_ns = now_ns;
        *before = kept;
    }
}

/// The commands or replies that `bytes` complete. `rest` keeps an incomplete one.
fn count_frames(rest: &mut Vec<u8>, bytes: &[u8]) -> usize {
    rest.extend_from_slice(bytes);
    let mut count = 0;
    while let Ok(Some((_, len))) = parse(rest) {
        rest.drain(..len);
        count += 1;
    }
    count
}
