//! Turns effects (encoded key changes) into log entries, handles disk completions, expires keys.

use base::limits::{EXPIRED_PER_TURN_MAX, LOG_QUEUED_BYTES_MAX, SEGMENT_RETRY_NS};
use base::placement::ShardSet;
use bytes::Bytes;
use engine::limits::DATABASE_COUNT;
use replication::buggify::{self, Point};
use replication::fault::{Fault, is_planted};
use replication::ids::{Index, Lsn, ShardId, Term};
use replication::log::EntryRef;

use super::Core;
use crate::admin::transaction::end_watches;
use crate::checkpoint::drive::GroupsView;
use crate::completion::LogDone;
use crate::mesh::question::Answer;
use crate::mesh::spread::LocalLeadState;
use crate::replica::shard::Replica;
use crate::store::lack::tell_lack;

impl Core {
    /// Hands the effects of every touched shard to the log, one entry each.
    pub(crate) fn close_entries(&mut self) {
        self.store.seal_linked(&self.context);
        let mut touched = std::mem::take(&mut self.store.touched);
        touched.iter().for_each(|shard| self.close_one_entry(*shard));
        touched.retain(|shard| self.store.is_pinned(*shard));
        match !touched.is_empty() && self.store.has_pinned_effects() {
            true => self.store.gate.close_without_waiters(),
            false => self.store.gate.close(),
        }
        self.store.touched = touched;
        self.replication.note_closed(&mut self.context, &mut self.store);
    }

    /// Closes a shard's entry early, because the shard leaves this core or the entry is full. Other
    /// entries of the same transaction close with it.
    pub(crate) fn close_entry(&mut self, shard: u16) {
        if !self.store.transactions.is_linked(shard) {
            return self.close_one_entry(shard);
        }
        if let Some(transaction) = self.store.seal_linked(&self.context) {
            for part in &transaction.participants {
                self.close_one_entry(part.shard.0);
            }
        }
    }

