//! Drives long jobs: scripts, transactions and large commands that outlast one turn. A long job
//! borrows its shards, holds them while it runs in time slices, and then commits or is undone.

use base::limits::{SCRIPT_GRACE_NS, SCRIPT_SLICE_NS_MAX};
use base::machine::io::ConnId;
use base::machine::large::LargeWork;
use engine::command::spec::flag::SYSTEM;
use engine::error::CommandError;
use engine::keyspace::Shard;
use engine::settings::NO_MEMORY;
use faults::Fault;
use lua::Callee;

use super::slice::{Halt, JobClient, JobSlice};
use super::{BUSY, large};
use crate::clients::waiting_room::QueuedWork;
use crate::connection::Connection;
use crate::connection::waiting::Waiting;
use crate::context::counting::LoggedClient;
use crate::core::Core;
use crate::dispatch::admission::checks::{Operation, check};
use crate::long_jobs::job::{LongJob, ShardHold};
use crate::mesh::routing::fan_out::CoreRequest;
use crate::mesh::routing::job::JobUpdate;
use crate::mesh::routing::trip::Gather;
use crate::routes::trip::alignment;
use crate::routes::trip::state::Purpose;
use crate::store::custody::{Holder, Loan};

/// A stopping node runs no later command of the client, so its library may send them all again.
const INTERRUPTED: &str = "TRYAGAIN Script undone: this node stops";
/// A follower sends the later commands to the next leader, so they must not be sent again.
const INTERRUPTED_FORWARDED: &str = "ERR Script undone: the leader stops";
const KILLED: &str = "ERR Script killed by user with SCRIPT KILL...";
const FUNCTION_KILLED: &str = "ERR Script killed by user with FUNCTION KILL...";

impl Core {
    /// Gives one long job a time slice.
    #[cold]
    pub(crate) fn drive_jobs(&mut self) {
        if self.scripts.cache.take_changed() {
            self.replication.system.wake_by(0);
        }
        self.abort_interrupted_jobs();
        while let Some((position, wanted)) = self.jobs.next_borrower(&self.context) {
            let accepts_copies = self.jobs.jobs[position].job.accepts_copies;
            let trip = self.borrow(Purpose::Job { accepts_copies }, &wanted, Loan::default());
            self.jobs.jobs[position].hand = ShardHold::Fetches { trip, wanted };
        }
        self.run_ready();
        self.run_long_job();
        while let Some(occupation) = self.jobs.next_occupation(&self.context) {
            self.jobs.broadcast(&mut self.context, JobUpdate::Occupied(occupation));
        }
        for shard in 0..self.store.shards.count() as u16 {
            if self.waiting.has_gathering(shard) && self.jobs.is_occupied(&[shard]) {
                self.reject_queued_claims(shard);
            }
        }
        self.run_ready();
        // A trip in progress knows its clients by their positions in the queue.
        if !self.trips.serves_clients() {
            self.waiting.set_aside(|needed| self.jobs.is_occupied(needed));
        }
        self.reject_busy_waiters();
        self.jobs.end_turn(&mut self.context);

        self.scripts.end_turn(&self.jobs);
        large::reply_to_pause_requests(self);
        self.jobs.is_active |= !self.waiting.for_script.is_empty();
    }

    pub(crate) fn on_job_shards(&mut self, loan: Loan, gather: &Gather) {
        let is_usable = !gather.is_turned_back
            && !gather.has_skipped
            && (gather.is_aligned() || alignment::admit_unaligned_job(self, gather.id));
        match self.jobs.on_borrowed(&self.context, gather.id, is_usable) {
            Some(_) => self.store.custody.deposit(Holder::Job(gather.id), loan),
            None => self.return_loan(loan),
        }
    }

    pub(crate) fn apply_large_entries(&mut self) {
        large::apply_entries(self);
    }

