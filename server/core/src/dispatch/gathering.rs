//! Operations that cannot be split. A gathering, or trip, borrows their shards from the homes
//! (owning cores). They run on the client's core, as on a single-threaded server, and the shards
//! are returned. Replies wait until the entries are released (durable and decided). Operations that
//! arrive meanwhile share the next trip, and so do the next commands of their pipelines.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::limits::{COMMANDS_AHEAD_MAX, COMMANDS_PER_CLIENT_AND_TURN_MAX, GATHERED_OPERATIONS_MAX};
use base::machine::io::ConnId;
use base::placement::{ShardSet, add_shard};
use engine::args::Args;
use engine::command::table::find_command;
use engine::keyspace::Shard;
use replication::buggify::{self, Point};
use replication::fault::{Fault, is_planted};
use replication::ids::ShardId;
use replication::release::Transaction;
use smallvec::SmallVec;

use super::routing::{may_share_trip, operations_ahead};
use super::{alignment, spread};
use crate::clients::ahead::{Next, read_ahead};
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, ReplyMode};
use crate::core::Core;
use crate::crossing::gatherings::{Trip, Unreleased};
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::{Gather, Message};
use crate::replica::members::versions::follow_version;
use crate::store::gate::Waiter;
use base::limits::WAITING_QUERY_BYTES_MAX;

