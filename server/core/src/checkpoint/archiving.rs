//! Schedules the archive's cuts (consistent points across all shards) and background steps, on the
//! coordinator core (ADR 47). Other cores only retain their logs. See `core/archive.rs`.

use std::collections::VecDeque;

use archive::archiver::{Need, OTHER_HISTORY};
use archive::catalogue::Catalogue;
use archive::limits::{FAILED_STEPS_MAX, INSPECTION_MS_MAX, LAG_MS_MAX, OBJECTION_CUTS};
use archive::node::{CoreView, Owner, Policy, Share, StepInput};
use archive::spread::WaitingCuts;
use base::config::archive::duration_text;
use base::directory::orders::{ArchiveStep, StorageOperation};
use base::limits::{ARCHIVE_IDLE_CUTS, ARCHIVE_WATCH_STEPS};
use base::machine::io::Output;
use replication::group::NodeId;
use replication::ids::{Index, ShardId};

use super::cutting::Cutting;
use super::departures::Departures;
use crate::context::Context;
use crate::mesh::archive::Polled;
use crate::mesh::cuts::Departure;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::question::Asker;
use crate::metrics::archive::ArchiveFigures;

const NO_WRITER: &str = "no leader writes this archive. Every node needs the same --archive";

const UNCONFIRMED: &str = "only a leader can confirm that the archive is this cluster's. Repeat \
                           this once there is one";
const NOT_SHARED: &str = "the archive is empty at this node. Every node needs the same --archive, \
                          and a directory must be on a volume that they share";

#[derive(Default)]
pub struct Archiving {
    /// By shard: entries up to here need not stay in the log.
    pub archived: Vec<u64>,
    /// When archiving next needs a turn.
    pub due_ns: u64,
    pub figures: ArchiveFigures,
    pub poll: Option<Poll>,
    pub marks: VecDeque<(String, Asker)>,
    pub wants_base: bool,
    /// With per-shard leaders: the cut in progress, and those since the last step.
    pub cutting: Cutting,
    pub cuts: WaitingCuts,
    pub departures: Departures,
    /// The cluster has other nodes.
    pub has_peers: bool,

    /// The archive that all state here refers to.
    location: String,
    /// The leader, and the time by which it would have objected to the archive.
    leader: Option<(NodeId, u64)>,
    /// A leader's report that the archive has another history is valid until this time.
    foreign_until_ns: u64,
    /// The step in progress uses a previous archive location.
    is_step_obsolete: bool,
    /// Consecutive steps without access, and those that have found no archive.
    failed_steps: u64,
    empty_steps: u64,
    /// The archiver's state between steps, and the leader epoch of the last step.
    idle: Option<Box<ArchiveStep>>,
    lead: Option<LeaderEpoch>,
    is_stepping: bool,
    next_step_ns: u64,
    /// With per-shard leaders, the steps of a base backup write no extra log objects.
    next_object_ns: u64,
    need: Need,
    rehearsed_ns: u64,
    next_inspection_ns: u64,

    next_cut_ns: u64,
    /// The change count of all shards at the last cut, and the cuts skipped since.
    changes: Option<u64>,
    idle_cuts: u64,
    /// The time of the last cut that this node made.
    cut_time_ms: Option<i64>,
    /// The last cut is stored in the archive, and a later poll has found no change.
    is_complete: bool,
}

/// A request to all cores, before a step or a cut.
pub struct Poll {
    pub period: LeaderEpoch,
    pub is_for_step: bool,
    pub is_for_cut: bool,
    pub answers: Vec<Option<Polled>>,
}

impl Archiving {
    pub fn archived(&self, shard: ShardId) -> Index {
        Index(self.archived.get(usize::from(shard.0)).copied().unwrap_or(0))
    }

    /// Whether this turn has work for the archive.
    #[inline]
    pub fn is_due(&self, context: &Context) -> bool {
        let wanted = &context.config.archive.location;
        context.now.mono_ns >= self.due_ns
            || wanted.len() + self.location.len() > 0 && *wanted != self.location
    }

