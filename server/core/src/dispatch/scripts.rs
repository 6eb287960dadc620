//! Runs jobs: scripts, and transactions with a script.
//!
//! A job runs with the shards of its keys, as any operation. If it needs another shard, it is
//! undone and runs again with that one too, and after a second time with all. If it outlasts its
//! time slice, it is undone and runs again as a long job, which has its shards to itself over
//! several turns (event loop passes) and fetches them by a trip (cross-core gather).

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
use replication::fault::{Fault, is_planted};

use super::large;
use super::slice::{Halt, Slice};
use crate::connection::replies::take_long_body;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, Transaction};
use crate::core::{Core, system};
use crate::jobs::job::{Hand, Job, LongJob, Watches, Work};
use crate::jobs::timer::Timer;

pub(super) const BUSY: &str =
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";

impl Core {
    pub(super) fn function(&mut self, connection: &mut Connection, name: &str, args: Args<'_>) {
        let mut said = Vec::new();
        let reply = &mut Reply::new(&mut said, connection.protocol);
        let result = match self.scripts.function_command(
            &self.context,
            &mut self.inquiries,
            (name, connection.scope.is_some() || self.replication.leadership.routes_by_slot()),
            args,
            reply,
        ) {
            Ok(edits) if !edits.is_empty() => system::edit(self, Section::Libraries, edits),
            other => other.map(drop),
        };
        connection.reply(|reply| match result {
            Ok(()) => reply.raw(&said),
            Err(CommandError(text)) => reply.error(text),
        });
    }

