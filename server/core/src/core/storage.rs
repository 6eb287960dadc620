//! Turns effects (encoded key changes) into log entries, handles disk completions, expires keys.
//!
//! Each shard collects effects in an open entry, normally for one turn (event loop iteration).
//! Closing the entry appends it to the log or proposes it to Raft. A pinned entry must stay open
//! for a cross-core transaction.

use base::limits::{EXPIRED_PER_TURN_MAX, LOG_QUEUED_BYTES_MAX, SEGMENT_RETRY_NS};
use base::placement::ShardSet;
use bytes::Bytes;
use engine::keyspace::Shard;
use faults::Fault;
use replication::buggify::{self, Point};
use replication::ids::{Index, Lsn, ShardId, Term};
use replication::log::device::Device;
use replication::log::journal::RecordRange;
use replication::log::{EntryRef, LogFailed};

use super::Core;
use crate::admin::transaction::drain_ended_watches;
use crate::checkpoint::drive::GroupsView;
use crate::completion::LogDone;
use crate::mesh::routing::fan_out::CoreResponse;
use crate::mesh::spread::LocalLeadState;
use crate::replica::shard::Replica;
use crate::store::shortage::log_shortage;

impl Core {
    /// Hands the effects of every touched shard to the log, one entry each.
    #[inline(always)]
    pub(crate) fn close_entries(&mut self) {
        if self.store.transactions.has_linked() {
            self.store.seal_linked(&self.context);
        }
        if !self.store.touched.is_empty() || !self.store.gate.is_idle() {
            self.close_touched_entries();
        }
    }

    #[inline(never)]
    fn close_touched_entries(&mut self) {
        let mut touched = std::mem::take(&mut self.store.touched);
        touched.iter().for_each(|shard| self.close_one_entry(*shard));
        touched.retain(|shard| self.store.is_entry_pinned(*shard));
        match !touched.is_empty() && self.store.has_pinned_effects() {
            true => self.store.gate.close_without_waiters(),
            false => self.store.gate.close(),
        }
        self.store.touched = touched;
        self.replication.on_entries_closed(&mut self.context, &mut self.store);
    }

    /// Closes a shard's entry early, because the shard leaves this core or the entry is full. Other
    /// entries of the same transaction close with it.
    pub(crate) fn close_entry(&mut self, shard: u16) {
        if !self.store.transactions.is_linked(shard) {
            return self.close_one_entry(shard);
        }
        if let Some(transaction) = self.store.seal_linked(&self.context) {
            for participant in &transaction.participants {
                self.close_one_entry(participant.shard.0);
            }
        }
    }

    /// After an operation, closes these shards' entries if they are large. Entries in a transaction
    /// with a borrowed shard stay open until the gather ends (`Store::has_large_entry`).
    #[inline(always)]
    pub(crate) fn close_large_entries(&mut self, shards: &[u16]) {
        for &shard in shards {
            if self.store.is_large_entry(&self.context, shard) {
                self.close_large_entry(shard);
            }
        }
    }

    #[cold]
    fn close_large_entry(&mut self, shard: u16) {
        if self.context.owns_shard(shard.into()) && !self.store.links_borrowed_shard(&self.context)
        {
            match self.store.is_entry_pinned(shard) {
                true => self.suspend_reserved(shard),
                false => self.close_entry(shard),
            }
        }
    }

    /// Closes the large entries of all changed shards, after keys were evicted or have expired.
    pub(crate) fn close_large_touched(&mut self) {
        let Core { context, store, .. } = self;
        let large =
            store.touched.iter().copied().filter(|shard| store.is_large_entry(context, *shard));
        // A command may be about to run, so no shard is suspended.
        let large: ShardSet = large.filter(|shard| !store.is_entry_pinned(*shard)).collect();
        self.close_large_entries(&large);
    }