    /// Whether this node lacks access to the archive or its key, or finds another one or none
    /// there. Only the coordinator knows.
    pub fn is_unusable(&self) -> bool {
        self.failed_steps >= FAILED_STEPS_MAX || self.empty_steps > ARCHIVE_WATCH_STEPS
    }

    /// Starts over if the setting `archive` has changed. Returns whether it has.
    pub fn follow_location(&mut self, context: &Context) -> bool {
        let location = &context.config.archive.location;
        if *location == self.location {
            return false;
        }
        if context.is_coordinator() && !self.location.is_empty() {
            tracing::warn!(from = self.location, to = location, "archive location changed");
        }
        let Archiving { poll, marks, cutting, departures, is_stepping, figures, .. } =
            std::mem::take(self);
        let ArchiveFigures { rehearses, errors, .. } = figures;
        *self = Archiving {
            location: location.clone(),
            figures: ArchiveFigures { rehearses, errors, ..ArchiveFigures::default() },
            cutting: Cutting { made_ns: context.now.mono_ns, kept_ms: None, ..cutting },
            is_step_obsolete: is_stepping,
            rehearsed_ns: context.now.mono_ns,
            is_stepping,
            poll,
            marks,
            departures,
            ..Archiving::default()
        };
        true
    }

    /// Whether this node's log contradicts the archive. Only a leader compares them.
    pub fn has_other_history(&self) -> bool {
        self.figures.error.as_deref() == Some(OTHER_HISTORY)
    }

    /// A leader reports that its log contradicts the archive.
    pub fn on_other_history(&mut self, context: &Context) {
        if context.now.mono_ns >= self.foreign_until_ns {
            tracing::error!("the leader reports that {OTHER_HISTORY}");
        }
        self.foreign_until_ns = objection_end_ns(context);
    }

    pub fn note_leader(&mut self, context: &Context, leader: Option<NodeId>) {
        if self.leader.map(|(node, _)| node) != leader {
            self.leader = leader.map(|node| (node, objection_end_ns(context)));
        }
    }

    /// An error if the archive has another history, or if no leader could tell.
    pub fn owner(&self, context: &Context, has_leader: bool) -> archive::Result<Owner> {
        if self.has_other_history() || context.now.mono_ns < self.foreign_until_ns {
            return Err(OTHER_HISTORY.into());
        }
        if self.has_peers && !has_leader {
            return Err(UNCONFIRMED.into());
        }
        let (cluster, shard_count) = (context.node.cluster, context.shard_count());
        Ok(Owner { cluster, shard_count, copy_id: self.policy(context).copy_id })
    }

    /// Nodes that joined a copy of a data directory lack its copy id, so a cluster ignores that id.
    fn policy(&self, context: &Context) -> Policy {
        let policy = context.config.archive.policy.clone();
        if self.has_peers { Policy { copy_id: String::new(), ..policy } } else { policy }
    }

    pub fn on_stopping(&mut self, context: &Context, node: NodeId, stage: Departure) {
        if self.departures.nodes.insert(node, (stage, context.now.mono_ns)).is_none() {
            (self.departures.next_tick_ns, self.due_ns) = (Some(0), 0);
        }
    }

    /// The next cut is made even if nothing has changed.
    pub fn force_cut(&mut self) {
        (self.changes, self.is_complete) = (None, false);
    }

    /// Makes a cut and a step due now. Returns whether the archive has every write.
    pub fn hurry(&mut self) -> bool {
        if self.lead.is_some() && !self.is_complete {
            (self.next_cut_ns, self.next_step_ns, self.next_object_ns) = (0, 0, 0);
            self.idle_cuts = 0;
        }
        self.is_complete
    }