    /// After an operation, closes these shards' entries if they are large. Entries in a transaction
    /// with a borrowed shard stay open until the gather ends (`Store::holds_large_entry`).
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
        if self.context.is_home(shard.into()) && !self.store.links_foreign(&self.context) {
            match self.store.is_pinned(shard) {
                true => self.suspend(shard),
                false => self.close_entry(shard),
            }
        }
    }

    /// The same for all shards with an open entry, after keys were evicted or have expired.
    pub(crate) fn close_large_touched(&mut self) {
        let Core { context, store, .. } = self;
        let large =
            store.touched.iter().copied().filter(|shard| store.is_large_entry(context, *shard));
        // A command may be about to run, so no shard is suspended.
        let large: ShardSet = large.filter(|shard| !store.is_pinned(*shard)).collect();
        self.close_large_entries(&large);
    }

    fn close_one_entry(&mut self, shard: u16) {
        let Core { context, store, checkpoints, replication, .. } = self;
        if store.is_pinned(shard) {
            return;
        }
        let Some(held) = store.shards.get_mut(usize::from(shard)) else { return };
        let transaction = store.transactions.take(shard);
        let advances = checkpoints.takes_advance(shard);
        if held.effects.is_empty() && transaction.is_none() && !advances {
            return;
        }
        let (id, index) = (ShardId(shard), Index(held.open_index()));
        if replication.replicas.is_grouped() {
            return replication.replicas.propose_entry(context, store, id, index, transaction);
        }
        checkpoints.note_logged(shard, held.effects.len(), context.config.checkpoint_log_bytes);
        let entry = EntryRef {
            shard: id,
            term: Term(1),
            index,
            decided: match store.release.point(id) {
                _ if is_planted(Fault::MarkedEarly) => Index(index.0 - 1),
                _ if is_planted(Fault::MarkerForgotten) => Index(0),
                point => point,
            },
            transaction: transaction.as_deref(),
            payload: &[],
        };
        let effects = held.effects.spliced();
        let lsn = match &mut store.log {
            Some(log) if effects.has_inserts() || context.is_long_entry(effects.len()) => {
                let parts = held.effects.take().into_parts();
                log.append_shared(entry, parts.into_iter().map(Bytes::from_owner).collect())
            }
            Some(log) => log.append(EntryRef { payload: &effects.buffer, ..entry }),
            None => Lsn(0),
        };
        held.close_entry();
        if let Some(transaction) = transaction {
            store.release.begin(id, index, transaction);
        }
        store.gate.add_entry(shard, index.0, lsn);
    }

    /// An operation over several shards begins: none of them may have an open entry that is part
    /// of another transaction.
    pub(crate) fn separate(&mut self, needed: &[u16]) {
        for &shard in needed {
            if self.store.transactions.is_open(shard) {
                self.close_entry(shard);
            }
        }
    }

    /// Advances checkpoints, after the turn's entries are closed.
    pub(crate) fn do_checkpoints(&mut self) {
        if self.store.log.is_none() || self.context.lifecycle.failure().is_some() {
            return;
        }
        let groups = match self.replication.replicas.is_grouped() {
            false => GroupsView::default(),
            true => GroupsView {
                group: self
                    .checkpoints
                    .current_shard()
                    .and_then(|shard| self.replication.replicas.get(shard))
                    .map(|replica| &replica.group),
                receives: self.replication.catch_up.is_receiving(),
                reads: self.replication.replicas.is_rebuilding()
                    || self.replication.replicas.is_sending(),
                commits_no_more: self.replication.commits_no_more(&self.context, &self.store),
            },
        };
        if let Some((shard, base)) =
            self.checkpoints.drive_checkpoints(&mut self.context, &mut self.store, groups)
        {
            self.replication.replicas.note_checkpoint(shard, base);
        }
        if std::mem::take(&mut self.checkpoints.may_release) {
            self.replication.release_segments(&self.context, &mut self.store, &self.checkpoints);
        }
        while let Some((asker, failed)) = self.checkpoints.answered.pop() {
            self.tell_asker(asker, Answer::Count(failed.into()));
        }
    }

    pub(crate) fn on_log_done(&mut self, done: LogDone) {
        let Core { context, store, checkpoints, replication, waiting, .. } = self;
        if matches!(done, LogDone::SegmentReady { result: Err(_), .. }) {
            checkpoints.look_at_space(context, store);
        }
        let Some(log) = &mut store.log else { return };
        let lacked = log.lack();
        let outcome = match done {
            LogDone::Written { id, buffer, result } => {
                log.on_write_done(id, buffer, result.map_err(|e| e.0))
            }
            LogDone::SegmentReady { number, result } => {
                log.on_segment_ready(number, result.map_err(|e| e.0))
            }
            LogDone::SegmentRemoved { number, result } => {
                if let Err(error) = result {
                    let core = context.id;
                    tracing::warn!(core, number, "cannot remove a segment: {error:?}");
                }
                return log.on_segment_removed();
            }
            LogDone::Checkpoint { result } if replication.catch_up.is_receiving() => {
                return replication.on_receiving_done(context, checkpoints, result);
            }
            LogDone::Checkpoint { result } => {
                return checkpoints.on_checkpoint_done(context, store, result);
            }
            LogDone::Piece { order, piece } => {
                return replication.on_piece_read(context, &order, piece);
            }
            LogDone::Verified { order, result } => {
                return replication.on_checkpoint_verified(
                    context,
                    store,
                    checkpoints,
                    &order,
                    result,
                );
            }
            LogDone::LogPiece { order, bytes } => {
                return replication.on_log_read(context, store, &order, bytes);
            }
            LogDone::Archived(_)
            | LogDone::Followed(_)
            | LogDone::Rehearsed(_)
            | LogDone::Probed(_)
            | LogDone::Keys { .. }
            | LogDone::KeysInspected { .. }
            | LogDone::Exchanged(_)
            | LogDone::RanLarge(_)
            | LogDone::GrowthPrepared(_) => {
                unreachable!("it concerns no log")
            }
            LogDone::LookedUp { found, unknown } => {
                return replication.on_looked_up(context, found, unknown);
            }
            LogDone::Rebuilt { shard, through, result } => {
                replication.replicas.on_rebuilt(context, store, shard, through, result);
                // Wake the READONLY clients that wait for the shard.
                return waiting.wake_line(shard);
            }
        };
        let lack = log.lack();
        if lack != lacked {
            tell_lack(context, lack);
        }
        self.on_log_outcome(outcome);
    }

    /// Handles the completion of a log write or segment creation.
    fn on_log_outcome(&mut self, outcome: Result<Lsn, impl std::fmt::Display>) {
        let Core { context, store, checkpoints, replication, .. } = self;
        match outcome {
            Ok(durable) => {
                checkpoints.tell_first_reach(context, durable);
                replication.note_group_writes(context, store, durable);
                replication.release_durable(context, store, durable);
            }
            // After a failed write or sync the device's state is unknown, so no more replies may be
            // sent.
            Err(failed) => {
                let message = format!("log of core {}: {failed}; shutting down", context.id);
                context.lifecycle.fail(message);
            }
        }
    }

    /// Asks once a second for the segment that could not be made.
    fn retry_segment(&mut self) {
        let Core { context, store, checkpoints, replication, .. } = self;
        checkpoints.look_for_log(context, store, false);
        replication.look_for_answers(context, store);
        checkpoints.note_fullness(context, store);
        replication.report_disk(context, store);
        let Some(log) = store.log.as_mut().filter(|log| log.lack().is_some()) else { return };
        if context.now.mono_ns >= store.next_segment_retry_ns {
            store.next_segment_retry_ns = context.now.mono_ns + SEGMENT_RETRY_NS;
            log.retry();
            checkpoints.look_at_space(context, store);
            replication.release_segments(context, store, checkpoints);
        }
    }

    pub(crate) fn do_housekeeping(&mut self) {
        self.end_pause_if_over();
        self.run_ready();
        self.waiting.wake_logins(self.context.now.mono_ns);
        if self.scatters.is_active {
            self.route_operations();
        }
        self.start_gathering();
        self.run_ready();
        self.end_overdue_waits();
        // Evict clients first, so that no keys are evicted to pay for client buffers.
        self.evict_clients();
        let (decides, replicas) =
            (self.replication.decides(&self.context), &self.replication.replicas);

        self.checkpoints.keep_log_short(&mut self.context, &mut self.store, |shard| {
            let is_served =
                self.replication.shard_state(shard).is_none_or(|it| it == LocalLeadState::Serves);
            decides && is_served && replicas.get(shard).is_none_or(Replica::executes)
        });
        let Core { context, store, waiting, clients, pubsub, .. } = self;
        let mut more = store.free_slice(context);
        end_watches(context, store, waiting, &mut clients.ended_watches);
        pubsub.end_departures(context);
        more |= decides
            && self.memory.evict_slice(
                &mut self.context,
                &mut self.store,
                self.clients.connections.bytes(),
            );
        if self.memory.account.limit_bytes() != 0 {
            // Readers of an evicted stream get an error.
            self.waiting.wake_keys(&self.store.shards, &self.store.touched);
            self.close_large_touched();
        }
        let due = self.context.now.mono_ns >= self.context.housekeeping.due_ns();
        let expires = decides || is_planted(Fault::FollowerExpires);
        if expires && (due || self.context.budget.more_expired) {
            self.expire();
            more |= self.context.budget.more_expired;
        }
        if due {
            self.context.housekeeping.note_run(self.context.now.mono_ns);
            self.memory.note_all_memory(
                &self.context,
                &self.store,
                self.clients.connections.bytes(),
            );
            self.context.measures.rates.note(self.context.now.mono_ns, &self.context.stats);
            self.note_roles();
            self.store.end_stalled_exports(&self.context);
            self.clients.migrations.close_idle(self.context.now.mono_ns);
            self.close_idle_clients();
            self.watch_silences();
            self.close_unread_clients();
            self.close_unread_at_stop();
            self.retry_segment();
        }
        if self.memory.defrag.is_due(self.context.now.mono_ns) {
            let own_bytes = self.memory.account.used_bytes();
            self.memory.defrag.drive(&mut self.context, &mut self.store, own_bytes);
        }
        self.context.housekeeping.set_backlog(more);
    }

    /// Idle times count from when this node began to lead a shard.
    fn note_roles(&mut self) {
        for shard in self.context.own_shards().map(usize::from) {
            let leads = self.replication.leadership.leads() && !self.store.shards.is_hidden(shard);
            if let Some(held) = self.store.shards.get_mut(shard) {
                held.note_role(leads, self.context.now.unix_ms);
            }
        }
    }

    /// A slice of expiry; the next turn goes on if there is more.
    fn expire(&mut self) {
        let began_ns =
            self.context.measures.records_events().then(|| self.context.host.monotonic_ns());
        self.context.budget.more_expired = self.expire_slice();
        if let Some(began_ns) = began_ns {
            let ns = self.context.host.monotonic_ns().saturating_sub(began_ns);
            self.context.measures.note_event(
                "expire-cycle",
                ns,
                self.context.now.unix_us / 1_000_000,
            );
        }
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
            if self.store.is_free(shard) {
                budget = self.expire_shard(shard, budget);
            } else if self.context.is_home(usize::from(shard)) {
                self.store.note_unexpired(shard);
            }
        }
        budget == 0
    }

    /// Expiry pauses under log backpressure, and while the log has no room for deletions.
    pub(super) fn may_expire(&self) -> bool {
        let pressed = self.store.refuse_entries().is_some()
            || self.pubsub.holds_clients
            || self.store.log.as_ref().is_some_and(|log| log.queued_bytes() > LOG_QUEUED_BYTES_MAX);
        let decides = self.replication.decides(&self.context) || is_planted(Fault::FollowerExpires);
        decides && self.context.settings.active_expire && !self.context.pause.freezes() && !pressed
    }

    /// Expires keys in one shard held by this core. Returns the remaining budget.
    pub(super) fn expire_shard(&mut self, shard: u16, mut budget: usize) -> usize {
        let is_frozen = self.store.is_frozen(shard);
        let held = self.store.shards.get_mut(usize::from(shard)).filter(|_| !is_frozen);
        let Some(held) = held else { return budget };
        let forgets = is_planted(Fault::ExpiryUnlogged) && held.effects.is_empty();
        for db in 0..DATABASE_COUNT as u16 {
            budget -= held.expire_slice(db, self.context.now.unix_ms, budget).min(budget);
        }
        if forgets {
            held.effects.clear();
        }
        held.signal_claims(self.context.now.unix_ms);
        let changed = !held.effects.is_empty();
        if self.context.is_home(usize::from(shard)) {
            if changed {
                self.store.touch(shard);
                self.close_large_entries(&[shard]);
            }
            self.waiting.wake_keys(&self.store.shards, &[shard]);
        }
        budget
    }

    /// Expires keys in a returned shard, which might be lent out at the end of every turn.
    pub(crate) fn expire_returned(&mut self, shard: u16) {
        if let Some(place) = self.store.away.unexpired.iter().position(|away| *away == shard)
            && self.may_expire()
        {
            self.store.away.unexpired.swap_remove(place);
            let left = self.expire_shard(shard, EXPIRED_PER_TURN_MAX);
            self.context.budget.more_expired |= left == 0;
        }
    }
}
