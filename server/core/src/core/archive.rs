//! Drives the backup archive: polls all cores, takes cuts, and handles upload results (ADR 47).
//!
//! A cut is a consistent point across all shards, taken by gathering them on one core. It starts
//! only after every core has answered a poll, so a busy core does not hold up the others' shards.
//! With per-shard leaders, `cuts` takes them instead, and every node writes to the archive.

use archive::archiver::Need;
use archive::node::CoreView;
use base::directory::orders::ArchiveStep;
use replication::group::NodeId;
use replication::ids::ShardId;

use super::{Core, cuts, final_cut};
use crate::checkpoint::archiving::Poll;
use crate::context::COORDINATOR;
use crate::mesh::archive::{ArchiveNews, ArchiveOrder, Polled};
use crate::mesh::cuts::{CutMessage, Step};
use crate::mesh::events::EventKind;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::{Gather, Message};
use crate::mesh::question::{Answer, Asker};

pub(super) const NOT_SERVING: &str =
    "no cut: this node is not the leader, or a failover is in progress";
const RELOCATED: &str = "no cut: the archive's location has changed";
const NO_ROOM: &str = "no cut: the log refuses writes";
pub(super) const OCCUPIED: &str = "no cut: a long script holds a shard";
const AWAITS_VERSION: &str = "no cut: the archive needs version 4. Run quoring-ctl raise-version";

#[cold]
pub(super) fn drive(core: &mut Core) {
    if core.checkpoints.archiving.follow_location(&core.context) {
        core.checkpoints.may_release = true;
        refuse_marks(core, RELOCATED);
    }
    if core.context.now.mono_ns >= core.checkpoints.archiving.departures.wake_ns() {
        final_cut::tick(core);
    }
    schedule(core);
    let own = &mut core.checkpoints.archiving;
    own.due_ns = own.due_ns.min(own.departures.wake_ns());
}

fn schedule(core: &mut Core) {
    let Core { context, checkpoints, replication, gatherings, .. } = core;
    let own = &mut checkpoints.archiving;
    own.due_ns = u64::MAX;
    let is_busy = own.poll.is_some() || gatherings.cut.is_some();
    if is_busy || !context.config.archive.is_on() || !context.is_coordinator() {
        return;
    }
    own.has_peers = replication.membership.other_nodes().next().is_some();
    let lead = (!replication.leadership.has_left_lead()).then_some(replication.leadership.period());
    let (is_for_step, is_for_cut) = own.take_due(context, lead);
    own.note_leader(context, replication.leadership.leader(context));
    if is_for_cut && own.has_other_history() {
        replication
            .membership
            .send_to_all(&mut replication.links, &CutMessage::bare(Step::OtherHistory, 0).encode());
    }
    match lead {
        Some(period @ LeaderEpoch::SPREAD) => {
            if is_for_step {
                own.poll =
                    Some(Poll { period, is_for_step, is_for_cut: false, answers: Vec::new() });
                tell_all(core, &ArchiveNews::Poll);
            }
            if is_for_cut {
                cuts::begin(core);
            }
        }
        Some(period) if is_for_step || is_for_cut => {
            own.poll = Some(Poll { period, is_for_step, is_for_cut, answers: Vec::new() });
            tell_all(core, &ArchiveNews::Poll);
        }
        Some(_) => {}
        None => {
            if is_for_step {
                own.start_step(context, (None, false), Vec::new());
            }
            leave_cut_out(core, NOT_SERVING);
        }
    }
}

pub(crate) fn on_order(core: &mut Core, order: &ArchiveOrder, asker: Asker) -> Answer {
    let own = &mut core.checkpoints.archiving;
    match order {
        _ if !core.context.is_coordinator() => {}
        _ if !core.context.config.archive.is_on() => return Answer::Members(Err(RELOCATED.into())),
        ArchiveOrder::Rehearse => rehearse(core),
        ArchiveOrder::Base => own.wants_base = true,
        ArchiveOrder::Mark(name) => {
            own.marks.push_back((name.clone(), asker));
            own.due_ns = 0;
            return Answer::Later;
        }
    }
    Answer::Done
}

