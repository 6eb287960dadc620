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
use base::placement::add_shard;
use engine::effect::cut::CutEffect;
use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::ids::ShardId;

use super::Core;
use super::archive::{NOT_SERVING, OCCUPIED, leave_cut_out};
use crate::checkpoint::cutting::{Attempt, Part};
use crate::context::{COORDINATOR, Context};
use crate::mesh::cuts::{CutMessage, Note, Reason, Step};
use crate::mesh::question::Answer;
use crate::mesh::spread::{LocalLeadState, SpreadNews};
use crate::replica::leadership::Mode;
use crate::replica::spread::limits::{
    CUT_DOUBLINGS_MAX, CUT_HOLD_MS_MIN, CUT_NS_MAX, CUTS_MISSED_MAX,
};
use crate::replica::spread::verdict::Verdict;

const SHARD_DOWN: &str = "no cut: a shard has no leader. See quoring-ctl shards";
const NO_ARCHIVE: &str = "no cut: a node runs without --archive";
const NONE_HEARD: &str = "no cut: see the leader of shard 0. Every node needs the same --archive";
const TOO_LATE: &str = "no cut: peer timeout";

/// Starts a cut.
pub(super) fn begin(core: &mut Core) {
    let Core { context, checkpoints, replication, .. } = core;
    let (own, count) = (&mut checkpoints.archiving, context.shard_count());
    let is_led =
        |shard| matches!(replication.verdict(shard, false), Verdict::Run | Verdict::Moved(_));
    match () {
        () if own.cutting.attempt.is_some() => {}
        () if replication.shards_down().next().is_some() => leave_cut_out(core, SHARD_DOWN),
        () if replication.spread.here(0) != LocalLeadState::Serves => {
            let is_overdue = context.now.mono_ns > own.cutting.made_ns + pause_ns(context);
            leave_cut_out(core, if is_overdue { NONE_HEARD } else { NOT_SERVING });
        }
        // A requested mark waits for the next scheduled cut.
        () if !(0..count as u16).all(is_led) => {}
        () => {
            let (id, until_ns) = (context.rng.next_u64(), context.now.mono_ns + CUT_NS_MAX);
            let (has_mark, notes) = (!own.marks.is_empty(), vec![None; count]);
            own.cutting.attempt = Some(Attempt { id, until_ns, has_mark, notes, time_ms: None });
            let most_ms = CUT_HOLD_MS_MIN << own.cutting.late_count.min(CUT_DOUBLINGS_MAX);
            tell_nodes(core, &CutMessage::bare(Step::Hold(most_ms), id));
        }
    }
}

/// Advances the cut. Runs after the turn's entries are closed.
#[cold]
pub(super) fn drive(core: &mut Core) {
    let (now_ns, cutting) = (core.context.now.mono_ns, &core.checkpoints.archiving.cutting);
    let is_over = cutting.attempt.as_ref().is_some_and(|attempt| now_ns >= attempt.until_ns);
    match cutting.part.as_ref().map(|part| part.held_until_ns) {
        Some(Some(until_ns)) if now_ns >= until_ns => decline(core, Reason::Late),
        Some(Some(_)) => note_shards(core),
        Some(None) => confirm(core),
        None => {}
    }
    if is_over {
        give_up(core, Reason::Late);
    }
}

