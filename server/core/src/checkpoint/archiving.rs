//! Schedules the archive (the continuous backup) on the coordinator, core 0 (ADR 47). Other cores
//! only retain their logs. See `backup/archive.rs`.
//!
//! A cut is a consistent point across all shards, and a mark is a named cut. A step is one
//! background run of the archiver. A rehearsal is a test restore.

pub(crate) mod copies;

use std::collections::{BTreeMap, VecDeque};

use archive::archiver::{Archiver, Need, OTHER_HISTORY, Written};
use archive::catalogue::Catalogue;
use archive::limits::{
    CUTS_AFTER_MARK, FAILED_STEPS_MAX, INSPECTION_MS_MAX, LAG_MS_MAX, OBJECTION_CUTS,
    tiered_object_bytes,
};
use archive::node::{CoreView, Owner, Policy, Share, StepInput};
use archive::split::{FIRST_INDEX, is_split, parent_for};
use archive::spread::WaitingCuts;
use archive::{Error, ErrorKind};
use base::config::archive::{S3Settings, duration_text};
use base::directory::orders::{ArchiveStep, StorageOperation};
use base::limits::{ARCHIVE_IDLE_CUTS, ARCHIVE_WATCH_STEPS};
use base::machine::io::Output;
use faults::Fault;
use replication::group::NodeId;
use replication::ids::{Index, ShardId};

use self::copies::CopyRecord;
use super::cutting::{CutState, CutWatch, UnloggedCuts};
use super::shutdowns::ShutdownTracker;
use crate::context::Context;
use crate::mesh::archive::Polled;
use crate::mesh::cuts::ShutdownStage;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::routing::fan_out::Requester;
use crate::metrics::archive::ArchiveStats;

const NO_WRITER_ERROR: &str = "no leader writes this archive. Every node needs the same --archive";

const UNCONFIRMED_ERROR: &str = "only a leader can confirm that the archive is this cluster's. \
                           Repeat this once there is one";
const NOT_SHARED_ERROR: &str = "the archive is empty at this node. Every node needs the same \
                          --archive, and a directory must be on a volume that they share";

#[derive(Default)]
pub struct Archiving {
    /// By shard: entries up to here need not stay in the log.
    pub archived: Vec<u64>,
    /// When archiving next needs a turn.
    pub due_ns: u64,
    /// The archive's status and statistics.
    pub figures: ArchiveStats,
    pub poll: Option<Poll>,
    /// Pending ARCHIVE MARK requests.
    pub marks: VecDeque<(String, Requester)>,
    /// A base backup was requested.
    pub wants_base: bool,
    /// With per-shard leaders: the cut in progress, and those since the last step.
    pub cutting: CutState,
    pub cuts: WaitingCuts,
    pub(crate) unlogged: UnloggedCuts,
    pub shutdowns: ShutdownTracker,
    /// The cluster has other nodes.
    pub has_peers: bool,
    /// The incarnation of the records that the logs append now.
    pub(crate) incarnation: u64,
    pub(crate) other_nodes: Vec<u64>,
    /// The positions of the cores' logs, for answering a backfill request.
    logs: BTreeMap<u16, CoreView>,

    /// The archive that all state here refers to.
    location: String,
    /// The leader, and the time by which it would have reported a diverged archive.
    leader: Option<(NodeId, u64)>,
    /// A leader's report that the archive has another history is valid until this time.
    diverged_until_ns: u64,
    /// The step in progress uses a previous archive location.
    is_step_obsolete: bool,
    /// Consecutive steps that could not access the store, and those that found no archive in it.
    failed_steps: u64,
    empty_steps: u64,
    /// The archiver's state between steps, and the leader epoch of the last step.
    last_step: Option<Box<ArchiveStep>>,
    leader_epoch: Option<LeaderEpoch>,
    is_step_running: bool,
    next_step_ns: u64,
    /// With per-shard leaders, the steps of a base backup write no extra log objects.
    next_object_ns: u64,
    backup_need: Need,
    last_rehearsal_ns: u64,
    next_inspection_ns: u64,

    next_cut_ns: u64,
    watch: CutWatch,
    /// The change count of all shards at the last cut, and the cuts skipped since.
    changes_at_last_cut: Option<u64>,
    skipped_cuts: u64,
    /// The cuts that are still to follow the last mark, even if nothing changes.
    cuts_due_after_mark: u64,
    uploads_next_cut: bool,
    /// The time of the last cut that this node made.
    cut_time_ms: Option<i64>,
    /// The last cut is stored in the archive, and a later poll has found no change.
    is_up_to_date: bool,
}

