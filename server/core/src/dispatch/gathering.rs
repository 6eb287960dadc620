//! Cross-core operations. A gathering, or trip, borrows the needed shards from their homes (owning
//! cores) in ascending order, which rules out deadlock. The operation runs on the client's core, as
//! on a single-threaded server, and the shards are returned. Replies wait until the entries are
//! released (durable and decided). Operations that arrive meanwhile share the next trip.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::limits::{COMMANDS_AHEAD_MAX, COMMANDS_PER_CLIENT_AND_TURN_MAX, GATHERED_OPERATIONS_MAX};
use base::machine::io::ConnId;
use base::placement::{ShardSet, add_shard};
use engine::args::{Args, OwnedArgs};
use engine::command::call::Run;
use engine::command::spec::flag::{ADMIN, BLOCKING};
use engine::command::table::find_command;
use engine::keyspace::Shard;
use engine::system::SYSTEM_SHARD;
use replication::buggify::{self, Point};
use replication::fault::{Fault, is_planted};
use replication::ids::ShardId;
use replication::release::Transaction;
use smallvec::SmallVec;

use super::{alignment, spread};
use crate::clients::ahead::{Next, read_ahead};
use crate::clients::waiting_room::Parked;
use crate::connection::replies::Hold;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, ReplyMode};
use crate::core::Core;
use crate::crossing::gatherings::{Trip, Unreleased};
use crate::mesh::alignment::Alignment;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::{Answers, ForwardedCommands, ForwardedHead, Gather, Message};
use crate::replica::members::versions::follow_version;
use crate::replica::spread::verdict::Verdict;
use crate::store::away::Figures;
use crate::store::gate::Waiter;

