//! Starts, advances, completes and removes checkpoints, one slice per event loop pass.

use base::directory::catalogue::Files;
use base::directory::orders::StorageOperation;
use base::limits::{CHECKPOINT_AT_STOP_BYTES_MIN, CHECKPOINT_LOOK_NS, CHECKPOINT_RETRY_NS};
use base::machine::io::{OsError, Output};
use replication::buggify::{Point, is_taken};
use replication::checkpoint::{FileOperation, OfGroup, Outcome};
use replication::fault::{Fault, is_planted};
use replication::group::{Base, Group};
use replication::ids::{Index, ShardId, Term};
use replication::log::LogWriter;

use super::Checkpoints;
use super::round::{MEMORY_GONE, Round};
use crate::context::Context;
use crate::mesh::message::Message;
use crate::mesh::question::Asker;
use crate::metrics::stats::CheckpointStats;
use crate::store::Store;

impl Checkpoints {
    /// Advances or starts a checkpoint. Returns a finished one if its shard has a Raft group.
    pub(crate) fn drive_checkpoints(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        groups: GroupsView<'_>,
    ) -> Option<(u16, Base)> {
        self.note_own_start(context, store);
        if self.space.is_short && self.round.is_none() {
            // Free obsolete checkpoints first, to make room for the next.
            self.remove_old_checkpoint(context, groups);
        }
        if self.round.is_none() && !self.begin_checkpoint(context, store, groups) {
            self.remove_old_checkpoint(context, groups);
            return None;
        }
        self.advance_checkpoint(context, store, groups)
    }

    /// Announces, once, that this core's startup records are durable.
    fn note_own_start(&mut self, context: &mut Context, store: &Store) {
        let Some(log) = &store.log else { return };
        if self.own_started || log.durable() < store.start_lsn {
            return;
        }
        self.own_started = true;
        self.on_core_started();
        let own = context.id;
        for core in (0..context.config.cores as u16).filter(|core| *core != own) {
            context.outbox.send(core, Message::Started);
        }
    }

    pub(crate) fn on_core_started(&mut self) {
        self.starting -= 1;
        self.may_release = true;
    }

    /// Whether all cores' startup records are durable, including those of reassigned shards.
    pub(crate) fn all_started(&self) -> bool {
        self.starting == 0
    }

    /// Schedules checkpoints for the log volume found at startup.
    pub(crate) fn note_logged_before(&mut self, context: &Context, store: &Store) {
        for shard in 0..store.shards.count() as u16 {
            if context.is_home(usize::from(shard)) {
                self.look_at_logged(shard, context.config.checkpoint_log_bytes);
            }
        }
    }

    /// Whether a checkpoint is blocked by an operation whose completion will wake the core.
    fn awaits_turn_for_checkpoint(&self, receives: bool) -> bool {
        let checkpoints = &self;
        checkpoints.starting > 0 && !is_planted(Fault::StartUnawaited)
            || checkpoints.removing
            || checkpoints.space.is_reading()
            || receives
    }