    /// Whether a step and a cut are due. `lead` is `None` at a follower.
    pub fn take_due(&mut self, context: &Context, lead: Option<LeaderEpoch>) -> (bool, bool) {
        let (now_ns, cut_ms) = (context.now.mono_ns, context.config.archive.cut_ms);
        self.figures.is_leader = lead.is_some();
        let steps = if lead.is_some() { 3 } else { 3 + ARCHIVE_WATCH_STEPS };
        let usual_ms = cut_ms * ARCHIVE_IDLE_CUTS + steps * context.config.archive.every_ms;
        self.figures.lag_ms_max = usual_ms.max(LAG_MS_MAX);
        let is_new = lead != self.lead;
        let step = !self.is_stepping && (now_ns >= self.next_step_ns || is_new);
        let cut = now_ns >= self.next_cut_ns;
        if cut {
            // Shortly before the next whole second, so that it is the cut for that second.
            let past_ms = (context.now.unix_ms as u64).wrapping_add(cut_ms / 10) % cut_ms;
            self.next_cut_ns = now_ns + (cut_ms - past_ms + cut_ms / 20) * 1_000_000;
        }
        self.due_ns = self.next_cut_ns;
        if !step && !self.is_stepping {
            self.due_ns = self.due_ns.min(self.next_step_ns);
        }
        (step, cut || !self.marks.is_empty())
    }

    /// Retries shortly, because a core is not serving.
    pub fn pause(&mut self, context: &Context) {
        self.due_ns = self.departures.wake_ns().min(context.now.mono_ns + short_pause_ns(context));
    }

    /// Whether to take a cut. Unchanged data gets one a minute.
    pub fn wants_cut(&mut self, changes: Option<u64>) -> bool {
        self.idle_cuts += 1;
        let has_changed = changes.is_none() || changes != self.changes;
        let stored = &self.figures.catalogue;
        let stored_ms = stored.last_cut.as_ref().map(|cut| cut.point.time_ms);
        self.is_complete = !has_changed && stored.is_whole() && stored_ms == self.cut_time_ms;
        has_changed || self.idle_cuts >= ARCHIVE_IDLE_CUTS || self.awaits_cut()
    }

    pub fn on_cut(&mut self, context: &Context, changes: u64, time_ms: i64) {
        self.cut_time_ms = Some(time_ms);
        (self.changes, self.idle_cuts, self.figures.obstacle) = (Some(changes), 0, None);
        if self.awaits_cut() {
            self.next_step_ns =
                self.next_step_ns.min(context.now.mono_ns + short_pause_ns(context));
        }
    }

    fn awaits_cut(&self) -> bool {
        self.need == Need::Cut || !self.marks.is_empty()
    }

    /// `is_first`: this node leads the first shard.
    pub fn start_step(
        &mut self,
        context: &mut Context,
        (lead, is_first): (Option<LeaderEpoch>, bool),
        cores: Vec<CoreView>,
    ) {
        // The setting may have changed during the poll.
        if self.location.is_empty() || self.location != context.config.archive.location {
            return;
        }
        let last = self.idle.take().filter(|last| last.settings.s3 == context.config.archive.s3);
        let (mut archiver, store) = last.map(|it| (it.archiver, it.store)).unwrap_or_default();
        if std::mem::replace(&mut self.lead, lead) != lead {
            archiver.reset();
            self.force_cut();
        }
        archiver.wants_base |= std::mem::take(&mut self.wants_base);
        let (settings, directory) = (context.config.archive.clone(), context.config.dir.clone());
        archiver.cuts.take_from(&mut self.cuts);
        let is_due = context.now.mono_ns >= self.next_object_ns;
        if is_due {
            self.next_object_ns = context.now.mono_ns + settings.every_ms * 1_000_000;
        }
        if context.now.mono_ns >= self.next_inspection_ns {
            archiver.inspection.is_due = true;
            let pause_ms = (settings.every_ms * ARCHIVE_WATCH_STEPS).min(INSPECTION_MS_MAX);
            self.next_inspection_ns = context.now.mono_ns + pause_ms * 1_000_000;
        }
        let share = (lead == Some(LeaderEpoch::SPREAD)).then_some(Share { is_first, is_due });
        let situation = StepInput {
            share,
            cluster: context.node.cluster,
            shard_count: context.shard_count(),
            is_grouped: context.config.cluster.is_some(),
            cores,
            keyring: context.config.encryption.keyring.clone(),
            policy: self.policy(context),
            is_confirmed: self.has_peers
                && self.leader.is_some_and(|(_, from_ns)| {
                    context.now.mono_ns >= from_ns.max(self.foreign_until_ns)
                }),
            unix_ms: context.now.unix_ms,
            nonce: context.rng.next_u64(),
        };
        let steps = if lead.is_some() { 1 } else { ARCHIVE_WATCH_STEPS };
        self.next_step_ns = context
            .now
            .mono_ns
            .saturating_add((settings.every_ms * 1_000_000).saturating_mul(steps));
        if share.is_some() {
            self.next_step_ns = self.next_object_ns;
        }
        self.is_stepping = true;
        let step = ArchiveStep {
            archiver,
            store,
            settings,
            encryption: context.config.encryption.clone(),
            directory,
            situation,
            result: Ok(Default::default()),
            has_access: false,
        };
        context.outputs.push(Output::Log(StorageOperation::Archive(Box::new(step))));
    }

