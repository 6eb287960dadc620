//! Takes an archive cut (a consistent point across shards) with per-shard leaders, coordinated by
//! shard 0's leader (`docs/adr/0058`). A note reports one shard's log position.
//!
//! ```text
//! hold replies → cores send notes → all received: release → noted entries committed: confirmed
//! ```
//!
//! Invariant: when the last note arrives, no client has seen an entry after any noted position. So
//! a write is in the cut only with all writes that were acknowledged before it was sent.

use archive::spread::MadeCut;
use base::refusal::RefusalKind;
use engine::replay::cut::CutEffect;
use engine::system::SYSTEM_SHARD;
use faults::Fault;
use replication::group::NodeId;
use replication::ids::ShardId;

use super::archive::{LOG_FULL, NOT_SERVING, SCRIPT_BUSY, skip_cut};
use crate::checkpoint::cutting::{CutAttempt, CutParticipation, UnloggedCuts, max_cut_gap_ns};
use crate::context::COORDINATOR;
use crate::core::Core;
use crate::mesh::cuts::{CutMessage, DeclineReason, ShardCutPoint, Step};
use crate::mesh::routing::fan_out::CoreResponse;
use crate::mesh::spread::{LocalLeadState, SpreadMessage};
use crate::replica::leadership::Mode;
use crate::replica::spread::admission::RoutingDecision;
use crate::replica::spread::limits::{CUT_DOUBLINGS_MAX, CUT_HOLD_MS_MIN, CUT_NS_MAX};

const SHARD_DOWN: &str = RefusalKind::CutNeedsShard.text();
const NO_ARCHIVE: &str = "no cut: a node runs without --archive";
const NO_CUT_RECEIVED: &str = "no cut: see the leader of shard 0, whose status names the cause";
const PEER_TIMEOUT: &str = RefusalKind::CutTimedOut.text();

/// Starts a cut.
pub(super) fn begin(core: &mut Core) {
    let Core { context, checkpoints, replication, .. } = core;
    let (archiving, shard_count) = (&mut checkpoints.archiving, context.shard_count());
    let has_leader = |shard| {
        matches!(
            replication.routing_decision(shard, false),
            RoutingDecision::Run | RoutingDecision::Moved(_)
        )
    };
    match () {
        () if archiving.cutting.attempt.is_some() => {}
        () if replication.shards_down().next().is_some() => skip_cut(core, SHARD_DOWN),
        () if replication.spread.here(0) != LocalLeadState::Serves => {
            let is_overdue =
                context.now.mono_ns > archiving.cutting.made_ns + max_cut_gap_ns(context);
            skip_cut(core, if is_overdue { NO_CUT_RECEIVED } else { NOT_SERVING });
        }
        // A requested mark waits for the next scheduled cut.
        () if !(0..shard_count as u16).all(has_leader) => {}
        () => {
            let (id, until_ns) = (context.rng.next_u64(), context.now.mono_ns + CUT_NS_MAX);
            let (has_mark, notes) = (!archiving.marks.is_empty(), vec![None; shard_count]);
            archiving.cutting.attempt =
                Some(CutAttempt { id, until_ns, has_mark, notes, time_ms: None });
            let max_hold_ms = hold_ms(archiving.cutting.late_count);
            broadcast_to_nodes(core, &CutMessage::bare(Step::Hold(max_hold_ms), id));
        }
    }
}

/// Advances the cut. Runs after the turn's entries are closed.
#[cold]
pub(crate) fn drive(core: &mut Core) {
    let (now_ns, cutting) = (core.context.now.mono_ns, &core.checkpoints.archiving.cutting);
    let is_timed_out = cutting.attempt.as_ref().is_some_and(|attempt| now_ns >= attempt.until_ns);
    match cutting.part.as_ref().map(|participation| participation.held_until_ns) {
        Some(Some(until_ns)) if now_ns >= until_ns => decline(core, DeclineReason::Late),
        Some(Some(_)) => report_positions(core),
        Some(None) => confirm_if_committed(core),
        None => {}
    }
    if is_timed_out {
        abort(core, DeclineReason::Late);
    }
}