    fn begin_checkpoint(
        &mut self,
        context: &Context,
        store: &mut Store,
        groups: GroupsView<'_>,
    ) -> bool {
        let Some(shard) = self.next_shard() else { return false };
        if self.awaits_turn_for_checkpoint(groups.receives)
            || context.now.mono_ns < self.not_before_ns
            || !store.is_free(shard)
        {
            return false;
        }
        let began = self.begin_checkpoint_of(context, store, shard, groups.group);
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
        let Some(held) = store.shards.get_mut(usize::from(shard)) else { return false };
        if self.stopping || self.space.is_short {
            held.end_export(&context.settings.encoding);
        }
        held.end_stalled_export(context.now.unix_ms, &context.settings.encoding);
        if held.has_export() {
            return false;
        }
        if !held.effects.is_empty() {
            // A resumed client has written since this turn's entries were closed.
            return false;
        }
        let index = Index(held.open_index() - 1);
        let term = match group {
            None => Term(1),
            Some(group) => match group.term_of(index) {
                Some(term) => term,
                None => return false,
            },
        };
        let ended = store.release.ended(ShardId(shard));
        let ended = ended.filter(|_| !is_planted(Fault::EndUnsaid));
        let group = group.map(|group| OfGroup { members: group.members().clone(), ended });
        self.changes_taken = held.stats.changes;
        let (began_at, contents) = held.begin_checkpoint();
        debug_assert_eq!(began_at, index.0);
        self.was_due = self.due.contains(&shard);
        self.due.retain(|due| *due != shard);
        self.begun += 1;
        // Unique across the cores of this process.
        let number = self.begun * context.config.cores as u64 + u64::from(context.id);
        let stamp = self.incarnation.0 << 32 | number;
        let (at, now_ns) = ((term, index), context.now.mono_ns);
        let owner = (context.node, &context.config.encryption.keyring);
        let round = Round::new(owner, shard, at, stamp, group, &contents, now_ns);
        self.round = Some(round);
        let logged_bytes = &mut self.logged_bytes[usize::from(shard)];
        self.logged_taken_bytes = std::mem::take(logged_bytes);
        let written_bytes = store.log.as_ref().map_or(0, LogWriter::written_bytes);
        self.growth.note_begun(shard, written_bytes);
        let stats = &mut self.stats;
        stats.in_progress = 1;
        (stats.keys_taken, stats.keys_total) = (0, contents.keys.iter().sum());
        true
    }

    fn advance_checkpoint(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        groups: GroupsView<'_>,
    ) -> Option<(u16, Base)> {
        let mut round = self.round.take()?;
        if let Some(held) = store.shards.get_mut(usize::from(round.shard())) {
            let rate = self.pace(round.shard(), context.config.checkpoint_bytes_per_second);
            round.walk(held, &context.settings.encoding, context.now.mono_ns, rate);
            // Once the scan is over, keep the total while the file is completed.
            let taken = held.checkpoint_keys_taken();
            self.stats.keys_taken = taken.unwrap_or(self.stats.keys_total);
        }
        let released = store.release.point(ShardId(round.shard())) >= round.index();
        let members = groups.group.map(Group::members);
        if released && round.group.as_ref().is_some_and(|group| members != Some(&group.members)) {
            round.writer.abandon(MEMBERS_CHANGED);
        } else if is_taken(Point::CheckpointGivenUp) {
            round.writer.abandon("the simulation wants it so");
        } else if released || is_planted(Fault::CheckpointUnreleased) {
            round.writer.on_released();
        } else if groups.commits_no_more {
            round.writer.abandon("shutting down with uncommitted entries");
        }
        if let Some(operation) = round.writer.poll_operation() {
            context.outputs.push(Output::Log(StorageOperation::Checkpoint(operation)));
        }
        // After an early failure, the scan can be ended only once this core holds the shard.
        let held = store.shards.get_mut(usize::from(round.shard()));
        let outcome = round.writer.outcome().cloned();
        let Some(outcome) = outcome.filter(|_| round.end(held, &context.settings.encoding)) else {
            self.round = Some(round);
            return None;
        };
        let is_there = matches!(outcome, Outcome::Catalogued { .. });
        self.end_checkpoint(context, store, round.shard(), round.index(), outcome);
        let OfGroup { members, ended } = round.group.take().filter(|_| is_there)?;
        let identity = round.writer.identity();
        let (index, term) = (identity.index.0, identity.term.0);
        Some((round.shard(), Base { index, term, members, ended }))
    }

