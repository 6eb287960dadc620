//! A graceful shutdown archives the last writes, within a time limit (ADR 62).
//!
//! A cut (a consistent point across all shards) needs a majority. A stopping node therefore
//! announces itself and waits for permission from the node that takes cuts. It gets that at once if
//! a majority remains. Otherwise all nodes pause writes until a final cut is archived. A standalone
//! server is its own majority. A leader also takes a final cut if no other node can use the
//! archive.

use archive::limits::{FAILED_STEPS_MAX, FINAL_CUT_LEASE_NS, FINAL_CUT_NS_MAX, FINAL_CUT_TICK_NS};
use faults::Fault;
use replication::group::NodeId;

use super::archive::broadcast;
use super::cuts;
use crate::checkpoint::shutdowns::FinalCut;
use crate::core::Core;
use crate::mesh::archive::ArchiveMessage;
use crate::mesh::cuts::{CutMessage, ShutdownStage, Step};
use crate::mesh::fitness::UnfitReason;
use crate::replica::leadership::Mode;

/// Begins a stop, on every core. A second request does not wait.
pub(crate) fn on_shutdown_request(core: &mut Core, is_immediate: bool) {
    let Core { context, checkpoints, replication, .. } = core;
    let archiving = &mut checkpoints.archiving;
    let is_immediate = archiving.shutdowns.wait_deadline_ns.take().is_some() || is_immediate;
    if is_immediate || archiving.shutdowns.is_shutdown_allowed || !context.config.archive.is_on() {
        archiving.shutdowns.is_shutdown_allowed = true;
        return replication.begin_shutdown(context, is_immediate);
    }
    context.host.note_stop_asked();
    archiving.shutdowns.wait_deadline_ns = Some(context.now.mono_ns + FINAL_CUT_NS_MAX);
    archiving.shutdowns.next_tick_ns = context.is_coordinator().then_some(0);
    archiving.due_ns = 0;
}

/// On core 0: lets this node's shutdown proceed.
pub(crate) fn allow_shutdown(core: &mut Core) {
    if core.checkpoints.archiving.shutdowns.wait_deadline_ns.is_some() {
        broadcast(core, &ArchiveMessage::AllowShutdown);
    }
}

pub(super) fn on_shutdown_allowed(Core { context, checkpoints, replication, .. }: &mut Core) {
    let shutdowns = &mut checkpoints.archiving.shutdowns;
    shutdowns.is_shutdown_allowed = true;
    if shutdowns.wait_deadline_ns.take().is_some() {
        replication.begin_shutdown(context, false);
    }
}

/// Renews the shutdown announcement, drives the final cut, and allows waiting nodes to shut down.
pub(super) fn tick(core: &mut Core) {
    if !core.context.is_coordinator() {
        return on_shutdown_allowed(core);
    }
    announce_shutdown(core);
    let (now_ns, shutdowns) = (core.context.now.mono_ns, &core.checkpoints.archiving.shutdowns);
    let is_timed_out = shutdowns.wait_deadline_ns.is_some_and(|until_ns| now_ns >= until_ns);
    let cluster_survives = has_majority(core, |stage| stage.is_none()) && !is_last_archiver(core);
    let can_cut = core.context.config.archive.is_on()
        && has_majority(core, |stage| matches!(stage, None | Some(ShutdownStage::Waiting)));
    let is_done = drive_final_cut(core, cluster_survives, can_cut);
    let is_cut_leader = core.replication.serves(0);
    if is_cut_leader && is_done {
        let waiting = core.checkpoints.archiving.shutdowns.nodes_in_stage(ShutdownStage::Waiting);
        for node in waiting.collect::<Vec<_>>() {
            match node.0 == core.context.node.node {
                true => allow_shutdown(core),
                false => cuts::send_to_node(core, node, CutMessage::bare(Step::AllowShutdown, 0)),
            }
        }
    } else if is_timed_out {
        warn_archive_incomplete("timeout");
        allow_shutdown(core);
    } else if !can_cut || !is_cut_leader && !may_announce(core) {
        allow_shutdown(core);
    }
}

/// Renews this node's announcement, and drops those that have expired.
fn announce_shutdown(core: &mut Core) {
    let Core { context, checkpoints, replication, .. } = core;
    let (now_ns, shutdowns) = (context.now.mono_ns, &mut checkpoints.archiving.shutdowns);
    let stage = match () {
        () if replication.handover.is_all_quiet(context) => Some(ShutdownStage::Left),
        () if shutdowns.is_shutdown_allowed => Some(ShutdownStage::Leaving),
        () => shutdowns.wait_deadline_ns.map(|_| ShutdownStage::Waiting),
    };
    shutdowns.stopping_nodes.retain(|node, (_, last_seen_ns)| {
        replication.links.is_linked(*node) && now_ns < *last_seen_ns + FINAL_CUT_LEASE_NS
    });
    shutdowns
        .stopping_nodes
        .extend(stage.map(|stage| (NodeId(context.node.node), (stage, now_ns))));
    shutdowns.next_tick_ns =
        (!shutdowns.stopping_nodes.is_empty()).then_some(now_ns + FINAL_CUT_TICK_NS);
    if let Some(stage) = stage.filter(|_| may_announce(core)) {
        cuts::broadcast_to_nodes(core, &CutMessage::bare(Step::Stopping(stage), 0));
    }
}