impl Core {
    /// Queues a client's operation for the next trip; the client runs nothing else before it.
    pub(crate) fn gather(&mut self, connection: &mut Connection, needed: ShardSet, args: Args<'_>) {
        self.waiting.enter(connection, Waiting::Trip { command: OwnedArgs::copy_of(args), needed });
        self.context.stats.gathered += 1;
    }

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
        for (_, shards) in self.waiting.for_trip.iter().take(departed_with) {
            shards.iter().for_each(|shard| add_shard(&mut needed, *shard));
        }
        self.gatherings.last_id += 1;
        let id = self.gatherings.last_id;
        let wanted = needed.to_vec();
        self.gatherings.collecting = Some(Trip { needed, departed_with });
        self.on_gather(Gather::new(
            self.context.id,
            id,
            wanted,
            self.replication.leadership.period(),
        ));
    }

    /// Adds this core's wanted shards to a gathering, and passes it to the next owner or its
    /// origin.
    pub(crate) fn on_gather(&mut self, gather: Box<Gather>) {
        self.collect(gather, None);
    }

    /// As [`Core::on_gather`]. `turn` is a shard in whose queue the gathering is now first. For
    /// other shards it queues: one that has just returned may be owed to an earlier command.
    pub(crate) fn collect(&mut self, mut gather: Box<Gather>, turn: Option<u16>) {
        while let Some(&shard) = gather.wanted.first() {
            let home = self.context.home_of(shard);
            if home != self.context.id {
                // Every request for shards leaves from the origin, so that it stays behind the
                // commands that the origin forwarded to that home before.
                let next = if gather.origin == self.context.id { home } else { gather.origin };
                return self.context.outbox.send(next, Message::Gather(gather));
            }
            if gather.period == LeaderEpoch::SPREAD && self.is_now(gather.period) {
                if spread::verdict(self, shard) != Verdict::Run {
                    gather.has_skipped = true;
                    gather.wanted.remove(0);
                    continue;
                }
                let until_ns = self.replication.spread.lead(shard).leased_until_ns;
                gather.leased_until_ns = gather.leased_until_ns.min(until_ns);
            }
            if !self.is_now(gather.period) || self.replication.replicas.lacks_memory(shard) {
                gather.is_turned_back = true;
                gather.wanted.clear();
                break;
            }
            let first = turn == Some(shard)
                || !self.waiting.has_line(shard)
                || is_planted(Fault::LineJumped);
            let is_here = first && self.store.shards.holds(usize::from(shard));
            let holds_higher = || gather.collected.iter().any(|held| held.id() > shard);
            if !is_here && (holds_higher() || self.jobs.is_occupied(&[shard])) {
                // Do not wait for a long script, or while holding shards that others collect first.
                gather.is_turned_back = true;
                gather.wanted.clear();
                break;
            }
            if !is_here {
                self.waiting.park(shard, Parked::Gather(gather));
                return;
            }
            self.add_to_trip(&mut gather, shard);
        }
        if gather.alignment.is_some() {
            let Some(done) = alignment::align(self, gather) else { return };
            gather = done;
        }
        if gather.origin == self.context.id {
            self.waiting.wake_trip(gather);
        } else {
            let origin = gather.origin;
            self.context.outbox.send(origin, Message::Gather(gather));
        }
    }

    #[inline]
    fn add_to_trip(&mut self, gather: &mut Gather, shard: u16) {
        let Core { context, store, replication, .. } = self;
        if replication.leadership.applies_shards_apart()
            && gather.wanted.len() + gather.collected.len() > 1
        {
            let new = || Box::new(Alignment::new(context.shard_count()));
            replication.replicas.note_position(shard, gather.alignment.get_or_insert_with(new));
        } else if shard == SYSTEM_SHARD && replication.settings.has_submissions() {
            // Between trips of other cores the shard is at home only for this moment.
            replication.store_settings(context, store);
        }
        // Close the open entry, since its effects belong in this core's log.
        self.close_entry(shard);
        gather.collected.extend(self.send_away(shard));
        gather.wanted.remove(0);
    }

    /// Runs the queued operations that need only the gathered shards. One queued after the trip
    /// began runs only if its client has no earlier command in flight, which might need these
    /// shards.
    pub(super) fn run_gathered(&mut self, gather: Gather) {
        if self.gatherings.cut.take_if(|id| *id == gather.id).is_some() {
            return crate::core::archive::on_trip(self, gather);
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
        if !self.may_run(&gather) {
            return self.give_back(gather);
        }
        for shard in gather.collected.iter().filter(|it| !self.context.is_home(it.id().into())) {
            self.replication.spread.set_lease(shard.id(), gather.leased_until_ns);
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
        for shard in shards {
            self.replication.replicas.note_out(shard.id(), false);
            self.store.shards.put(shard);
        }
        self.gatherings.running = true;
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

    /// Aborts the gatherings queued for a shard that may be unavailable for long, to free the
    /// shards that they hold.
    pub(crate) fn turn_back_parked(&mut self, shard: u16) {
        for parked in std::mem::take(self.waiting.line(shard)) {
            match parked {
                Parked::Gather(mut gather) => {
                    gather.is_turned_back = true;
                    gather.wanted.clear();
                    self.collect(gather, None);
                }
                other => self.waiting.park(shard, other),
            }
        }
    }

    /// Drops all gathering state at the end of a leader epoch, since the clients are disconnected.
    /// A trip in flight returns its shards when it arrives.
    pub(crate) fn forget_gatherings(&mut self) {
        self.waiting.for_trip.clear();
        self.waiting.for_script.clear();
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
        {
            let needed = self.store.shards_in_hand(spec, command.as_args());
            self.await_homes(&mut connection);
            self.run_here(&mut connection, spec, command.as_args(), &needed);
            if spec.is_script() {
                self.run_pipeline(&mut connection, held);
            }
        }
        self.settle(connection);
    }

    /// Goes on with a client's commands as long as they need only what is held here. Scripts are
    /// not forwarded, so each of a pipeline would take a trip of its own.
    fn run_pipeline(&mut self, connection: &mut Connection, held: &[u16]) {
        let (mut ahead, mut query) =
            (std::mem::take(&mut self.clients.ahead), std::mem::take(&mut connection.query));
        let (mut commands, mut goes_on) = (0, connection.reply_mode == ReplyMode::On);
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
        let needed = match find_command(args) {
            Ok(spec) if !spec.arity_fits(args.len()) || spec.has(BLOCKING | ADMIN) => return false,
            Ok(spec) if spec.is_script() => self.shards_of_job(connection, spec, args),
            Ok(spec) if matches!(spec.run, Run::Engine(_)) => self.store.shards_needed(spec, args),
            _ => return false,
        };
        let runs = spread::serves_all(self, &needed)
            && self.may_go_on(connection)
            && !self.context.budget.is_spent()
            && !self.store.holds_large_entry(&self.context, held)
            && !self.store.owes_waiters(held)
            && !self.store.owes_waiters(&needed);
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
        let waiting_homes = homes.values().filter(|(_, tell)| *tell).count();
        self.gatherings.unreleased.insert(id, Unreleased { homes: waiting_homes.max(1), replies });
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
        self.waiting.wake_deferred_keys(&self.store.shards);
        for &shard in held {
            if self.context.is_home(usize::from(shard)) {
                self.waiting.wake_keys(&self.store.shards, &[shard]);
                self.waiting.wake_line(shard);
            }
        }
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
        let Some(Unreleased { replies, .. }) = self.gatherings.unreleased.remove(&id) else {
            return;
        };
        for (conn, ticket) in replies {
            if let Some(connection) = self.clients.connections.get_mut(conn) {
                connection.replies.open_answer(ticket);
                self.clients.mark_dirty(conn);
            }
        }
    }

    /// Collects pending notifications when one of this core's shards leaves or returns.
    #[inline]
    fn collect_notices(&mut self, shard: &mut Shard) {
        if !shard.notices.is_empty() {
            self.pubsub.collect(&mut self.context, shard, &self.store.shards.hasher());
        }
    }

    /// Removes one of this core's shards from the store, to lend it out.
    pub(super) fn send_away(&mut self, shard: u16) -> Option<Box<Shard>> {
        let place = usize::from(shard);
        let mut taken = self.store.shards.take(place)?;
        self.collect_notices(&mut taken);
        if taken.system.records().revision() > self.context.system.released.revision() {
            self.replication.system.offer(taken.released_records());
        }
        if self.store.away.figures.len() <= place {
            self.store.away.figures.resize_with(place + 1, Figures::default);
        }
        self.store.away.figures[place] = Figures::of(&taken);
        self.store.away.recalled.retain(|other| *other != shard);
        self.replication.replicas.note_out(shard, true);
        Some(taken)
    }

    /// At the start of a turn, runs the work that exceeded the previous turn's budget.
    pub(crate) fn run_rest(&mut self) {
        for shard in self.context.budget.parked_left.drain(..) {
            self.waiting.wake_line(shard);
        }
        self.run_ready();
        if let Some((forwarded, first)) = self.waiting.forwards.rest.take() {
            self.on_run(forwarded, first);
        }
        while self.waiting.forwards.has_run_all()
            && let Some(message) = self.waiting.forwards.behind.pop_front()
        {
            self.on_message(message);
        }
    }

    /// Runs forwarded commands from index `first` on, within the turn's budget.
    pub(crate) fn on_run(&mut self, forwarded: Box<ForwardedCommands>, first: usize) {
        let mut at = first;
        while at < forwarded.heads.len() {
            if !self.context.budget.has_room_for_others() {
                self.waiting.forwards.rest = Some((forwarded, at));
                return;
            }
            let end = forwarded.heads.len().min(at + COMMANDS_AHEAD_MAX);
            let heads = &forwarded.heads[at..end];
            self.store.shards.prefetch(heads[0].db, heads.iter().filter_map(|head| head.key_place));
            let before = at;
            self.context.begin_waited(forwarded.sent_ns);
            self.store.shards.received = forwarded.words.shared().cloned();
            for head in heads {
                let args = forwarded.words.get(head.words.0, head.words.1);
                self.run_or_park(forwarded.from, head, args);
                self.run_ready();
                at += 1;
                if !self.context.budget.has_room_for_others() {
                    break;
                }
            }
            self.store.shards.received = None;
            self.context.measures.end_waited();
            self.context.spend_forwarded(at - before);
        }
        self.context.outbox.keep_commands(forwarded);
    }

    fn run_or_park(&mut self, from: u16, head: &ForwardedHead, args: Args<'_>) {
        if self.store.shards.holds(usize::from(head.shard)) && !self.waiting.has_line(head.shard) {
            if let (Some(key), Some(place)) = (args.get(1), head.key_place) {
                self.store.shards.know(key, place);
            }
            self.run_forwarded(from, head, args);
            self.store.shards.forget_known();
        } else {
            let command = Parked::forwarded(from, *head, args);
            self.waiting.park(head.shard, command);
            if self.store.is_frozen(head.shard) {
                self.waiting.wake_line(head.shard);
            }
        }
    }

    /// The answers to commands that were forwarded.
    pub(crate) fn on_answers(&mut self, answers: &Answers) {
        for (conn, ticket, bytes) in &answers.shared {
            if let Some(connection) = self.clients.connections.get_mut(*conn) {
                connection.replies.share_answer(*ticket, bytes.clone());
            }
        }
        let mut answers = answers.iter().peekable();
        while let Some((conn, ticket, answer)) = answers.next() {
            let Some(mut connection) = self.clients.connections.take(conn) else {
                self.clients.connections.on_late_answer(conn);
                continue;
            };
            connection.replies.answer(ticket, Hold::Open, answer);
            while let Some((_, ticket, answer)) = answers.next_if(|next| next.0 == conn) {
                connection.replies.answer(ticket, Hold::Open, answer);
            }
            if connection.query.is_empty() {
                connection.replies.end_pipeline();
            }
            self.settle(connection);
            self.clients.mark_dirty(conn);
        }
    }
}