#[cold]
pub(super) fn on_news(core: &mut Core, news: ArchiveNews) {
    let Core { context, checkpoints, .. } = core;
    match news {
        ArchiveNews::Poll => tell(core, COORDINATOR, ArchiveNews::Polled(answer_poll(core))),
        ArchiveNews::Polled(answer) => {
            let whole = checkpoints.archiving.poll.take_if(|poll| {
                poll.answers.push(answer);
                poll.answers.len() == context.config.cores
            });
            whole.into_iter().for_each(|poll| end_poll(core, poll));
        }
        ArchiveNews::Archived(indexes) => {
            (checkpoints.archiving.archived, checkpoints.may_release) = (indexes, true);
        }
        ArchiveNews::CheckpointWanted(_) | ArchiveNews::AllCheckpointsWanted
            if context.lifecycle.is_draining() => {}
        ArchiveNews::AllCheckpointsWanted => {
            _ = checkpoints.ask_checkpoints(context, &core.store, None)
        }
        ArchiveNews::CheckpointWanted(shard) => checkpoints.ask_checkpoint_of(shard),
        ArchiveNews::PauseWrites(until_ns) => context.pause.extend(until_ns, false),
        ArchiveNews::MayStop => final_cut::on_may_stop(core),
    }
}

#[cold]
pub(super) fn on_step(core: &mut Core, step: Box<ArchiveStep>) {
    if let Need::Checkpoint(shard) = core.checkpoints.archiving.on_step(&core.context, step) {
        tell(core, core.context.home_of(shard), ArchiveNews::CheckpointWanted(shard));
    }
    super::role::follow_seal(core);
    // Keep the last cut in the log, so the next archiver can verify that it has the same history.
    let own = &core.checkpoints.archiving;
    if let Some(cut) =
        own.figures.catalogue.last_cut.as_ref().filter(|cut| cut.indexes != own.archived)
    {
        tell_all(core, &ArchiveNews::Archived(cut.indexes.clone()));
    }
    let is_on = core.context.config.archive.is_on();
    if is_on && core.checkpoints.archiving.is_rehearsal_due(&core.context) {
        rehearse(core);
    }
}

pub(super) fn on_rehearsed(core: &mut Core, result: Result<(), String>) {
    let outcome = if result.is_ok() { "passed" } else { "failed" };
    let action = format!("{outcome} a restore rehearsal");
    core.replication.events.note(&mut core.context, EventKind::Archive, &action);
    core.checkpoints.archiving.on_rehearsed(&core.context, result)
}

fn rehearse(core: &mut Core) {
    let (own, replication) = (NodeId(core.context.node.node), &core.replication);
    let all = 0..core.context.shard_count() as u16;
    let lacking =
        Vec::from_iter(all.filter(|it| !replication.voters_of(&core.context, *it).contains(&own)));
    let lacks = |shard| lacking.contains(&shard);
    if core.checkpoints.archiving.start_rehearsal(&mut core.context, lacks) {
        tell_all(core, &ArchiveNews::AllCheckpointsWanted);
    }
}

/// With all shards gathered, logs the cut as a transaction over them.
#[cold]
pub(crate) fn on_trip(core: &mut Core, gather: Gather) {
    core.checkpoints.archiving.due_ns = 0;
    let obstacle = match () {
        () if !core.may_run(&gather) || !core.replication.decides(&core.context) => {
            Some(NOT_SERVING)
        }
        () if gather.collected[0].system.awaits_version => Some(AWAITS_VERSION),
        () => None,
    };
    if let Some(why) = obstacle {
        gather.collected.into_iter().for_each(|shard| core.return_unused(shard));
        return leave_cut_out(core, why);
    }
    core.take_in_hand(gather.collected);
    let (own, all) = (&mut core.checkpoints.archiving, core.store.all_shards());
    let changes = core.store.shards.held().map(|shard| shard.stats.changes).sum();
    own.on_cut(&core.context, changes, core.context.now.unix_ms);
    let (mark, asker) = own.marks.pop_front().unzip();
    core.store.shards.log_cut(&mark.unwrap_or_default(), core.context.now.unix_ms);
    core.store.touch(0);
    if all.len() > 1 {
        core.store.transactions.linked = all.clone();
    }
    core.send_home(gather.id, &all);
    asker.into_iter().for_each(|asker| core.tell_asker(asker, Answer::Done));
}

