//! A trip borrows shards from their owners, runs operations on them as a single-threaded server
//! would, and gives them back.
//!
//! Gain: it can run any operation, so all other routes fall back to it.
//!
//! This file runs the trips of this core's clients. Operations that arrive meanwhile share the next
//! trip, and so do the next commands of their pipelines.
//!
//! - `loans`: borrowing and giving back, for every purpose. `claims`: the owners' side.
//! - `wakeup`: blocked clients. `alignment`: consistent reads at a follower.

pub(crate) mod alignment;
pub(super) mod claims;
mod loans;
pub(crate) mod state;
mod wakeup;

use base::limits::WAITING_QUERY_BYTES_MAX;
use base::limits::{COMMANDS_AHEAD_MAX, COMMANDS_PER_CLIENT_AND_TURN_MAX, GATHERED_OPERATIONS_MAX};
use base::machine::io::ConnId;
use base::placement::{ShardSet, add_shard};
use engine::args::Args;
use engine::command::table::find_command;
use replication::buggify::{self, Point};

use self::state::Purpose;
use crate::clients::read_ahead::{Next, read_ahead, with_inline_args};
use crate::connection::Connection;
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::dispatch::admission::spread;
use crate::dispatch::order::may_write;
use crate::mesh::routing::trip::Gather;
use crate::routes::choice::{has_inline_writes, may_share_trip, pipelined_operations};
use crate::routes::follower_read::has_read_points;
use crate::store::custody::Loan;