    pub(crate) fn on_worker_done(&mut self, work: LargeWork) {
        match work {
            LargeWork::Command(command) => large::on_command_done(self, *command),
            LargeWork::Rdb(transfer) => crate::dispatch::sync::on_converted(self, transfer),
            LargeWork::Merge(merge) => crate::routes::search::on_merged(self, *merge),
            LargeWork::Batch(batch) => crate::backup::standby::on_large_batch_applied(self, *batch),
            LargeWork::Undo(undo) => large::on_undone(self, *undo),
            LargeWork::Entry(entry) => large::on_entry_applied(self, *entry),
        }
    }

    fn run_long_job(&mut self) {
        let began_ns = self.context.host.monotonic_ns();
        let Some((mut long_job, slice_ns)) = self.jobs.take_next(began_ns) else { return };
        if !long_job.has_slices() {
            return large::start(self, long_job);
        }
        let Some(mut connection) = self.clients.connections.take(long_job.conn) else {
            return self.fail_long_job(long_job, CommandError::new(INTERRUPTED));
        };
        if let Err(obstacle) = check(self, Operation::Job(&long_job, Some(&connection))) {
            self.undo_long_job(&mut long_job);
            self.waiting.leave(&mut connection);
            self.turn_away(&mut connection, long_job.spec, long_job.command.as_args(), obstacle);
            return self.reschedule_connection(connection);
        }
        long_job.job.is_long = true;
        let held = long_job.held();
        let result =
            self.with_job_shards(&mut long_job, |core, LongJob { job, spec, command, .. }| {
                let client = JobClient::Local(&mut connection);
                JobSlice::new(core, client, job, Some(&held), slice_ns).run(spec, command.as_args())
            });
        let ended_ns = self.context.host.monotonic_ns();
        self.jobs.on_slice_end(ended_ns);
        long_job.ran_ns += ended_ns.saturating_sub(began_ns);
        long_job.report_if_slow(&self.context, connection.peer);
        match result {
            Ok(()) => return self.end_long_job(connection, long_job),
            Err(Halt::Failed(error)) => {
                self.clients.connections.put_back(connection);
                return self.fail_long_job(long_job, error);
            }
            Err(Halt::OutOfTime) => {}
            Err(Halt::LargeCommand(command)) => large::run_on_worker(self, &mut long_job, *command),
            Err(Halt::NeedsShards { shards, can_resume }) if held.is_empty() => {
                self.request_job_shards(&connection, &mut long_job, shards, can_resume)
            }
            Err(Halt::NeedsShards { can_resume, .. }) => {
                self.scripts.learn(&long_job.job, |hints| hints.record_run(true));
                self.request_job_shards(
                    &connection,
                    &mut long_job,
                    self.store.all_shards(),
                    can_resume,
                );
            }
        }
        self.clients.connections.put_back(connection);
        self.jobs.jobs.push_back(long_job);
    }

    /// Calls `run` with a job's shards in the store. At all other times no command can see them.
    fn with_job_shards<T>(
        &mut self,
        long_job: &mut LongJob,
        run: impl FnOnce(&mut Core, &mut LongJob) -> T,
    ) -> T {
        let Some(holder) = long_job.trip().map(Holder::Job) else { return run(self, long_job) };
        let loan = self.store.custody.withdraw(holder);
        let held = loan.ids();
        self.store.open_loan(loan);
        let result = run(self, long_job);
        let loan = self.store.close_loan(held);
        self.store.custody.deposit(holder, loan);
        result
    }

    /// Ends a job's hold on its shards, and tells the cores that know of it.
    pub(crate) fn take_job_loan(&mut self, long_job: &mut LongJob) -> Loan {
        let ShardHold::Holds { trip, is_announced, .. } =
            std::mem::replace(&mut long_job.hand, ShardHold::Empty)
        else {
            return Loan::default();
        };
        if is_announced {
            let update = JobUpdate::Vacated { core: self.context.id, trip };
            self.jobs.broadcast(&mut self.context, update);
        }
        self.store.custody.withdraw(Holder::Job(trip))
    }