    fn close_one_entry(&mut self, shard: u16) {
        let Core { context, store, checkpoints, replication, pubsub, reassignment, .. } = self;
        if store.is_entry_pinned(shard) {
            return;
        }
        let Some(shard_data) = store.shards.get_mut(usize::from(shard)) else { return };
        let transaction = store.transactions.take(shard);
        let needs_empty_entry = checkpoints.take_empty_entry_request(shard);
        if shard_data.effects.is_empty() && transaction.is_none() && !needs_empty_entry {
            return;
        }
        assert!(!replication.split.has_fixed_logs(), "the logs end at a proposed split");
        let (id, index) = (ShardId(shard), Index(shard_data.open_index()));
        reassignment.note_value(shard_data.effects.len());
        if replication.replicas.is_grouped() {
            if std::mem::take(&mut shard_data.has_messages) {
                pubsub.log.collect(shard, index.0, &shard_data.effects.payload());
            }
            return replication.replicas.propose_entry(context, store, id, index, transaction);
        }
        checkpoints.note_logged(
            shard,
            shard_data.effects.len(),
            context.config.checkpoint_log_bytes,
        );
        let entry = EntryRef {
            shard: id,
            term: Term(1),
            index,
            decided: match store.release.point(id) {
                _ if Fault::MarkedEarly.is_injected() => Index(index.0 - 1),
                _ if Fault::MarkerForgotten.is_injected() => Index(0),
                point => point,
            },
            transaction: transaction.as_deref(),
            payload: &[],
        };
        replication::invariant!(
            entry.decided <= store.release.point(id),
            "{:?} of {id:?} is logged as decided before it is released",
            entry.decided
        );
        let effects = shard_data.effects.spliced();
        let lsn = match &mut store.log {
            Some(log) if effects.has_inserts() || context.is_long_entry(effects.len()) => {
                let parts = shard_data.effects.take().into_parts();
                log.append_shared(entry, parts.into_iter().map(Bytes::from_owner).collect())
            }
            Some(log) => log.append(EntryRef { payload: &effects.buffer, ..entry }),
            None => Lsn(0),
        };
        shard_data.close_entry();
        if let Some(transaction) = transaction {
            store.release.begin(id, index, transaction);
        }
        store.gate.add_entry(shard, index.0, lsn);
    }

    /// Closes the open entries that already belong to a transaction. Call before a multi-shard
    /// operation, since an entry can be in only one.
    pub(crate) fn close_sealed_entries(&mut self, shards: &[u16]) {
        for &shard in shards {
            if self.store.transactions.is_open(shard) {
                self.close_entry(shard);
            }
        }
    }

    /// Advances checkpoints, after the turn's entries are closed.
    pub(crate) fn drive_checkpoints(&mut self) {
        if self.store.log.is_none() || self.context.lifecycle.failure().is_some() {
            return;
        }
        let groups = match self.replication.replicas.is_grouped() {
            false => GroupsView {
                receives: self.replication.blocks_checkpoints(),
                ..GroupsView::default()
            },
            true => GroupsView {
                group: self
                    .checkpoints
                    .current_shard()
                    .and_then(|shard| self.replication.replicas.get(shard))
                    .map(|replica| &replica.group),
                receives: self.replication.blocks_checkpoints(),
                reads: self.replication.replicas.is_rebuilding()
                    || self.replication.replicas.is_sending(),
                commits_no_more: self
                    .replication
                    .has_stopped_committing(&self.context, &self.store),
            },
        };
        if let Some((shard, base)) =
            self.checkpoints.drive_checkpoints(&mut self.context, &mut self.store, groups)
        {
            self.replication.replicas.on_checkpoint_written(shard, base);
        }
        if std::mem::take(&mut self.checkpoints.may_release) {
            self.replication.release_segments(&self.context, &mut self.store, &self.checkpoints);
        }
        if let Some(log) = &self.store.log
            && self.checkpoints.may_summarize()
            && !self.replication.blocks_checkpoints()
        {
            let groups = self.replication.replicas.iter();
            let groups = groups.map(|(shard, it)| (shard, &it.group, it.first_in_log));
            self.checkpoints.summarize(&mut self.context, log, groups);
        }
        while let Some((requester, failed)) = self.checkpoints.take_answered() {
            self.send_response(requester, CoreResponse::Count(failed.into()));
        }
    }

