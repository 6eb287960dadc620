//! Drives the scripts and transactions that outlast a turn, and ends them.

use super::scripts::BUSY;
use super::slice::{Halt, Slice};
use super::{alignment, large};
use crate::admin::pause::is_paused;
use crate::clients::waiting_room::Parked;
use crate::connection::Connection;
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::jobs::job::{Hand, LongJob};
use crate::jobs::timer::Timer;
use crate::mesh::message::Gather;
use crate::mesh::scripts::JobNews;
use crate::replica::members::versions::follow_version;
use base::limits::{SCRIPT_GRACE_NS, SCRIPT_SLICE_NS_MAX};
use base::machine::io::ConnId;
use base::machine::large::LargeWork;
use base::placement::ShardSet;
use base::resp::write_reply;
use engine::error::CommandError;
use lua::Callee;

const INTERRUPTED: &str = "TRYAGAIN Script undone: this node stops, or the cluster changes";
const KILLED: &str = "ERR Script killed by user with SCRIPT KILL...";
const FUNCTION_KILLED: &str = "ERR Script killed by user with FUNCTION KILL...";

impl Core {
    /// Gives one long job a time slice.
    #[cold]
    pub(crate) fn drive_jobs(&mut self) {
        if self.scripts.cache.take_changed() {
            self.replication.system.wake_by(0);
        }
        self.end_lost_jobs();
        while let Some(trip) = self.jobs.next_trip(&self.context, &mut self.gatherings.last_id) {
            self.start_trip(trip);
        }
        self.run_ready();
        self.run_long_job();
        while let Some(occupation) = self.jobs.next_occupation(&self.context) {
            self.jobs.broadcast(&mut self.context, JobNews::Occupied(occupation));
        }
        for shard in 0..self.store.shards.count() as u16 {
            if self.waiting.has_gathering(shard) && self.jobs.is_occupied(&[shard]) {
                self.turn_back_parked(shard);
            }
        }
        self.run_ready();
        // A trip in progress knows its clients by their places in the queue.
        if self.gatherings.collecting.is_none() {
            self.waiting.set_aside(|needed| self.jobs.is_occupied(needed));
        }
        self.refuse_busy();
        self.jobs.end_turn(&mut self.context);
        if self.scripts.may_stall() {
            self.replication.warn_of_stall(&self.context);
        }
        self.scripts.end_turn(&self.jobs);
        large::answer_pausers(self);
        self.jobs.is_active |= !self.waiting.for_script.is_empty();
    }

    pub(super) fn on_script_trip(&mut self, mut gather: Gather) {
        let is_usable = self.may_run(&gather)
            && !gather.has_skipped
            && (gather.is_aligned() || alignment::admit_job(self, gather.id));
        self.jobs.on_trip(&self.context, &mut gather, is_usable);
        gather.collected.into_iter().for_each(|shard| self.return_unused(shard));
    }

    pub(crate) fn apply_large_entries(&mut self) {
        large::apply_entries(self);
    }

    pub(crate) fn on_large_run(&mut self, work: LargeWork) {
        match work {
            LargeWork::Command(command) => large::on_run(self, *command),
            LargeWork::Rdb(transfer) => super::sync::on_converted(self, transfer),
            LargeWork::Merge(merge) => super::search::on_merged(self, *merge),
            LargeWork::Batch(batch) => crate::core::standby::on_applied(self, *batch),
            LargeWork::Undo(undo) => large::on_undone(self, *undo),
            LargeWork::Entry(entry) => large::on_applied(self, *entry),
        }
    }

