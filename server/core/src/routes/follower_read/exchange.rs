//! A follower's coordinator asks the leader for a read point, has all cores prepare it, and
//! publishes it. One exchange runs at a time, and only while an entry or a client waits.

use replication::group::NodeId;
use replication::ids::ShardId;

use super::state::{Exchange, Phase, Preparation, broadcast};
use crate::context::Context;
use crate::mesh::routing::follower_read::{Fallback, ReadPoint, ReadPointMessage, encode};
use crate::replica::Replication;
use crate::replica::lead::Serving;

/// The least time between queries. Each wakes every core of both nodes.
const QUERY_INTERVAL_NS: u64 = 1_000_000;
/// A core of the leader compares each of its shards with all others, in about a nanosecond each.
const INTERVAL_NS_PER_SHARD_PAIR: u64 = 20;
/// In election timeouts: longer than it takes to notice that the leader is gone.
const PROXY_AFTER_TIMEOUTS: u64 = 2;
/// In election timeouts: longer than a failover.
const GIVE_UP_AFTER_TIMEOUTS: u64 = 3;

impl Exchange {
    /// Runs in every turn of the coordinator.
    pub(super) fn drive(&mut self, context: &mut Context, replication: &mut Replication) {
        let (now_ns, timeout_ns) = (context.now.mono_ns, context.config.election_timeout_ns());
        let serving = replication.leadership.serving();
        let is_idle = !self.is_wanted && matches!(self.phase, Phase::Idle);
        let leader = match serving {
            Serving::AsReplica(Some(node)) if !is_idle => {
                Some(node).filter(|node| replication.links.is_linked(*node))
            }
            _ => None,
        };
        let is_leaderless = match serving {
            Serving::AsReplica(node) => node.is_none() || !is_idle && leader.is_none(),
            Serving::Everything | Serving::Waits => false,
        };
        let seen_ns = self.leader_seen_ns.filter(|_| is_leaderless).unwrap_or(now_ns);
        self.leader_seen_ns = Some(seen_ns);
        self.wake_ns = None;
        if leader.is_none() {
            self.awaited_since_ns = now_ns;
            self.attempt_since_ns = now_ns;
        }
        let has_waited = |since_ns, timeouts| now_ns > since_ns + timeouts * timeout_ns;
        let fallback = match leader {
            None if !is_idle && has_waited(seen_ns, GIVE_UP_AFTER_TIMEOUTS) => Fallback::Unordered,
            _ if has_waited(self.awaited_since_ns, PROXY_AFTER_TIMEOUTS) => Fallback::Leader,
            _ => Fallback::Wait,
        };
        if std::mem::replace(&mut self.fallback, fallback) != fallback {
            broadcast(context, &ReadPointMessage::Fallback(fallback));
            if fallback == Fallback::Unordered && !std::mem::replace(&mut self.has_warned, true) {
                tracing::warn!(
                    "no leader: reads at this follower are ordered \
                     only within a shard. INFO counts them in quoring_unordered_reads"
                );
            }
        }
        let Some(leader) = leader else { return };
        let can_ask = !replication.leadership.routes_by_slot();
        self.has_warned &= !can_ask;
        if !can_ask || has_waited(self.attempt_since_ns, GIVE_UP_AFTER_TIMEOUTS) {
            self.abandon(context);
        }
        if can_ask {
            self.ask(context, replication, leader);
        }
    }

    fn ask(&mut self, context: &Context, replication: &mut Replication, leader: NodeId) {
        let now_ns = context.now.mono_ns;
        let asked_ns = match self.phase {
            Phase::Idle if now_ns < self.next_query_ns => {
                return self.wake_ns = Some(self.next_query_ns);
            }
            Phase::Idle => {
                let pairs = context.shard_count().pow(2) / context.config.cores;
                let interval_ns = QUERY_INTERVAL_NS + pairs as u64 * INTERVAL_NS_PER_SHARD_PAIR;
                self.is_wanted = false;
                self.next_query_ns = now_ns + interval_ns;
                now_ns
            }
            Phase::Asking { asked_ns, repeat_ns } if now_ns >= repeat_ns => asked_ns,
            Phase::Asking { .. } | Phase::Preparing(_) => return,
        };
        self.phase = Phase::Asking { asked_ns, repeat_ns: now_ns + context.config.group_tick_ns() };
        replication.links.send(leader, ShardId(0), &encode(asked_ns, &[]));
    }

    pub(super) fn on_response(&mut self, context: &mut Context, id: u64, point: ReadPoint) {
        if matches!(self.phase, Phase::Asking { asked_ns, .. } if asked_ns == id) {
            if !std::mem::replace(&mut self.is_limited, true) {
                self.attempt_since_ns = context.now.mono_ns;
            }
            self.prepare(context, id, Some(point));
        }
    }

    /// Lets the shards apply freely, for at least a tick.
    pub(super) fn abandon(&mut self, context: &mut Context) {
        if std::mem::take(&mut self.is_limited) {
            self.is_wanted |= !matches!(self.phase, Phase::Idle);
            self.next_query_ns = context.now.mono_ns + context.config.group_tick_ns();
            self.prepare(context, 0, None);
        }
    }

    /// Call after a change of the active cores, which has ended the point and dropped any response.
    pub(crate) fn ask_again_at_once(&mut self) {
        self.next_query_ns = 0;
        if let Phase::Asking { repeat_ns, .. } = &mut self.phase {
            *repeat_ns = 0;
        }
    }

    fn prepare(&mut self, context: &mut Context, asked_ns: u64, point: Option<ReadPoint>) {
        self.attempt += 1;
        broadcast(
            context,
            &ReadPointMessage::Prepare { attempt: self.attempt, point: point.clone() },
        );
        let pending_cores = context.config.cores;
        let is_past = false;
        let has_readers = false;
        self.phase =
            Phase::Preparing(Preparation { asked_ns, point, pending_cores, is_past, has_readers });
    }

    pub(super) fn on_prepared(&mut self, context: &mut Context, is_past: bool, has_readers: bool) {
        let Phase::Preparing(preparation) = &mut self.phase else { return };
        preparation.pending_cores -= 1;
        preparation.is_past |= is_past;
        preparation.has_readers |= has_readers;
        if preparation.pending_cores > 0 {
            return;
        }
        let Phase::Preparing(Preparation { asked_ns, point, is_past, has_readers, .. }) =
            std::mem::take(&mut self.phase)
        else {
            return;
        };
        match point {
            None => self.is_wanted &= has_readers,
            Some(_) if !has_readers => return self.abandon(context),
            // The shards stand still now, so the next point includes what they have.
            Some(_) if is_past => return self.is_wanted = true,
            Some(_) => {
                self.awaited_since_ns = context.now.mono_ns;
                self.attempt_since_ns = context.now.mono_ns;
            }
        }
        broadcast(context, &ReadPointMessage::Publish { asked_ns, point });
    }
}