    pub(crate) fn on_storage_done(&mut self, done: LogDone) {
        let Core { context, store, checkpoints, replication, waiting, .. } = self;
        if matches!(done, LogDone::SegmentReady { result: Err(_), .. }) {
            checkpoints.check_space(context, store);
        }
        let Some(log) = &mut store.log else { return };
        let previous_shortage = log.lack();
        let outcome = match done {
            LogDone::Written { id, buffer, result } if Device::is_journal_write(id) => {
                Ok(store.scheduler.on_journal_written(context, log, (id, buffer), result))
            }
            LogDone::Written { id, buffer, result } => {
                log.on_write_done(id, buffer, result.map_err(|e| e.0))
            }
            LogDone::SegmentReady { number, result } => {
                log.on_segment_ready(number, result.map_err(|e| e.0))
            }
            LogDone::SegmentRemoved { number, result } => {
                if let Err(error) = result {
                    let core = context.id;
                    tracing::warn!(core, number, "cannot remove an old log segment: {error:?}");
                }
                return log.on_segment_removed();
            }
            LogDone::Checkpoint { result } if replication.catch_up.is_receiving() => {
                return replication.on_receive_io_done(context, checkpoints, result);
            }
            LogDone::Checkpoint { result } => {
                return checkpoints.on_file_operation_done(context, store, result);
            }
            LogDone::Piece { order: request, piece } => {
                return replication.on_chunk_read(context, store, &request, piece);
            }
            LogDone::Verified { order, result } => {
                replication.on_checkpoint_verified(context, store, checkpoints, &order, result);
                return;
            }
            LogDone::LogPiece { order: request, bytes } => {
                return replication.on_log_read(context, store, &request, bytes);
            }
            LogDone::Archived(_)
            | LogDone::StandbyStepDone(_)
            | LogDone::Rehearsed(_)
            | LogDone::Probed(_)
            | LogDone::Keys { .. }
            | LogDone::KeysInspected { .. }
            | LogDone::Exchanged(_)
            | LogDone::RanLarge(_)
            | LogDone::Values(_)
            | LogDone::GrowthPrepared(_) => {
                unreachable!("the caller handles this completion")
            }
            LogDone::LookedUp { found, unknown } => {
                return replication.on_names_resolved(context, found, unknown);
            }
            LogDone::Rebuilt { shard, through, result } => {
                replication.replicas.on_rebuilt(context, store, shard, through, result);
                // Wake the READONLY clients that wait for the shard.
                return waiting.wake_line(shard);
            }
        };
        let shortage = log.lack();
        if shortage != previous_shortage {
            log_shortage(context, shortage);
        }
        self.on_log_outcome(outcome);
    }

    /// Handles another core's notice that it has written records of this core to the journal.
    pub(super) fn on_journaled(&mut self, range: RecordRange) {
        if let Some(durable) = self.store.log.as_mut().map(|log| log.on_journaled(range)) {
            self.on_log_outcome(Ok::<_, LogFailed>(durable));
        }
    }

    /// Handles the completion of a log write or segment creation.
    fn on_log_outcome(&mut self, outcome: Result<Lsn, impl std::fmt::Display>) {
        let Core { context, store, replication, .. } = self;
        match outcome {
            Ok(durable) => {
                // The last record of a stop is its seal, whose loss is harmless.
                let seals = u64::from(context.lifecycle.is_draining());
                context.host.note_reach(context.id, Lsn(durable.0.saturating_sub(seals)));
                replication.report_durable_writes(context, store, durable);
                replication.release_durable(context, store, durable);
            }
            // After a failed write or sync the device's state is unknown, so no more replies may be
            // sent.
            Err(error) => {
                let message = format!("log of core {}: {error}; shutting down", context.id);
                context.lifecycle.fail(message);
            }
        }
    }

