//! The hand-over of one shard, where each has its own leader. The stages and the transfer are
//! those of [`super::handover`]. No operation spans shards, so no other core has to drain.

use base::limits::{HANDOVER_DRAIN_NS_MAX, HANDOVER_SYNC_NS_MAX};
use base::placement::add_shard;
use replication::fault::{Fault, is_planted};
use replication::group::{NodeId, Role};

use super::handover::is_settled;
use super::{Handover, Stage};
use crate::context::Context;
use crate::mesh::spread::LocalLeadState;
use crate::replica::Replication;
use crate::replica::leadership::Mode;
use crate::replica::replicas::Replicas;
use crate::replica::shard::Replica;
use crate::replica::spread::Spread;
use crate::replica::spread::limits::HOLD_NS_MIN;
use crate::store::Store;

impl Handover {
    /// Whether the commands of a shard wait for its hand-over.
    pub(crate) fn holds_shard(&self, shard: u16) -> bool {
        self.shards.get(&shard).is_some_and(|it| it.stage != Stage::Idle)
    }

    pub(crate) fn forget_shard(&mut self, shard: u16) {
        self.shards.remove(&shard);
    }

    /// Whether the node is stopping, and still handing over its shards.
    pub(crate) fn is_shedding(&self) -> bool {
        self.stop_until_ns.is_some()
    }

    /// Returns whether the shard's group must be driven again.
    pub(crate) fn advance_hold(
        &mut self,
        replicas: &mut Replicas,
        spread: &Spread,
        context: &Context,
        store: &Store,
        shard: u16,
    ) -> bool {
        let Some(replica) = replicas.get(shard) else { return false };
        let (now_ns, own) = (context.now.mono_ns, self.shards.entry(shard).or_default());
        match (own.stage, own.target) {
            (Stage::Idle, _) if !spread.is_wanted => {
                (own.stage, own.target) =
                    (Stage::Draining { until_ns: now_ns + HANDOVER_DRAIN_NS_MAX }, None);
                replicas.schedule(shard);
                true
            }
            (Stage::Draining { until_ns }, Some(to)) => {
                let is_ready =
                    is_drained(store, shard, replica) || is_planted(Fault::HandoverUndrained);
                if is_ready && replica.group.lag_of(to) == Some(0) {
                    own.stage = replicas.transfer_leadership(context, &[shard], to);
                    self.done_count += 1;
                    tracing::info!(
                        core = context.id,
                        shard,
                        node = to.0,
                        "leadership transfer started"
                    );
                    return true;
                }
                if now_ns >= until_ns {
                    own.not_before_ns = now_ns + 4 * hold_ns(own.failures);
                    (own.stage, own.failures) = (Stage::Idle, own.failures + 1);
                }
                false
            }
            _ => false,
        }
    }

    /// Whether a shard's hand-over or lease deadline is pending, so that no tick may be skipped.
    pub(crate) fn has_holds(&self, replicas: &Replicas, spread: &Spread) -> bool {
        let holds = |(shard, _)| spread.here(shard) == LocalLeadState::Holds;
        self.is_shedding() || replicas.iter_awake().any(holds)
    }
}

impl Replication {
    /// Begins to drain a shard, if one of these nodes could take it over now.
    pub(crate) fn begin_hold(
        &mut self,
        context: &Context,
        store: &mut Store,
        shard: u16,
        to: &[NodeId],
    ) {
        let least_ns = self.membership.drain_ns_max(context, 0);
        let ready: Vec<NodeId> = to
            .iter()
            .copied()
            .filter(|node| {
                self.spread.is_ready(&mut self.links, &self.replicas, context, shard, *node)
            })
            .collect();
        let Some(replica) = self.replicas.get(shard) else { return };
        let (now_ns, own) = (context.now.mono_ns, self.handover.shards.entry(shard).or_default());
        if ready.is_empty() || now_ns < own.not_before_ns || !replica.group.can_change() {
            return;
        }
        // Different shards and different attempts choose different nodes.
        own.target = Some(ready[(usize::from(shard) + own.failures as usize) % ready.len()]);
        let most_ns = hold_ns(own.failures).max(least_ns);
        own.stage = Stage::Draining { until_ns: now_ns + most_ns };
        if most_ns >= HANDOVER_DRAIN_NS_MAX && replica.is_out {
            add_shard(&mut store.away.recalled, shard);
        }
        self.replicas.schedule(shard);
    }

    /// Whether this node has lost the leadership of a shard that it serves, or gives it up.
    pub(crate) fn must_end(&self, context: &Context, store: &Store, shard: u16) -> bool {
        let Some(replica) = self.replicas.get(shard).filter(|_| self.replicas.executes(shard))
        else {
            return false;
        };
        let gives_up = match self.handover.shards.get(&shard).map(|it| (it.stage, it.target)) {
            Some((Stage::Draining { until_ns }, None)) => {
                is_drained(store, shard, replica) || context.now.mono_ns >= until_ns
            }
            _ => false,
        };
        replica.has_lost() || gives_up
    }

    /// Each core hands over its own shards.
    pub(crate) fn begin_spread_stop(&mut self, context: &Context) {
        self.handover.stop_until_ns = Some(context.now.mono_ns + HANDOVER_SYNC_NS_MAX);
        if context.is_coordinator() {
            self.say_status(context, None);
        }
    }

    /// On each tick: continues the shutdown once no shard can be handed over, or on timeout.
    pub(crate) fn drive_spread_stop(&mut self, context: &mut Context) {
        let Some(until_ns) = self.handover.stop_until_ns else { return };
        let may_go = |(_, replica): (u16, &Replica)| {
            replica.group.role() == Role::Leader && !self.successors(context, replica).is_empty()
        };
        if self.leadership.mode() != Mode::PerShard
            || context.now.mono_ns >= until_ns
            || !self.replicas.iter().any(may_go)
        {
            self.handover.stop_until_ns = None;
            self.handover.linger(context);
        }
    }
}

fn hold_ns(failures: u32) -> u64 {
    (HOLD_NS_MIN << failures.min(16)).min(HANDOVER_DRAIN_NS_MAX)
}

/// Whether the shard is on its own core, and all that it has executed is committed.
fn is_drained(store: &Store, shard: u16, replica: &Replica) -> bool {
    let is_quiet = store.shards.get(shard.into()).is_some_and(|held| held.effects.is_empty());
    is_quiet && !replica.is_out && is_settled(store, shard, replica)
}
