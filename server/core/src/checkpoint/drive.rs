//! Starts, advances, completes and removes checkpoints (snapshots of one shard), one slice per
//! event loop iteration. A checkpoint becomes valid only once its last entry is released:
//! committed, with its transaction decided.

use base::directory::catalogue::Files;
use base::directory::orders::StorageOperation;
use base::limits::{CHECKPOINT_AT_STOP_BYTES_MIN, CHECKPOINT_LOOK_NS, CHECKPOINT_RETRY_NS};
use base::machine::io::{OsError, Output};
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::checkpoint::{FileOperation, GroupMetadata, Outcome};
use replication::group::{Group, SnapshotMeta};
use replication::ids::{Index, ShardId, Term};
use replication::log::LogWriter;

use super::Checkpoints;
use super::active::{ActiveCheckpoint, SHARD_UNLOADED};
use crate::context::Context;
use crate::mesh::message::Message;
use crate::mesh::routing::fan_out::Requester;
use crate::metrics::checkpoints::CheckpointStats;
use crate::store::Store;

impl Checkpoints {
    /// Whether the turn's stage for checkpoints has anything to do.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        self.active.is_some()
            || self.stagger.is_counted
            || !self.requested.is_empty()
            || !self.due.is_empty()
            || !self.is_startup_durable
            || self.may_release
            || self.summary.is_due
            || !self.answered.is_empty()
            || self.needs_cleanup.iter().next().is_some()
    }

    /// Advances or starts a checkpoint. Returns a finished one if its shard has a Raft group.
    pub(crate) fn drive_checkpoints(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        groups: GroupsView<'_>,
    ) -> Option<(u16, SnapshotMeta)> {
        self.announce_startup_durable(context, store);
        if self.space.is_low && self.active.is_none() {
            // Free obsolete checkpoints first, to make room for the next.
            self.remove_old_checkpoint(context, groups);
        }
        let is_active = self.active.is_some() || self.begin_checkpoint(context, store, groups);
        self.report_activity(context);
        if !is_active {
            if self.needs_cleanup.iter().next().is_some() {
                self.remove_old_checkpoint(context, groups);
            }
            return None;
        }
        let finished = self.advance_checkpoint(context, store, groups);
        self.report_activity(context);
        finished
    }

    /// Announces, once, that this core's startup records are durable.
    fn announce_startup_durable(&mut self, context: &mut Context, store: &Store) {
        let Some(log) = &store.log else { return };
        if self.is_startup_durable || log.durable() < store.start_lsn {
            return;
        }
        self.is_startup_durable = true;
        self.on_core_started();
        let local_core = context.id;
        for core in (0..context.config.cores as u16).filter(|core| *core != local_core) {
            context.outbox.send(core, Message::Started);
        }
    }

    pub(crate) fn on_core_started(&mut self) {
        self.cores_starting -= 1;
        self.may_release = true;
    }

    /// Whether all cores' startup records are durable, including those of reassigned shards.
    pub(crate) fn all_started(&self) -> bool {
        self.cores_starting == 0
    }

    /// Schedules checkpoints for the log volume found at startup.
    pub(crate) fn schedule_after_recovery(&mut self, context: &Context, store: &Store) {
        for shard in 0..store.shards.count() as u16 {
            if context.owns_shard(usize::from(shard)) {
                self.check_log_threshold(shard, context.config.checkpoint_log_bytes);
            }
        }
    }

    /// Whether a checkpoint is blocked by an operation whose completion will wake the core.
    fn is_checkpoint_blocked(&self, is_receiving: bool) -> bool {
        self.cores_starting > 0 && !Fault::StartUnawaited.is_injected()
            || self.is_removing
            || self.summary.is_being_written
            || self.space.is_verifying()
            || is_receiving
    }

    fn begin_checkpoint(
        &mut self,
        context: &Context,
        store: &mut Store,
        groups: GroupsView<'_>,
    ) -> bool {
        let Some(shard) = self.next_shard() else { return false };
        if self.is_checkpoint_blocked(groups.receives)
            || context.now.mono_ns < self.not_before_ns
            || !store.is_available(shard)
        {
            return false;
        }
        let began = !self.awaits_other_cores(context, shard)
            && self.begin_checkpoint_of(context, store, shard, groups.group);
        if !began {
            // No event signals readiness, so poll.
            self.not_before_ns = context.now.mono_ns + CHECKPOINT_LOOK_NS;
        }
        began
    }

    fn begin_checkpoint_of(
        &mut self,
        context: &Context,
        store: &mut Store,
        shard: u16,
        group: Option<&Group>,
    ) -> bool {
        let Some(data) = store.shards.get_mut(usize::from(shard)) else { return false };
        if self.is_shutting_down || self.space.is_low {
            data.end_export(&context.settings.encoding);
        }
        data.end_stalled_export(context.now.unix_ms, &context.settings.encoding);
        if data.has_export() || data.is_divided() || data.has_stale_values() {
            return false;
        }
        if !data.effects.is_empty() {
            // A resumed client has made changes that are not logged yet, so no index matches the
            // data.
            return false;
        }
        let index = Index(data.open_index() - 1);
        let term = match group {
            None => Term(1),
            Some(group) => match group.term_of(index) {
                Some(term) => term,
                None => return false,
            },
        };
        let may_flush =
            context.settings.tiering.writable_store().is_some() && !context.lifecycle.is_draining();
        if may_flush && !data.flush_values() {
            return false;
        }
        let ended = store.release.ended(ShardId(shard));
        let ended = ended.filter(|_| !Fault::EndUnsaid.is_injected());
        let group =
            group.map(|group| GroupMetadata { members: group.members_at(index).clone(), ended });
        self.covered_changes = data.stats.changes;
        let (began_at, contents) = data.begin_checkpoint();
        debug_assert_eq!(began_at, index.0);
        self.was_due = self.due.contains(&shard);
        self.due.retain(|due| *due != shard);
        self.started_count += 1;
        // Unique across the cores of this process.
        let number = self.started_count * context.config.cores as u64 + u64::from(context.id);
        let stamp = self.incarnation.0 << 32 | number;
        let (position, now_ns) = ((term, index), context.now.mono_ns);
        let owner = (context.node, &context.config.encryption.keyring);
        let mut active =
            ActiveCheckpoint::new(owner, shard, position, stamp, group, &contents, now_ns);
        if data.has_value_files() {
            active.allow_references(&contents, owner.1);
        }
        self.active = Some(active);
        self.timing.began_ns.get_or_insert(now_ns);
        let logged_bytes = &mut self.logged_bytes[usize::from(shard)];
        self.covered_log_bytes = std::mem::take(logged_bytes);
        let written_bytes = store.log.as_ref().map_or(0, LogWriter::written_bytes);
        self.log_growth.note_begun(shard, written_bytes);
        let stats = &mut self.stats;
        stats.in_progress = 1;
        stats.keys_taken = 0;
        stats.keys_total = contents.keys.iter().sum();
        true
    }

    fn advance_checkpoint(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        groups: GroupsView<'_>,
    ) -> Option<(u16, SnapshotMeta)> {
        let mut active = self.active.take()?;
        if let Some(data) = store.shards.get_mut(usize::from(active.shard())) {
            let (rate, slice_bytes) = self.pace(context, active.shard());
            active.set_slice_bytes(slice_bytes);
            active.walk(data, &context.settings.encoding, context.now.mono_ns, rate);
            // Once the scan is over, keep the total while the file is completed.
            let keys_scanned = data.checkpoint_keys_taken();
            self.stats.keys_taken = keys_scanned.unwrap_or(self.stats.keys_total);
        }
        let release_point = store.release.point(ShardId(active.shard()));
        let is_released = release_point >= active.index();
        // A change up to the index makes the header wrong. After a later change, a new member
        // needs a new checkpoint.
        let members = groups.group.map(|group| group.members_at(release_point));
        if is_released && active.group.as_ref().is_some_and(|group| members != Some(&group.members))
        {
            active.writer.abandon(MEMBERS_CHANGED);
        } else if takes_rare_path(Point::CheckpointGivenUp) {
            active.writer.abandon("injected fault");
        } else if is_released || Fault::CheckpointUnreleased.is_injected() {
            active.writer.on_released();
        } else if groups.commits_no_more {
            active.writer.abandon("shutting down with uncommitted entries");
        }
        if let Some(operation) = active.writer.poll_operation() {
            context.outputs.push(Output::Log(StorageOperation::Checkpoint(operation)));
        }
        // After an early failure, the scan can be ended only once this core holds the shard.
        let data = store.shards.get_mut(usize::from(active.shard()));
        let outcome = active.writer.outcome().cloned();
        let Some(outcome) = outcome.filter(|_| active.end(data, &context.settings.encoding)) else {
            self.active = Some(active);
            return None;
        };
        let is_stored = matches!(outcome, Outcome::Catalogued { .. });
        let (index, released) = (active.index(), store.release.point(ShardId(active.shard())));
        replication::invariant!(
            !is_stored || index <= released,
            "a checkpoint has {index:?}, but only {released:?} is released"
        );
        self.end_checkpoint(context, store, active.shard(), index, outcome);
        if self.requested.is_empty() {
            self.timing.end(context.now.mono_ns);
        }
        let GroupMetadata { members, ended } = active.group.take().filter(|_| is_stored)?;
        let identity = active.writer.identity();
        let (index, term) = (identity.index.0, identity.term.0);
        Some((active.shard(), SnapshotMeta { index, term, members, ended }))
    }

    fn end_checkpoint(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        shard: u16,
        index: Index,
        outcome: Outcome,
    ) {
        let slot = usize::from(shard);
        let stats = &mut self.stats;
        stats.in_progress = 0;
        stats.keys_taken = 0;
        stats.keys_total = 0;
        let covered_bytes = std::mem::take(&mut self.covered_log_bytes);
        match outcome {
            Outcome::Catalogued { file_bytes, .. } => {
                stats.done += 1;
                stats.bytes += file_bytes;
                stats.last_failed = false;
                self.timing.failures_in_row = 0;
                stats.last_unix_s = context.now.unix_us / 1_000_000;
                self.note_new_size(context, shard, file_bytes);
                self.files_mut(shard).add(index, file_bytes);
                self.damage.note_written(context, ShardId(shard), index);
                if let Some(data) = store.shards.get_mut(slot) {
                    data.stats.changes_saved = self.covered_changes;
                }
                self.may_release = true;
                self.summary.is_due = true;
                self.announce_coverage(context, ShardId(shard));
                self.check_space(context, store);
            }
            Outcome::Abandoned(reason) if reason.what == CANCELLED => {
                return self.on_cancelled(shard, covered_bytes);
            }
            Outcome::Abandoned(reason) => {
                self.needs_rerun = false;
                // The entries logged before this attempt still need a checkpoint.
                self.logged_bytes[slot] += covered_bytes;
                self.schedule(shard);
                let core = context.id;
                let is_benign = [MEMBERS_CHANGED, SHARD_UNLOADED].contains(&reason.what);
                if is_benign && !self.is_shutting_down {
                    // Not a failure, so requesters keep waiting.
                    self.not_before_ns = context.now.mono_ns + CHECKPOINT_LOOK_NS;
                    return tracing::info!(core, shard, "restarting a checkpoint: {reason}");
                }
                self.stats.failed += 1;
                self.stats.last_failed = true;
                self.timing.failures_in_row += 1;
                self.has_request_failed |= self.requested.contains(&shard);
                self.not_before_ns = context.now.mono_ns + CHECKPOINT_RETRY_NS;
                self.space.out_of_space_ns = reason.lacks_space().then_some(context.now.mono_ns);
                if self.is_shutting_down {
                    // The log has all data, so shutdown does not wait for a failing disk.
                    self.requested.clear();
                }
                let hint = match self.is_shutting_down {
                    true => "",
                    false => "; retrying in a few seconds",
                };
                match is_benign {
                    true => tracing::info!(core, shard, "checkpoint skipped ({reason}){hint}"),
                    false => tracing::error!(
                        core,
                        shard,
                        "a checkpoint failed ({reason}); the log grows until one succeeds{hint}"
                    ),
                }
            }
        }
        self.complete_requests(shard);
    }

    /// Whether the summary is due, and no other file of this core is being written.
    #[inline]
    pub(crate) fn may_summarize(&self) -> bool {
        self.summary.is_due && !self.uses_directory() && self.all_started()
    }

    /// Begins to write the summary, unless it would let a start skip no more than the last one.
    #[cold]
    pub(crate) fn summarize<'g>(
        &mut self,
        context: &mut Context,
        log: &LogWriter,
        groups: impl Iterator<Item = (u16, &'g Group, Index)>,
    ) {
        let terms = groups.map(|(shard, group, first_in_log)| {
            let mut terms = group.terms_through(self.files[usize::from(shard)].newest());
            terms.cut_before(first_in_log);
            (ShardId(shard), terms)
        });
        let is_covered = |shard, index| self.is_saved(shard, index);
        let summary = log.summarize(&is_covered, self.summary.written_lsn, terms);
        self.summary.is_due = false;
        let may_write = !self.space.is_low && context.now.mono_ns >= self.summary.retry_ns;
        if let Some(summary) = summary.filter(|_| may_write) {
            self.summary.begin_write(context, &summary);
        }
    }

    fn complete_requests(&mut self, shard: u16) {
        if !std::mem::take(&mut self.needs_rerun) {
            self.requested.retain(|requested| *requested != shard);
        }
        if self.requested.is_empty() {
            let failed = std::mem::take(&mut self.has_request_failed);
            self.answered.extend(self.requesters.drain(..).map(|requester| (requester, failed)));
        }
    }

    fn remove_old_checkpoint(&mut self, context: &mut Context, groups: GroupsView<'_>) {
        if self.uses_directory() || groups.reads || groups.receives || context.splits.needs_parents
        {
            return;
        }
        let mut cursor = 0;
        while let Some(shard) = self.needs_cleanup.next(&mut cursor) {
            let files = &mut self.files[usize::from(shard)];
            // Every core lists the files that it has found at startup. Only the owner removes them.
            let mut parent_files =
                std::iter::from_fn(|| files.take_before(ShardId(shard), self.first_index));
            let parent_file = parent_files.find(|_| context.owns_shard(shard.into()));
            let is_low = self.space.is_low;
            let spared = self.archiving.needed_checkpoint(context).filter(|_| !is_low);
            if let Some(name) =
                parent_file.or_else(|| files.take_outdated_after(ShardId(shard), spared, is_low))
            {
                self.is_removing = true;
                let operation = FileOperation::Remove { name };
                return context.outputs.push(Output::Log(StorageOperation::Checkpoint(operation)));
            }
            self.needs_cleanup.set(shard, false);
        }
    }

    pub(super) fn files_mut(&mut self, shard: u16) -> &mut Files {
        self.needs_cleanup.set(shard, true);
        &mut self.files[usize::from(shard)]
    }

    /// Handles the completion of a checkpoint file operation.
    pub(crate) fn on_file_operation_done(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        result: Result<(), OsError>,
    ) {
        match &mut self.active {
            _ if self.summary.is_being_written => self.summary.on_operation_done(context, result),
            Some(active) if !self.is_removing => {
                active.writer.on_done(result.map_err(|e| e.0));
            }
            _ => {
                self.is_removing = false;
                self.check_space(context, store);
                if let Err(error) = result {
                    let core = context.id;
                    tracing::warn!(
                        core,
                        "cannot remove an old checkpoint: {error:?}. Check the disk"
                    );
                }
            }
        }
    }

    /// Requests a checkpoint of one shard, for another node.
    pub(crate) fn request_checkpoint(&mut self, shard: u16) {
        self.is_cancellable = false;
        self.was_due = true;
        let active_shard = self.active.as_ref().map(ActiveCheckpoint::shard);
        if active_shard != Some(shard) && !self.requested.contains(&shard) {
            self.requested.push_back(shard);
        }
    }

    /// BGSAVE and SAVE: requests checkpoints of all local shards. `requester` is notified on
    /// completion.
    pub(crate) fn request_all_checkpoints(
        &mut self,
        context: &Context,
        store: &Store,
        requester: Option<Requester>,
    ) -> bool {
        if store.log.is_none() {
            return false;
        }
        for shard in 0..store.shards.count() as u16 {
            if context.owns_shard(usize::from(shard)) && !self.requested.contains(&shard) {
                self.requested.push_back(shard);
            }
        }
        if let Some(active) = &self.active {
            let data = store.shards.get(usize::from(active.shard()));
            let is_unchanged = data.is_some_and(|data| data.open_index() == active.index().0 + 1);
            self.needs_rerun |= !is_unchanged;
        }
        self.requesters.extend(requester);
        self.is_cancellable = false;
        !self.requested.is_empty()
    }

    pub(crate) fn begin_background_save(&mut self, context: &Context, store: &Store) {
        let is_only_request = self.requested.is_empty() || self.is_cancellable;
        self.is_cancellable = self.request_all_checkpoints(context, store, None) && is_only_request;
    }

    /// Returns whether a BGSAVE was in progress. Checkpoints that are needed anyway continue.
    pub(crate) fn cancel_background_save(&mut self) -> bool {
        if !self.is_cancellable || self.is_shutting_down || self.requested.is_empty() {
            return false;
        }
        self.requested.clear();
        self.has_request_failed = false;
        self.timing.began_ns.take_if(|_| self.active.is_none());
        if let Some(active) = self.active.as_mut().filter(|_| !self.was_due) {
            active.writer.abandon(CANCELLED);
        }
        true
    }

    fn on_cancelled(&mut self, shard: u16, covered_bytes: u64) {
        self.needs_rerun = false;
        self.logged_bytes[usize::from(shard)] += covered_bytes;
        if self.was_due {
            self.schedule(shard);
        }
    }

    pub(crate) fn checkpoint_stats(&self, store: &Store) -> CheckpointStats {
        let log_bytes = store.log.as_ref().map_or(0, LogWriter::segments_bytes);

        let stats = self.stats;
        // Count requested checkpoints too, since clients poll this field.
        let requested = u64::from(!self.requested.is_empty());
        let in_progress = stats.in_progress.max(requested);

        CheckpointStats { log_bytes, in_progress, ..stats }
    }

    /// At an orderly shutdown, checkpoints the shards whose log replay would be slow. Returns
    /// whether all are done.
    pub(crate) fn checkpoint_for_shutdown(&mut self, context: &Context, store: &Store) -> bool {
        if store.log.is_none() {
            return true;
        }
        // A shard split rewrites all data at the next start anyway.
        let is_splitting =
            || context.host.acquaintances().split().is_some_and(|plan| plan.is_decided);
        if !std::mem::replace(&mut self.is_shutting_down, true) && !is_splitting() {
            for shard in 0..store.shards.count() as u16 {
                let logged = self.logged_bytes[usize::from(shard)];
                let requested = self.requested.contains(&shard);
                let is_local = context.owns_shard(usize::from(shard));
                if is_local && logged >= CHECKPOINT_AT_STOP_BYTES_MIN && !requested {
                    self.requested.push_back(shard);
                }
            }
        }
        self.requested.is_empty() && self.active.is_none() && !self.summary.is_being_written
    }

    /// When the core must wake for checkpoint work, if no event arrives earlier.
    pub(crate) fn checkpoint_wake_ns(
        &self,
        context: &Context,
        store: &Store,
        is_receiving: bool,
    ) -> Option<u64> {
        match &self.active {
            Some(active) => {
                let is_available = store.shards.holds(usize::from(active.shard()));
                active.wake_ns(context.now.mono_ns).filter(|_| is_available)
            }
            None => {
                let next =
                    self.next_shard().filter(|_| !self.is_checkpoint_blocked(is_receiving))?;
                let is_available = store.is_available(next);
                is_available.then(|| self.not_before_ns.max(context.now.mono_ns))
            }
        }
    }
}

/// The reason for abandoning a checkpoint without a failure.
const MEMBERS_CHANGED: &str = "the membership changed";
pub(super) const CANCELLED: &str = "it was cancelled";

/// The state of replication, as far as checkpoints depend on it.
#[derive(Clone, Copy, Default)]
pub struct GroupsView<'a> {
    /// The group of [`Checkpoints::current_shard`].
    pub group: Option<&'a Group>,
    /// A checkpoint is being received from another node, or the node pauses for a split.
    pub receives: bool,
    /// Checkpoints are being read, to send to another node or to reload a shard.
    pub reads: bool,
    /// The node is stopping, and commits no more entries.
    pub commits_no_more: bool,
}