    fn run_long_job(&mut self) {
        let began_ns = self.context.host.monotonic_ns();
        let Some((mut long, slice_ns)) = self.jobs.take_next(began_ns) else { return };
        if !long.has_slices() {
            return large::start(self, long);
        }
        let Some(mut connection) = self.clients.connections.take(long.conn) else {
            return self.fail_long_job(long, CommandError::new(INTERRUPTED));
        };
        if self.context.pause.is_on()
            && (long.may_write()
                || is_paused(
                    &self.context,
                    &self.scripts,
                    &connection,
                    long.spec,
                    long.command.as_args(),
                ))
        {
            return self.postpone_long_job(connection, long);
        }
        long.shards.drain(..).for_each(|shard| self.store.shards.put(shard));
        long.job.is_long = true;
        let (held, timer) = (long.held(), Timer::new(slice_ns));
        let slice = Slice {
            core: self,
            connection: &mut connection,
            job: &mut long.job,
            held: Some(&held),
            timer,
            halt: None,
        };
        let result = slice.run(long.spec, long.command.as_args());
        let ended_ns = self.context.host.monotonic_ns();
        self.jobs.on_slice_end(ended_ns);
        long.ran_ns += ended_ns.saturating_sub(began_ns);
        long.report_if_slow(&self.context, connection.peer);
        match result {
            Ok(()) => return self.end_long_job(connection, long),
            Err(Halt::Fails(error)) => {
                self.clients.connections.put_back(connection);
                return self.fail_long_job(long, error);
            }
            Err(Halt::Long) => self.take_back(&mut long),
            Err(Halt::Large(command)) => {
                self.take_back(&mut long);
                large::run_beside(self, &mut long, *command);
            }
            Err(Halt::Lacks { shards, can_go_on }) if held.is_empty() => {
                self.want_shards(&connection, &mut long, shards, can_go_on)
            }
            Err(Halt::Lacks { can_go_on, .. }) => {
                self.scripts.learn(&long.job, |habits| habits.note_run(true));
                self.want_shards(&connection, &mut long, self.store.all_shards(), can_go_on);
            }
        }
        self.clients.connections.put_back(connection);
        self.jobs.jobs.push_back(long);
    }

    /// After a slice, moves the job's shards from the store back into the job.
    pub(super) fn take_back(&mut self, long: &mut LongJob) {
        let held = long.held().into_iter();
        long.shards.extend(held.filter_map(|shard| self.store.shards.take(shard.into())));
    }

    /// Returns a job's shards unchanged.
    pub(super) fn vacate(&mut self, long: &mut LongJob) {
        if let Hand::Holds { trip, is_announced: true, .. } =
            std::mem::replace(&mut long.hand, Hand::Empty)
        {
            let news = JobNews::Vacated { core: self.context.id, trip };
            self.jobs.broadcast(&mut self.context, news);
        }
        long.shards.drain(..).for_each(|shard| self.return_unused(shard));
    }

    /// Completes a long job in the same way as a gathered operation.
    pub(super) fn end_long_job(&mut self, mut connection: Box<Connection>, mut long: LongJob) {
        let is_long = long.ran_ns > SCRIPT_SLICE_NS_MAX;
        self.scripts.learn(&long.job, |habits| habits.is_long = is_long);
        if let Some(slow) = long.note_time(&mut self.context) {
            self.context.log_slow(&connection, slow);
        }
        self.take_back(&mut long);
        let (trip, held) = self.begin_end_of(&mut long);
        self.waiting.leave(&mut connection);
        self.await_homes(&mut connection);
        self.end_job(&mut connection, long.job);
        self.settle(connection);
        self.serve_keys();
        self.send_home(trip, &held);
    }

    /// Turns a long job's shards into a running trip. Returns the trip's ID and the shards.
    pub(super) fn begin_end_of(&mut self, long: &mut LongJob) -> (u64, ShardSet) {
        let held = long.held();
        self.take_in_hand(std::mem::take(&mut long.shards));
        for (shard, replica) in self.replication.replicas.iter() {
            follow_version(&self.context, &mut self.store, shard, replica);
        }
        self.vacate(long);
        (self.gatherings.begin_run(), held)
    }

    /// Whether leadership has changed since a long job began.
    pub(super) fn is_stale(&self, long: &LongJob) -> bool {
        let now = (self.replication.leadership.period(), self.replication.leadership.leads());
        let shards = match &long.hand {
            Hand::Wants(shards)
            | Hand::Fetches { wanted: shards, .. }
            | Hand::Holds { held: shards, .. } => &shards[..],
            Hand::Empty => &[],
        };
        let is_lost = |shard: &u16| match long.job.accepts_copies {
            // A copy must return to its owner before this node can lead it.
            true => {
                self.store.is_frozen(*shard)
                    && !self.replication.has_readable_copy(&self.context, *shard)
            }
            false => self.store.shards.is_hidden((*shard).into()),
        };
        (long.period, long.was_leader) != now
            || shards.iter().any(is_lost)
            || !long.shards.iter().all(|shard| self.replication.replicas.is_of_this_period(shard))
    }

