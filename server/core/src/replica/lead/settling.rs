//! Brings the shards of a single leader together on a node that can serve them (`docs/adr/0013`).
//!
//! [`super::single_leader`] moves each shard to the leader of shard 0. That fails if a shard's
//! leader cannot reach that node, or if that node has a damaged value. In either case, the node
//! that cannot proceed gives up its leadership after a timeout. A leader also resigns when one of
//! its cores hangs. Timeouts are counted in ticks, which stop while the process is paused.

use base::limits::{GROUP_ELECTION_TICKS, GROUP_HEARTBEAT_TICKS};
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::group::{Group, NodeId, Role};

use super::Serving;
use crate::context::Context;
use crate::mesh::fitness::UnfitReason;
use crate::replica::Replication;
use crate::replica::busy::AUDIENCE_INTERVAL_NS;
use crate::replica::leadership::Mode;

const TIMEOUT_TICKS: u64 = GROUP_ELECTION_TICKS as u64;

/// A node resigns its other shards once it has known no leader of shard 0 for this long. An
/// election of that shard takes one timeout, and a second election may be needed.
const LEADERLESS_TICKS_MAX: u64 = 3 * TIMEOUT_TICKS;

/// A core reports that it is alive at its first heartbeat after each interval. It counts as hung if
/// its report is overdue by two election timeouts. The last `HUNG_TICKS_MAX` of that time are
/// counted in ticks, so that all cores can report again after the process was paused.
const OVERDUE_TICKS_MIN: u64 = GROUP_HEARTBEAT_TICKS as u64 + 2 * TIMEOUT_TICKS - HUNG_TICKS_MAX;
const HUNG_TICKS_MAX: u64 = TIMEOUT_TICKS / 2;

/// The time in which a new leader of shard 0 must get all other shards. The node with a shard's
/// last entries may need three timeouts to be elected. The minimum allows for slow disk writes.
const TAKEOVER_TICKS_MAX: u64 = 6 * TIMEOUT_TICKS;
const TAKEOVER_NS_MIN: u64 = 1_500_000_000;

/// If no node can serve yet, for example while all reload a shard, a node doubles its takeover time
/// after each failure. It forgets its failures after the given multiple of the initial time.
const TAKEOVER_DOUBLINGS_MAX: u32 = 3;
const FAILURES_REMEMBERED_TAKEOVERS: u64 = 64;

impl Replication {
    /// Called on each tick.
    pub(crate) fn settle_leadership(&mut self, context: &Context) {
        let is_isolated =
            self.membership.unfit_reason(NodeId(context.node.node)) == Some(UnfitReason::Isolated);
        let leadership = &mut self.leadership;
        let may_hang =
            leadership.mode() == Mode::Single && leadership.serving() != Serving::Everything;
        let hung_core = may_hang.then(|| hung_core(context)).flatten();
        let is_unserved = leadership.mode() == Mode::Single && !leadership.is_single_leader();
        let view = leadership.leader_view;
        let is_leaderless = is_unserved && leadership.is_in_doubt(view.leader) || is_isolated;
        let settling = &mut leadership.settling;
        let count = |ticks: u64, lasts: bool| if lasts { ticks + 1 } else { 0 };
        settling.elected_ticks = count(settling.elected_ticks, is_unserved && view.is_own);
        settling.leaderless_ticks = count(settling.leaderless_ticks, is_leaderless);
        if settling.elected_ticks > 0 && takes_rare_path(Point::GivesWayEarly) {
            settling.elected_ticks += takeover_ticks_max(context);
        }
        settling.is_overdue =
            settling.elected_ticks > 0 && settling.elected_ticks >= takeover_ticks_max(context);
        settling.hung_ticks = count(settling.hung_ticks, hung_core.is_some());
        if let Some(core) = hung_core.filter(|_| settling.hung_ticks > HUNG_TICKS_MAX) {
            // Resign, since a hand-over needs the hung core to confirm that it has stopped serving.
            let cause = &format!("core {core} of this node hangs");
            self.resign_shards(context, cause, |_, _, _| true);
        } else if settling.leaderless_ticks > LEADERLESS_TICKS_MAX {
            settling.leaderless_ticks = 0;
            self.resign_stray_shards(context);
        } else if settling.is_overdue && context.is_coordinator() {
            self.give_way(context);
        }
    }