#[cold]
pub(super) fn on_message(core: &mut Core, from: NodeId, message: CutMessage) {
    let (step, id, notes) = (message.step.clone(), message.id, &message.notes);
    if matches!(step, Step::Hold(_) | Step::Release) && core.context.is_coordinator() {
        for other in core.context.other_cores() {
            core.context.send_news(other, SpreadNews::Cut(from, message.clone()));
        }
    }
    let attempt = core.checkpoints.archiving.cutting.attempt.as_mut().filter(|it| it.id == id);
    match (step, attempt) {
        (Step::Hold(most_ms), _) => hold(core, from, id, most_ms),
        (Step::Release, _) => release(core, id),
        (Step::Made { time_ms, since_ms, mark }, _) => {
            let (indexes, keys) = notes.iter().map(|note| (note.index, note.keys)).unzip();
            keep(core, MadeCut { effect: CutEffect { mark, time_ms, indexes, keys }, since_ms });
        }
        (Step::Noted, Some(attempt)) => {
            attempt.take_notes(from, notes);
            if attempt.time_ms.is_none() && attempt.notes.iter().all(Option::is_some) {
                attempt.time_ms = Some(core.context.now.unix_ms);
                tell_nodes(core, &CutMessage::bare(Step::Release, id));
            }
        }
        (Step::Confirmed, Some(attempt)) => {
            attempt.confirm(from, notes);
            if attempt.is_confirmed() {
                finish(core);
            }
        }
        (Step::Declined(reason), Some(_)) => {
            give_up(core, reason);
            let node = (reason == Reason::NoArchive).then_some(from.0);
            core.checkpoints.archiving.figures.obstacle_node = node;
        }
        (Step::Stopping(_) | Step::MayStop | Step::OtherHistory, _) | (_, None) => {}
    }
}

/// This core takes no further part in the cut.
pub(super) fn decline(core: &mut Core, reason: Reason) {
    if let Some(Part { id, asker, .. }) = core.checkpoints.archiving.cutting.part.take() {
        core.replication.end_reply_hold(&mut core.context, &mut core.store);
        answer(core, asker, CutMessage::bare(Step::Declined(reason), id));
    }
}

pub(super) fn give_up(core: &mut Core, reason: Reason) {
    let own = &mut core.checkpoints.archiving;
    let Some(attempt) = own.cutting.attempt.take() else { return };
    tracing::debug!(?reason, awaited = ?attempt.awaited(), "archive cut aborted");
    own.cutting.late_count += u32::from(reason == Reason::Late);
    own.due_ns = 0;
    match reason {
        Reason::Late if own.cutting.late_count > CUT_DOUBLINGS_MAX => leave_cut_out(core, TOO_LATE),
        Reason::Late | Reason::LeadEnds => {}
        Reason::Occupied => leave_cut_out(core, OCCUPIED),
        Reason::NoArchive => leave_cut_out(core, NO_ARCHIVE),
    }
    tell_nodes(core, &CutMessage::bare(Step::Release, attempt.id));
}

fn hold(core: &mut Core, asker: NodeId, id: u64, most_ms: u8) {
    let Core { context, replication, jobs, .. } = core;
    if replication.leadership.mode() != Mode::PerShard
        || !replication.replicas.iter_awake().any(|(_, it)| it.executes())
    {
        return;
    }
    let obstacle = match () {
        () if !context.config.archive.is_on() => Some(Reason::NoArchive),
        () if jobs.has_occupations() => Some(Reason::Occupied),
        () => None,
    };
    let most_ms = if is_planted(Fault::CutUnheld) { u8::MAX } else { most_ms };
    let held_until_ns = Some(context.now.mono_ns + u64::from(most_ms) * 1_000_000);
    // Replies do not wait through two cuts in a row.
    decline(core, Reason::LeadEnds);
    core.checkpoints.archiving.cutting.part =
        Some(Part { id, asker, held_until_ns, notes: Vec::new() });
    match obstacle {
        Some(reason) => decline(core, reason),
        None if is_planted(Fault::CutUnheld) => {}
        None => core.replication.spread.hold_replies(),
    }
}

/// Records each shard's index while its owning core holds it, between two entries.
fn note_shards(core: &mut Core) {
    let Core { store, checkpoints, replication, .. } = core;
    let Some(part) = &mut checkpoints.archiving.cutting.part else { return };
    let mut notes = Vec::new();
    let is_open = |shard: u16| !part.notes.iter().any(|note| note.shard == shard);
    for (shard, replica) in
        replication.replicas.iter_awake().filter(|it| it.1.executes() && is_open(it.0))
    {
        match store.shards.get(shard.into()) {
            Some(held) if held.effects.is_empty() => {
                notes.push(Note { shard, index: replica.group.last().0, keys: held.key_count() });
            }
            Some(_) => {}
            None => add_shard(&mut store.away.recalled, shard),
        }
    }
    if !notes.is_empty() {
        part.notes.extend(&notes);
        let (asker, id) = (part.asker, part.id);
        answer(core, asker, CutMessage { step: Step::Noted, id, notes });
    }
}