#[cold]
pub(crate) fn on_message(core: &mut Core, from: NodeId, message: CutMessage) {
    let step = message.step.clone();
    let id = message.id;
    let notes = &message.notes;
    if matches!(step, Step::Hold(_) | Step::Release) && core.context.is_coordinator() {
        for other in core.context.other_cores() {
            core.context.send_spread_update(other, SpreadMessage::Cut(from, message.clone()));
        }
    }
    let attempt = core.checkpoints.archiving.cutting.attempt.as_mut().filter(|it| it.id == id);
    match (step, attempt) {
        (Step::Hold(max_hold_ms), _) => on_hold(core, from, id, max_hold_ms),
        (Step::Release, _) => on_release(core, id),
        (Step::Made { time_ms, since_ms, mark }, _) => {
            store_cut(core, made_cut(notes, time_ms, since_ms, mark));
        }
        (Step::Noted, Some(attempt)) => {
            attempt.take_notes(from, notes);
            if attempt.time_ms.is_none() && attempt.notes.iter().all(Option::is_some) {
                attempt.time_ms = Some(core.context.now.unix_ms);
                broadcast_to_nodes(core, &CutMessage::bare(Step::Release, id));
            }
        }
        (Step::Confirmed, Some(attempt)) => {
            attempt.confirm(from, notes);
            if attempt.is_confirmed() {
                finish(core);
            }
        }
        (Step::Declined(reason), Some(_)) => {
            abort(core, reason);
            let node = (reason == DeclineReason::NoArchive).then_some(from.0);
            core.checkpoints.archiving.figures.obstacle_node = node;
        }
        (Step::Stopping(_) | Step::AllowShutdown | Step::HistoryDiverged, _) | (_, None) => {}
    }
}

/// This core takes no further part in the cut.
pub(crate) fn decline(core: &mut Core, reason: DeclineReason) {
    if let Some(CutParticipation { id, asker: requester, .. }) =
        core.checkpoints.archiving.cutting.part.take()
    {
        core.replication.resume_replies(&mut core.context, &mut core.store);
        send_to_node(core, requester, CutMessage::bare(Step::Declined(reason), id));
    }
}

/// Aborts the cut that this node coordinates, and lets all nodes resume replies.
pub(crate) fn abort(core: &mut Core, reason: DeclineReason) {
    let archiving = &mut core.checkpoints.archiving;
    let Some(attempt) = archiving.cutting.attempt.take() else { return };
    tracing::debug!(?reason, awaited = ?attempt.awaited(), "archive cut aborted");
    archiving.cutting.late_count += u32::from(reason == DeclineReason::Late);
    archiving.due_ns = 0;
    match reason {
        DeclineReason::Late if archiving.cutting.late_count > CUT_DOUBLINGS_MAX => {
            skip_cut(core, PEER_TIMEOUT)
        }
        DeclineReason::Late | DeclineReason::LeadEnds => {}
        DeclineReason::Occupied => skip_cut(core, SCRIPT_BUSY),
        DeclineReason::NoArchive => skip_cut(core, NO_ARCHIVE),
    }
    broadcast_to_nodes(core, &CutMessage::bare(Step::Release, attempt.id));
}

/// Joins a cut: withholds this core's replies for at most `max_hold_ms`.
fn on_hold(core: &mut Core, requester: NodeId, id: u64, max_hold_ms: u8) {
    let Core { context, replication, jobs, .. } = core;
    if replication.leadership.mode() != Mode::PerShard
        || !replication.replicas.iter_awake().any(|(_, it)| it.is_executing())
    {
        return;
    }
    let blocker = match () {
        () if !context.config.archive.is_on() => Some(DeclineReason::NoArchive),
        () if jobs.has_occupations() => Some(DeclineReason::Occupied),
        () => None,
    };
    let max_hold_ms = if Fault::CutUnheld.is_injected() { u8::MAX } else { max_hold_ms };
    let held_until_ns = Some(context.now.mono_ns + u64::from(max_hold_ms) * 1_000_000);
    // Leave any earlier cut first, so that replies are not withheld through two in a row.
    decline(core, DeclineReason::LeadEnds);
    core.checkpoints.archiving.cutting.part =
        Some(CutParticipation { id, asker: requester, held_until_ns, notes: Vec::new() });
    match blocker {
        Some(reason) => decline(core, reason),
        None if Fault::CutUnheld.is_injected() => {}
        None => core.replication.spread.pause_replies(),
    }
}

