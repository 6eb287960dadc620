//! Drives the backup archive: polls all cores, takes cuts, and handles upload results (ADR 47).
//!
//! A cut is a consistent point across all shards, taken by gathering them on one core. It starts
//! only after every core has answered a poll, so a busy core does not hold up the others' shards.
//! With per-shard leaders, `cuts` takes them instead, and every node writes to the archive.
//!
//! A step is one background run of the archiver. A mark is a cut with a name, requested by a
//! client. A rehearsal is a test restore.

use archive::archiver::Need;
use archive::node::CoreView;
use base::directory::orders::ArchiveStep;
use base::refusal::RefusalKind;
use replication::group::NodeId;
use replication::ids::ShardId;

use super::{cuts, final_cut};
use crate::checkpoint::archiving::Poll;
use crate::context::COORDINATOR;
use crate::core::Core;
use crate::mesh::archive::{ArchiveCommand, ArchiveMessage, BackfillMessage, Polled};
use crate::mesh::cuts::{CutMessage, Step};
use crate::mesh::events::EventKind;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::Message;
use crate::mesh::routing::fan_out::{CoreResponse, Requester};
use crate::mesh::routing::trip::Gather;
use crate::routes::trip::state::Purpose;
use crate::store::custody::Loan;

pub(super) const NOT_SERVING: &str = RefusalKind::CutNeedsLeader.text();
const RELOCATED: &str = "no cut: the archive's location has changed";
pub(super) const LOG_FULL: &str = "no cut: the log refuses writes";
pub(super) const SCRIPT_BUSY: &str = "no cut: a long script holds a shard";

#[cold]
pub(crate) fn drive(core: &mut Core) {
    crate::core::settings::update_period_record(core);
    if core.checkpoints.archiving.reset_if_relocated(&core.context) {
        core.checkpoints.may_release = true;
        fail_pending_marks(core, RELOCATED);
    }
    if core.context.now.mono_ns >= core.checkpoints.archiving.shutdowns.wake_ns() {
        final_cut::tick(core);
    }
    schedule(core);
    let archiving = &mut core.checkpoints.archiving;
    archiving.due_ns = archiving.due_ns.min(archiving.shutdowns.wake_ns());
}

/// On core 0: starts the archiver step or the cut that is due.
fn schedule(core: &mut Core) {
    let Core { context, checkpoints, replication, trips, .. } = core;
    let incarnation = checkpoints.current_incarnation(context);
    let archiving = &mut checkpoints.archiving;
    archiving.due_ns = u64::MAX;
    let is_busy = archiving.poll.is_some()
        || replication.reassignment.is_directing
        || trips.has_request(|it| matches!(it, Purpose::Cut));
    if is_busy || !context.config.archive.is_on() || !context.is_coordinator() {
        return;
    }
    archiving.incarnation = incarnation.0;
    replication.membership.pass_upload_requests(archiving);
    archiving.other_nodes = replication.membership.other_nodes().map(|(node, _)| node.0).collect();
    archiving.has_peers = !archiving.other_nodes.is_empty();
    let leader_epoch =
        (!replication.leadership.has_lost_leadership()).then_some(replication.leadership.epoch());
    let (is_for_step, is_for_cut) = archiving.take_due(context, leader_epoch);
    archiving.set_leader(context, replication.leadership.leader(context));
    if is_for_cut && archiving.has_diverged() {
        replication.membership.send_to_all(
            &mut replication.links,
            &CutMessage::bare(Step::HistoryDiverged, 0).encode(),
        );
    }
    match leader_epoch {
        Some(epoch @ LeaderEpoch::SPREAD) => {
            if is_for_step {
                archiving.poll =
                    Some(Poll { epoch, is_for_step, is_for_cut: false, answers: Vec::new() });
                broadcast(core, &ArchiveMessage::Poll);
            }
            if is_for_cut {
                cuts::begin(core);
            }
        }
        Some(epoch) if is_for_step || is_for_cut => {
            archiving.poll = Some(Poll { epoch, is_for_step, is_for_cut, answers: Vec::new() });
            broadcast(core, &ArchiveMessage::Poll);
        }
        Some(_) => {}
        None => {
            if is_for_step {
                archiving.start_step(context, (None, false), Vec::new());
            }
            skip_cut(core, NOT_SERVING);
        }
    }
}