fn release(core: &mut Core, id: u64) {
    let Core { context, store, checkpoints, replication, .. } = core;
    let Some(part) = checkpoints.archiving.cutting.part.as_mut().filter(|it| it.id == id) else {
        return;
    };
    // Without a lease another node may have answered later writes.
    let is_leased = |note: &Note| replication.is_leased(note.shard);
    if !part.notes.iter().all(is_leased) {
        return decline(core, Reason::LeadEnds);
    }
    part.held_until_ns = None;
    replication.end_reply_hold(context, store);
    confirm(core);
}

fn confirm(core: &mut Core) {
    let is_decided = |note: &Note| core.store.release.point(ShardId(note.shard)).0 >= note.index;
    let part =
        core.checkpoints.archiving.cutting.part.take_if(|it| it.notes.iter().all(is_decided));
    if let Some(Part { id, asker, notes, .. }) = part {
        answer(core, asker, CutMessage { step: Step::Confirmed, id, notes });
    }
}

fn finish(core: &mut Core) {
    let (context, own) = (&core.context, &mut core.checkpoints.archiving);
    let Some(Attempt { id, has_mark, notes, time_ms: Some(time_ms), .. }) =
        own.cutting.attempt.take()
    else {
        return;
    };
    let mut notes: Vec<Note> = notes.into_iter().flatten().map(|(note, ..)| note).collect();
    (own.cutting.late_count, own.due_ns) = (0, 0);
    let changes = notes.iter().fold(0, |sum, note| note.index.wrapping_add(sum));
    match own.wants_cut(Some(changes)) {
        true => own.on_cut(context, changes, time_ms),
        false => notes.clear(),
    }
    let has_paused = context.now.mono_ns > own.cutting.made_ns + pause_ns(context);
    let since_ms = if has_paused { Some(time_ms) } else { own.cutting.kept_ms };
    let (mark, asker) = has_mark.then(|| own.marks.pop_front()).flatten().unzip();
    let step = Step::Made { time_ms, since_ms, mark: mark.unwrap_or_default() };
    tell_nodes(core, &CutMessage { step, id, notes });
    asker.into_iter().for_each(|asker| core.tell_asker(asker, Answer::Done));
}

/// Keeps a cut on every node, so that it survives its creator during an archive outage.
fn keep(Core { context, checkpoints, .. }: &mut Core, cut: MadeCut) {
    let own = &mut checkpoints.archiving;
    (own.cutting.made_ns, own.figures.obstacle) = (context.now.mono_ns, None);
    let is_whole = cut.effect.indexes.len() == context.shard_count();
    if is_whole && context.config.archive.is_on() && context.is_coordinator() {
        own.cutting.kept_ms = Some(cut.effect.time_ms);
        own.cuts.push(cut);
    }
}

fn pause_ns(context: &Context) -> u64 {
    CUTS_MISSED_MAX * context.config.archive.cut_ms * 1_000_000
}

/// To the coordinator of every node.
pub(super) fn tell_nodes(core: &mut Core, message: &CutMessage) {
    let others = core.replication.membership.other_nodes().map(|(node, _)| node);
    for node in others.chain([NodeId(core.context.node.node)]).collect::<Vec<_>>() {
        answer(core, node, message.clone());
    }
}

pub(super) fn answer(
    Core { context, replication, .. }: &mut Core,
    to: NodeId,
    message: CutMessage,
) {
    if to.0 == context.node.node {
        context.send_news(COORDINATOR, SpreadNews::Cut(to, message));
    } else if replication.links.is_linked(to) {
        replication.links.send(to, ShardId(0), &message.encode());
    }
}
