//! Runs multi-shard operations that cannot be split by key. A gathering, or trip, borrows the
//! shards from their owning cores. The operations run on the client's core, as on a single-threaded
//! server, and the shards are returned.
//!
//! Replies wait until the log entries are released: committed on all shards of their transaction. A
//! fence is the index of such an entry. Operations that arrive meanwhile share the next trip, and
//! so do the next commands of their pipelines.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::limits::{COMMANDS_AHEAD_MAX, COMMANDS_PER_CLIENT_AND_TURN_MAX, GATHERED_OPERATIONS_MAX};
use base::machine::io::ConnId;
use base::placement::{ShardSet, add_shard};
use engine::args::Args;
use engine::command::table::find_command;
use engine::keyspace::Shard;
use replication::buggify::{self, Point};
use replication::fault::{Fault, is_injected};
use replication::ids::ShardId;
use replication::release::Transaction;
use smallvec::SmallVec;

use super::routing::{may_share_trip, pipelined_operations};
use super::{alignment, spread};
use crate::clients::read_ahead::{Next, read_ahead};
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, ReplyMode};
use crate::core::Core;
use crate::crossing::gatherings::{Trip, UnreleasedTrip};
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::{Gather, Message};
use crate::replica::members::versions::apply_cluster_version;
use crate::store::gate::Waiter;
use base::limits::WAITING_QUERY_BYTES_MAX;

impl Core {
    /// Claims the shards of all queued operations, if no trip is in progress. Called once per event
    /// loop iteration, so that its operations share the trip.
    pub(crate) fn start_gathering(&mut self) {
        if self.waiting.for_trip.is_empty() || !self.gatherings.can_start(self.context.now.mono_ns)
        {
            return;
        }
        let mut needed = ShardSet::new();
        let operations_max = buggify::limit(Point::GatheringSmall, GATHERED_OPERATIONS_MAX, 1);
        let queued_at_start = self.waiting.for_trip.len().min(operations_max);
        let mut ahead = std::mem::take(&mut self.clients.ahead);
        // A pipeline's later commands must not make its first wait for a long job or another node.
        let looks_ahead = !self.jobs.has_occupations()
            && !self.replication.leadership.routes_by_slot()
            && !self.gatherings.was_refused;
        for (conn, shards) in self.waiting.for_trip.iter().take(queued_at_start) {
            shards.iter().for_each(|shard| add_shard(&mut needed, *shard));
            if looks_ahead
                && needed.len() < self.context.shard_count()
                && let Some(connection) = self.clients.connections.get(*conn)
            {
                let input = ahead.peek(
                    &self.context,
                    connection,
                    (COMMANDS_AHEAD_MAX, WAITING_QUERY_BYTES_MAX),
                );
                for (_, shards) in pipelined_operations(self, connection, (&ahead, input), 0) {
                    shards.iter().for_each(|shard| add_shard(&mut needed, *shard));
                    if needed.len() == self.context.shard_count() {
                        break;
                    }
                }
            }
        }
        self.clients.ahead = ahead;
        self.gatherings.last_id += 1;
        let id = self.gatherings.last_id;
        let wanted = needed.to_vec();
        self.gatherings.current_trip = Some(Trip { needed, queued_at_start });
        let mut gather =
            Gather::new(self.context.id, id, wanted, self.replication.leadership.epoch());
        // Each operation is admitted again when the shards have arrived.
        gather.accepts_copies = true;
        self.start_trip(gather);
    }