fn answer_poll(Core { context, store, replication, .. }: &Core) -> Option<Polled> {
    let log = store.log.as_ref().filter(|_| replication.decides(context))?;
    // A leader that was replaced lacks entries that the archive may have.
    let own = replication.led_shards(context)?.into_iter();
    let view = CoreView {
        log: replication::log::LogIdentity { core: context.id, ..context.node },
        segment: log.current_segment().unwrap_or(0),
        durable: log.durable(),
        appended: log.appended(),
        points: own.clone().map(|shard| (shard, store.release.point(ShardId(shard)).0)).collect(),
    };
    let changes = own.map(|shard| Some(store.shards.get(shard.into())?.stats.changes)).sum();
    Some(Polled {
        view,
        changes,
        takes_entries: replication.membership.lack_of_log(store).is_none(),
    })
}

fn end_poll(core: &mut Core, Poll { period, is_for_step, is_for_cut, answers }: Poll) {
    let own = &mut core.checkpoints.archiving;
    let answers = answers.into_iter().collect::<Option<Vec<Polled>>>();
    let Some(mut answers) = answers.filter(|_| period == core.replication.leadership.period())
    else {
        own.pause(&core.context);
        if period != LeaderEpoch::SPREAD {
            leave_cut_out(core, NOT_SERVING);
        }
        return;
    };
    own.due_ns = 0;
    answers.sort_by_key(|answer| answer.view.log.core);
    if is_for_step {
        let views = answers.iter().map(|answer| answer.view.clone()).collect();
        let is_first = core.replication.replicas.executes(0);
        own.start_step(&mut core.context, (Some(period), is_first), views);
    }
    match () {
        () if !is_for_cut || !own.wants_cut(answers.iter().map(|it| it.changes).sum()) => {}
        () if !answers.iter().all(|answer| answer.takes_entries) => leave_cut_out(core, NO_ROOM),
        () if core.jobs.has_occupations() => leave_cut_out(core, OCCUPIED),
        () if !core.replication.decides(&core.context) => leave_cut_out(core, NOT_SERVING),
        () => {
            core.gatherings.last_id += 1;
            let id = *core.gatherings.cut.insert(core.gatherings.last_id);
            core.start_trip(Gather::new(COORDINATOR, id, core.store.all_shards().to_vec(), period));
        }
    }
}

pub(super) fn leave_cut_out(core: &mut Core, why: &'static str) {
    let own = &mut core.checkpoints.archiving;
    let obstacle = (why != NOT_SERVING && why != OCCUPIED).then_some(why);
    if obstacle.is_some() && obstacle != own.figures.obstacle {
        tracing::warn!("the archive falls behind: {why}");
    }
    (own.figures.obstacle, own.figures.obstacle_node) = (obstacle, None);
    refuse_marks(core, why);
}

fn refuse_marks(core: &mut Core, why: &str) {
    for (_, asker) in std::mem::take(&mut core.checkpoints.archiving.marks) {
        core.tell_asker(asker, Answer::Members(Err(why.into())));
    }
}

pub(super) fn tell_all(core: &mut Core, news: &ArchiveNews) {
    (0..core.context.config.cores as u16).for_each(|to| tell(core, to, news.clone()));
}

fn tell(core: &mut Core, to: u16, news: ArchiveNews) {
    match to == core.context.id {
        true => on_news(core, news),
        false => core.context.outbox.send(to, Message::Archive(Box::new(news))),
    }
}