    /// Checks the log's files and disk space, and retries a failed segment creation once a second.
    fn check_log_health(&mut self) {
        let Core { context, store, checkpoints, replication, .. } = self;
        checkpoints.check_log_exists(context, store, false);
        checkpoints.check_files(context, store, replication.blocks_checkpoints());
        replication.check_disk_progress(context, store);
        checkpoints.track_disk_full(context, store);
        replication.report_disk(context, store);
        let stuck_log = store.log.as_mut().filter(|log| log.lack().is_some());
        let is_stuck = stuck_log.is_some();
        // Writes cause the other checks, so an idle core would never notice freed space.
        if (is_stuck || checkpoints.space.is_low)
            && context.now.mono_ns >= store.next_segment_retry_ns
        {
            store.next_segment_retry_ns = context.now.mono_ns + SEGMENT_RETRY_NS;
            if let Some(log) = stuck_log {
                log.retry();
            }
            checkpoints.check_space(context, store);
            if is_stuck {
                replication.release_segments(context, store, checkpoints);
            }
        }
    }

    /// Resumes waiting clients, and runs this turn's share of timeouts, eviction, expiry and
    /// freeing.
    pub(crate) fn run_housekeeping(&mut self) {
        self.end_pause_if_over();
        self.run_ready();
        self.waiting.wake_delayed(self.context.now.mono_ns);
        if self.scatters.is_active {
            self.route_operations();
        }
        if self.store.custody.next_give_up_ns().is_some_and(|at| at <= self.context.now.mono_ns) {
            self.abandon_overdue_trips();
        }
        self.start_client_trip();
        self.run_ready();
        self.expire_wait_timeouts();
        self.evict_clients();
        if self.context.now.mono_ns >= self.memory.next_pressure_check_ns {
            self.check_memory_pressure();
        }
        let may_write = self.replication.may_expire_and_evict(&self.context);
        let replicas = &self.replication.replicas;

        self.checkpoints.limit_log_growth(&mut self.context, &mut self.store, |shard| {
            let is_served =
                self.replication.shard_state(shard).is_none_or(|it| it == LocalLeadState::Serves);
            may_write && is_served && replicas.get(shard).is_none_or(Replica::is_executing)
        });
        let Core { context, store, checkpoints, waiting, clients, pubsub, .. } = self;
        let mut has_backlog =
            store.free_slice(context, |context, shard| checkpoints.note_flushes(context, shard));
        drain_ended_watches(context, store, waiting, &mut clients.ended_watches);
        pubsub.drain_pending_removals(context);
        has_backlog |= match may_write {
            true => self.memory.evict_slice(
                &mut self.context,
                &mut self.store,
                || self.clients.connections.bytes(),
                self.searches.is_indexing_behind,
            ),
            false => self.memory.stop_evicting(),
        };
        if self.memory.account.limit_bytes() != 0 {
            // Readers of an evicted stream get an error.
            self.waiting.wake_keys(&self.store.shards, &self.store.touched);
            self.close_large_touched();
        }
        let is_due = self.context.now.mono_ns >= self.context.housekeeping.due_ns();
        let should_expire = may_write || Fault::FollowerExpires.is_injected();
        if should_expire && (is_due || self.context.budget.more_expired) {
            self.run_expire_cycle();
            has_backlog |= self.context.budget.more_expired;
        }
        if is_due {
            self.run_periodic_checks();
        }
        if self.memory.defrag.is_due(self.context.now.mono_ns) {
            let used_bytes = self.memory.account.used_bytes();
            self.memory.defrag.drive(&mut self.context, &mut self.store, used_bytes);
        }
        self.context.housekeeping.set_backlog(has_backlog);
    }

    #[inline(never)]
    fn run_periodic_checks(&mut self) {
        self.context.housekeeping.schedule_next(self.context.now.mono_ns);
        self.memory.update_all_usage(&self.context, &self.store, self.clients.connections.bytes());
        self.context.measures.rates.note(self.context.now.mono_ns, &self.context.counters);
        if buggify::takes_rare_path(Point::CheckpointSoon) {
            self.context.local_shards().for_each(|it| self.checkpoints.request_advance(it));
        }
        self.replication.request_empty_entries(&self.context, &mut self.checkpoints);
        self.record_shard_roles();
        self.store.shards.for_each_in_use(Shard::drop_empty_databases);
        self.record_totals();
        self.store.end_stalled_exports(&self.context);
        self.clients.migrations.close_idle(self.context.now.mono_ns);
        self.close_idle_clients();
        self.detect_follower_timeouts();
        self.enforce_soft_output_limits();
        self.close_stuck_at_shutdown();
        self.check_log_health();
    }