/// A request to all cores, before a step or a cut.
pub struct Poll {
    pub epoch: LeaderEpoch,
    pub is_for_step: bool,
    pub is_for_cut: bool,
    pub answers: Vec<Option<Polled>>,
}

impl Archiving {
    pub fn archived(&self, shard: ShardId) -> Index {
        Index(self.archived.get(usize::from(shard.0)).copied().unwrap_or(0))
    }

    /// After a split with a restart: the index of its checkpoints, until the archive has them.
    pub(super) fn needed_checkpoint(&self, context: &Context) -> Option<Index> {
        let settings = &context.config.archive;
        let is_needed = self.archived.is_empty() && is_split(&settings.policy.parent);
        (is_needed && settings.is_on()).then_some(Index(FIRST_INDEX))
    }

    /// Only a single leader continues the archive across a split with a restart.
    pub(crate) fn check_split_is_archived(&self) -> Result<(), &'static str> {
        let catalogue = &self.figures.catalogue;
        match catalogue.is_after_split() && !catalogue.is_whole() && self.is_working() {
            true => Err("the base backup after the split is not stored yet"),
            false => Ok(()),
        }
    }

    /// Whether this turn has work for the archive.
    #[inline]
    pub fn is_due(&self, context: &Context) -> bool {
        let configured = &context.config.archive.location;
        context.now.mono_ns >= self.due_ns
            || configured.len() + self.location.len() > 0 && *configured != self.location
    }

    /// Whether this node lacks access to the archive or its key, or finds another one or none
    /// there. Only the coordinator knows.
    pub(crate) fn is_unusable(&self) -> bool {
        self.failed_steps >= FAILED_STEPS_MAX || self.empty_steps > ARCHIVE_WATCH_STEPS
    }

    /// Starts over if the setting `archive` has changed. Returns whether it has.
    pub(crate) fn reset_if_relocated(&mut self, context: &Context) -> bool {
        let location = &context.config.archive.location;
        if *location == self.location {
            return false;
        }
        if context.is_coordinator() && !self.location.is_empty() {
            tracing::warn!(
                from = self.location,
                to = location,
                "archive location changed; earlier restore points stay at the old one"
            );
        }
        let Archiving {
            poll,
            marks,
            cutting,
            unlogged,
            shutdowns,
            is_step_running,
            figures: stats,
            ..
        } = std::mem::take(self);
        let ArchiveStats { rehearses, errors, .. } = stats;
        let is_sealed = context.config.archive.standby.sealed_archive.as_ref() == Some(location)
            && !Fault::SealUnchecked.is_injected();
        *self = Archiving {
            location: location.clone(),
            figures: ArchiveStats { rehearses, errors, is_sealed, ..ArchiveStats::default() },
            cutting: CutState { made_ns: context.now.mono_ns, kept_ms: None, ..cutting },
            is_step_obsolete: is_step_running,
            last_rehearsal_ns: context.now.mono_ns,
            is_step_running,
            poll,
            marks,
            unlogged,
            shutdowns,
            ..Archiving::default()
        };
        true
    }

    /// Whether this node's log contradicts the archive. Only a leader compares them.
    pub(crate) fn has_diverged(&self) -> bool {
        self.figures.has_diverged
    }

    /// A leader reports that its log contradicts the archive.
    pub(crate) fn on_divergence_report(&mut self, context: &Context) {
        if context.now.mono_ns >= self.diverged_until_ns {
            tracing::error!("the leader reports that {OTHER_HISTORY}");
        }
        self.diverged_until_ns = divergence_deadline_ns(context);
    }

    pub(crate) fn set_leader(&mut self, context: &Context, leader: Option<NodeId>) {
        if self.leader.map(|(node, _)| node) != leader {
            self.leader = leader.map(|node| (node, divergence_deadline_ns(context)));
            self.step_when_confirmed(context.now.mono_ns);
        }
    }

    pub(crate) fn on_log_view(&mut self, context: &Context, mut view: CoreView) {
        // The other core may have switched to the shards of a split first.
        view.points.retain(|(shard, _)| usize::from(*shard) < context.shard_count());
        self.logs.insert(view.log.core, view);
        if self.logs.len() == context.config.cores {
            // The pause lets the records that the views count reach the disk.
            let due_ns = context.now.mono_ns + short_pause_ns(context);
            self.next_step_ns = self.next_step_ns.min(due_ns);
            self.due_ns = 0;
        }
    }

    /// This cluster's identity as the archive's owner. Fails if the archive contradicts the
    /// cluster's log, or if there is no leader to check that.
    pub fn owner(&self, context: &Context, has_leader: bool) -> archive::Result<Owner> {
        if self.has_diverged() || context.now.mono_ns < self.diverged_until_ns {
            return Err(OTHER_HISTORY.into());
        }
        if self.has_peers && !has_leader {
            return Err(UNCONFIRMED_ERROR.into());
        }
        let (cluster, shard_count) = (context.node.cluster, context.shard_count());
        Ok(Owner { cluster, shard_count, copy_id: self.policy(context).copy_id })
    }

    /// Nodes that joined a copy of a data directory lack its file, so a cluster uses its record.
    fn policy(&self, context: &Context) -> Policy {
        let settings = &context.config.archive;
        let parent = parent_for(&settings.policy.parent, &settings.location).into();
        let policy = Policy { parent, ..settings.policy.clone() };
        match CopyRecord::of(context).map(|it| it.copy_id) {
            recorded if self.has_peers => {
                Policy { copy_id: recorded.unwrap_or_default(), ..policy }
            }
            Some(copy_id) if policy.copy_id.is_empty() => Policy { copy_id, ..policy },
            _ => policy,
        }
    }

    pub(crate) fn on_node_stopping(
        &mut self,
        context: &Context,
        node: NodeId,
        stage: ShutdownStage,
    ) {
        if self.shutdowns.stopping_nodes.insert(node, (stage, context.now.mono_ns)).is_none() {
            self.shutdowns.next_tick_ns = Some(0);
            self.due_ns = 0;
        }
    }

    /// Drops the poll of the old shards, and archives their last entries at once.
    pub(super) fn on_split(&mut self) {
        self.poll = None;
        self.due_ns = 0;
        self.next_step_ns = 0;
        self.next_object_ns = 0;
        self.logs.clear();
        self.force_cut();
    }

    /// The next cut is made even if nothing has changed.
    pub(crate) fn force_cut(&mut self) {
        self.changes_at_last_cut = None;
        self.is_up_to_date = false;
    }

    /// Uploads the next cuts at once, whatever `archive-every` is.
    pub(crate) fn hurry(&mut self) {
        self.force_cut();
        self.cuts_due_after_mark = CUTS_AFTER_MARK;
    }

    /// Uploads the cuts so far, and the next one. Forces none, since a follower that has just
    /// caught up would fall behind by its entries.
    pub(crate) fn upload_soon(&mut self) {
        if !Fault::VotesUnarchived.is_injected() {
            self.next_step_ns = 0;
            self.due_ns = 0;
            self.uploads_next_cut = true;
        }
    }

    /// Whether a wait for the next upload can end.
    pub(crate) fn is_working(&self) -> bool {
        self.figures.error.is_none() && self.figures.obstacle.is_none()
    }

    /// Makes a cut and a step due now. Returns whether the archive has every write.
    pub(crate) fn expedite(&mut self) -> bool {
        if self.leader_epoch.is_some() && !self.is_up_to_date {
            self.next_cut_ns = 0;
            self.next_step_ns = 0;
            self.next_object_ns = 0;
            self.skipped_cuts = 0;
        }
        self.is_up_to_date
    }

    /// Whether a step and a cut are due. `leader_epoch` is `None` at a follower.
    pub(crate) fn take_due(
        &mut self,
        context: &Context,
        leader_epoch: Option<LeaderEpoch>,
    ) -> (bool, bool) {
        let (now_ns, cut_ms) = (context.now.mono_ns, context.config.archive.cut_ms);
        self.figures.is_leader = leader_epoch.is_some();
        let steps = if leader_epoch.is_some() { 3 } else { 3 + ARCHIVE_WATCH_STEPS };
        let expected_lag_ms = cut_ms * ARCHIVE_IDLE_CUTS + steps * context.config.archive.every_ms;
        self.figures.lag_ms_max = expected_lag_ms.max(LAG_MS_MAX);
        let is_new_epoch = leader_epoch != self.leader_epoch;
        let is_step_due = !self.is_step_running && (now_ns >= self.next_step_ns || is_new_epoch);
        let is_cut_due = now_ns >= self.next_cut_ns;
        if is_cut_due {
            // Shortly before the next whole second, so that it is the cut for that second.
            let past_ms = (context.now.unix_ms as u64).wrapping_add(cut_ms / 10) % cut_ms;
            self.next_cut_ns = now_ns + (cut_ms - past_ms + cut_ms / 20) * 1_000_000;
        }
        self.due_ns = self.next_cut_ns;
        if !is_step_due && !self.is_step_running {
            self.due_ns = self.due_ns.min(self.next_step_ns);
        }
        (is_step_due, is_cut_due || !self.marks.is_empty())
    }

    /// Retries shortly, because a core is not serving.
    pub fn pause(&mut self, context: &Context) {
        self.due_ns = self.shutdowns.wake_ns().min(context.now.mono_ns + short_pause_ns(context));
    }

    /// Whether to take a cut. Unchanged data gets one a minute.
    ///
    /// A standalone server can split its shards at its next start only if the archive has all its
    /// entries. So at a shutdown no idle cut follows the final one, and a final cut is repeated if
    /// it was stored before every shard's part of it was decided.
    pub(crate) fn wants_cut(&mut self, changes: Option<u64>) -> bool {
        self.skipped_cuts += 1;
        let has_changed = changes.is_none() || changes != self.changes_at_last_cut;
        let stored = &self.figures.catalogue;
        let stored_ms = stored.last_cut.as_ref().map(|cut| cut.point.time_ms);
        let is_stored = stored.is_whole() && stored_ms == self.cut_time_ms;
        let is_final = self.shutdowns.final_cut.is_some() && !self.has_peers;
        let is_incomplete = has_changed || is_final && is_stored && stored.lacks_part_of_cut();
        self.is_up_to_date = !is_incomplete && is_stored && self.cuts_due_after_mark == 0;
        if is_final && self.is_up_to_date && self.marks.is_empty() {
            return false;
        }
        is_incomplete || self.skipped_cuts >= ARCHIVE_IDLE_CUTS || self.awaits_cut()
    }

    pub(crate) fn on_cut(&mut self, context: &Context, changes: u64, time_ms: i64) {
        self.cut_time_ms = Some(time_ms);
        self.changes_at_last_cut = Some(changes);
        self.skipped_cuts = 0;
        self.figures.obstacle = None;
        if std::mem::take(&mut self.uploads_next_cut) || self.awaits_cut() {
            self.next_step_ns =
                self.next_step_ns.min(context.now.mono_ns + short_pause_ns(context));
        }
        self.cuts_due_after_mark = match self.marks.is_empty() {
            true => self.cuts_due_after_mark.saturating_sub(1),
            false => CUTS_AFTER_MARK,
        };
    }

    fn awaits_cut(&self) -> bool {
        self.backup_need == Need::Cut || !self.marks.is_empty() || self.cuts_due_after_mark > 0
    }

    fn is_confirmed(&self, now_ns: u64) -> bool {
        self.has_peers
            && self.leader.is_some_and(|(_, from_ns)| now_ns >= from_ns.max(self.diverged_until_ns))
    }

    /// A new leader may wait for a backfill, which this node answers only once it is confirmed.
    fn step_when_confirmed(&mut self, now_ns: u64) {
        if let Some((_, from_ns)) =
            self.leader.filter(|it| it.1 > now_ns && !self.figures.is_leader)
        {
            self.next_step_ns = self.next_step_ns.min(from_ns);
        }
    }

    fn describe_node(&mut self, context: &Context, archiver: &mut Archiver) {
        if !Fault::EarlierLogsUnread.is_injected() {
            archiver.incarnation = self.incarnation;
        }
        // A raised concurrency asks for large objects.
        let config = &context.config;
        let is_raised =
            config.archive.s3.upload_concurrency > S3Settings::default().upload_concurrency;
        archiver.object_bytes_max =
            config.tiered_memory_bytes().filter(|_| !is_raised).map(tiered_object_bytes);
        let peers = &mut archiver.peers;
        peers.local_node = context.node.node;
        if !Fault::VotesUnarchived.is_injected() {
            peers.other_nodes.clone_from(&self.other_nodes);
        }
        peers.now_ms = context.now.mono_ns / 1_000_000;
        peers.period_ms = context.config.archive.every_ms;
        peers.logs.clear();
        if self.logs.len() == context.config.cores {
            peers.logs.extend(std::mem::take(&mut self.logs).into_values());
        }
    }

    /// Starts one background run of the archiver.
    pub(crate) fn start_step(
        &mut self,
        context: &mut Context,
        (leader_epoch, leads_first_shard): (Option<LeaderEpoch>, bool),
        cores: Vec<CoreView>,
    ) {
        // The setting may have changed during the poll.
        if self.location.is_empty() || self.location != context.config.archive.location {
            return;
        }
        let last =
            self.last_step.take().filter(|last| last.settings.s3 == context.config.archive.s3);
        let has_split =
            last.as_ref().is_some_and(|it| it.situation.shard_count != context.shard_count());
        let (mut archiver, store) = last.map(|it| (it.archiver, it.store)).unwrap_or_default();
        if std::mem::replace(&mut self.leader_epoch, leader_epoch) != leader_epoch {
            archiver.reset();
            self.force_cut();
        }
        self.describe_node(context, &mut archiver);
        archiver.wants_base |= std::mem::take(&mut self.wants_base);
        let (settings, directory) = (context.config.archive.clone(), context.config.dir.clone());
        archiver.cuts.take_from(&mut self.cuts);
        self.watch.inform(context, &cores, &self.cutting, &mut archiver);
        let is_due = context.now.mono_ns >= self.next_object_ns;
        if is_due {
            self.next_object_ns = context.now.mono_ns + settings.every_ms * 1_000_000;
        }
        if context.now.mono_ns >= self.next_inspection_ns {
            archiver.inspection.is_due = true;
            let pause_ms = (settings.every_ms * ARCHIVE_WATCH_STEPS).min(INSPECTION_MS_MAX);
            self.next_inspection_ns = context.now.mono_ns + pause_ms * 1_000_000;
        }
        let share = (leader_epoch == Some(LeaderEpoch::SPREAD))
            .then_some(Share { is_first: leads_first_shard, is_due });
        let input = StepInput {
            share,
            cluster: context.node.cluster,
            shard_count: context.shard_count(),
            is_grouped: context.config.cluster.is_some(),
            cores,
            keyring: context.config.encryption.keyring.clone(),
            values: context.settings.tiering.store.clone(),
            policy: self.policy(context),
            is_confirmed: self.is_confirmed(context.now.mono_ns),
            unix_ms: context.now.unix_ms,
            nonce: context.rng.next_u64(),
            split: context.splits.for_archiver(context.active_cores()),
        };
        let steps = if leader_epoch.is_some() { 1 } else { ARCHIVE_WATCH_STEPS };
        let pause_ns = (settings.every_ms * 1_000_000).saturating_mul(steps);
        let after_pause_ns = context.now.mono_ns.saturating_add(pause_ns);
        self.next_step_ns = if share.is_some() { self.next_object_ns } else { after_pause_ns };
        self.step_when_confirmed(context.now.mono_ns);
        if has_split {
            archiver.on_split(&input);
        }
        self.is_step_running = true;
        let step = ArchiveStep {
            archiver,
            store,
            settings,
            encryption: context.config.encryption.clone(),
            directory,
            situation: input,
            result: Ok(Default::default()),
            has_access: false,
        };
        context.outputs.push(Output::Log(StorageOperation::Archive(Box::new(step))));
    }

    pub(crate) fn is_rehearsal_due(&self, context: &Context) -> bool {
        let since_ns = self.last_rehearsal_ns.max(context.started.mono_ns);
        let elapsed_ms = context.now.mono_ns.saturating_sub(since_ns) / 1_000_000;
        context.config.archive.rehearse_every_ms.is_some_and(|every_ms| elapsed_ms >= every_ms)
    }

    /// Starts a restore rehearsal. False if one is in progress, or if it fails immediately.
    pub(crate) fn start_rehearsal(
        &mut self,
        context: &mut Context,
        is_missing: impl Fn(u16) -> bool,
    ) -> bool {
        if let Some(error) = self.figures.error.clone().filter(|_| !self.figures.rehearses) {
            self.on_rehearsed(context, Err(error));
            return false;
        }
        // The archive must reach the new checkpoints, but idle data gets only one cut a minute.
        self.force_cut();
        let starts = !std::mem::replace(&mut self.figures.rehearses, true);
        let min_index =
            |shard| if is_missing(shard) { u64::MAX } else { self.archived(ShardId(shard)).0 };
        let min_index = (0..context.shard_count() as u16).map(min_index).collect();
        let operation =
            StorageOperation::Rehearse(min_index, context.config.archive.clone().into());
        context.outputs.extend(starts.then_some(Output::Log(operation)));
        starts
    }

    pub(crate) fn on_rehearsed(&mut self, context: &Context, result: Result<(), String>) {
        match &result {
            Ok(()) => tracing::info!("restore rehearsal succeeded: the archive matches this node"),
            Err(error) => tracing::error!(
                "restore rehearsal failed: {error}. Run `quoring-ctl archive verify`"
            ),
        }
        self.figures.rehearses = false;
        self.last_rehearsal_ns = context.now.mono_ns;
        self.figures.rehearsed = Some((context.now.unix_ms / 1000, result));
    }

    /// Whether this follower has seen the same outdated cut twice, so no leader is archiving.
    fn is_writer_missing(
        &self,
        ArchiveStep { archiver, settings, situation: input, .. }: &ArchiveStep,
    ) -> bool {
        let age_ms_max = 2 * (settings.cut_ms * ARCHIVE_IDLE_CUTS + settings.every_ms);
        let last = &self.figures.catalogue.last_cut;
        self.leader_epoch.is_none()
            && !self.figures.catalogue.is_after_split()
            && archiver.stored.as_ref().is_some_and(|new| new.last_cut == *last)
            && last.iter().any(|cut| input.unix_ms - cut.point.time_ms > age_ms_max as i64)
    }

    fn record_step_result(&mut self, step: &ArchiveStep) {
        let failure = step.result.clone().err();
        self.figures.has_diverged = failure.as_ref().map(Error::kind) == Some(ErrorKind::Diverged);
        let error = failure
            .map(String::from)
            .or(self.is_writer_missing(step).then(|| NO_WRITER_ERROR.into()));
        let error =
            error.or((self.empty_steps > ARCHIVE_WATCH_STEPS).then(|| NOT_SHARED_ERROR.into()));
        let stats = &mut self.figures;
        match &error {
            _ if error == stats.error => {}
            Some(error) => tracing::error!("archiving failed; retrying: {error}"),
            None => tracing::info!("archiving resumed"),
        }
        let new = step.archiver.stored.clone().unwrap_or_default();
        if stats.catalogue.shards.is_empty() && new.object == 0 && !new.shards.is_empty() {
            tracing::warn!("starting a new archive at {}", step.settings.location);
        }
        if let Some(base) = new.damaged.iter().find(|it| !stats.catalogue.damaged.contains(it)) {
            let cause = step.archiver.inspection.last_fault.clone().map(String::from);
            let is_replaced = !new.is_whole();
            tracing::error!(
                base,
                cause,
                is_replaced,
                "objects of the archive are missing or corrupt. Run `quoring-ctl archive verify`"
            );
        } else if stats.catalogue.is_whole() && !new.is_whole() {
            tracing::error!(
                "the archive has a gap: the log was truncated before upload; taking \
                             a new base backup"
            );
        }
        if let Some(base) = new.bases.last().filter(|it| stats.catalogue.bases.last() != Some(it)) {
            tracing::info!(
                name = base.name,
                bytes = base.bytes,
                "latest base backup in the archive"
            );
        }
        log_expiry(&stats.catalogue, &new);
        stats.errors += u64::from(error.is_some());
        stats.catalogue = new;
        stats.written = step.archiver.written;
        stats.error = error;
        stats.is_sealed |= step.archiver.is_sealed;
        stats.makes_base = self.backup_need != Need::Nothing;
    }
}

