//! An orderly stop archives the last writes, within a time limit (ADR 62).
//!
//! A cut needs a majority. So a stopping node announces itself, and stays until the node that makes
//! the cuts lets it go. That happens at once if a majority remains. Otherwise all nodes pause
//! writes, and it happens once a final cut is in the store. A lone server is its own majority.
//! A leader also makes a final cut if no other node can use the archive.

use archive::limits::{FAILED_STEPS_MAX, FINAL_CUT_LEASE_NS, FINAL_CUT_NS_MAX, FINAL_CUT_TICK_NS};
use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::version::Version;

use super::archive::tell_all;
use super::{Core, cuts};
use crate::checkpoint::departures::FinalCut;
use crate::mesh::archive::ArchiveNews;
use crate::mesh::cuts::{CutMessage, Departure, Step};
use crate::mesh::fitness::Unfit;
use crate::mesh::spread::Here;

/// SIGTERM or SHUTDOWN, on every core. A second one does not wait.
pub(crate) fn on_stop(core: &mut Core, at_once: bool) {
    let Core { context, checkpoints, replication, .. } = core;
    let own = &mut checkpoints.archiving;
    let at_once = own.departures.waits_until_ns.take().is_some() || at_once;
    if at_once || own.departures.may_stop || !context.config.archive.is_on() {
        own.departures.may_stop = true;
        return replication.begin_stop(context, at_once);
    }
    context.host.note_stop_asked();
    own.departures.waits_until_ns = Some(context.now.mono_ns + FINAL_CUT_NS_MAX);
    (own.departures.next_tick_ns, own.due_ns) = (context.is_coordinator().then_some(0), 0);
}

/// On the first core: the stop of this node goes on.
pub(super) fn end_wait(core: &mut Core) {
    if core.checkpoints.archiving.departures.waits_until_ns.is_some() {
        tell_all(core, &ArchiveNews::MayStop);
    }
}

pub(super) fn on_may_stop(Core { context, checkpoints, replication, .. }: &mut Core) {
    let departures = &mut checkpoints.archiving.departures;
    departures.may_stop = true;
    if departures.waits_until_ns.take().is_some() {
        replication.begin_stop(context, false);
    }
}

pub(super) fn tick(core: &mut Core) {
    if !core.context.is_coordinator() {
        return on_may_stop(core);
    }
    announce(core);
    let (now_ns, departures) = (core.context.now.mono_ns, &core.checkpoints.archiving.departures);
    let is_late = departures.waits_until_ns.is_some_and(|until_ns| now_ns >= until_ns);
    let goes_on = has_majority(core, |stage| stage.is_none()) && !is_last_writer(core);
    let can_cut = core.context.config.archive.is_on()
        && has_majority(core, |stage| matches!(stage, None | Some(Departure::Waiting)));
    let is_done = drive_final_cut(core, goes_on, can_cut);
    let replication = &core.replication;
    let makes_cuts = match replication.is_spread() {
        true => replication.spread.here(0) == Here::Serves,
        false => !replication.has_left_lead(),
    };
    if makes_cuts && is_done {
        let waiting = core.checkpoints.archiving.departures.in_stage(Departure::Waiting);
        for node in waiting.collect::<Vec<_>>() {
            match node.0 == core.context.node.node {
                true => end_wait(core),
                false => cuts::answer(core, node, CutMessage::bare(Step::MayStop, 0)),
            }
        }
    } else if is_late {
        warn("the time limit has passed");
        end_wait(core);
    } else if !can_cut || !makes_cuts && !may_announce(core) {
        end_wait(core);
    }
}