    /// Records which shards this node leads, since keys' idle times count from when that began.
    fn record_shard_roles(&mut self) {
        for shard in self.context.local_shards().map(usize::from) {
            let is_leader =
                self.replication.leadership.leads() && !self.store.shards.is_hidden(shard);
            if let Some(shard_data) = self.store.shards.get_mut(shard) {
                shard_data.record_role(is_leader, self.context.now.unix_ms);
            }
        }
    }

    /// Runs one timed slice of active expiry. The next turn continues if more keys are due.
    fn run_expire_cycle(&mut self) {
        let began_ns = self.context.host.monotonic_ns();
        self.context.budget.more_expired = self.expire_slice();
        let ns = self.context.host.monotonic_ns().saturating_sub(began_ns);
        self.context.counters.add_expiry_slice(ns, self.context.budget.more_expired);
        self.context.measures.note_event("expire-cycle", ns, self.context.now.unix_us / 1_000_000);
    }

    /// Deletes a bounded number of expired keys. Returns whether more are due.
    fn expire_slice(&mut self) -> bool {
        if !self.may_expire() {
            return false;
        }
        let mut budget = buggify::limit(Point::ExpiresLittle, EXPIRED_PER_TURN_MAX, 1);
        for shard in 0..self.store.shards.count() as u16 {
            if self.store.shards.is_unused(shard) {
                continue;
            }
            if self.store.is_available(shard) {
                budget = self.expire_shard(shard, budget);
            } else if self.context.owns_shard(usize::from(shard)) {
                self.store.defer_expiry(shard);
            }
        }
        budget == 0
    }

    /// Expiry pauses under log backpressure, and while the log has no room for deletions.
    pub(crate) fn may_expire(&self) -> bool {
        let has_backpressure = self.store.log_full_error().is_some()
            || self.pubsub.holds_clients
            || self.store.log.as_ref().is_some_and(|log| log.queued_bytes() > LOG_QUEUED_BYTES_MAX);
        let may_write = self.replication.may_expire_and_evict(&self.context)
            || Fault::FollowerExpires.is_injected();
        may_write
            && self.context.settings.active_expire
            && !self.context.pause.is_data_frozen()
            && !has_backpressure
    }

    /// Expires keys in one shard held by this core. Returns the remaining budget.
    pub(super) fn expire_shard(&mut self, shard: u16, mut budget: usize) -> usize {
        let is_frozen = self.store.is_frozen(shard);
        let shard_data = self.store.shards.get_mut(usize::from(shard)).filter(|_| !is_frozen);
        let Some(shard_data) = shard_data else { return budget };
        let skips_log = Fault::ExpiryUnlogged.is_injected() && shard_data.effects.is_empty();
        for db in shard_data.database_numbers() {
            budget -= shard_data.expire_slice(db, self.context.now.unix_ms, budget).min(budget);
        }
        if skips_log {
            shard_data.effects.clear();
        }
        shard_data.signal_claims(self.context.now.unix_ms);
        let changed = !shard_data.effects.is_empty();
        if self.context.owns_shard(usize::from(shard)) {
            if changed {
                self.store.mark_touched(shard);
                self.close_large_entries(&[shard]);
            }
            self.waiting.wake_keys(&self.store.shards, &[shard]);
        }
        budget
    }

    /// Runs the expiry pass that a shard missed while lent to another core. A shard that is lent
    /// out at the end of every turn would otherwise never get one.
    pub(crate) fn expire_returned_shard(&mut self, shard: u16) {
        if let Some(position) = self.store.away.missed_expiry.iter().position(|lent| *lent == shard)
            && self.may_expire()
        {
            self.store.away.missed_expiry.swap_remove(position);
            let remaining = self.expire_shard(shard, EXPIRED_PER_TURN_MAX);
            self.context.budget.more_expired |= remaining == 0;
        }
    }
}