    pub(super) fn undo_long_job(&mut self, long: &mut LongJob) {
        long.shards.drain(..).for_each(|shard| self.store.shards.put(shard));
        large::undo_beside(self, long);
        self.undo(&mut long.job, 0);
        self.take_back(long);
        self.vacate(long);
    }

    /// Nothing changes during CLIENT PAUSE: the job starts again after it.
    fn postpone_long_job(&mut self, mut connection: Box<Connection>, mut long: LongJob) {
        self.undo_long_job(&mut long);
        self.waiting.leave(&mut connection);
        self.postpone(&mut connection, long.command.as_args());
        self.settle(connection);
    }

    pub(super) fn fail_long_job(&mut self, mut long: LongJob, CommandError(text): CommandError) {
        self.undo_long_job(&mut long);
        self.context.measures.calls.fail(long.spec);
        if let Some(mut connection) = self.clients.connections.take(long.conn) {
            self.waiting.leave(&mut connection);
            if let Some(slow) = long.note_time(&mut self.context) {
                self.context.log_slow(&connection, slow);
            }
            self.refuse(&mut connection, long.command.as_args(), text);
            self.settle(connection);
        }
    }

    /// Undoes the long jobs that may not go on.
    fn end_lost_jobs(&mut self) {
        for shard in std::mem::take(&mut self.store.away.recalled) {
            if self.jobs.is_occupied(&[shard]) {
                self.jobs.broadcast(&mut self.context, JobNews::Recalled(shard));
            }
        }
        let busy = self.jobs.busy_shards(&self.context);
        let Core { context, replication, .. } = &*self;
        let is_ending = context.lifecycle.is_draining() || replication.handover.holds_commands();
        for _ in 0..self.jobs.jobs.len() {
            let Some(long) = self.jobs.jobs.pop_front() else { break };
            if long.is_on_thread {
                self.jobs.jobs.push_back(long);
                continue;
            }
            let is_stale = self.is_stale(&long);
            // A large command always terminates. During shutdown it is retried inline.
            let yields = is_stale || self.context.lifecycle.is_draining() && !long.has_slices();
            if !long.is_script() && yields {
                large::repeat(self, long);
                continue;
            }
            let why = match &long.hand {
                _ if long.is_killed
                    && long.job.callee.as_ref().is_some_and(Callee::is_function) =>
                {
                    FUNCTION_KILLED
                }
                _ if long.is_killed => KILLED,
                _ if long.is_script()
                    && (is_stale
                        || (is_ending || long.is_recalled)
                            && self.context.now.mono_ns >= long.began_ns + SCRIPT_GRACE_NS) =>
                {
                    INTERRUPTED
                }
                Hand::Wants(wanted) if wanted.iter().any(|shard| busy.contains(shard)) => BUSY,
                _ => {
                    self.jobs.jobs.push_back(long);
                    continue;
                }
            };
            self.fail_long_job(long, CommandError::new(why));
        }
    }

    /// `busy-reply-threshold`: the commands that wait for such a script's shards get an error.
    fn refuse_busy(&mut self) {
        for shard in self.jobs.busy_shards(&self.context) {
            for parked in std::mem::take(self.waiting.line(shard)) {
                match parked {
                    Parked::Client(conn) => _ = self.refuse_waiting(conn, BUSY),
                    Parked::Forwarded { from, head, .. } => {
                        self.context.count_error(BUSY.as_bytes());
                        let answer = write_reply(head.protocol, |reply| reply.error(BUSY));
                        self.context.outbox.add_answer(from, &head, (&answer, None));
                    }
                    other => self.waiting.park(shard, other),
                }
            }
            let mut aside = std::mem::take(&mut self.waiting.for_script);
            aside.retain(|(conn, needed)| {
                !needed.contains(&shard) || !self.refuse_waiting(*conn, BUSY)
            });
            self.waiting.for_script = aside;
        }
    }

    /// Fails a command that waits for shards. False for a client blocked on a key, which stays.
    pub(super) fn refuse_waiting(&mut self, conn: ConnId, why: &'static str) -> bool {
        let Some(mut connection) = self.clients.connections.take(conn) else { return true };
        let waits = matches!(connection.waiting, Waiting::Shard { .. } | Waiting::Trip { .. });
        if waits
            && let Waiting::Shard { command, .. } | Waiting::Trip { command, .. } =
                self.waiting.leave(&mut connection)
        {
            self.refuse(&mut connection, command.as_args(), why.as_bytes().into());
        }
        self.settle(connection);
        waits
    }
}
