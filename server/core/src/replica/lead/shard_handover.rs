//! Leadership transfer (hand-over) of one shard, when each shard has its own leader. The shard's
//! commands are paused until its writes are committed and the target has caught up, as in
//! [`super::handover`]. No operation spans shards, so no other core has to drain.

use base::limits::{HANDOVER_DRAIN_NS_MAX, HANDOVER_SYNC_NS_MAX};
use faults::Fault;
use replication::group::{NodeId, Role};

use super::handover::is_fully_decided;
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
    pub(crate) fn is_shard_paused(&self, shard: u16) -> bool {
        self.shards.get(&shard).is_some_and(|it| it.stage != Stage::Idle)
    }

    pub(crate) fn forget_shards(&mut self) {
        self.shards.clear();
    }

    pub(crate) fn remove_shard(&mut self, shard: u16) {
        self.shards.remove(&shard);
    }

    /// Whether the node is stopping, and still handing over its shards.
    pub(crate) fn is_shedding_leadership(&self) -> bool {
        self.shutdown_deadline_ns.is_some()
    }

    /// Returns whether the shard's group must be driven again.
    pub(crate) fn advance_shard_handover(
        &mut self,
        replicas: &mut Replicas,
        spread: &Spread,
        context: &Context,
        store: &Store,
        shard: u16,
    ) -> bool {
        let Some(replica) = replicas.get(shard) else { return false };
        let (now_ns, handover) = (context.now.mono_ns, self.shards.entry(shard).or_default());
        match (handover.stage, handover.target) {
            (Stage::Idle, _) if !spread.is_configured => {
                handover.stage = Stage::Draining { deadline_ns: now_ns + HANDOVER_DRAIN_NS_MAX };
                handover.target = None;
                replicas.schedule(shard);
                true
            }
            (Stage::Draining { deadline_ns }, Some(to)) => {
                let is_ready =
                    is_drained(store, shard, replica) || Fault::HandoverUndrained.is_injected();
                if is_ready && replica.group.lag_of(to) == Some(0) {
                    handover.stage = replicas.transfer_leadership(context, &[shard], to);
                    self.done_count += 1;
                    tracing::info!(
                        core = context.id,
                        shard,
                        node = to.0,
                        "leadership transfer started"
                    );
                    return true;
                }
                if now_ns >= deadline_ns {
                    handover.not_before_ns = now_ns + 4 * pause_timeout_ns(handover.failures);
                    handover.stage = Stage::Idle;
                    handover.failures += 1;
                }
                false
            }
            _ => false,
        }
    }

    /// Whether a shard's hand-over or lease deadline is pending, so that no tick may be skipped.
    pub(crate) fn has_paused_shards(&self, replicas: &Replicas, spread: &Spread) -> bool {
        let is_paused = |(shard, _)| spread.here(shard) == LocalLeadState::Holds;
        self.is_shedding_leadership() || replicas.iter_awake().any(is_paused)
    }
}

impl Replication {
    /// Begins to drain a shard, if one of these nodes could take it over now.
    pub(crate) fn begin_shard_handover(
        &mut self,
        context: &Context,
        store: &mut Store,
        shard: u16,
        candidates: &[NodeId],
    ) {
        let min_timeout_ns = self.membership.drain_ns_max(context, 0);
        let ready: Vec<NodeId> = candidates
            .iter()
            .copied()
            .filter(|node| {
                self.spread.poll_follower_ready(
                    &mut self.links,
                    &self.replicas,
                    context,
                    shard,
                    *node,
                )
            })
            .collect();
        let Some(replica) = self.replicas.get(shard) else { return };
        let now_ns = context.now.mono_ns;
        let handover = self.handover.shards.entry(shard).or_default();
        if ready.is_empty() || now_ns < handover.not_before_ns || !replica.group.can_change() {
            return;
        }
        // Different shards and different attempts choose different nodes.
        handover.target =
            Some(ready[(usize::from(shard) + handover.failures as usize) % ready.len()]);
        let timeout_ns = pause_timeout_ns(handover.failures).max(min_timeout_ns);
        handover.stage = Stage::Draining { deadline_ns: now_ns + timeout_ns };
        if timeout_ns >= HANDOVER_DRAIN_NS_MAX && store.custody.is_lent(shard) {
            store.custody.recall(shard);
        }
        self.replicas.schedule(shard);
    }

    /// Whether this node has lost the leadership of a shard that it serves, or gives it up.
    pub(crate) fn must_stop_serving(&self, context: &Context, store: &Store, shard: u16) -> bool {
        let Some(replica) = self.replicas.get(shard).filter(|_| self.replicas.is_executing(shard))
        else {
            return false;
        };
        let gives_up = match self.handover.shards.get(&shard).map(|it| (it.stage, it.target)) {
            Some((Stage::Draining { deadline_ns }, None)) => {
                is_drained(store, shard, replica) || context.now.mono_ns >= deadline_ns
            }
            _ => false,
        };
        replica.has_lost_leadership() || gives_up
    }

    /// Each core hands over its own shards.
    pub(crate) fn begin_per_shard_shutdown(&mut self, context: &Context) {
        self.handover.shutdown_deadline_ns = Some(context.now.mono_ns + HANDOVER_SYNC_NS_MAX);
        if context.is_coordinator() {
            self.send_node_status(context, None);
        }
    }

    /// On each tick: continues the shutdown once no shard can be handed over, or on timeout.
    pub(crate) fn drive_per_shard_shutdown(&mut self, context: &mut Context) {
        let Some(deadline_ns) = self.handover.shutdown_deadline_ns else { return };
        let can_hand_over = |(_, replica): (u16, &Replica)| {
            replica.group.role() == Role::Leader
                && !self.handover_targets(context, replica).is_empty()
        };
        if self.leadership.mode() != Mode::PerShard
            || context.now.mono_ns >= deadline_ns
            || !self.replicas.iter().any(can_hand_over)
        {
            self.handover.shutdown_deadline_ns = None;
            self.handover.linger(context);
        }
    }
}

fn pause_timeout_ns(failures: u32) -> u64 {
    (HOLD_NS_MIN << failures.min(16)).min(HANDOVER_DRAIN_NS_MAX)
}

/// Whether the shard is on its own core, and all that it has executed is committed.
fn is_drained(store: &Store, shard: u16, replica: &Replica) -> bool {
    store.is_between_entries(shard)
        && !store.custody.is_lent(shard)
        && is_fully_decided(store, shard, replica)
}