    /// Runs the queued operations that need only the gathered shards. One queued after the trip
    /// began runs only if its client has no earlier command in flight, which might need these
    /// shards.
    pub(super) fn run_gathered(&mut self, gather: Gather) {
        if self.gatherings.cut_trip.take_if(|id| *id == gather.id).is_some() {
            return crate::core::archive::on_shards_gathered(self, gather);
        }
        if self.searches.idle.trip.take_if(|id| *id == gather.id).is_some() {
            return crate::core::idle_indexes::on_shards_gathered(self, gather);
        }
        if let Some((_, claimed)) = self.scatters.pooled_trip.take_if(|(id, _)| *id == gather.id) {
            return super::delegation::run_pooled_trip(self, gather, claimed);
        }
        if self.jobs.has_trip(gather.id) {
            return self.on_job_shards_gathered(gather);
        }
        if let Some((conn, needed)) = self.gatherings.wakeup_trips.remove(&gather.id) {
            return self.finish_wakeup_trip(conn, needed, gather);
        }
        let Some(Trip { needed: held, queued_at_start }) = self.gatherings.current_trip.take()
        else {
            return;
        };
        self.gatherings.was_refused = !self.is_trip_valid(&gather) || !gather.is_aligned();
        if !self.is_trip_valid(&gather) {
            return self.abort_trip(gather);
        }
        for shard in gather.collected.iter().filter(|it| !self.context.owns_shard(it.id().into())) {
            let is_copy = gather.copies.contains(&shard.id());
            self.replication
                .spread
                .set_lease(shard.id(), if is_copy { 0 } else { gather.leased_until_ns });
        }
        let is_aligned = gather.is_aligned();
        if is_aligned && gather.alignment.is_some() {
            self.gatherings.record_aligned(&held);
        }
        self.attach_shards(gather.collected);
        let queue = std::mem::take(&mut self.waiting.for_trip);
        for (position, (conn, needed)) in queue.into_iter().enumerate() {
            let in_order = position < queued_at_start || !self.clients.has_pending_replies(conn);
            let can_run = in_order && needed.iter().all(|shard| held.contains(shard));
            let is_full = self.gatherings.held_replies.len() >= GATHERED_OPERATIONS_MAX;
            if !can_run
                || is_full
                || self.store.has_large_entry(&self.context, &held)
                || self.store.has_ready_waiters(&held)
            {
                self.waiting.for_trip.push_back((conn, needed));
                continue;
            }
            if is_aligned || alignment::admit_unaligned(self, conn, &needed) {
                self.run_gathered_operation(conn, &held);
            }
            self.serve_blocked_clients();
        }
        self.gatherings.aligned.clear();
        self.finish_trip(gather.id, &held);
    }

    /// Whether no claim was refused, and leadership has not changed since the trip began.
    pub(crate) fn is_trip_valid(&self, gather: &Gather) -> bool {
        let are_shards_current = gather
            .collected
            .iter()
            .all(|shard| self.replication.replicas.is_from_current_epoch(shard));
        !gather.is_turned_back && self.is_current_epoch(gather.period) && are_shards_current
    }

    /// Puts the gathered shards into this core's store, until [`Core::finish_trip`].
    pub(crate) fn attach_shards(&mut self, shards: Vec<Box<Shard>>) {
        for mut shard in shards {
            // A local shard stays here afterwards, and has missed the releases during the trip.
            if self.context.owns_shard(shard.id().into()) {
                shard.release_up_to(self.store.released[usize::from(shard.id())]);
            }
            self.replication.replicas.set_borrowed(shard.id(), false);
            self.store.shards.put(shard);
        }
        self.gatherings.running = true;
        self.memory.record_borrowed_size(&self.context, &self.store);
    }

    fn is_current_epoch(&self, epoch: LeaderEpoch) -> bool {
        epoch == self.replication.leadership.epoch()
    }

    /// Returns the unchanged shards of an aborted trip.
    fn abort_trip(&mut self, gather: Gather) {
        // If a script blocked the trip, retry at once without the operations that need its shards.
        let delay_ns =
            if self.jobs.has_occupations() { 0 } else { self.context.config.group_tick_ns() };
        self.gatherings.not_before_ns = self.context.now.mono_ns + delay_ns;
        gather.collected.into_iter().for_each(|shard| self.return_shard(shard));
    }

    /// Returns an unchanged shard to its owner.
    pub(crate) fn return_shard(&mut self, shard: Box<Shard>) {
        let owner = self.context.owner_of(shard.id());
        let (shards, origin) = (vec![shard], self.context.id);
        if owner == self.context.id {
            return self.on_shards_returned(shards, origin, None, None);
        }
        let message = Message::Home { shards, origin, gathering: None, transaction: None };
        self.context.outbox.send(owner, message);
    }

    /// Drops all gathering state at the end of a leader epoch, since the clients are disconnected.
    /// A trip in flight returns its shards when it arrives.
    pub(crate) fn drop_gatherings(&mut self) {
        self.waiting.for_trip.clear();
        self.waiting.for_script.clear();
        self.scatters.drop_clients();
        let gatherings = &mut self.gatherings;
        gatherings.borrowed_fences.clear();
        gatherings.held_replies.clear();
        gatherings.unreleased.clear();
        for shard in 0..self.store.shards.count() {
            self.reject_queued_claims(shard as u16);
        }
    }