    fn end_checkpoint(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        shard: u16,
        index: Index,
        outcome: Outcome,
    ) {
        let place = usize::from(shard);
        let stats = &mut self.stats;
        (stats.in_progress, stats.keys_taken, stats.keys_total) = (0, 0, 0);
        let taken_bytes = std::mem::take(&mut self.logged_taken_bytes);
        match outcome {
            Outcome::Catalogued { file_bytes, .. } => {
                stats.done += 1;
                stats.bytes += file_bytes;
                stats.last_failed = false;
                stats.last_unix_s = context.now.unix_us / 1_000_000;
                self.files_mut(shard).add(index, file_bytes);
                if let Some(held) = store.shards.get_mut(place) {
                    held.stats.changes_saved = self.changes_taken;
                }
                self.may_release = true;
                self.look_at_space(context, store);
            }
            Outcome::Abandoned(why) if why.what == CANCELLED => {
                return self.on_cancelled(shard, taken_bytes);
            }
            Outcome::Abandoned(why) => {
                self.asked_since = false;
                // The entries logged before this attempt still need a checkpoint.
                self.logged_bytes[place] += taken_bytes;
                self.make_due(shard);
                let is_no_fault = [MEMBERS_CHANGED, MEMORY_GONE].contains(&why.what);
                if is_no_fault && !self.stopping {
                    // Not a failure, so requesters keep waiting.
                    self.not_before_ns = context.now.mono_ns + CHECKPOINT_LOOK_NS;
                    let core = context.id;
                    return tracing::info!(core, shard, "restarting a checkpoint: {why}");
                }
                self.stats.failed += 1;
                self.stats.last_failed = true;
                self.asked_failed |= self.asked.contains(&shard);
                self.not_before_ns = context.now.mono_ns + CHECKPOINT_RETRY_NS;
                self.space.lacked_ns = why.lacks_space().then_some(context.now.mono_ns);
                if self.stopping {
                    // The log has all data, so shutdown does not wait for a failing disk.
                    self.asked.clear();
                }
                let next = match self.stopping {
                    true => "",
                    false => "; retrying in a few seconds",
                };
                match is_no_fault {
                    true => {
                        tracing::info!(core = context.id, shard, "checkpoint skipped ({why}){next}")
                    }
                    false => tracing::error!(
                        core = context.id,
                        shard,
                        "a checkpoint failed ({why}); the log cannot be truncated{next}"
                    ),
                }
            }
        }
        self.settle_requests(shard);
    }

    fn settle_requests(&mut self, shard: u16) {
        if !std::mem::take(&mut self.asked_since) {
            self.asked.retain(|asked| *asked != shard);
        }
        if self.asked.is_empty() {
            let failed = std::mem::take(&mut self.asked_failed);
            self.answered.extend(self.waiting.drain(..).map(|asker| (asker, failed)));
        }
    }

    fn remove_old_checkpoint(&mut self, context: &mut Context, groups: GroupsView<'_>) {
        if self.removing || groups.reads || groups.receives {
            return;
        }
        let mut cursor = 0;
        while let Some(shard) = self.untidy.next(&mut cursor) {
            let files = &mut self.files[usize::from(shard)];
            if let Some(name) = files.take_outdated(ShardId(shard), self.space.is_short) {
                self.removing = true;
                let operation = FileOperation::Remove { name };
                return context.outputs.push(Output::Log(StorageOperation::Checkpoint(operation)));
            }
            self.untidy.set(shard, false);
        }
    }

    pub(super) fn files_mut(&mut self, shard: u16) -> &mut Files {
        self.untidy.set(shard, true);
        &mut self.files[usize::from(shard)]
    }

    /// Handles the completion of a checkpoint file operation.
    pub(crate) fn on_checkpoint_done(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        result: Result<(), OsError>,
    ) {
        match &mut self.round {
            Some(round) if !self.removing => {
                round.writer.on_done(result.map_err(|e| e.0));
            }
            _ => {
                self.removing = false;
                self.look_at_space(context, store);
                if let Err(error) = result {
                    let core = context.id;
                    tracing::warn!(core, "cannot remove an old checkpoint: {error:?}");
                }
            }
        }
    }

    /// Requests a checkpoint of one shard, for another node.
    pub(crate) fn ask_checkpoint_of(&mut self, shard: u16) {
        (self.is_cancellable, self.was_due) = (false, true);
        let round = self.round.as_ref().map(Round::shard);
        if round != Some(shard) && !self.asked.contains(&shard) {
            self.asked.push_back(shard);
        }
    }