pub(crate) fn on_request(
    core: &mut Core,
    request: &ArchiveCommand,
    requester: Requester,
) -> CoreResponse {
    let archiving = &mut core.checkpoints.archiving;
    match request {
        _ if !core.context.is_coordinator() => {}
        _ if !core.context.config.archive.is_on() => {
            return CoreResponse::Outcome(Err(RELOCATED.into()));
        }
        ArchiveCommand::Rehearse => start_restore_rehearsal(core),
        ArchiveCommand::Base => archiving.wants_base = true,
        ArchiveCommand::Mark(name) => {
            archiving.marks.push_back((name.clone(), requester));
            archiving.due_ns = 0;
            return CoreResponse::Later;
        }
    }
    CoreResponse::Done
}

#[cold]
pub(crate) fn on_message(core: &mut Core, message: ArchiveMessage) {
    let Core { context, checkpoints, .. } = core;
    match message {
        ArchiveMessage::Poll => {
            core.store.scheduler.request_flush();
            send_to_core(core, COORDINATOR, ArchiveMessage::Polled(poll_response(core)))
        }
        ArchiveMessage::Polled(answer) => {
            let completed = checkpoints.archiving.poll.take_if(|poll| {
                poll.answers.push(answer);
                poll.answers.len() == context.config.cores
            });
            if let Some(poll) = completed {
                finish_poll(core, poll);
            }
        }
        ArchiveMessage::Archived(indexes) => checkpoints.on_archived(indexes),
        ArchiveMessage::CheckpointWanted(_) | ArchiveMessage::AllCheckpointsWanted
            if context.lifecycle.is_draining() => {}
        ArchiveMessage::AllCheckpointsWanted => {
            _ = checkpoints.request_all_checkpoints(context, &core.store, None)
        }
        ArchiveMessage::CheckpointWanted(shard) => checkpoints.request_checkpoint(shard),
        ArchiveMessage::UploadWanted => checkpoints.archiving.upload_soon(),
        ArchiveMessage::PauseWrites(until_ns) => core.hold_for_final_cut(until_ns),
        ArchiveMessage::AllowShutdown => final_cut::on_shutdown_allowed(core),
    }
}

#[cold]
pub(crate) fn on_step_done(core: &mut Core, mut step: Box<ArchiveStep>) {
    if std::mem::take(&mut step.archiver.peers.wants_logs) {
        for to in 0..core.context.config.cores as u16 {
            core.deliver(to, backfill_message(BackfillMessage::LogViewWanted));
        }
    }
    if let Need::Checkpoint(shard) = core.checkpoints.archiving.on_step(&core.context, step) {
        send_to_core(core, core.context.owner_of(shard), ArchiveMessage::CheckpointWanted(shard));
    }
    super::role::broadcast_seal_change(core);
    // Keep the last cut in the log, so the next archiver can verify that it has the same history.
    let archiving = &core.checkpoints.archiving;
    if let Some(cut) =
        archiving.figures.catalogue.current_cut().filter(|cut| cut.indexes != archiving.archived)
    {
        broadcast(core, &ArchiveMessage::Archived(cut.indexes.clone()));
    }
    let is_on = core.context.config.archive.is_on();
    if is_on && core.checkpoints.archiving.is_rehearsal_due(&core.context) {
        start_restore_rehearsal(core);
    }
}

#[cold]
pub(crate) fn on_backfill_message(core: &mut Core, message: BackfillMessage) {
    match message {
        BackfillMessage::LogViewWanted => {
            core.store.scheduler.request_flush();
            if let Some(view) = log_view(core, core.context.local_shards()) {
                core.deliver(COORDINATOR, backfill_message(BackfillMessage::LogView(view)));
            }
        }
        BackfillMessage::LogView(view) => {
            core.checkpoints.archiving.on_log_view(&core.context, view)
        }
    }
}

pub(crate) fn on_rehearsal_done(core: &mut Core, result: Result<(), String>) {
    let outcome = if result.is_ok() { "passed" } else { "failed" };
    let action = format!("{outcome} a restore rehearsal");
    core.replication.events.record(&mut core.context, EventKind::Archive, &action);
    core.checkpoints.archiving.on_rehearsed(&core.context, result)
}

fn start_restore_rehearsal(core: &mut Core) {
    let (local_node, replication) = (NodeId(core.context.node.node), &core.replication);
    let all_shards = 0..core.context.shard_count() as u16;
    let missing_shards = Vec::from_iter(
        all_shards.filter(|it| !replication.voters_of(&core.context, *it).contains(&local_node)),
    );
    let is_missing = |shard| missing_shards.contains(&shard);
    if core.checkpoints.archiving.start_rehearsal(&mut core.context, is_missing) {
        broadcast(core, &ArchiveMessage::AllCheckpointsWanted);
    }
}