    /// The shards with which a job starts.
    pub(super) fn shards_of_job(
        &self,
        connection: &Connection,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> ShardSet {
        // An EXEC that only answers an error. With per-shard leaders its shards may never come.
        if matches!(spec.run, Run::Server(ServerCommand::Exec))
            && connection.transaction.as_ref().is_none_or(|transaction| transaction.failed)
        {
            return ShardSet::new();
        }
        let roams = |spec: &CommandSpec, args| {
            spec.is_script()
                && self.scripts.find(spec, args).is_some_and(|(_, habits)| habits.roams)
        };
        let scripted = connection.transaction.iter().filter(|transaction| transaction.has_script);
        let mut queued = scripted.flat_map(Transaction::commands).map(OwnedArgs::as_args);
        if roams(spec, args)
            || queued.any(|args| find_command(args).is_ok_and(|spec| roams(spec, args)))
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
        match spec.is_script() {
            true => self.store.shards_needed(spec, args),
            false => self.store.shards_of_session_command(connection, spec, args),
        }
    }

    /// A job's first attempt, with the shards held now. For EXEC, `connection` has the transaction.
    pub(super) fn run_job(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        let (mut job, has_strayed) =
            (self.new_job(connection), std::mem::take(&mut connection.has_strayed));
        job.accepts_copies = super::spread::is_replica_read(connection, spec);
        let timer = Timer::new(SCRIPT_SLICE_NS_MAX);
        let slice = Slice { core: self, connection, job: &mut job, held: None, timer, halt: None };
        let (needed, can_go_on) = match slice.run(spec, args) {
            Ok(()) => {
                if self.gatherings.is_running() {
                    self.learn_shards(connection, &job, (spec, args));
                }
                return self.end_job(connection, job);
            }
            Err(Halt::Fails(CommandError(text))) => {
                self.undo(&mut job, connection.db);
                let text = self.fail_transaction(connection, args, text);
                return connection.reply(|reply| reply.error(text));
            }
            Err(Halt::Lacks { mut shards, .. })
                if !self.store.holds_all(&shards)
                    || !job.touched.is_empty()
                        && shards
                            .iter()
                            .chain(&job.touched)
                            .any(|it| self.store.is_reserved(*it)) =>
            {
                let more = match has_strayed {
                    true => self.store.all_shards(),
                    false => self.shards_of_job(connection, spec, args),
                };
                more.iter().chain(&job.touched).for_each(|shard| add_shard(&mut shards, *shard));
                self.undo(&mut job, connection.db);
                self.context.uncount(spec);
                connection.has_strayed = true;
                let command = OwnedArgs::copy_of(args);
                return self.waiting.enter(connection, Waiting::Trip { command, needed: shards });
            }
            Err(Halt::Lacks { shards, can_go_on }) => (shards, can_go_on),
            Err(Halt::Long) => (ShardSet::new(), true),
            Err(Halt::Large(command)) => {
                self.context.uncount(command.spec);
                (ShardSet::new(), false)
            }
        };
        let mut long = self.new_long_job(connection.id, spec, args, job);
        if connection.transaction.as_ref().is_some_and(|it| !it.has_script) {
            long.work = Work::Transaction;
        }
        self.want_shards(connection, &mut long, needed, can_go_on);
        self.jobs.jobs.push_back(long);
        self.jobs.is_active = true;
        self.waiting.enter(connection, Waiting::Script);
    }

    #[inline]
    pub(super) fn new_job(&mut self, connection: &Connection) -> Box<Job> {
        // EXEC has already checked memory. A different result now would refuse only a part.
        let mut queued = connection.transaction.iter().flat_map(|transaction| &transaction.specs);
        let has_room = queued.any(|spec| spec.has(DENYOOM));
        let lacks_memory = !has_room && self.replication.leadership.leads() && !self.make_room();
        self.scripts.new_job(connection.db, lacks_memory)
    }

    /// Lets the next runs of a script start with all shards, or again with those of its keys.
    #[inline(never)]
    pub(super) fn learn_shards(
        &mut self,
        connection: &Connection,
        job: &Job,
        (spec, args): (&CommandSpec, Args<'_>),
    ) {
        let declared = self.declared_shards(connection, spec, args);
        let has_strayed = job.touched.iter().any(|shard| !declared.contains(shard));
        self.scripts.learn(job, |habits| habits.note_run(has_strayed));
    }

    pub(super) fn new_long_job(
        &self,
        conn: ConnId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        job: Box<Job>,
    ) -> LongJob {
        LongJob {
            work: Work::Script,
            conn,
            spec,
            command: OwnedArgs::copy_of(args),
            job,
            hand: Hand::Empty,
            shards: Vec::new(),
            period: self.replication.leadership.period(),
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
    pub(super) fn want_shards(
        &mut self,
        connection: &Connection,
        long: &mut LongJob,
        mut wanted: ShardSet,
        can_go_on: bool,
    ) {
        long.job.touched.iter().for_each(|shard| add_shard(&mut wanted, *shard));
        if !can_go_on || !long.job.touched.is_empty() {
            large::undo_beside(self, long);
            self.undo(&mut long.job, connection.db);
        }
        self.take_back(long);
        if !is_planted(Fault::ScriptWaitsHolding) {
            self.vacate(long);
        }
        if !wanted.is_empty() {
            let named = self.shards_of_job(connection, long.spec, long.command.as_args());
            named.into_iter().for_each(|shard| add_shard(&mut wanted, shard));
            long.hand = Hand::Wants(wanted);
        }
    }

    #[inline]
    pub(super) fn drop_undo_logs(&mut self, shards: &[u16]) {
        for shard in shards {
            if let Some(held) = self.store.shards.get_mut(usize::from(*shard)) {
                held.drop_undo_log();
            }
        }
    }

    pub(super) fn undo(&mut self, job: &mut Job, db: u16) {
        for place in job.touched.iter().map(|shard| usize::from(*shard)) {
            match self.store.shards.get_mut(place) {
                Some(held) if is_planted(Fault::ScriptHalfSeen) => held.drop_undo_log(),
                _ => self.store.shards.undo(place, &self.context.settings),
            }
        }
        self.scripts.reset(job, db);
    }

    /// A job has run whole: its effects stay, and its reply waits for their release.
    pub(super) fn end_job(&mut self, connection: &mut Connection, mut job: Box<Job>) {
        self.drop_undo_logs(&job.touched);
        let linked =
            is_planted(Fault::ScriptHalfLogged).then(|| self.store.transactions.linked.clone());
        match connection.transaction.take() {
            Some(transaction) => self.end_transaction(connection, &transaction, &job),
            None => {
                let body = take_long_body(&mut job.replies, self.context.settings.shared_bytes_min);
                let (out, start) = connection.replies.begin();
                out.extend_from_slice(&job.replies);
                self.hold_reply(connection, start, &job.touched);
                if let Some(body) = body.filter(|_| !connection.is_silent()) {
                    connection.replies.share_last(body);
                }
            }
        }
        linked.into_iter().for_each(|before| self.store.transactions.linked = before);
        self.end_operation(&job.touched);
        if !job.publications.is_empty() {
            self.pubsub.in_transaction = std::mem::take(&mut job.publications);
            self.pubsub.publish_behind(
                &mut self.context,
                &self.store,
                &mut self.waiting,
                connection,
            );
        }
        self.scripts.keep(job);
    }

    fn end_transaction(
        &mut self,
        connection: &mut Connection,
        transaction: &Transaction,
        job: &Job,
    ) {
        self.unwatch_all(connection);
        (connection.db, connection.watch_lost) = (job.db, false);
        let edits = transaction.edits_system.then(|| system::begin_edits(self, connection));
        let part = connection.replies.begin_part();
        connection.reply(|reply| match job.watches {
            Watches::Changed => reply.null_array(),
            _ => reply.array(job.ends.len()),
        });
        let mut start = 0;
        for (command, &end) in transaction.commands().iter().zip(&job.ends) {
            match &job.replies[start..end] {
                [] => self.exec_one(connection, command),
                reply => connection.replies.begin().0.extend_from_slice(reply),
            }
            start = end;
        }
        self.hold_part(connection, part, &job.touched);
        edits.into_iter().for_each(|ticket| system::end_edits(self, connection, ticket));
    }
}