    /// Resigns all shards except shard 0. The leader of shard 0 may be alive behind a broken link,
    /// and cannot win these shards while their other voters follow this node.
    ///
    /// With spread leaders, a shard stays unless another voter is known to reach that leader. Such
    /// a voter has not got the shard by a hand-over if it is drained.
    fn resign_stray_shards(&mut self, context: &Context) {
        if !Fault::StrayShardsKept.is_injected() {
            let cause =
                "this node cannot reach a leader of shard 0. Check the network between the nodes";
            self.resign_shards(context, cause, |this, shard, group| {
                let is_connected = |node: &NodeId| {
                    node.0 != context.node.node
                        && this.links.is_heard(*node)
                        && this.membership.unfit_reason(*node) < Some(UnfitReason::Isolated)
                };
                let is_spread = this.leadership.mode() == Mode::PerShard;
                shard > 0 && (!is_spread || group.members().voters.iter().any(is_connected))
            });
        }
    }

    /// Resigns the chosen shards of this core, and leaves their elections to other nodes.
    fn resign_shards(
        &mut self,
        context: &Context,
        cause: &str,
        is_chosen: impl Fn(&Replication, u16, &Group) -> bool,
    ) {
        let can_resign = |shard: u16, group: &Group| {
            group.role() == Role::Leader
                && group.members().voters.len() > 1
                && is_chosen(self, shard, group)
        };
        let led = self.replicas.iter().filter(|(shard, it)| can_resign(*shard, &it.group));
        for shard in led.map(|(shard, _)| shard).collect::<Vec<_>>() {
            tracing::warn!(core = context.id, shard, "giving up this shard: {cause}");
            self.with_replica(shard, |_, replica| replica.group.stand_aside());
        }
    }

    /// Transfers shard 0 to the next voter that has all its entries, so that the nodes take turns.
    /// The other shards move later, once that voter has their entries too.
    fn give_way(&mut self, context: &Context) {
        let (now_ns, ticks_max) = (context.now.mono_ns, takeover_ticks_max(context));
        let settling = &mut self.leadership.settling;
        let memory_ns = FAILURES_REMEMBERED_TAKEOVERS * ticks_max * context.config.group_tick_ns();
        if now_ns > settling.gave_way_ns + memory_ns {
            settling.failure_count = 0;
        }
        let ticks_max = ticks_max << settling.failure_count.min(TAKEOVER_DOUBLINGS_MAX);
        if settling.elected_ticks < ticks_max || Fault::NeverGivesWay.is_injected() {
            return;
        }
        let cores = self.leadership.coordinator.cores_without_their_shards();
        let Some(group) = self.replicas.get(0).map(|replica| &replica.group) else { return };
        let local_node = NodeId(context.node.node);
        let voters = group.members().voters.iter().copied();
        let successor = voters
            .filter(|node| *node != local_node && group.lag_of(*node) == Some(0))
            .min_by_key(|node| (!self.should_lead(context, *node), *node < local_node, *node));
        let Some(successor) = successor.filter(|_| !cores.is_empty() && group.accepts()) else {
            return;
        };
        tracing::warn!(
            node = successor.0,
            ?cores,
            "giving way to another node: this node leads shard 0, but cannot lead all shards of \
             these cores. A link between nodes may be broken, or a shard damaged or still loading"
        );
        let settling = &mut self.leadership.settling;
        settling.failure_count += 1;
        settling.gave_way_ns = now_ns;
        self.with_replica(0, |_, replica| replica.group.hand_over(successor));
    }
}

fn takeover_ticks_max(context: &Context) -> u64 {
    TAKEOVER_TICKS_MAX.max(TAKEOVER_NS_MIN / context.config.group_tick_ns())
}

/// Returns a core whose report is overdue. No core counts as hung while the node is in a long turn.
fn hung_core(context: &Context) -> Option<u16> {
    let age_ns = AUDIENCE_INTERVAL_NS + OVERDUE_TICKS_MIN * context.config.group_tick_ns();
    let core =
        context.shared.busy_nodes.core_silent_since(context.now.mono_ns.saturating_sub(age_ns))?;
    let is_excused = context.is_node_busy(Some(NodeId(context.node.node)));
    (!is_excused && !Fault::HungCoreAwaited.is_injected()).then_some(core)
}