/// With all shards gathered, logs the cut as a transaction over them.
#[cold]
pub(crate) fn on_cut_shards(core: &mut Core, loan: Loan, gather: &Gather) {
    core.checkpoints.archiving.due_ns = 0;
    if gather.is_turned_back || !core.replication.may_expire_and_evict(&core.context) {
        core.return_loan(loan);
        return skip_cut(core, NOT_SERVING);
    }
    let mut requester = None;
    core.run_trip(loan, |Core { context, store, checkpoints, .. }, held| {
        let changes = store.shards.held().map(|shard| shard.stats.changes).sum();
        checkpoints.archiving.on_cut(context, changes, context.now.unix_ms);
        let mark;
        (mark, requester) = checkpoints.archiving.marks.pop_front().unzip();
        store.shards.log_cut(&mark.unwrap_or_default(), context.now.unix_ms);
        store.mark_touched(0);
        if held.len() > 1 {
            store.transactions.linked = held.into();
        }
    });
    if let Some(requester) = requester {
        core.send_response(requester, CoreResponse::Done);
    }
}

fn log_view(
    Core { context, store, .. }: &Core,
    shards: impl Iterator<Item = u16>,
) -> Option<CoreView> {
    let log = store.log.as_ref()?;
    Some(CoreView {
        log: replication::log::LogIdentity { core: context.id, ..context.node },
        segment: log.current_segment().unwrap_or(0),
        durable: log.written(),
        appended: log.appended(),
        points: shards.map(|shard| (shard, store.release.point(ShardId(shard)).0)).collect(),
    })
}

fn poll_response(core: &Core) -> Option<Polled> {
    let Core { context, store, replication, .. } = core;
    if !replication.may_expire_and_evict(context) {
        return None;
    }
    // Report only shards led here: a deposed leader may lack entries that are already archived.
    let led_shards = replication.led_shards(context)?.into_iter();
    let view = log_view(core, led_shards.clone())?;
    let changes = led_shards.map(|shard| Some(store.shards.get(shard.into())?.stats.changes)).sum();
    Some(Polled {
        view,
        changes,
        takes_entries: replication.membership.log_shortage(store).is_none(),
    })
}

fn finish_poll(core: &mut Core, Poll { epoch, is_for_step, is_for_cut, answers }: Poll) {
    let archiving = &mut core.checkpoints.archiving;
    let answers = answers.into_iter().collect::<Option<Vec<Polled>>>();
    let Some(mut answers) = answers.filter(|_| epoch == core.replication.leadership.epoch()) else {
        archiving.pause(&core.context);
        if epoch != LeaderEpoch::SPREAD {
            skip_cut(core, NOT_SERVING);
        }
        return;
    };
    archiving.due_ns = 0;
    answers.sort_by_key(|answer| answer.view.log.core);
    if is_for_step {
        let views = answers.iter().map(|answer| answer.view.clone()).collect();
        let leads_shard_zero = core.replication.replicas.is_executing(0);
        archiving.start_step(&mut core.context, (Some(epoch), leads_shard_zero), views);
    }
    match () {
        () if !is_for_cut || !archiving.wants_cut(answers.iter().map(|it| it.changes).sum()) => {}
        () if !answers.iter().all(|answer| answer.takes_entries) => skip_cut(core, LOG_FULL),
        () if core.jobs.has_occupations() => skip_cut(core, SCRIPT_BUSY),
        () if !core.replication.may_expire_and_evict(&core.context) => skip_cut(core, NOT_SERVING),
        () => _ = core.borrow(Purpose::Cut, &core.store.all_shards(), Loan::default()),
    }
}

/// Records why no cut was taken, and fails the pending mark requests.
pub(super) fn skip_cut(core: &mut Core, reason: &'static str) {
    let archiving = &mut core.checkpoints.archiving;
    let blocker = (reason != NOT_SERVING && reason != SCRIPT_BUSY).then_some(reason);
    if blocker.is_some() && blocker != archiving.figures.obstacle {
        tracing::warn!("the archive falls behind: {reason}");
    }
    archiving.figures.obstacle = blocker;
    archiving.figures.obstacle_node = None;
    fail_pending_marks(core, reason);
}

fn fail_pending_marks(core: &mut Core, reason: &str) {
    for (_, requester) in std::mem::take(&mut core.checkpoints.archiving.marks) {
        core.send_response(requester, CoreResponse::Outcome(Err(reason.into())));
    }
}

pub(super) fn broadcast(core: &mut Core, message: &ArchiveMessage) {
    (0..core.context.config.cores as u16).for_each(|to| send_to_core(core, to, message.clone()));
}

fn send_to_core(core: &mut Core, to: u16, message: ArchiveMessage) {
    core.deliver(to, Message::Archive(Box::new(message)));
}

fn backfill_message(message: BackfillMessage) -> Message {
    Message::Backfill(Box::new(message))
}