    /// BGSAVE and SAVE: requests checkpoints of all own shards. `asker` is notified on completion.
    pub(crate) fn ask_checkpoints(
        &mut self,
        context: &Context,
        store: &Store,
        asker: Option<Asker>,
    ) -> bool {
        if store.log.is_none() {
            return false;
        }
        for shard in 0..store.shards.count() as u16 {
            if context.is_home(usize::from(shard)) && !self.asked.contains(&shard) {
                self.asked.push_back(shard);
            }
        }
        if let Some(round) = &self.round {
            let held = store.shards.get(usize::from(round.shard()));
            let same = held.is_some_and(|held| held.open_index() == round.index().0 + 1);
            self.asked_since |= !same;
        }
        self.waiting.extend(asker);
        self.is_cancellable = false;
        !self.asked.is_empty()
    }

    pub(crate) fn begin_background_save(&mut self, context: &Context, store: &Store) {
        let is_alone = self.asked.is_empty() || self.is_cancellable;
        self.is_cancellable = self.ask_checkpoints(context, store, None) && is_alone;
    }

    /// Returns whether a BGSAVE was in progress. Checkpoints that are needed anyway continue.
    pub(crate) fn cancel_background_save(&mut self) -> bool {
        if !self.is_cancellable || self.stopping || self.asked.is_empty() {
            return false;
        }
        self.asked.clear();
        self.asked_failed = false;
        if let Some(round) = self.round.as_mut().filter(|_| !self.was_due) {
            round.writer.abandon(CANCELLED);
        }
        true
    }

    fn on_cancelled(&mut self, shard: u16, taken_bytes: u64) {
        self.asked_since = false;
        self.logged_bytes[usize::from(shard)] += taken_bytes;
        if self.was_due {
            self.make_due(shard);
        }
    }

    pub(crate) fn checkpoint_stats(&self, store: &Store) -> CheckpointStats {
        let log_bytes = store.log.as_ref().map_or(0, LogWriter::segments_bytes);

        let stats = self.stats;
        // Count requested checkpoints too, since clients poll this field.
        let asked = u64::from(!self.asked.is_empty());
        let in_progress = stats.in_progress.max(asked);

        CheckpointStats { log_bytes, in_progress, ..stats }
    }

    /// At an orderly shutdown, checkpoints the shards whose log replay would be slow. Returns
    /// whether all are done.
    pub(crate) fn finish_checkpoints(&mut self, context: &Context, store: &Store) -> bool {
        if store.log.is_none() {
            return true;
        }
        // A split writes all data anyway.
        let splits = || context.host.acquaintances().split().is_some_and(|plan| plan.is_decided);
        if !std::mem::replace(&mut self.stopping, true) && !splits() {
            for shard in 0..store.shards.count() as u16 {
                let logged = self.logged_bytes[usize::from(shard)];
                let asked = self.asked.contains(&shard);
                let own = context.is_home(usize::from(shard));
                if own && logged >= CHECKPOINT_AT_STOP_BYTES_MIN && !asked {
                    self.asked.push_back(shard);
                }
            }
        }
        self.asked.is_empty() && self.round.is_none()
    }

    /// When the core must wake for checkpoint work, if no event arrives earlier.
    pub(crate) fn checkpoint_wake_ns(
        &self,
        context: &Context,
        store: &Store,
        receives: bool,
    ) -> Option<u64> {
        let checkpoints = &self;
        match &checkpoints.round {
            Some(round) => {
                let here = store.shards.holds(usize::from(round.shard()));
                round.wake_ns(context.now.mono_ns).filter(|_| here)
            }
            None if self.awaits_turn_for_checkpoint(receives) => None,
            None => {
                let next = checkpoints.next_shard()?;
                let here = store.is_free(next);
                here.then(|| checkpoints.not_before_ns.max(context.now.mono_ns))
            }
        }
    }
}

/// The reason for abandoning a checkpoint without a failure.
const MEMBERS_CHANGED: &str = "the membership changed";
const CANCELLED: &str = "BGSAVE CANCEL";

/// The state of replication, as far as checkpoints depend on it.
#[derive(Clone, Copy, Default)]
pub struct GroupsView<'a> {
    /// The group of [`Checkpoints::current_shard`].
    pub group: Option<&'a Group>,
    /// A checkpoint is being received from another node.
    pub receives: bool,
    /// Checkpoints are being read, to send to another node or to reload a shard.
    pub reads: bool,
    /// The node is stopping, and commits no more entries.
    pub commits_no_more: bool,
}