/// Records each shard's index while its owning core holds it, between two entries.
fn report_positions(core: &mut Core) {
    let Core { store, checkpoints, replication, .. } = core;
    let Some(participation) = &mut checkpoints.archiving.cutting.part else { return };
    let mut notes = Vec::new();
    let is_unreported = |shard: u16| !participation.notes.iter().any(|note| note.shard == shard);
    for (shard, replica) in
        replication.replicas.iter_awake().filter(|it| it.1.is_executing() && is_unreported(it.0))
    {
        match store.shards.get(shard.into()) {
            Some(shard_data) if shard_data.effects.is_empty() => {
                if shard == SYSTEM_SHARD {
                    let revision = shard_data.system.records().revision();
                    let unlogged = &mut checkpoints.archiving.unlogged;
                    unlogged.noted_changes = shard_data.stats.changes.wrapping_add(revision);
                }
                notes.push(ShardCutPoint {
                    shard,
                    index: replica.group.last().0,
                    keys: shard_data.key_count(),
                });
            }
            Some(_) => {}
            None => store.custody.recall(shard),
        }
    }
    if !notes.is_empty() {
        participation.notes.extend(&notes);
        let (requester, id) = (participation.asker, participation.id);
        send_to_node(core, requester, CutMessage { step: Step::Noted, id, notes });
    }
}

/// Resumes replies, if this node still has the lease of every shard that it reported.
fn on_release(core: &mut Core, id: u64) {
    let Core { context, store, checkpoints, replication, .. } = core;
    let Some(participation) = checkpoints.archiving.cutting.part.as_mut().filter(|it| it.id == id)
    else {
        return;
    };
    // Without a lease another node may have answered later writes.
    let is_leased = |note: &ShardCutPoint| replication.is_leased(note.shard);
    if !participation.notes.iter().all(is_leased) {
        return decline(core, DeclineReason::LeadEnds);
    }
    participation.held_until_ns = None;
    replication.resume_replies(context, store);
    confirm_if_committed(core);
}

fn confirm_if_committed(core: &mut Core) {
    let is_decided =
        |note: &ShardCutPoint| core.store.release.point(ShardId(note.shard)).0 >= note.index;
    let participation =
        core.checkpoints.archiving.cutting.part.take_if(|it| it.notes.iter().all(is_decided));
    if let Some(CutParticipation { id, asker: requester, notes, .. }) = participation {
        send_to_node(core, requester, CutMessage { step: Step::Confirmed, id, notes });
    }
}

/// Broadcasts a confirmed cut, and answers the client that requested it as a mark (named cut).
fn finish(core: &mut Core) {
    let (context, archiving) = (&core.context, &mut core.checkpoints.archiving);
    let Some(CutAttempt { id, until_ns, has_mark, notes, time_ms: Some(time_ms) }) =
        archiving.cutting.attempt.take()
    else {
        return;
    };
    let mut notes: Vec<ShardCutPoint> =
        notes.into_iter().flatten().map(|(note, ..)| note).collect();
    // Distant nodes keep their longer hold. Otherwise most of their cuts would be late.
    let took_ms = (context.now.mono_ns + CUT_NS_MAX).saturating_sub(until_ns) / 1_000_000;
    let doublings = archiving.cutting.late_count.min(CUT_DOUBLINGS_MAX);
    let enough = (0..doublings).find(|it| u64::from(hold_ms(*it)) > took_ms);
    archiving.cutting.late_count = enough.unwrap_or(doublings);
    archiving.due_ns = 0;
    let is_logged =
        core.replication.replicas.get(SYSTEM_SHARD).is_some() && !Fault::CutsUnlogged.is_injected();
    let changes = notes.iter().fold(0, |sum, note| match is_logged && note.shard == SYSTEM_SHARD {
        true => archiving.unlogged.noted_changes.wrapping_add(sum),
        false => note.index.wrapping_add(sum),
    });
    match archiving.wants_cut(Some(changes)) {
        true => archiving.on_cut(context, changes, time_ms),
        false => notes.clear(),
    }
    let has_gap = context.now.mono_ns > archiving.cutting.made_ns + max_cut_gap_ns(context);
    let since_ms = if has_gap { Some(time_ms) } else { archiving.cutting.kept_ms };
    let (mark, mut requester) = has_mark.then(|| archiving.marks.pop_front()).flatten().unzip();
    let mark = mark.unwrap_or_default();
    if is_logged && !notes.is_empty() {
        let cut = made_cut(&notes, time_ms, since_ms, mark.clone());
        archiving.unlogged.queue.push_back((cut, requester.take()));
    }
    broadcast_to_nodes(
        core,
        &CutMessage { step: Step::Made { time_ms, since_ms, mark }, id, notes },
    );
    if let Some(requester) = requester {
        core.send_response(requester, CoreResponse::Done);
    }
}