fn log_expiry(old: &Catalogue, new: &Catalogue) {
    let window = duration_text(new.window_ms);
    if (1..old.window_ms).contains(&new.window_ms) {
        let from = duration_text(old.window_ms);
        tracing::warn!(
            from,
            to = window,
            "archive retention window shortened; older restore points will be deleted"
        );
    }
    let Some(oldest) = new.bases.first().map(|base| base.from) else { return };
    let bases = old.bases.iter().filter(|base| base.from.number < oldest.number).count();
    if bases > 0 {
        let marks = old.marks.iter().filter(|(_, point)| point.number < oldest.number).count();
        let before = jiff::Timestamp::from_millisecond(oldest.time_ms).unwrap_or_default();
        tracing::info!(%before, window, bases, marks, "history has expired from the archive");
    }
}

fn divergence_deadline_ns(context: &Context) -> u64 {
    context.now.mono_ns + OBJECTION_CUTS * context.config.archive.cut_ms * 1_000_000
}

/// The time for a cut's commit, or for a small checkpoint.
fn short_pause_ns(context: &Context) -> u64 {
    context.config.archive.cut_ms * 100_000
}

impl Archiving {
    /// Handles a finished step. Returns what the base backup in progress needs next.
    pub(crate) fn on_step(&mut self, context: &Context, step: Box<ArchiveStep>) -> Need {
        self.is_step_running = false;
        self.due_ns = 0;
        if std::mem::take(&mut self.is_step_obsolete) {
            return Need::Nothing;
        }
        if step.situation.shard_count != context.shard_count() {
            self.last_step = Some(step);
            return Need::Nothing;
        }
        let stored = step.archiver.stored.as_ref();
        self.failed_steps = if step.has_access { 0 } else { self.failed_steps + 1 };
        self.empty_steps = if stored.is_none() { self.empty_steps + 1 } else { 0 };
        let is_healthy = step.result.is_ok() && stored.is_some_and(Catalogue::is_whole);
        let (need, has_more) = step.result.clone().unwrap_or_default();
        let object_bytes = step.situation.policy.object_bytes as u64;
        // Entries go first, and so does a base without which nothing can be restored.
        let may_yield = is_healthy
            && !has_filled_object(self.figures.written, step.archiver.written, object_bytes);
        let pause_ns = match need {
            Need::Step if has_more => {
                let free_ns = context.charge_background_io(object_bytes);
                if may_yield { free_ns - context.now.mono_ns } else { 0 }
            }
            _ if has_more => 0,
            Need::Checkpoint(_) if need != self.backup_need => short_pause_ns(context),
            Need::Checkpoint(_) => 10 * short_pause_ns(context),
            _ if !is_healthy => step.settings.every_ms * 1_000_000,
            Need::Nothing | Need::Step | Need::Cut => u64::MAX,
        };
        self.next_step_ns = self.next_step_ns.min(context.now.mono_ns.saturating_add(pause_ns));
        self.backup_need = need;
        self.record_step_result(&step);
        self.last_step = Some(step);
        need
    }
}