impl Core {
    /// Claims the shards of all queued operations, if no trip is in progress. Called once per event
    /// loop iteration, so that its operations share the trip.
    pub(crate) fn start_client_trip(&mut self) {
        if self.waiting.for_trip.is_empty() || !self.trips.can_start(self.context.now.mono_ns) {
            return;
        }
        let mut needed = ShardSet::new();
        let operations_max = buggify::limit(Point::GatheringSmall, GATHERED_OPERATIONS_MAX, 1);
        let queued = self.waiting.for_trip.len().min(operations_max);
        let mut ahead = std::mem::take(&mut self.clients.ahead);
        // A pipeline's later commands must not make its first wait for a long job or another node.
        let looks_ahead = !self.jobs.has_occupations()
            && !self.replication.leadership.routes_by_slot()
            && !self.trips.was_refused;
        for (conn, shards) in self.waiting.for_trip.iter().take(queued) {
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
                if has_inline_writes(self, connection) {
                    needed = self.store.all_shards();
                }
                for (_, shards) in pipelined_operations(self, connection, &ahead, input, 0) {
                    shards.iter().for_each(|shard| add_shard(&mut needed, *shard));
                    if needed.len() == self.context.shard_count() {
                        break;
                    }
                }
            }
        }
        self.clients.ahead = ahead;
        let purpose = Purpose::Clients { needed: needed.clone(), queued };
        self.borrow(purpose, &needed, Loan::default());
    }

    /// Runs the queued operations that need only the `claimed` shards. One behind the first
    /// `queued` runs only if its client has no command in flight, which might need these shards.
    /// At a follower it never runs, since its client may have seen a later read point.
    pub(crate) fn run_queued_operations(
        &mut self,
        loan: Loan,
        gather: &Gather,
        claimed: &ShardSet,
        queued: usize,
    ) {
        let is_aligned = gather.is_aligned();
        self.trips.was_refused = gather.is_turned_back || !is_aligned;
        if gather.is_turned_back {
            // If a script blocked the trip, retry at once without the operations that need it.
            // A trip that has given up is repeated when the late core has answered.
            let is_prompt = self.jobs.has_occupations() || self.trips.has_abandoned();
            let delay_ns = if is_prompt { 0 } else { self.context.config.group_tick_ns() };
            self.trips.not_before_ns = self.context.now.mono_ns + delay_ns;
            return self.return_loan(loan);
        }
        for shard in loan.iter().filter(|it| !self.context.owns_shard(it.id().into())) {
            let is_copy = gather.copies.contains(&shard.id());
            let leased_until_ns = if is_copy { 0 } else { gather.leased_until_ns };
            self.replication.spread.set_lease(shard.id(), leased_until_ns);
        }
        if is_aligned && gather.alignment.is_some() {
            self.trips.record_aligned(claimed);
        }
        self.run_trip(loan, |core, held| {
            let queue = std::mem::take(&mut core.waiting.for_trip);
            for (position, (conn, needed)) in queue.into_iter().enumerate() {
                let is_in_order = position < queued
                    || !core.clients.has_pending_replies(conn) && !has_read_points(core);
                if !is_in_order
                    || !needed.iter().all(|shard| claimed.contains(shard))
                    || core.trips.held_replies.len() >= GATHERED_OPERATIONS_MAX
                    || core.store.has_large_entry(&core.context, held)
                    || core.store.has_ready_waiters(held)
                {
                    core.waiting.for_trip.push_back((conn, needed));
                    continue;
                }
                if is_aligned || alignment::admit_unaligned(core, conn, &needed) {
                    core.run_queued_operation(conn, held);
                }
                core.serve_blocked_clients();
            }
        });
        self.trips.aligned.clear();
    }

    /// Drops the queues and held replies at the end of a leader epoch, since the clients are
    /// frozen or disconnected. A trip in flight keeps its request, and returns its shards when it
    /// arrives.
    pub(crate) fn drop_trips(&mut self) {
        self.waiting.for_trip.clear();
        self.waiting.for_script.clear();
        self.scatters.drop_clients();
        let trips = &mut self.trips;
        trips.borrowed_fences.clear();
        trips.held_replies.clear();
        trips.unreleased.clear();
        for shard in 0..self.store.shards.count() {
            self.reject_queued_claims(shard as u16);
        }
    }

    fn run_queued_operation(&mut self, conn: ConnId, held: &[u16]) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        if self.replication.leadership.routes_by_slot()
            && !spread::admit_in_trip(self, &mut connection)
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
            self.trips.hold_next_reply(&mut self.context, &mut connection);
            let earlier = self.earlier_writes(&connection);
            if may_write(&connection, spec) && !earlier.iter().all(|it| held.contains(it)) {
                // `ordered-writes` was off when the operation was queued.
                connection.replies.order.written_shards.clear();
            }
            self.run_in_order(&mut connection, (spec, command.as_args()), &needed);
            if connection.may_run() {
                self.run_pipeline(&mut connection, held);
            }
            connection.replies.affinity.record_batch(connection.commands_total);
        }
        self.reschedule_connection(connection);
    }

    /// Runs a client's next commands until one must wait, or the turn's budget is spent.
    fn run_pipeline(&mut self, connection: &mut Connection, held: &[u16]) {
        let mut ahead = std::mem::take(&mut self.clients.ahead);
        let mut query = std::mem::take(&mut connection.query);
        let (mut commands, mut may_continue) = (0, true);
        while may_continue && !query.is_empty() && commands < COMMANDS_PER_CLIENT_AND_TURN_MAX {
            let bytes = query.as_slice();
            let (parsed_bytes, next) = read_ahead(
                &self.context,
                &self.store,
                connection,
                &mut ahead,
                (bytes, COMMANDS_AHEAD_MAX),
            );
            let first_not_run = (0..ahead.count()).find(|position| {
                !self.run_in_trip(connection, ahead.get(*position, bytes).0, held)
            });
            let mut used_bytes = first_not_run.map_or(parsed_bytes, |it| ahead.start_of(it));
            may_continue = first_not_run.is_none() && matches!(next, Next::More);
            if let (None, Next::Inline { consumed }) = (first_not_run, next)
                && with_inline_args(connection, |client, args| self.run_in_trip(client, args, held))
            {
                used_bytes += consumed;
                may_continue = true;
            }
            connection.parser.reset();
            query.consume(used_bytes);
            commands += ahead.count() + 1;
        }
        self.clients.ahead = ahead;
        connection.query = query;
    }

    /// Runs a pipelined command in the current trip, or returns false. The hold on the pipeline's
    /// first reply also delays this one.
    fn run_in_trip(&mut self, connection: &mut Connection, args: Args<'_>, held: &[u16]) -> bool {
        self.serve_blocked_clients();
        let can_run = find_command(args).is_ok_and(|spec| {
            may_share_trip(self, spec, args) && !self.is_for_other_port(connection, spec, args)
        }) && args.span_bytes() < self.context.settings.shared_bytes_min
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
}