fn made_cut(notes: &[ShardCutPoint], time_ms: i64, since_ms: Option<i64>, mark: String) -> MadeCut {
    let (indexes, keys) = notes.iter().map(|note| (note.index, note.keys)).unzip();
    MadeCut { effect: CutEffect { mark, time_ms, indexes, keys }, since_ms }
}

/// Writes confirmed cuts to the log of shard 0, and answers the marks that are committed there.
#[cold]
pub(crate) fn log_cuts(core: &mut Core) {
    let Core { context, store, checkpoints, replication, .. } = core;
    let UnloggedCuts { queue, marks, .. } = &mut checkpoints.archiving.unlogged;
    let mut answers = Vec::new();
    let refusal = match () {
        () if !replication.replicas.is_executing(SYSTEM_SHARD) => Some(NOT_SERVING),
        () if store.log_full_error().is_some() => Some(LOG_FULL),
        () => None,
    };
    if let Some(reason) = refusal {
        let unanswered =
            queue.drain(..).filter_map(|it| it.1).chain(marks.drain(..).map(|it| it.1));
        answers.extend(unanswered.map(|it| (it, CoreResponse::Outcome(Err(reason.into())))));
    } else if replication.may_edit_system(context, store)
        && let Some(shard) = store.shards.get_mut(SYSTEM_SHARD.into())
    {
        for (cut, requester) in queue.drain(..) {
            shard.log_spread_cut(&cut.effect, cut.since_ms);
            marks.extend(requester.map(|it| (shard.open_index(), it)));
        }
        store.touch_changed(context, &[SYSTEM_SHARD]);
    }
    let decided = store.release.point(ShardId(SYSTEM_SHARD)).0;
    while let Some((_, requester)) =
        marks.front().is_some_and(|it| it.0 <= decided).then(|| marks.pop_front()).flatten()
    {
        answers.push((requester, CoreResponse::Done));
    }
    for (requester, response) in answers {
        core.send_response(requester, response);
    }
}

/// Keeps a cut on every node, so that it survives its creator during an archive outage.
fn store_cut(Core { context, checkpoints, .. }: &mut Core, cut: MadeCut) {
    let archiving = &mut checkpoints.archiving;
    archiving.cutting.made_ns = context.now.mono_ns;
    archiving.figures.obstacle = None;
    let is_complete = cut.effect.indexes.len() == context.shard_count();
    if is_complete && context.config.archive.is_on() && context.is_coordinator() {
        archiving.cutting.kept_ms = Some(cut.effect.time_ms);
        archiving.cuts.push(cut);
    }
}

fn hold_ms(late_count: u32) -> u8 {
    CUT_HOLD_MS_MIN.saturating_mul(1 << late_count.min(CUT_DOUBLINGS_MAX))
}

/// Sends to core 0 of every node, including this one.
pub(super) fn broadcast_to_nodes(core: &mut Core, message: &CutMessage) {
    let others = core.replication.membership.other_nodes().map(|(node, _)| node);
    for node in others.chain([NodeId(core.context.node.node)]).collect::<Vec<_>>() {
        send_to_node(core, node, message.clone());
    }
}

pub(super) fn send_to_node(
    Core { context, replication, .. }: &mut Core,
    to: NodeId,
    message: CutMessage,
) {
    if to.0 == context.node.node {
        context.send_spread_update(COORDINATOR, SpreadMessage::Cut(to, message));
    } else if replication.links.is_linked(to) {
        replication.links.send(to, ShardId(0), &message.encode());
    }
}