/// Whether more entries may be waiting. Under steady writes, every step stores a few.
fn has_filled_object(before: Written, after: Written, object_bytes: u64) -> bool {
    after.entry_bytes.saturating_sub(before.entry_bytes) >= object_bytes
}

#[cfg(test)]
mod tests {
    use archive::catalogue::{Cut, End, Point, Position, Range};

    use super::*;
    use crate::checkpoint::shutdowns::FinalCut;

    #[test]
    fn only_a_full_log_object_exempts_a_base_from_yielding() {
        let before = Written { objects: 7, entry_bytes: 5_000, stored_bytes: 0 };
        let after = |bytes: u64| Written { objects: 8, entry_bytes: 5_000 + bytes, ..before };
        assert!(!has_filled_object(before, after(999), 1_000));
        assert!(has_filled_object(before, after(1_000), 1_000));
    }

    /// A stopping standalone server whose cut after the entries 12 and 8 is stored.
    fn after_final_cut(stored_indexes: [u64; 2]) -> Archiving {
        let mut archiving =
            Archiving { cut_time_ms: Some(0), changes_at_last_cut: Some(7), ..Default::default() };
        archiving.shutdowns.final_cut = Some(FinalCut { deadline_ns: 0, errors_max: 0 });
        let (point, stored) = (Point::default(), &mut archiving.figures.catalogue);
        stored.shards = stored_indexes.map(|index| Position { index, last: (0, 0) }).into();
        stored.ranges.push(Range { first: point, last: point, end: End::Open });
        let (indexes, keys, mark) = (vec![12, 8], vec![0, 0], String::new());
        stored.last_cut = Some(Cut { point, indexes, keys, mark, is_spread: false });
        archiving
    }

    #[test]
    fn final_cut_is_repeated_until_the_archive_has_its_entry_of_every_shard() {
        let mut archiving = after_final_cut([13, 8]);
        assert!(archiving.wants_cut(Some(7)) && !archiving.expedite());
    }

    #[test]
    fn no_idle_cut_follows_the_final_one() {
        let mut archiving = after_final_cut([13, 9]);
        archiving.backup_need = Need::Cut;
        for _ in 0..=ARCHIVE_IDLE_CUTS {
            assert!(!archiving.wants_cut(Some(7)) && archiving.expedite());
        }
    }
}
