//! A job is a script, a long transaction or a large command. It can be undone until it ends.
//!
//! Gain: a slow operation holds up only its own shards, never a core or its Raft groups (ADR 37).
//!
//! This file makes the first attempt, with the shards of the job's keys. If the job needs another
//! shard, it is undone and runs again with that one too, and after a second time with all. If it
//! outlasts its time slice, it is undone and becomes a long job.
//!
//! - `slice`: one time slice. `long`: jobs of many turns. `large`: commands on a worker thread.

pub(crate) mod large;
mod long;
pub(crate) mod slice;

use base::limits::SCRIPT_SLICE_NS_MAX;
use base::machine::io::ConnId;
use base::placement::{ShardSet, add_shard};
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand};
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::DENYOOM;
use engine::command::table::find_command;
use engine::error::CommandError;
use engine::reply::Reply;
use engine::system::Section;
use faults::Fault;

use self::slice::{Halt, JobClient, JobSlice};
use crate::admin::hello::apply_login;
use crate::connection::replies::take_long_body;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, Transaction};
use crate::core::{Core, system};
use crate::dispatch::completion::HeldReply;
use crate::long_jobs::job::{Job, JobKind, LongJob, ShardHold, WatchState};

pub(crate) const BUSY: &str =
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";

impl Core {
    pub(crate) fn function_command(
        &mut self,
        connection: &mut Connection,
        name: &str,
        args: Args<'_>,
    ) {
        let mut output = Vec::new();
        let reply = &mut Reply::new(&mut output, connection.protocol);
        let result = match self.scripts.function_command(
            &self.context,
            &mut self.fan_outs,
            (name, connection.scope.is_some() || self.replication.leadership.routes_by_slot()),
            args,
            reply,
        ) {
            Ok(edit_ticket) if !edit_ticket.is_empty() => {
                system::edit(self, Section::Libraries, edit_ticket)
            }
            other => other.map(drop),
        };
        connection.reply(|reply| match result {
            Ok(()) => reply.raw(&output),
            Err(CommandError(text)) => reply.error(text),
        });
    }