impl Core {
    /// Sets out for the shards of all queued operations, if no trip is in progress. Called once a
    /// turn, so that the operations of a turn share it.
    pub(crate) fn start_gathering(&mut self) {
        if self.waiting.for_trip.is_empty() || !self.gatherings.can_start(self.context.now.mono_ns)
        {
            return;
        }
        let mut needed = ShardSet::new();
        let operations_max = buggify::limit(Point::GatheringSmall, GATHERED_OPERATIONS_MAX, 1);
        let departed_with = self.waiting.for_trip.len().min(operations_max);
        let mut ahead = std::mem::take(&mut self.clients.ahead);
        // A pipeline's later commands must not make its first wait for a long job or another node.
        let looks_ahead = !self.jobs.has_occupations()
            && !self.replication.leadership.routes_by_slot()
            && !self.gatherings.was_refused;
        for (conn, shards) in self.waiting.for_trip.iter().take(departed_with) {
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
                for (_, shards) in operations_ahead(self, connection, (&ahead, input), 0) {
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
        self.gatherings.collecting = Some(Trip { needed, departed_with });
        let mut gather =
            Gather::new(self.context.id, id, wanted, self.replication.leadership.period());
        // Each operation is admitted again when the shards have arrived.
        gather.accepts_copies = true;
        self.start_trip(gather);
    }

    /// Runs the queued operations that need only the gathered shards. One queued after the trip
    /// began runs only if its client has no earlier command in flight, which might need these
    /// shards.
    pub(super) fn run_gathered(&mut self, gather: Gather) {
        if self.gatherings.cut.take_if(|id| *id == gather.id).is_some() {
            return crate::core::archive::on_trip(self, gather);
        }
        if let Some((_, claimed)) = self.scatters.pooled_trip.take_if(|(id, _)| *id == gather.id) {
            return super::delegation::run_pooled_trip(self, gather, claimed);
        }
        if self.jobs.has_trip(gather.id) {
            return self.on_script_trip(gather);
        }
        if let Some((conn, needed)) = self.gatherings.errands.remove(&gather.id) {
            return self.end_errand(conn, needed, gather);
        }
        let Some(Trip { needed: held, departed_with }) = self.gatherings.collecting.take() else {
            return;
        };
        self.gatherings.was_refused = !self.may_run(&gather) || !gather.is_aligned();
        if !self.may_run(&gather) {
            return self.give_back(gather);
        }
        for shard in gather.collected.iter().filter(|it| !self.context.is_home(it.id().into())) {
            let is_copy = gather.copies.contains(&shard.id());
            self.replication
                .spread
                .set_lease(shard.id(), if is_copy { 0 } else { gather.leased_until_ns });
        }
        let is_aligned = gather.is_aligned();
        if is_aligned && gather.alignment.is_some() {
            self.gatherings.note_aligned(&held);
        }
        self.take_in_hand(gather.collected);
        let queue = std::mem::take(&mut self.waiting.for_trip);
        for (place, (conn, needed)) in queue.into_iter().enumerate() {
            let in_order = place < departed_with || !self.clients.awaits_answers(conn);
            let fits = in_order && needed.iter().all(|shard| held.contains(shard));
            let full = self.gatherings.replies.len() >= GATHERED_OPERATIONS_MAX;
            if !fits
                || full
                || self.store.holds_large_entry(&self.context, &held)
                || self.store.owes_waiters(&held)
            {
                self.waiting.for_trip.push_back((conn, needed));
                continue;
            }
            if is_aligned || alignment::admit(self, conn, &needed) {
                self.run_gathered_operation(conn, &held);
            }
            self.serve_keys();
        }
        self.gatherings.aligned.clear();
        self.send_home(gather.id, &held);
    }

    pub(crate) fn may_run(&self, gather: &Gather) -> bool {
        let counts =
            gather.collected.iter().all(|shard| self.replication.replicas.is_of_this_period(shard));
        !gather.is_turned_back && self.is_now(gather.period) && counts
    }

    /// Puts the gathered shards into this core's store, until [`Core::send_home`].
    pub(crate) fn take_in_hand(&mut self, shards: Vec<Box<Shard>>) {
        for mut shard in shards {
            // An own shard stays here afterwards, and has missed the releases during the trip.
            if self.context.is_home(shard.id().into()) {
                shard.release_up_to(self.store.released[usize::from(shard.id())]);
            }
            self.replication.replicas.note_out(shard.id(), false);
            self.store.shards.put(shard);
        }
        self.gatherings.running = true;
        self.memory.note_borrowed(&self.context, &self.store);
    }

    fn is_now(&self, period: LeaderEpoch) -> bool {
        period == self.replication.leadership.period()
    }

    /// Returns the unchanged shards of an aborted trip.
    fn give_back(&mut self, gather: Gather) {
        // If a script blocked the trip, retry at once without the operations that need its shards.
        let delay_ns =
            if self.jobs.has_occupations() { 0 } else { self.context.config.group_tick_ns() };
        self.gatherings.not_before_ns = self.context.now.mono_ns + delay_ns;
        gather.collected.into_iter().for_each(|shard| self.return_unused(shard));
    }

    /// Returns an unchanged shard to its owner.
    pub(crate) fn return_unused(&mut self, shard: Box<Shard>) {
        let home = self.context.home_of(shard.id());
        let (shards, origin) = (vec![shard], self.context.id);
        if home == self.context.id {
            return self.on_home(shards, origin, None, None);
        }
        let message = Message::Home { shards, origin, gathering: None, transaction: None };
        self.context.outbox.send(home, message);
    }

    /// Drops all gathering state at the end of a leader epoch, since the clients are disconnected.
    /// A trip in flight returns its shards when it arrives.
    pub(crate) fn forget_gatherings(&mut self) {
        self.waiting.for_trip.clear();
        self.waiting.for_script.clear();
        self.scatters.forget_clients();
        let own = &mut self.gatherings;
        own.foreign.clear();
        own.replies.clear();
        own.unreleased.clear();
        for shard in 0..self.store.shards.count() {
            self.turn_back_parked(shard as u16);
        }
    }

    fn run_gathered_operation(&mut self, conn: ConnId, held: &[u16]) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        if self.replication.leadership.routes_by_slot()
            && !spread::admit_gathered(self, &mut connection)
        {
            return self.settle(connection);
        }
        // The trip may be for an earlier command, which CLIENT UNBLOCK has ended.
        let is_in_hand = match &connection.waiting {
            Waiting::Trip { needed, .. } => self.store.holds_all(needed),
            _ => false,
        };
        if !is_in_hand {
            self.clients.connections.put_back(connection);
            return self.retry_blocked(conn);
        }
        if let Waiting::Trip { command, .. } = self.waiting.leave(&mut connection)
            && let Ok(spec) = find_command(command.as_args())
            && self.readmit(&mut connection, spec, command.as_args())
        {
            let needed = self.store.shards_in_hand(spec, command.as_args());
            self.await_homes(&mut connection);
            self.run_here(&mut connection, spec, command.as_args(), &needed);
            if connection.may_run() {
                self.run_pipeline(&mut connection, held);
            }
        }
        self.settle(connection);
    }

    /// Goes on with a client's commands until one must wait, or the turn's budget is spent.
    fn run_pipeline(&mut self, connection: &mut Connection, held: &[u16]) {
        let (mut ahead, mut query) =
            (std::mem::take(&mut self.clients.ahead), std::mem::take(&mut connection.query));
        let (mut commands, mut goes_on) = (0, true);
        while goes_on && !query.is_empty() && commands < COMMANDS_PER_CLIENT_AND_TURN_MAX {
            let bytes = query.as_slice();
            let (read, next) =
                read_ahead(&self.context, &self.store, connection, &mut ahead, bytes);
            connection.parser.reset();
            let left = (0..ahead.count())
                .find(|place| !self.run_in_trip(connection, ahead.get(*place, bytes).0, held));
            query.consume(left.map_or(read, |place| ahead.start_of(place)));
            commands += ahead.count() + 1;
            goes_on = left.is_none() && matches!(next, Next::More);
        }
        (self.clients.ahead, connection.query) = (ahead, query);
    }

    /// Returns whether the command ran. Its reply follows one that awaits the owners' release.
    fn run_in_trip(&mut self, connection: &mut Connection, args: Args<'_>, held: &[u16]) -> bool {
        self.serve_keys();
        let runs = find_command(args).is_ok_and(|spec| may_share_trip(spec, args))
            && args.span_bytes() < self.context.settings.shared_bytes_min
            && connection.reply_mode == ReplyMode::On
            && self.may_go_on(connection)
            && !self.context.budget.is_spent()
            && !self.store.holds_large_entry(&self.context, held)
            && !self.waiting.has_deferred_keys();
        if runs {
            self.run_command(connection, args);
            self.context.spend_commands(1);
        }
        runs
    }

    /// Holds the next reply until all owning cores have released the trip's entries. Valid only
    /// during a trip, the only time that this core holds other cores' shards.
    pub(crate) fn await_homes(&mut self, connection: &mut Connection) {
        let ticket = self.context.next_ticket();
        connection.expect_answer(ticket, true);
        self.gatherings.replies.push((connection.id, ticket));
    }

    /// Gives the shards back. The replies leave once every home has released what was done.
    pub(crate) fn send_home(&mut self, id: u64, held: &[u16]) {
        let replies = std::mem::take(&mut self.gatherings.replies);
        let foreign = std::mem::take(&mut self.gatherings.foreign);
        let transaction = if self.store.links_foreign(&self.context) {
            self.store.seal_linked(&self.context)
        } else {
            None
        };
        let mut homes: BTreeMap<u16, (Vec<Box<Shard>>, bool)> = BTreeMap::new();
        for &shard in held {
            let home = self.context.home_of(shard);
            if home == self.context.id {
                continue;
            }
            if let Some(taken) = self.store.shards.take(usize::from(shard)) {
                let (shards, tell) = homes.entry(home).or_default();
                shards.push(taken);
                *tell |= foreign.contains_key(&shard);
            }
        }
        let answers = std::mem::take(&mut self.gatherings.answers);
        let waiting_homes = homes.values().filter(|(_, tell)| *tell).count()
            + usize::from(!answers.is_empty() && self.await_own_shards(id, &foreign));
        self.gatherings
            .unreleased
            .insert(id, Unreleased { homes: waiting_homes.max(1), answers, replies });
        for (home, (shards, tell)) in homes {
            let gathering = tell.then_some(id);
            let (origin, transaction) = (self.context.id, transaction.clone());
            self.context
                .outbox
                .send(home, Message::Home { shards, origin, gathering, transaction });
        }
        if waiting_homes == 0 {
            self.on_gathering_released(id);
        }
        self.gatherings.running = false;
        self.memory.note_borrowed(&self.context, &self.store);
        self.waiting.wake_deferred_keys(&self.store.shards);
        for &shard in held {
            if self.context.is_home(usize::from(shard)) {
                self.waiting.wake_keys(&self.store.shards, &[shard]);
                self.waiting.wake_line(shard);
            }
        }
    }

    /// Makes a pooled trip wait for this core as for another home. False if there is no need.
    fn await_own_shards(&mut self, id: u64, used: &BTreeMap<u16, u64>) -> bool {
        let own = used.range(self.context.own_shards()).map(|(shard, index)| (*shard, *index));
        let fences: Vec<(u16, u64)> = own.collect();
        let is_open = |(shard, index): &(u16, u64)| {
            self.store.shards.get((*shard).into()).is_some_and(|held| held.open_index() == *index)
        };
        let (open, waiter) =
            (fences.iter().any(is_open), Waiter::Gathering { core: self.context.id, id });
        !fences.is_empty() && self.store.gate.wait(waiter, &fences, open).is_ok()
    }

    /// Takes back this core's shards, with the effects that a gathering added.
    pub(crate) fn on_home(
        &mut self,
        shards: Vec<Box<Shard>>,
        origin: u16,
        gathering: Option<u64>,
        transaction: Option<&Arc<Transaction>>,
    ) {
        let gathering = gathering.filter(|id| !spread::tell_if_lost(self, &shards, origin, *id));
        let (mut shards, all) = (Vec::new(), shards);
        for shard in all {
            self.replication.replicas.note_out(shard.id(), false);
            self.waiting.wake_line(shard.id());
            match self.replication.replicas.is_of_this_period(&shard) {
                true => shards.push(shard),
                false => self.replication.receive_shard(
                    &self.context,
                    &mut self.store,
                    &mut self.checkpoints,
                    shard,
                ),
            }
        }
        let ids: Vec<u16> = shards.iter().map(|shard| shard.id()).collect();
        let mut open = false;
        let mut fences = SmallVec::<[(u16, u64); 4]>::new();
        for mut shard in shards {
            let id = shard.id();
            shard.release_up_to(self.store.released[usize::from(id)]);
            let part = transaction.filter(|whole| whole.index_in(ShardId(id)).is_some());
            if is_planted(Fault::NoticesLeftAbroad) {
                shard.notices.clear();
            }
            self.collect_notices(&mut shard);
            if is_planted(Fault::HomeForgets) {
                shard.effects.clear();
            }
            let changed = !shard.effects.is_empty() || part.is_some();
            let last = if changed { shard.open_index() } else { shard.open_index() - 1 };
            if last > self.store.released[usize::from(id)] {
                fences.push((id, last));
            }
            self.store.shards.put(shard);
            if let Some(replica) = self.replication.replicas.get(id) {
                follow_version(&self.context, &mut self.store, id, replica);
            }
            if let Some(transaction) = part {
                self.store.transactions.put(id, Arc::clone(transaction));
            }
            if changed {
                self.store.touch(id);
            }
            open |= changed;
        }
        if let Some(id) = gathering {
            let waiter = Waiter::Gathering { core: origin, id };
            if fences.is_empty() || self.store.gate.wait(waiter, &fences, open).is_err() {
                self.context.outbox.send(origin, Message::Released { gathering: id });
            }
        }
        let home = ShardSet::from_slice(&ids);
        self.close_large_entries(&home);
        self.waiting.wake_keys(&self.store.shards, &home);
        for id in ids {
            self.expire_returned(id);
        }
    }

    /// One home has released what a gathering did; the last one opens the replies.
    pub(crate) fn on_gathering_released(&mut self, id: u64) {
        let Some(unreleased) = self.gatherings.unreleased.get_mut(&id) else { return };
        unreleased.homes -= 1;
        if unreleased.homes > 0 {
            return;
        }
        let Some(Unreleased { answers, replies, .. }) = self.gatherings.unreleased.remove(&id)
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
            self.pubsub.collect(&mut self.context, shard, &self.store.shards.hasher(), is_copy);
        }
    }
}