    fn run_gathered_operation(&mut self, conn: ConnId, held: &[u16]) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        if self.replication.leadership.routes_by_slot()
            && !spread::admit_gathered(self, &mut connection)
        {
            return self.reschedule_connection(connection);
        }
        // The trip may be for an earlier command, which CLIENT UNBLOCK has ended.
        let has_shards = match &connection.waiting {
            Waiting::Trip { needed, .. } => self.store.holds_all(needed),
            _ => false,
        };
        if !has_shards {
            self.clients.connections.put_back(connection);
            return self.retry_blocked(conn);
        }
        if let Waiting::Trip { command, .. } = self.waiting.leave(&mut connection)
            && let Ok(spec) = find_command(command.as_args())
            && self.recheck_admission(&mut connection, spec, command.as_args())
        {
            let needed = self.store.held_shards_needed(spec, command.as_args());
            self.hold_reply_for_owners(&mut connection);
            self.run_locally(&mut connection, spec, command.as_args(), &needed);
            if connection.may_run() {
                self.run_pipeline(&mut connection, held);
            }
        }
        self.reschedule_connection(connection);
    }

    /// Runs a client's next commands until one must wait, or the turn's budget is spent.
    fn run_pipeline(&mut self, connection: &mut Connection, held: &[u16]) {
        let (mut ahead, mut query) =
            (std::mem::take(&mut self.clients.ahead), std::mem::take(&mut connection.query));
        let (mut commands, mut may_continue) = (0, true);
        while may_continue && !query.is_empty() && commands < COMMANDS_PER_CLIENT_AND_TURN_MAX {
            let bytes = query.as_slice();
            let (parsed_bytes, next) =
                read_ahead(&self.context, &self.store, connection, &mut ahead, bytes);
            connection.parser.reset();
            let first_not_run = (0..ahead.count()).find(|position| {
                !self.run_in_trip(connection, ahead.get(*position, bytes).0, held)
            });
            query.consume(first_not_run.map_or(parsed_bytes, |position| ahead.start_of(position)));
            commands += ahead.count() + 1;
            may_continue = first_not_run.is_none() && matches!(next, Next::More);
        }
        (self.clients.ahead, connection.query) = (ahead, query);
    }

    /// Runs a pipelined command in the current trip, or returns false. The hold on the pipeline's
    /// first reply also delays this one.
    fn run_in_trip(&mut self, connection: &mut Connection, args: Args<'_>, held: &[u16]) -> bool {
        self.serve_blocked_clients();
        let can_run = find_command(args).is_ok_and(|spec| may_share_trip(spec, args))
            && args.span_bytes() < self.context.settings.shared_bytes_min
            && connection.reply_mode == ReplyMode::On
            && self.may_continue(connection)
            && !self.context.budget.is_spent()
            && !self.store.has_large_entry(&self.context, held)
            && !self.waiting.has_deferred_keys();
        if can_run {
            self.run_command(connection, args);
            self.context.spend_commands(1);
        }
        can_run
    }

    /// Holds the next reply until all owning cores have released the trip's entries. Valid only
    /// during a trip, the only time that this core holds other cores' shards.
    pub(crate) fn hold_reply_for_owners(&mut self, connection: &mut Connection) {
        let ticket = self.context.next_ticket();
        connection.expect_answer(ticket, true);
        self.gatherings.held_replies.push((connection.id, ticket));
    }

    /// Returns the borrowed shards. Replies are sent once every owner has released the trip's
    /// entries.
    pub(crate) fn finish_trip(&mut self, id: u64, held: &[u16]) {
        let replies = std::mem::take(&mut self.gatherings.held_replies);
        let fences = std::mem::take(&mut self.gatherings.borrowed_fences);
        let transaction = if self.store.links_borrowed_shard(&self.context) {
            self.store.seal_linked(&self.context)
        } else {
            None
        };
        let mut by_owner: BTreeMap<u16, (Vec<Box<Shard>>, bool)> = BTreeMap::new();
        for &shard in held {
            let owner = self.context.owner_of(shard);
            if owner == self.context.id {
                continue;
            }
            if let Some(taken) = self.store.shards.take(usize::from(shard)) {
                let (shards, needs_ack) = by_owner.entry(owner).or_default();
                shards.push(taken);
                *needs_ack |= fences.contains_key(&shard);
            }
        }
        let answers = std::mem::take(&mut self.gatherings.remote_replies);
        let pending_owners = by_owner.values().filter(|(_, needs_ack)| *needs_ack).count()
            + usize::from(!answers.is_empty() && self.await_local_release(id, &fences));
        self.gatherings.unreleased.insert(
            id,
            UnreleasedTrip {
                pending_owners: pending_owners.max(1),
                remote_replies: answers,
                held_replies: replies,
            },
        );
        for (owner, (shards, needs_ack)) in by_owner {
            let gathering = needs_ack.then_some(id);
            let (origin, transaction) = (self.context.id, transaction.clone());
            self.context
                .outbox
                .send(owner, Message::Home { shards, origin, gathering, transaction });
        }
        if pending_owners == 0 {
            self.on_gathering_released(id);
        }
        self.gatherings.running = false;
        self.memory.record_borrowed_size(&self.context, &self.store);
        self.waiting.wake_deferred_keys(&self.store.shards);
        for &shard in held {
            if self.context.owns_shard(usize::from(shard)) {
                self.waiting.wake_keys(&self.store.shards, &[shard]);
                self.waiting.wake_line(shard);
            }
        }
    }

    /// Makes a trip that ran for other cores' clients wait for this core's entries too. False if
    /// there are none to wait for.
    fn await_local_release(&mut self, id: u64, used: &BTreeMap<u16, u64>) -> bool {
        let local_fences =
            used.range(self.context.local_shards()).map(|(shard, index)| (*shard, *index));
        let fences: Vec<(u16, u64)> = local_fences.collect();
        let is_open = |(shard, index): &(u16, u64)| {
            self.store.shards.get((*shard).into()).is_some_and(|held| held.open_index() == *index)
        };
        let (needs_open_entry, waiter) =
            (fences.iter().any(is_open), Waiter::Gathering { core: self.context.id, id });
        !fences.is_empty() && self.store.gate.wait(waiter, &fences, needs_open_entry).is_ok()
    }

    /// Takes back this core's shards, and schedules the borrower's changes for the log.
    pub(crate) fn on_shards_returned(
        &mut self,
        shards: Vec<Box<Shard>>,
        origin: u16,
        gathering: Option<u64>,
        transaction: Option<&Arc<Transaction>>,
    ) {
        let gathering =
            gathering.filter(|id| !spread::report_lost_leadership(self, &shards, origin, *id));
        let (mut shards, incoming) = (Vec::new(), shards);
        for shard in incoming {
            self.replication.replicas.set_borrowed(shard.id(), false);
            self.waiting.wake_line(shard.id());
            match self.replication.replicas.is_from_current_epoch(&shard) {
                true => shards.push(shard),
                false => self.replication.receive_stale_shard(
                    &self.context,
                    &mut self.store,
                    &mut self.checkpoints,
                    shard,
                ),
            }
        }
        let ids: Vec<u16> = shards.iter().map(|shard| shard.id()).collect();
        let mut needs_open_entry = false;
        let mut fences = SmallVec::<[(u16, u64); 4]>::new();
        for mut shard in shards {
            let id = shard.id();
            shard.release_up_to(self.store.released[usize::from(id)]);
            let shard_transaction =
                transaction.filter(|candidate| candidate.index_in(ShardId(id)).is_some());
            if is_injected(Fault::NoticesLeftAbroad) {
                shard.notices.clear();
            }
            self.collect_notices(&mut shard);
            if is_injected(Fault::HomeForgets) {
                shard.effects.clear();
            }
            let changed = !shard.effects.is_empty() || shard_transaction.is_some();
            let last_index = if changed { shard.open_index() } else { shard.open_index() - 1 };
            if last_index > self.store.released[usize::from(id)] {
                fences.push((id, last_index));
            }
            self.store.shards.put(shard);
            if let Some(replica) = self.replication.replicas.get(id) {
                apply_cluster_version(&self.context, &mut self.store, id, replica);
            }
            if let Some(transaction) = shard_transaction {
                self.store.transactions.put(id, Arc::clone(transaction));
            }
            if changed {
                self.store.mark_touched(id);
            }
            needs_open_entry |= changed;
        }
        if let Some(id) = gathering {
            let waiter = Waiter::Gathering { core: origin, id };
            if fences.is_empty() || self.store.gate.wait(waiter, &fences, needs_open_entry).is_err()
            {
                self.context.outbox.send(origin, Message::Released { gathering: id });
            }
        }
        let returned = ShardSet::from_slice(&ids);
        self.close_large_entries(&returned);
        self.waiting.wake_keys(&self.store.shards, &returned);
        for id in ids {
            self.expire_returned_shard(id);
        }
    }

    /// One owner has released a trip's entries. After the last one, the replies are sent.
    pub(crate) fn on_gathering_released(&mut self, id: u64) {
        let Some(unreleased) = self.gatherings.unreleased.get_mut(&id) else { return };
        unreleased.pending_owners -= 1;
        if unreleased.pending_owners > 0 {
            return;
        }
        let Some(UnreleasedTrip { remote_replies: answers, held_replies: replies, .. }) =
            self.gatherings.unreleased.remove(&id)
        else {
            return;
        };
        for (core, answers) in answers {
            self.context.outbox.send(core, Message::Answers(answers));
        }
        for (conn, ticket) in replies {
            if let Some(connection) = self.clients.connections.get_mut(conn) {
                connection.replies.open_answer(ticket);
                self.clients.mark_dirty(conn);
            }
        }
    }

    /// Collects pending notifications when one of this core's shards leaves or returns.
    #[inline]
    pub(super) fn collect_notices(&mut self, shard: &mut Shard) {
        if !shard.notices.is_empty() {
            let is_copy = self.store.shards.is_hidden(shard.id().into());
            self.pubsub.drain_shard_notices(
                &mut self.context,
                shard,
                &self.store.shards.hasher(),
                is_copy,
            );
        }
    }
}