    /// Handles a finished step. Returns what the base backup in progress needs next.
    pub fn on_step(&mut self, context: &Context, step: Box<ArchiveStep>) -> Need {
        (self.is_stepping, self.due_ns) = (false, 0);
        if std::mem::take(&mut self.is_step_obsolete) {
            return Need::Nothing;
        }
        let stored = step.archiver.stored.as_ref();
        self.failed_steps = if step.has_access { 0 } else { self.failed_steps + 1 };
        self.empty_steps = if stored.is_none() { self.empty_steps + 1 } else { 0 };
        let is_healthy = step.result.is_ok() && stored.is_some_and(Catalogue::is_whole);
        let (need, has_more) = step.result.clone().unwrap_or_default();
        let pause_ns = match need {
            _ if has_more => 0,
            Need::Checkpoint(_) if need != self.need => short_pause_ns(context),
            Need::Checkpoint(_) => 10 * short_pause_ns(context),
            _ if !is_healthy => step.settings.every_ms * 1_000_000,
            Need::Nothing | Need::Step | Need::Cut => u64::MAX,
        };
        self.next_step_ns = self.next_step_ns.min(context.now.mono_ns.saturating_add(pause_ns));
        self.need = need;
        self.report(&step);
        self.idle = Some(step);
        need
    }

    pub fn is_rehearsal_due(&self, context: &Context) -> bool {
        let since_ns = self.rehearsed_ns.max(context.config.started.mono_ns);
        let passed_ms = context.now.mono_ns.saturating_sub(since_ns) / 1_000_000;
        context.config.archive.rehearse_every_ms.is_some_and(|every_ms| passed_ms >= every_ms)
    }

    /// Starts a restore rehearsal. False if one is in progress, or if it fails immediately.
    pub fn start_rehearsal(&mut self, context: &mut Context, lacks: impl Fn(u16) -> bool) -> bool {
        if let Some(error) = self.figures.error.clone().filter(|_| !self.figures.rehearses) {
            self.on_rehearsed(context, Err(error));
            return false;
        }
        // The archive must reach the new checkpoints, but idle data gets only one cut a minute.
        self.force_cut();
        let starts = !std::mem::replace(&mut self.figures.rehearses, true);
        let least = |shard| if lacks(shard) { u64::MAX } else { self.archived(ShardId(shard)).0 };
        let least = (0..context.shard_count() as u16).map(least).collect();
        let order = StorageOperation::Rehearse(least, context.config.archive.clone().into());
        context.outputs.extend(starts.then_some(Output::Log(order)));
        starts
    }