    /// Completes a long job in a trip on its shards.
    pub(super) fn end_long_job(&mut self, mut connection: Box<Connection>, mut long_job: LongJob) {
        let is_long = long_job.ran_ns > SCRIPT_SLICE_NS_MAX;
        self.scripts.learn(&long_job.job, |hints| hints.is_long = is_long);
        long_job.count(&mut self.context, LoggedClient::Local(&connection));
        let loan = self.take_job_loan(&mut long_job);
        self.run_trip(loan, |core, _| {
            core.waiting.leave(&mut connection);
            core.trips.hold_next_reply(&mut core.context, &mut connection);
            match long_job.spec.has(SYSTEM) {
                true => core.commit_edit(&mut connection, long_job.job),
                false => core.commit_job(&mut connection, long_job.job),
            }
            core.reschedule_connection(connection);
        });
    }

    /// Whether leadership has changed since a long job began.
    pub(super) fn is_job_stale(&self, long_job: &LongJob) -> bool {
        let leadership_now =
            (self.replication.leadership.epoch(), self.replication.leadership.leads());
        let shards = match &long_job.hand {
            ShardHold::Wants(shards)
            | ShardHold::Fetches { wanted: shards, .. }
            | ShardHold::Holds { held: shards, .. } => &shards[..],
            ShardHold::Empty => &[],
        };
        let is_lost = |shard: &u16| match long_job.job.accepts_copies {
            // A borrowed follower shard must return to its core before this node can lead it.
            true => {
                self.store.is_frozen(*shard)
                    && !self.replication.has_readable_copy(&self.context, *shard)
            }
            false => self.store.shards.is_hidden((*shard).into()),
        };
        (long_job.epoch, long_job.was_leader) != leadership_now
            || shards.iter().any(is_lost)
            || !self
                .job_shards(long_job)
                .all(|it| self.replication.replicas.is_from_current_epoch(it))
    }

    pub(super) fn job_shards(&self, long_job: &LongJob) -> impl Iterator<Item = &Shard> {
        let holder = long_job.trip().map(Holder::Job);
        holder.into_iter().flat_map(|holder| self.store.custody.deposited(holder))
    }

    /// Rolls a job back, so that it can start again in this database.
    pub(super) fn restart_long_job(&mut self, long_job: &mut LongJob, db: u16) {
        large::undo_on_worker(self, long_job);
        self.with_job_shards(long_job, |core, long_job| core.undo_job(&mut long_job.job, db));
    }

    pub(crate) fn undo_long_job(&mut self, long_job: &mut LongJob) {
        self.restart_long_job(long_job, 0);
        let loan = self.take_job_loan(long_job);
        self.return_loan(loan);
    }

    pub(crate) fn fail_long_job(
        &mut self,
        mut long_job: LongJob,
        CommandError(text): CommandError,
    ) {
        self.undo_long_job(&mut long_job);
        if *text == *NO_MEMORY.as_bytes() {
            // The next job cannot use what earlier ones have freed in other cores' heaps.
            self.context.broadcast_to_cores(&CoreRequest::GiveMemoryBack);
            self.context.host.purge_memory();
        }
        self.context.measures.calls.fail(long_job.spec);
        if let Some(mut connection) = self.clients.connections.take(long_job.conn) {
            self.waiting.leave(&mut connection);
            long_job.count(&mut self.context, LoggedClient::Local(&connection));
            self.reject_command(&mut connection, long_job.command.as_args(), text);
            self.reschedule_connection(connection);
        } else {
            long_job.count(&mut self.context, LoggedClient::Gone);
        }
    }