/// Renews this node's announcement, and drops those that have run out.
fn announce(core: &mut Core) {
    let Core { context, checkpoints, replication, .. } = core;
    let (now_ns, departures) = (context.now.mono_ns, &mut checkpoints.archiving.departures);
    let stage = match () {
        () if replication.is_all_quiet(context) => Some(Departure::Left),
        () if departures.may_stop => Some(Departure::Leaving),
        () => departures.waits_until_ns.map(|_| Departure::Waiting),
    };
    departures.nodes.retain(|node, (_, heard_ns)| {
        replication.links.is_linked(*node) && now_ns < *heard_ns + FINAL_CUT_LEASE_NS
    });
    departures.nodes.extend(stage.map(|stage| (NodeId(context.node.node), (stage, now_ns))));
    departures.next_tick_ns = (!departures.nodes.is_empty()).then_some(now_ns + FINAL_CUT_TICK_NS);
    if let Some(stage) = stage.filter(|_| may_announce(core)) {
        cuts::tell_nodes(core, &CutMessage::bare(Step::Stopping(stage), 0));
    }
}

fn may_announce(Core { replication, .. }: &Core) -> bool {
    replication.replicas.is_grouped()
        && replication.roster().version >= Version::SETTINGS
        && !replication.membership.removed
}

/// Whether each shard has a majority among the nodes that are up and whose stage `counts`.
fn has_majority(core: &Core, counts: impl Fn(Option<Departure>) -> bool) -> bool {
    let Core { context, checkpoints, replication, .. } = core;
    let own = NodeId(context.node.node);
    let is_counted = |node: &&NodeId| {
        (**node == own || replication.links.is_heard(**node))
            && counts(checkpoints.archiving.departures.stage_of(**node))
    };
    let suffice = |voters: &[NodeId]| 2 * voters.iter().filter(is_counted).count() > voters.len();
    if replication.is_spread() {
        let mut reports = (0..context.homes.len() as u16).map(|it| replication.report_of(it));
        return reports.all(|report| report.is_some_and(|report| suffice(&report.voters)));
    }
    match replication.replicas.get(0) {
        Some(replica) => suffice(&replica.group.members().voters),
        None => suffice(&[own]),
    }
}

/// Whether this leader stops, and all other nodes fail a setting. That happens at the end of a
/// rolling change to an encrypted archive.
fn is_last_writer(Core { context, checkpoints, replication, .. }: &Core) -> bool {
    let own = NodeId(context.node.node);
    let is_unfit = |(node, _)| replication.unfitness(node) == Some(Unfit::Setting);
    checkpoints.archiving.departures.stage_of(own).is_some()
        && !checkpoints.archiving.is_unusable()
        && !replication.is_spread()
        && !replication.has_left_lead()
        && replication.other_nodes().all(is_unfit)
}

/// Pauses writes until the stopping nodes have left. Returns whether they need not wait any more.
fn drive_final_cut(core: &mut Core, goes_on: bool, can_cut: bool) -> bool {
    let (now_ns, own) = (core.context.now.mono_ns, &mut core.checkpoints.archiving);
    let [is_any_waiting, is_any_leaving] = [Departure::Waiting, Departure::Leaving]
        .map(|stage| own.departures.in_stage(stage).next().is_some());
    if goes_on || !is_any_waiting && !is_any_leaving {
        own.departures.final_cut = None;
    } else if own.departures.final_cut.is_none() && is_any_waiting && can_cut {
        tracing::info!("writes are paused: the archive gets the last ones before the stop");
        let errors_max = own.figures.errors + FAILED_STEPS_MAX;
        own.departures.final_cut =
            Some(FinalCut { until_ns: now_ns + FINAL_CUT_NS_MAX, errors_max });
        own.force_cut();
    }
    let Some(FinalCut { until_ns, errors_max }) = own.departures.final_cut else { return true };
    let is_complete = !is_any_waiting || own.hurry();
    // The obstacles of spread leaders may pass within the time limit.
    let obstacle = own.figures.obstacle.filter(|_| !core.replication.is_spread());
    let error = own.figures.error.as_deref().filter(|_| own.figures.errors >= errors_max);
    let is_done = is_complete || error.or(obstacle).map(warn).is_some();
    if now_ns < until_ns && !is_planted(Fault::StopUnpaused) {
        tell_all(core, &ArchiveNews::PauseWrites(now_ns + FINAL_CUT_LEASE_NS));
    }
    is_done
}

fn warn(cause: &str) {
    tracing::warn!("the archive may lack the last writes until the next start: {cause}");
}