    /// The shards with which a job starts.
    pub(crate) fn initial_job_shards(
        &self,
        connection: &Connection,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> ShardSet {
        // A failing EXEC needs no shards. With per-shard leaders it might wait for them forever.
        if matches!(spec.run, Run::Server(ServerCommand::Exec))
            && connection.transaction.as_ref().is_none_or(|transaction| transaction.failed)
        {
            return ShardSet::new();
        }
        let mut shards = self.own_shards(connection, spec, args);
        self.add_earlier_writes(connection, spec, &mut shards);
        shards
    }

    /// The shards that an operation is expected to use, without those of earlier writes.
    pub(crate) fn own_shards(
        &self,
        connection: &Connection,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> ShardSet {
        let wants_all_shards = |spec: &CommandSpec, args| {
            spec.is_script() && self.scripts.find(spec, args).is_some_and(|(_, hints)| hints.roams)
        };
        let scripted = connection.transaction.iter().filter(|transaction| transaction.has_script);
        let mut queued = scripted.flat_map(Transaction::commands).map(OwnedArgs::as_args);
        if wants_all_shards(spec, args)
            || queued.any(|args| find_command(args).is_ok_and(|spec| wants_all_shards(spec, args)))
        {
            return self.store.all_shards();
        }
        self.declared_shards(connection, spec, args)
    }

    fn declared_shards(
        &self,
        connection: &Connection,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> ShardSet {
        match spec.run {
            Run::Server(ServerCommand::Exec | ServerCommand::Watch) => {
                self.store.shards_of_session_command(connection, spec, args)
            }
            _ => self.store.shards_needed(spec, args),
        }
    }

    /// A job's first attempt, with the shards held now. For EXEC, `connection` has the transaction.
    pub(crate) fn run_job(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        let mut job = self.new_job(connection.transaction.as_ref(), connection.db);
        let missed_shard_before = std::mem::take(&mut connection.job_missed_shard);
        job.accepts_copies = crate::dispatch::admission::spread::is_replica_read(connection, spec);
        let client = JobClient::Local(connection);
        let result =
            JobSlice::new(self, client, &mut job, None, SCRIPT_SLICE_NS_MAX).run(spec, args);
        // A long job may publish at any later time.
        let may_publish = match result {
            Ok(()) => job.logs_messages,
            Err(Halt::Failed(_)) => false,
            Err(_) => true,
        };
        if may_publish && self.must_defer_messages(connection, spec) {
            self.undo_job(&mut job, connection.db);
            connection.messages.deferred_number = connection.replies.origin.count;
            return self.waiting.enter(connection, Waiting::for_release(args));
        }
        let (needed, can_resume) = match result {
            Ok(()) => {
                if self.trips.is_running() {
                    self.update_shard_hint(connection, &job, spec, args);
                }
                return self.commit_job(connection, job);
            }
            Err(Halt::Failed(CommandError(text))) => {
                self.undo_job(&mut job, connection.db);
                let text = self.fail_transaction(connection, args, text);
                return connection.reply(|reply| reply.error(text));
            }
            Err(Halt::NeedsShards { mut shards, .. })
                if !self.store.holds_all(&shards)
                    || !job.touched.is_empty()
                        && shards
                            .iter()
                            .chain(&job.touched)
                            .any(|it| self.store.is_reserved(*it)) =>
            {
                let extra_shards = match missed_shard_before {
                    true => self.store.all_shards(),
                    false => self.initial_job_shards(connection, spec, args),
                };
                extra_shards
                    .iter()
                    .chain(&job.touched)
                    .for_each(|shard| add_shard(&mut shards, *shard));
                self.undo_job(&mut job, connection.db);
                connection.job_missed_shard = true;
                let command = OwnedArgs::copy_of(args);
                return self.waiting.enter(connection, Waiting::Trip { command, needed: shards });
            }
            Err(Halt::NeedsShards { shards, can_resume }) => (shards, can_resume),
            Err(Halt::OutOfTime) => (ShardSet::new(), true),
            Err(Halt::LargeCommand(_)) => (ShardSet::new(), false),
        };
        let mut long_job = self.new_long_job(connection.id, spec, args, job);
        if connection.transaction.as_ref().is_some_and(|it| !it.has_script) {
            long_job.work = JobKind::Transaction;
        }
        self.request_job_shards(connection, &mut long_job, needed, can_resume);
        self.jobs.jobs.push_back(long_job);
        self.jobs.is_active = true;
        self.waiting.enter(connection, Waiting::Script);
    }

    #[inline]
    pub(crate) fn new_job(&mut self, transaction: Option<&Transaction>, db: u16) -> Box<Job> {
        // EXEC has already checked memory. A different result now would refuse only a part.
        let mut queued = transaction.iter().flat_map(|transaction| &transaction.specs);
        let is_memory_checked = queued.any(|spec| spec.has(DENYOOM));
        let is_out_of_memory =
            !is_memory_checked && self.replication.leadership.leads() && !self.evict_if_needed();
        self.scripts.new_job(db, is_out_of_memory)
    }

    /// Lets the next runs of a script start with all shards, or again with those of its keys.
    #[inline(never)]
    pub(crate) fn update_shard_hint(
        &mut self,
        connection: &Connection,
        job: &Job,
        spec: &CommandSpec,
        args: Args<'_>,
    ) {
        let mut declared = self.declared_shards(connection, spec, args);
        self.add_earlier_writes(connection, spec, &mut declared);
        let used_undeclared = job.touched.iter().any(|shard| !declared.contains(shard));
        self.scripts.learn(job, |hints| hints.record_run(used_undeclared));
    }

    pub(crate) fn new_long_job(
        &self,
        conn: ConnId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        job: Box<Job>,
    ) -> LongJob {
        LongJob {
            work: JobKind::Script,
            conn,
            spec,
            command: OwnedArgs::keep(args, self.store.shards.received.as_ref()),
            job,
            hand: ShardHold::Empty,
            epoch: self.replication.leadership.epoch(),
            was_leader: self.replication.leadership.leads(),
            began_ns: self.context.now.mono_ns,
            ran_ns: 0,
            is_killed: false,
            is_recalled: false,
            is_reported: false,
            is_on_thread: false,
        }
    }

    /// Requests the shards that a long job has touched, needs or declares. It holds none meanwhile.
    pub(crate) fn request_job_shards(
        &mut self,
        connection: &Connection,
        long_job: &mut LongJob,
        mut wanted: ShardSet,
        can_resume: bool,
    ) {
        long_job.job.touched.iter().for_each(|shard| add_shard(&mut wanted, *shard));
        if !can_resume || !long_job.job.touched.is_empty() {
            self.restart_long_job(long_job, connection.db);
        }
        if !Fault::ScriptWaitsHolding.is_injected() {
            let loan = self.take_job_loan(long_job);
            self.return_loan(loan);
        }
        if !wanted.is_empty() {
            let initial =
                self.initial_job_shards(connection, long_job.spec, long_job.command.as_args());
            for shard in initial {
                add_shard(&mut wanted, shard);
            }
            long_job.hand = ShardHold::Wants(wanted);
        }
    }

    #[inline]
    pub(crate) fn drop_undo_logs(&mut self, shards: &[u16]) {
        for shard in shards {
            if let Some(shard_data) = self.store.shards.get_mut(usize::from(*shard)) {
                shard_data.drop_undo_log();
            }
        }
    }

    pub(crate) fn undo_job(&mut self, job: &mut Job, db: u16) {
        for index in job.touched.iter().map(|shard| usize::from(*shard)) {
            match self.store.shards.get_mut(index) {
                Some(shard_data) if Fault::ScriptHalfSeen.is_injected() => {
                    shard_data.drop_undo_log()
                }
                _ => self.store.shards.undo(index, &self.context.settings),
            }
        }
        self.scripts.reset(job, db);
    }

    /// Keeps a finished job's changes, and holds its reply until they commit on all its shards.
    pub(crate) fn commit_job(&mut self, connection: &mut Connection, mut job: Box<Job>) {
        self.drop_undo_logs(&job.touched);
        let logged_bytes = self.log_job_messages(&mut job);
        if (job.has_written || job.logs_messages) && self.orders_writes() {
            self.order_job(connection, &job.touched);
        }
        let linked =
            Fault::ScriptHalfLogged.is_injected().then(|| self.store.transactions.linked.clone());
        match connection.transaction.take() {
            Some(transaction) => self.finish_exec(connection, &transaction, &job),
            None => {
                let body = take_long_body(&mut job.replies, self.context.settings.shared_bytes_min);
                let (out, start) = connection.replies.begin();
                out.extend_from_slice(&job.replies);
                let reply = HeldReply::Client { connection, start, body: body.as_ref() };
                self.complete_operation(reply, &job.touched);
            }
        }
        if let Some(before) = linked {
            self.store.transactions.linked = before;
        }
        if job.logs_messages {
            self.await_job_messages(connection, logged_bytes);
        } else if !job.publications.is_empty() {
            self.pubsub.transaction_messages = std::mem::take(&mut job.publications);
            self.pubsub.publish_after_commit(
                &mut self.context,
                &self.store,
                &mut self.waiting,
                connection,
            );
        }
        self.scripts.keep(job);
    }

    /// As [`Core::commit_job`] for a large edit of system records, whose reply waits for all nodes.
    fn commit_edit(&mut self, connection: &mut Connection, job: Box<Job>) {
        self.drop_undo_logs(&job.touched);
        let ticket = system::begin_edits(self, connection);
        let part = connection.replies.begin_part();
        connection.reply(|reply| reply.raw(&job.replies));
        self.complete_operation(HeldReply::Group { connection, part }, &job.touched);
        system::end_edits(self, connection, ticket);
        self.scripts.keep(job);
    }

    fn finish_exec(&mut self, connection: &mut Connection, transaction: &Transaction, job: &Job) {
        self.unwatch_all(connection);
        connection.select(job.db);
        connection.watch_lost = false;
        let edit_ticket = transaction.edits_system.then(|| system::begin_edits(self, connection));
        let part = connection.replies.begin_part();
        connection.reply(|reply| match job.watches {
            _ if job.rollback.is_some() => reply.raw(&job.replies),
            WatchState::Changed => reply.null_array(),
            _ => reply.array(job.ends.len()),
        });
        let mut start = 0;
        for (position, (command, &end)) in transaction.commands().iter().zip(&job.ends).enumerate()
        {
            if transaction.logins.binary_search(&position).is_ok() && job.has_succeeded(position) {
                connection.closing |= !apply_login(&self.context, connection, command.as_args());
            }
            match &job.replies[start..end] {
                [] => self.exec_queued_command(connection, command),
                _ if connection.is_silent() => {}
                reply => connection.replies.begin().0.extend_from_slice(reply),
            }
            start = end;
        }
        self.complete_operation(HeldReply::Group { connection, part }, &job.touched);
        if let Some(ticket) = edit_ticket {
            system::end_edits(self, connection, ticket);
        }
    }
}