fn may_announce(Core { replication, .. }: &Core) -> bool {
    replication.replicas.is_grouped() && !replication.membership.is_excluded()
}

/// Whether each shard has a majority among the nodes that are up and whose stage `counts`.
fn has_majority(core: &Core, counts: impl Fn(Option<ShutdownStage>) -> bool) -> bool {
    let Core { context, checkpoints, replication, .. } = core;
    let local_node = NodeId(context.node.node);
    let is_counted = |node: &&NodeId| {
        (**node == local_node || replication.links.is_heard(**node))
            && counts(checkpoints.archiving.shutdowns.stage_of(**node))
    };
    let has_quorum =
        |voters: &[NodeId]| 2 * voters.iter().filter(is_counted).count() > voters.len();
    (0..context.shard_count() as u16)
        .all(|shard| has_quorum(&replication.voters_of(context, shard)))
}

/// Whether this leader is shutting down, and no other node satisfies the cluster settings. That
/// happens at the end of a rolling change to an encrypted archive.
fn is_last_archiver(Core { context, checkpoints, replication, .. }: &Core) -> bool {
    let local_node = NodeId(context.node.node);
    let is_unfit = |(node, _)| {
        replication.membership.unfit_reason(node) == Some(UnfitReason::Setting)
            || replication.roster().is_read_replica(node)
    };
    checkpoints.archiving.shutdowns.stage_of(local_node).is_some()
        && !checkpoints.archiving.is_unusable()
        && replication.leadership.mode() != Mode::PerShard
        && replication.serves(0)
        && replication.membership.other_nodes().all(is_unfit)
}

/// Pauses writes until the stopping nodes have left. Returns whether they need not wait any more.
fn drive_final_cut(core: &mut Core, cluster_survives: bool, can_cut: bool) -> bool {
    let (now_ns, archiving) = (core.context.now.mono_ns, &mut core.checkpoints.archiving);
    let [is_any_waiting, is_any_leaving] = [ShutdownStage::Waiting, ShutdownStage::Leaving]
        .map(|stage| archiving.shutdowns.nodes_in_stage(stage).next().is_some());
    if cluster_survives || !is_any_waiting && !is_any_leaving {
        archiving.shutdowns.final_cut = None;
    } else if archiving.shutdowns.final_cut.is_none() && is_any_waiting && can_cut {
        tracing::info!("pausing writes to complete the archive before shutdown");
        let errors_max = archiving.figures.errors + FAILED_STEPS_MAX;
        archiving.shutdowns.final_cut =
            Some(FinalCut { deadline_ns: now_ns + FINAL_CUT_NS_MAX, errors_max });
        archiving.force_cut();
    }
    let Some(FinalCut { deadline_ns: until_ns, errors_max }) = archiving.shutdowns.final_cut else {
        return true;
    };
    let is_complete = !is_any_waiting || archiving.expedite();
    // With per-shard leaders, what blocks a cut may clear before the deadline.
    let blocker =
        archiving.figures.obstacle.filter(|_| core.replication.leadership.mode() != Mode::PerShard);
    let error =
        archiving.figures.error.as_deref().filter(|_| archiving.figures.errors >= errors_max);
    let is_done = is_complete || error.or(blocker).map(warn_archive_incomplete).is_some();
    if now_ns < until_ns && !Fault::StopUnpaused.is_injected() {
        broadcast(core, &ArchiveMessage::PauseWrites(now_ns + FINAL_CUT_LEASE_NS));
    }
    is_done
}

/// On the leader's core 0, once all nodes have agreed to a split, which deletes the logs: pauses
/// writes, and reports when the archive has all of them.
#[cold]
pub(crate) fn drive_for_split(core: &mut Core) {
    let (now_ns, archiving) = (core.context.now.mono_ns, &mut core.checkpoints.archiving);
    let Some(cut) = core.replication.membership.split_cut() else { return };
    if now_ns < cut.next_tick_ns || core.replication.leadership.has_lost_leadership() {
        return;
    }
    let stats = &archiving.figures;
    let lacks_base = (!stats.catalogue.is_whole()).then_some("it awaits a base backup");
    if let Some(cause) = stats.error.as_deref().or(stats.obstacle).or(lacks_base) {
        return cut.result = Some(Err(cause.into()));
    }
    if std::mem::replace(&mut cut.next_tick_ns, now_ns + FINAL_CUT_TICK_NS) == 0 {
        tracing::info!("pausing writes to complete the archive before the split");
        archiving.force_cut();
    }
    if archiving.expedite() || Fault::SplitUnarchived.is_injected() {
        cut.result = Some(Ok(()));
    }
    archiving.due_ns = 0;
    broadcast(core, &ArchiveMessage::PauseWrites(now_ns + FINAL_CUT_LEASE_NS));
}

fn warn_archive_incomplete(cause: &str) {
    tracing::warn!("the archive may lack the last writes until the next start: {cause}");
}