    pub fn on_rehearsed(&mut self, context: &Context, result: Result<(), String>) {
        match &result {
            Ok(()) => tracing::info!("restore rehearsal succeeded: the archive matches this node"),
            Err(error) => tracing::error!("restore rehearsal failed: {error}"),
        }
        (self.figures.rehearses, self.rehearsed_ns) = (false, context.now.mono_ns);
        self.figures.rehearsed = Some((context.now.unix_ms / 1000, result));
    }

    /// Whether this follower has seen the same outdated cut twice, so no leader is archiving.
    fn lacks_writer(
        &self,
        ArchiveStep { archiver, settings, situation, .. }: &ArchiveStep,
    ) -> bool {
        let age_ms_max = 2 * (settings.cut_ms * ARCHIVE_IDLE_CUTS + settings.every_ms);
        let last = &self.figures.catalogue.last_cut;
        self.lead.is_none()
            && archiver.stored.as_ref().is_some_and(|new| new.last_cut == *last)
            && last.iter().any(|cut| situation.unix_ms - cut.point.time_ms > age_ms_max as i64)
    }

    fn report(&mut self, step: &ArchiveStep) {
        let error = step.result.clone().err().or(self.lacks_writer(step).then(|| NO_WRITER.into()));
        let error = error.or((self.empty_steps > ARCHIVE_WATCH_STEPS).then(|| NOT_SHARED.into()));
        let figures = &mut self.figures;
        match &error {
            _ if error == figures.error => {}
            Some(error) => tracing::error!("archiving failed; retrying: {error}"),
            None => tracing::info!("archiving resumed"),
        }
        let new = step.archiver.stored.clone().unwrap_or_default();
        if figures.catalogue.shards.is_empty() && new.object == 0 && !new.shards.is_empty() {
            tracing::warn!("starting a new archive at {}", step.settings.location);
        }
        if let Some(base) = new.damaged.iter().find(|it| !figures.catalogue.damaged.contains(it)) {
            let (cause, is_replaced) = (&step.archiver.inspection.last_fault, !new.is_whole());
            tracing::error!(
                base,
                cause,
                is_replaced,
                "base backup objects are missing from the archive"
            );
        } else if figures.catalogue.is_whole() && !new.is_whole() {
            tracing::error!(
                "the archive has a gap: the log was truncated before upload; taking \
                             a new base backup"
            );
        }
        if let Some(base) = new.bases.last().filter(|it| figures.catalogue.bases.last() != Some(it))
        {
            tracing::info!(
                name = base.name,
                bytes = base.bytes,
                "latest base backup in the archive"
            );
        }
        log_expiry(&figures.catalogue, &new);
        figures.errors += u64::from(error.is_some());
        (figures.catalogue, figures.written, figures.error) = (new, step.archiver.written, error);
        figures.is_sealed |= step.archiver.is_sealed;
        figures.makes_base = self.need != Need::Nothing;
    }
}

fn log_expiry(old: &Catalogue, new: &Catalogue) {
    let window = duration_text(new.window_ms);
    if (1..old.window_ms).contains(&new.window_ms) {
        let from = duration_text(old.window_ms);
        tracing::warn!(from, to = window, "archive retention window shortened");
    }
    let Some(oldest) = new.bases.first().map(|base| base.from) else { return };
    let bases = old.bases.iter().filter(|base| base.from.number < oldest.number).count();
    if bases > 0 {
        let marks = old.marks.iter().filter(|(_, point)| point.number < oldest.number).count();
        let before = jiff::Timestamp::from_millisecond(oldest.time_ms).unwrap_or_default();
        tracing::info!(%before, window, bases, marks, "history has expired from the archive");
    }
}

fn objection_end_ns(context: &Context) -> u64 {
    context.now.mono_ns + OBJECTION_CUTS * context.config.archive.cut_ms * 1_000_000
}

/// The time for a cut's commit, or for a small checkpoint.
fn short_pause_ns(context: &Context) -> u64 {
    context.config.archive.cut_ms * 100_000
}