    /// Undoes the long jobs that were killed, lost leadership, or must yield their shards.
    fn abort_interrupted_jobs(&mut self) {
        for shard in self.store.custody.take_recalled() {
            if self.jobs.is_occupied(&[shard]) {
                self.jobs.broadcast(&mut self.context, JobUpdate::Recalled(shard));
            }
        }
        let busy = self.jobs.busy_shards(&self.context);
        let is_handing_over = self.replication.handover.is_draining();
        let is_stopping = self.context.lifecycle.is_draining();
        for _ in 0..self.jobs.jobs.len() {
            let Some(long_job) = self.jobs.jobs.pop_front() else { break };
            if long_job.is_on_thread {
                self.jobs.jobs.push_back(long_job);
                continue;
            }
            let is_stale = self.is_job_stale(&long_job);
            // A large command always terminates. During shutdown it is retried inline, unless it
            // may have to read from disk.
            let must_requeue = is_stale
                || self.context.lifecycle.is_draining()
                    && !long_job.has_slices()
                    && !self.context.settings.tiering.may_have_cold_values();
            if !long_job.is_script() && must_requeue {
                large::abort_and_requeue(self, long_job);
                continue;
            }
            let since_ns = match long_job.hand {
                ShardHold::Holds { since_ns, .. } => since_ns,
                _ => long_job.began_ns,
            };
            let is_overdue = self.context.now.mono_ns >= since_ns + SCRIPT_GRACE_NS;
            // The script starts again, at the next leader or after the change of members. An error
            // would make libraries repeat the later commands of its pipeline too.
            let must_yield = is_handing_over || long_job.is_recalled && !is_stopping;
            if long_job.is_script()
                && !long_job.is_killed
                && (is_stale || must_yield && is_overdue)
                && !Fault::WaitingScriptFails.is_injected()
            {
                large::abort_and_requeue(self, long_job);
                continue;
            }
            let error = match &long_job.hand {
                _ if long_job.is_killed
                    && long_job.job.callee.as_ref().is_some_and(Callee::is_function) =>
                {
                    FUNCTION_KILLED
                }
                _ if long_job.is_killed => KILLED,
                _ if long_job.is_script()
                    && (is_stale || (is_stopping || must_yield) && is_overdue) =>
                {
                    let client = self.clients.connections.get(long_job.conn);
                    match client.is_some_and(|it| it.is_tunnelled()) {
                        true => INTERRUPTED_FORWARDED,
                        false => INTERRUPTED,
                    }
                }
                ShardHold::Wants(wanted) if wanted.iter().any(|shard| busy.contains(shard)) => BUSY,
                _ => {
                    self.jobs.jobs.push_back(long_job);
                    continue;
                }
            };
            self.fail_long_job(long_job, CommandError::new(error));
        }
    }

    /// Replies BUSY to commands whose shards a script has held beyond `busy-reply-threshold`.
    fn reject_busy_waiters(&mut self) {
        for shard in self.jobs.busy_shards(&self.context) {
            for work in std::mem::take(self.waiting.line(shard)) {
                match work {
                    QueuedWork::Client(conn) => _ = self.reject_waiting_command(conn, BUSY),
                    QueuedWork::Forwarded { from, head: header, .. } => {
                        self.refuse_forwarded(from, &header, BUSY.as_bytes())
                    }
                    // The commands before it have just been refused.
                    QueuedWork::OrderCheck(check) => self.confirm_order(check),
                    other => self.waiting.park(shard, other),
                }
            }
            let mut script_waiters = std::mem::take(&mut self.waiting.for_script);
            script_waiters.retain(|(conn, needed)| {
                !needed.contains(&shard) || !self.reject_waiting_command(*conn, BUSY)
            });
            self.waiting.for_script = script_waiters;
        }
    }

    /// Fails a command that waits for shards. False for a client blocked on a key, which stays.
    pub(crate) fn reject_waiting_command(&mut self, conn: ConnId, error: &'static str) -> bool {
        let Some(mut connection) = self.clients.connections.take(conn) else { return true };
        let is_waiting = matches!(connection.waiting, Waiting::Shard { .. } | Waiting::Trip { .. });
        if is_waiting
            && let Waiting::Shard { command, .. } | Waiting::Trip { command, .. } =
                self.waiting.leave(&mut connection)
        {
            self.reject_command(&mut connection, command.as_args(), error.as_bytes().into());
        }
        self.reschedule_connection(connection);
        is_waiting
    }
}
