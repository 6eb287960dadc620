//! Runs one time slice of a job (a script or transaction that can be rolled back).
//!
//! A long job is one that keeps its shards exclusively across several slices.

mod client;

use base::acl::check::Request;
use base::limits::{EXEC_COMMANDS_PER_READING, SCRIPT_PUBLISHED_BYTES_MAX};
use base::placement::{ShardSet, add_shard};
use base::refusal::rollback_prefix;
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand, reply_too_long};
use engine::command::events::streams;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{ALLOW_BUSY, DENYOOM, MAY_REPLICATE, NOSCRIPT, PROTECTED, WRITE};
use engine::command::table::{self, find_command};
use engine::effect::bytes_of_words;
use engine::error::{CommandError, CommandResult};
use engine::limits::{REPLY_BYTES_MAX, UNCHECKED_BYTES_MAX, UNDO_WHOLE_BYTES_MAX};
use engine::reply::{Protocol, Reply};
use engine::settings::{ENTRY_TOO_LARGE, NO_MEMORY};
use engine::system::SYSTEM_SHARD;
use engine::tier::{COLD, UNREADABLE};
use faults::Fault;
use lua::{Host, Pace};
use replication::buggify::{self, Point};

use crate::admin::hello::apply_login;
use crate::admin::info::requested_sections;
use crate::connection::Connection;
use crate::connection::session::SessionChange;
use crate::connection::tunnel::outcome::Logged;
use crate::long_jobs::job::{COMMANDS_PER_MEASUREMENT, CoreStatsRequest, Rollback};
use crate::mesh::routing::fan_out::CoreRequest;

pub(crate) use client::JobClient;

use super::large::Invocation;
use crate::admin::debug::check_debug_allowed;
use crate::admin::permissions::CheckSite;
use crate::connection::{CostClass, ReplyMode, Transaction};
use crate::context::Context;
use crate::core::{Core, system};
use crate::dispatch::admission::spread;
use crate::eviction::OUT_OF_MEMORY;
use crate::long_jobs::job::{Job, WatchState};
use crate::long_jobs::timer::Timer;
use crate::mesh::scripts::Flags;
use crate::pubsub::monitor::Origin;
use crate::replica::lead::serving::READ_ONLY;
use crate::routes::follower_read::are_at_read_point;
use crate::routes::trip::alignment::are_aligned;

pub(crate) const NOT_IN_SCRIPTS: &str = "ERR This Redis command is not allowed from script";

/// Commands of an EXEC between two readings of the clock, if each may take milliseconds.
const SLOW_COMMANDS_PER_CLOCK: usize = 8;

/// The reason why a job has not ended.
pub(crate) enum Halt {
    /// The time slice is used up, or the job is known to be slow.
    OutOfTime,
    /// A command needs these shards. Unless `can_resume`, the job must restart.
    NeedsShards {
        shards: ShardSet,
        can_resume: bool,
    },
    /// This command is to run on a thread. The job resumes with its reply.
    LargeCommand(Box<Invocation>),
    Failed(CommandError),
}

impl Halt {
    /// The job has to be undone, and to start again as a long job.
    fn restart() -> Halt {
        Halt::NeedsShards { shards: ShardSet::new(), can_resume: false }
    }
}

pub(crate) struct JobSlice<'a> {
    pub core: &'a mut Core,
    pub client: JobClient<'a>,
    pub job: &'a mut Job,
    /// The shards of a long job. `None`: all that this core holds.
    pub held: Option<&'a [u16]>,
    timer: Timer,
    /// Set when a script's `redis.call`, or a time or memory check, halts the job.
    halt: Option<Halt>,
}

impl<'a> JobSlice<'a> {
    #[inline]
    pub(crate) fn new(
        core: &'a mut Core,
        client: JobClient<'a>,
        job: &'a mut Job,
        held: Option<&'a [u16]>,
        slice_ns: u64,
    ) -> JobSlice<'a> {
        JobSlice { core, client, job, held, timer: Timer::new(slice_ns), halt: None }
    }

    /// Runs the slice with the job's own database and time, then restores the previous ones.
    pub(crate) fn run(&mut self, spec: &'static CommandSpec, args: Args<'_>) -> Result<(), Halt> {
        let (db, unix_ms) = (self.client.db(), self.core.context.now.unix_ms);
        if self.job.touched.is_empty() {
            self.job.unix_ms = unix_ms;
        }
        self.core.context.now.unix_ms = self.job.unix_ms;
        self.core.context.settings.is_in_job = true;
        let (mut taken, mut reply_mode) = (None, ReplyMode::On);
        let transaction = match &mut self.client {
            JobClient::Local(connection) => {
                std::mem::swap(&mut connection.reply_mode, &mut reply_mode);
                taken = connection.transaction.take();
                taken.as_ref()
            }
            &mut JobClient::Remote { delegation, .. } => delegation.transaction.as_ref(),
        };
        let mut result = match transaction {
            _ if self.job.rollback.is_some() => Ok(()),
            Some(transaction) => {
                let result = match transaction.logins.is_empty() {
                    true => self.run_transaction(transaction),
                    false => self.run_with_logins(transaction),
                };
                self.core.context.close_draft();
                result
            }
            None if spec.is_script() => self.run_script(spec, args),
            None if self.job.lacks_memory && spec.has(DENYOOM) => {
                Err(Halt::Failed(CommandError::new(OUT_OF_MEMORY)))
            }
            None => self.run_queued(spec, args),
        };
        if self.job.rollback.is_some() {
            result = self.roll_back(transaction.is_some(), db);
        }
        if result.is_ok() && self.job.touched.is_empty() && self.job.rollback.is_none() {
            result = self.enlist_shard_for_log();
        }
        if let JobClient::Local(connection) = &mut self.client {
            connection.transaction = taken;
            connection.reply_mode = reply_mode;
        }
        self.core.context.settings.is_in_job = false;
        self.client.set_db(db);
        self.core.context.now.unix_ms = unix_ms;
        result
    }

    /// Gives a shard to a job without keys, if its messages or its reply must be logged.
    #[cold]
    fn enlist_shard_for_log(&mut self) -> Result<(), Halt> {
        let keeps_reply = self.client.label().is_some_and(|it| it.is_logged(Logged::IfSmall));
        if !(self.job.logs_messages || keeps_reply) {
            return Ok(());
        }
        let store = &self.core.store;
        let shard = match self.held {
            Some([first, ..]) => Some(*first),
            _ => (0..store.shards.count() as u16).find(|shard| store.is_available(*shard)),
        };
        self.enlist_shards(&[shard.unwrap_or_default()], false)
    }

    fn run_transaction(&mut self, transaction: &Transaction) -> Result<(), Halt> {
        let commands = transaction.commands();
        let large_elements = self.core.context.config.large.command_elements;
        let is_long = transaction.is_long(large_elements);
        if is_long && self.held.is_none() {
            // Make the job pause at its first keyed command, before there is anything to undo.
            self.held = Some(&[]);
        }
        if transaction.edits_system {
            self.enlist_shards(&[SYSTEM_SHARD], true)?;
            system::open_draft(self.core);
        }
        if self.job.watches == WatchState::Unchecked {
            self.job.watches = self.check_watches()?;
        }
        let clock_interval = match transaction.cost_class {
            CostClass::Small if is_long => EXEC_COMMANDS_PER_READING.min(large_elements),
            CostClass::Small => 0,
            _ => SLOW_COMMANDS_PER_CLOCK.min(large_elements),
        };
        while self.job.watches == WatchState::Hold
            && let Some(args) = commands.get(self.job.ends.len()).map(OwnedArgs::as_args)
        {
            self.client.set_db(self.job.db);
            self.run_queued(find_command(args).map_err(Halt::Failed)?, args)?;
            if transaction.rolls_back {
                self.check_for_failure();
            }
            match self.job.replies.len() {
                _ if self.job.rollback.is_some() => break,
                len @ ..=REPLY_BYTES_MAX => self.job.ends.push(len),
                len => return Err(Halt::Failed(reply_too_long(len))),
            }
            if self.job.ends.len().is_multiple_of(clock_interval)
                && !matches!(self.timer.pace(&self.core.context, true), Pace::Go)
            {
                return Err(Halt::OutOfTime);
            }
        }
        Ok(())
    }

    /// The watches stay until the job ends: a retry checks them again.
    fn check_watches(&mut self) -> Result<WatchState, Halt> {
        let mut needed = ShardSet::new();
        for key in self.client.connection().iter().flat_map(|it| it.watched.keys()) {
            add_shard(&mut needed, self.core.store.shards.shard_of(key) as u16);
        }
        self.enlist_shards(&needed, true)?;
        let (context, shards) = (&self.core.context, &mut self.core.store.shards);
        let are_unchanged = self.client.connection().is_none_or(|connection| {
            connection.watched.iter().all(|(db, key, version)| {
                crate::admin::transaction::expire_watched(context, shards, db, key);
                let held = shards.get(shards.shard_of(key));
                held.is_some_and(|held| held.watched.is_unchanged(db, key, version))
            }) && !connection.watch_lost
        });
        Ok(if are_unchanged { WatchState::Hold } else { WatchState::Changed })
    }

    fn run_queued(&mut self, spec: &'static CommandSpec, args: Args<'_>) -> Result<(), Halt> {
        use ServerCommand::{Auth, Eval, Function, Hello, Publish, Script, Search, Select};
        if self.job.run.is_none()
            && let Some(reply) = self.job.large_reply.take()
        {
            self.job.replies.extend_from_slice(&reply);
            return fail_on_resource_error(&reply);
        }
        let context = &mut self.core.context;
        if self.job.run.is_none()
            && let Err(CommandError(error)) =
                self.client.check(context, (spec, args), CheckSite::Exec)?
        {
            context.count_rejected(spec, &error);
            Reply::new(&mut self.job.replies, self.client.protocol()).error(error);
            return Ok(());
        }
        match spec.run {
            Run::Server(Eval) => {
                let (started, start) = (context.start_command(spec, args), self.job.replies.len());
                if self.job.run.is_none() {
                    self.feed_monitors(spec, args);
                }
                self.run_script(spec, args)?;
                let bytes = self.job.replies.len().saturating_sub(start);
                let client = self.client.logged();
                self.core.context.complete_command(started, spec, args, bytes, client);
            }
            Run::Server(Function | Script) if spec.has(ALLOW_BUSY) => {}
            Run::Engine(_)
            | Run::Server(Auth | Function | Hello | Publish | Script | Search | Select) => {
                self.prepare_command(spec, args, true)?;
                self.feed_monitors(spec, args);
                let mut replies = std::mem::take(&mut self.job.replies);
                let result = self.execute(spec, args, false, &mut replies);
                self.job.replies = replies;
                self.job.db = self.client.db();
                result?;
            }
            // These cannot be undone, and touch no key: they run at the job's end.
            Run::Server(_) | Run::Container => {}
        }
        Ok(())
    }

    #[inline]
    fn feed_monitors(&mut self, spec: &CommandSpec, args: Args<'_>) {
        if self.core.pubsub.has_monitors() {
            let (origin, db) = (Origin::Client(self.client.peer()), self.client.db());
            self.core.pubsub.feed_monitors(&self.core.context, origin, db, spec, args);
        }
    }

    fn run_script(&mut self, spec: &'static CommandSpec, args: Args<'_>) -> Result<(), Halt> {
        let (protocol, start) = (self.client.protocol(), self.job.replies.len());
        let mut was_long = false;
        if self.job.run.is_none() {
            let is_out_of_memory = self.job.lacks_memory;
            let admit = |context: &Context, flags| admit_script(context, flags, is_out_of_memory);
            match self.core.scripts.start(&mut self.core.context, self.job, (spec, args), admit) {
                Ok(is_long) => was_long = is_long,
                // The client's own core may have the script.
                Err(error) if self.client.connection().is_none() => {
                    return Err(Halt::Failed(error));
                }
                Err(CommandError(text)) => Reply::new(&mut self.job.replies, protocol).error(text),
            }
        }
        if was_long && self.held.is_none() {
            // Make the job pause at its first keyed command, before there is anything to undo.
            self.held = Some(&[]);
        }
        if self.job.run.is_some() {
            self.resume_script(protocol)?;
            if self.job.script.is_some_and(|script| script.flags.rolls_back) {
                self.check_for_failure();
            }
        }
        if let Some(text) = self.job.replies[start..].strip_prefix(b"-") {
            self.core.context.measures.calls.fail(spec);
            if self.job.last_error.is_empty() || !text.starts_with(&self.job.last_error) {
                self.core.context.count_error(text.trim_ascii_end());
            }
        }
        Ok(())
    }

    fn resume_script(&mut self, protocol: Protocol) -> Result<(), Halt> {
        let mut sandbox = self.core.scripts.sandbox.take().expect("a run has its sandbox");
        let (mut run, mut replies) = (self.job.run.take(), std::mem::take(&mut self.job.replies));
        if self.job.is_long {
            run.iter_mut().for_each(|run| run.allow_any_pause());
        }
        self.core.context.settings.is_in_script = true;
        let pace = sandbox.resume(&mut run, self, &mut Reply::new(&mut replies, protocol));
        self.core.context.settings.is_in_script = false;
        self.core.scripts.sandbox = Some(sandbox);
        self.job.run = run;
        self.job.replies = replies;
        self.client.set_protocol(protocol);
        match (pace, self.halt.take()) {
            (Pace::Go, None) => Ok(()),
            (_, Some(halt)) => Err(halt),
            (Pace::Pause, None) => Err(Halt::OutOfTime),
            (Pace::Stop, None) => Err(Halt::Failed(CommandError::from_text(format!(
                "ERR Script undone: converting its result took over {} ms. See script-stall-limit",
                self.core.context.config.script_stall_limit_ms
            )))),
        }
    }

    /// Finds the command of a call, and checks that this script may run it.
    fn validate_call(
        &mut self,
        args: Args<'_>,
        flags: Flags,
    ) -> Result<&'static CommandSpec, &'static str> {
        const WRONG_COUNT: &str = "ERR Wrong number of args calling Redis command from script";
        const UNKNOWN: &str = "ERR Unknown Redis command called from script";
        let context = &mut self.core.context;
        let spec = find_command(args).map_err(|_| match table::find(args.at(0)) {
            Some(_) if args.len() == 1 => WRONG_COUNT,
            Some(parent) if parent.has(NOSCRIPT) => NOT_IN_SCRIPTS,
            _ => UNKNOWN,
        })?;
        if context.config.disabled_commands.has(spec) {
            return Err(UNKNOWN);
        }
        let may_debug = || {
            context.config.scripts_may_debug
                && spec.has(PROTECTED)
                && self
                    .client
                    .connection()
                    .is_none_or(|it| check_debug_allowed(context, it).is_ok())
        };
        let rejection = match () {
            () if !spec.arity_fits(args.len()) => WRONG_COUNT,
            () if spec.has(NOSCRIPT) && !spec.waits_for_nodes() && !may_debug() => NOT_IN_SCRIPTS,
            () if flags.no_writes && spec.has(WRITE | MAY_REPLICATE) => {
                "ERR Write commands are not allowed from read-only scripts."
            }
            () => return Ok(spec),
        };
        context.measures.calls.reject(spec);
        Err(rejection)
    }

    /// Takes the shards of a command into the job. A job that cannot be logged whole fails whole.
    fn prepare_command(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        can_resume: bool,
    ) -> Result<(), Halt> {
        let needed = self.core.store.shards_needed(spec, args);
        if self.core.replication.leadership.routes_by_slot()
            && needed.iter().any(|shard| self.job.touched.iter().any(|touched| touched != shard))
        {
            // A script of this transaction has gone to another shard.
            return Err(Halt::Failed(CommandError::new(spread::CROSSSLOT)));
        }
        self.enlist_shards(&needed, can_resume)?;
        self.check_memory(args)?;
        let mut shards =
            needed.iter().filter_map(|shard| self.core.store.shards.get(usize::from(*shard)));
        if shards.any(|held| held.notices.bytes() > SCRIPT_PUBLISHED_BYTES_MAX) {
            return Err(publication_limit_error());
        }
        let is_logged_message =
            matches!(spec.run, Run::Server(ServerCommand::Publish)) && self.core.logs_messages();
        self.job.logs_messages |= is_logged_message;
        if !(spec.has(WRITE) || is_logged_message) {
            return Ok(());
        }
        let rejection = match self.core.replication.leadership.has_lost_leadership() {
            true => Some(CommandError::new(READ_ONLY)),
            false => self.core.log_write_error(spec),
        };
        rejection.map_or(Ok(()), |error| Err(Halt::Failed(error)))?;
        if !self.job.has_written
            && let Some(connection) = self.client.connection()
            && let earlier @ [_, ..] = self.core.earlier_writes(connection)
        {
            self.enlist_shards(&ShardSet::from(earlier), can_resume)?;
        }
        // The size limit of transactions. It also bounds the undo log, which can grow without
        // effects.
        let checked_bytes = self.job.written_bytes;
        self.job.written_bytes += bytes_of_words(args);
        if self.core.context.config.event_streams.are_on() {
            self.job.written_bytes += streams::log_bytes(spec, args);
        }
        let limits = &self.core.context.settings.entry;
        limits.check_more_words(checked_bytes, self.job.written_bytes).map_err(Halt::Failed)
    }

    /// Adds shards to the job and starts their undo logs. Halts if the job cannot use them here.
    fn enlist_shards(&mut self, needed: &[u16], can_resume: bool) -> Result<(), Halt> {
        let has_shards = match self.held {
            Some(held) => needed.iter().all(|shard| held.binary_search(shard).is_ok()),

            None if self.core.replication.leadership.needs_read_alignment() => {
                let mut combined = self.job.touched.clone();
                needed.iter().for_each(|shard| add_shard(&mut combined, *shard));
                combined.len() == self.job.touched.len()
                    || self.core.store.holds_all(needed)
                        && are_aligned(self.core, &combined)
                        && are_at_read_point(self.core, needed)
            }
            None if !self.core.store.custody.reserved().is_empty() => {
                let mut combined = self.job.touched.clone();
                needed.iter().for_each(|shard| add_shard(&mut combined, *shard));
                self.core.store.holds_all(&combined)
            }
            None => spread::serves_all(self.core, needed, self.job.accepts_copies),
        };
        if !has_shards {
            return Err(Halt::NeedsShards { shards: needed.into(), can_resume });
        }
        for &shard in needed {
            if self.job.touched.contains(&shard) {
                continue;
            }
            add_shard(&mut self.job.touched, shard);
            // The job may come to span shards, and a log entry can be in only one transaction.
            if !matches!(self.held, Some([_])) {
                self.core.close_sealed_entries(&[shard]);
            }
            if let Some(held) = self.core.store.shards.get_mut(usize::from(shard)) {
                held.begin_observing();
                held.begin_undo_log(buggify::limit(Point::UndoInParts, UNDO_WHOLE_BYTES_MAX, 0));
            }
        }
        Ok(())
    }

    fn execute(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        is_out_of_memory: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), Halt> {
        let reply_start = out.len();
        let result = self.client.execute(self.core, (spec, args), is_out_of_memory, out);
        self.job.has_written |= spec.has(WRITE) && !is_out_of_memory;
        result?;
        fail_on_resource_error(&out[reply_start..])?;
        if let Some(publication) = self.core.pubsub.transaction_messages.pop() {
            self.job.published_bytes += publication.bytes();
            self.job.publications.push(publication);
        }
        match self.job.published_bytes <= SCRIPT_PUBLISHED_BYTES_MAX {
            true => Ok(()),
            false => Err(publication_limit_error()),
        }
    }

    fn try_call(
        &mut self,
        args: Args<'_>,
        reply: &mut Vec<u8>,
        can_pause: bool,
    ) -> Result<(), Halt> {
        if let Some(large_reply) = self.job.large_reply.take() {
            *reply = large_reply;
            return fail_on_resource_error(reply);
        }
        let mut script = self.job.script.expect("only a script calls");
        let spec = match self.validate_call(args, script.flags) {
            Ok(spec) => spec,
            Err(text) => {
                self.core.context.count_error(text.as_bytes());
                Reply::new(reply, self.client.protocol()).error(text);
                return Ok(());
            }
        };
        let (context, call_site) = (&mut self.core.context, CheckSite::Script(script.db));
        if let Err(CommandError(error)) = self.client.check(context, (spec, args), call_site)? {
            context.count_rejected(spec, &error);
            Reply::new(reply, self.client.protocol()).error(error);
            return Ok(());
        }
        if self.core.replication.leadership.routes_by_slot()
            && let Some(text) = spread::script_call_error(self.core, self.job, spec, args)
        {
            self.core.context.count_rejected(spec, text.as_bytes());
            Reply::new(reply, self.client.protocol()).error(text);
            return Ok(());
        }
        self.prepare_command(spec, args, can_pause)?;
        if let Run::Server(ServerCommand::Info | ServerCommand::Lastsave) = spec.run {
            self.collect_core_stats(spec, args, can_pause)?;
        }
        self.core.pubsub.feed_monitors(&self.core.context, Origin::Lua, script.db, spec, args);
        // As in Redis, a script that has written runs to its end.
        let is_out_of_memory = self.job.lacks_memory
            && spec.has(DENYOOM)
            && !script.flags.has_shebang
            && !self.job.has_written;
        *self.client.command_count() += 1;
        self.client.set_db(script.db);
        self.execute(spec, args, is_out_of_memory, reply)?;
        script.db = self.client.db();
        self.job.script = Some(script);
        Ok(())
    }
}

impl Host for JobSlice<'_> {
    fn source(&self, callee: &lua::Callee) -> Option<&[u8]> {
        self.core.scripts.source(callee)
    }

    fn call(
        &mut self,
        args: Args<'_>,
        protocol: Protocol,
        reply: &mut Vec<u8>,
        can_pause: bool,
    ) -> Pace {
        self.client.set_protocol(protocol);
        self.halt = self.try_call(args, reply, can_pause).err();
        if let Some(text) = reply.strip_prefix(b"-") {
            self.job.last_error = text.trim_ascii_end().to_vec();
        }
        match self.halt {
            None => Pace::Go,
            Some(
                Halt::NeedsShards { can_resume: true, .. }
                | Halt::LargeCommand(_)
                | Halt::OutOfTime,
            ) if can_pause => Pace::Pause,
            Some(_) => Pace::Stop,
        }
    }

    fn pace(&mut self, can_pause: bool) -> Pace {
        let pace = self.timer.pace(&self.core.context, can_pause);
        if pace != Pace::Go
            && !can_pause
            && !self.job.is_long
            && self.timer.has_overrun(&self.core.context)
        {
            self.halt = Some(Halt::restart());
            return Pace::Stop;
        }
        pace
    }

    fn can_spare(&self, bytes: usize) -> bool {
        (self.core.context.settings.can_spare)(bytes)
    }

    fn on_exhausted(&mut self) {
        self.halt = Some(Halt::Failed(CommandError::new(NO_MEMORY)));
    }

    fn may_run(&self, spec: &'static CommandSpec, args: Args<'_>) -> bool {
        let request = self.job.script.map(|script| Request { spec, args, db: script.db });
        let user = self.client.user();
        request.is_some_and(|request| !user.is_limited() || request.check(user).is_ok())
    }

    fn clock_s(&mut self) -> f64 {
        let context = &self.core.context;
        context.host.monotonic_ns().saturating_sub(context.started.mono_ns) as f64 / 1e9
    }

    fn seed(&mut self) -> u32 {
        self.core.context.rng.next_u64() as u32
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        self.core.scripts.log.write(&self.core.context, level, text);
    }
}

/// Checks a script's shebang flags against cluster mode and `maxmemory` before it runs.
fn admit_script(context: &Context, flags: Flags, is_out_of_memory: bool) -> CommandResult {
    if flags.no_cluster && context.settings.cluster_enabled {
        return Err(CommandError::new(
            "ERR Can not run script on cluster, 'no-cluster' flag is set.",
        ));
    }
    match is_out_of_memory && flags.has_shebang && !flags.no_writes && !flags.allow_oom {
        true => Err(CommandError::new(OUT_OF_MEMORY)),
        false => Ok(()),
    }
}

/// A job fails whole if the log or the memory has no room for one of its commands, or if a value
/// cannot be read.
fn fail_on_resource_error(reply: &[u8]) -> Result<(), Halt> {
    match reply.strip_prefix(b"-").filter(|text| {
        [ENTRY_TOO_LARGE, NO_MEMORY, COLD, UNREADABLE]
            .iter()
            .any(|it| text.starts_with(it.as_bytes()))
    }) {
        Some(text) => Err(Halt::Failed(CommandError(text.trim_ascii_end().to_vec().into()))),
        None => Ok(()),
    }
}

fn publication_limit_error() -> Halt {
    Halt::Failed(CommandError::from_text(format!(
        "ERR Script undone: its messages or notifications exceed {SCRIPT_PUBLISHED_BYTES_MAX} bytes"
    )))
}

const USER_DELETED: &str = "NOPERM The user of this transaction has been deleted";

impl JobSlice<'_> {
    /// Runs a slice under the logins that earlier slices have made.
    #[cold]
    fn run_with_logins(&mut self, transaction: &Transaction) -> Result<(), Halt> {
        // A delegated job returns to its client's core at its first login.
        let JobClient::Local(connection) = &mut self.client else {
            return self.run_transaction(transaction);
        };
        let before = [
            SessionChange::Login(connection.login.clone()),
            SessionChange::Protocol(connection.protocol),
            SessionChange::Name(connection.name.clone()),
        ];
        let mut made = transaction.logins.iter().filter(|at| self.job.has_succeeded(**at));
        let context = &self.core.context;
        let has_user =
            made.all(|at| apply_login(context, connection, transaction.commands()[*at].as_args()));
        let result = match has_user {
            true => self.run_transaction(transaction),
            false => Err(Halt::Failed(CommandError::new(USER_DELETED))),
        };
        if let JobClient::Local(connection) = &mut self.client {
            for change in before {
                connection.change_session(change);
            }
        }
        result
    }
}

/// A script or transaction may take this multiple of `maxmemory`, and at least the bytes below. New
/// data counts twice, since the log entry has a copy.
const MAXMEMORY_FACTOR: u64 = 4;
const ALLOWED_BYTES_MIN: u64 = 256 << 20;

impl JobSlice<'_> {
    /// Call before each command. The engine checks a command that allocates much by itself.
    #[inline]
    fn check_memory(&mut self, args: Args<'_>) -> Result<(), Halt> {
        self.job.unmeasured_commands += 1;
        let buffered_bytes = args.span_bytes() + self.job.replies.len();
        match self.job.unmeasured_commands < COMMANDS_PER_MEASUREMENT
            && buffered_bytes < UNCHECKED_BYTES_MAX
        {
            true => Ok(()),
            false => self.measure_memory(buffered_bytes).map_err(Halt::Failed),
        }
    }

    #[cold]
    fn measure_memory(&mut self, buffered_bytes: usize) -> Result<(), CommandError> {
        let job = &mut *self.job;
        let context = &self.core.context;
        let shards = &mut self.core.store.shards;
        // This keeps the cost per command independent of the number of shards.
        if job.unmeasured_commands * COMMANDS_PER_MEASUREMENT < job.touched.len()
            && buffered_bytes < UNCHECKED_BYTES_MAX
        {
            return Ok(());
        }
        let growth = job
            .touched
            .iter()
            .filter_map(|shard| Some(shards.get_mut((*shard).into())?.growth_bytes()));
        let bytes = growth.sum::<usize>() + buffered_bytes + job.published_bytes;
        let allowed_bytes = context.config.maxmemory_bytes.saturating_mul(MAXMEMORY_FACTOR);
        if allowed_bytes != 0 && bytes as u64 > allowed_bytes.max(ALLOWED_BYTES_MIN) {
            return Err(CommandError::new(NO_MEMORY));
        }
        context.settings.check_growth(job.memory_bytes, bytes)?;
        job.unmeasured_commands = 0;
        job.memory_bytes = bytes.max(job.memory_bytes);
        Ok(())
    }
}

impl JobSlice<'_> {
    /// Marks the job for a rollback if the reply of its current command is, or contains, an error.
    #[cold]
    fn check_for_failure(&mut self) {
        let start = self.job.ends.last().copied().unwrap_or(0);
        if let Some(text) = first_error(&self.job.replies[start..]) {
            let (error, shards) = (text.trim_ascii_end().to_vec(), self.job.touched.clone());
            let command_number = self.job.ends.len() + 1;
            self.job.rollback = Some(Box::new(Rollback { error, shards, command_number }));
        }
    }

    /// Undoes the job, which then ends with the error as its only reply.
    #[cold]
    fn roll_back(&mut self, is_transaction: bool, db: u16) -> Result<(), Halt> {
        let Some(rollback) = self.job.rollback.clone() else { return Ok(()) };
        let huge = self.core.context.config.large.huge_elements();
        let shards =
            self.job.touched.iter().filter_map(|it| self.core.store.shards.get((*it).into()));
        if (1..=shards.map(|shard| shard.undo_elements(huge)).sum()).contains(&huge) {
            // A thread undoes it. The job keeps its error, and returns here with the shards.
            return Err(Halt::NeedsShards { shards: ShardSet::new(), can_resume: false });
        }
        if Fault::RollbackSkipped.is_injected() {
            self.core.drop_undo_logs(&self.job.touched);
        }
        self.core.undo_job(self.job, db);
        self.enlist_shards(&rollback.shards, true)?;
        for shard in rollback.shards.iter().filter(|_| !Fault::RollbackUnfenced.is_injected()) {
            if let Some(it) = self.core.store.shards.get_mut((*shard).into()) {
                it.observe_all();
            }
        }
        let prefix = rollback_prefix(rollback.command_number);
        let prefix = if is_transaction { prefix.as_bytes() } else { b"" };
        Reply::new(&mut self.job.replies, self.client.protocol())
            .error([prefix, &rollback.error].concat());
        Ok(())
    }
}

/// The text of the first error in a reply, at any depth.
fn first_error(mut reply: &[u8]) -> Option<&[u8]> {
    loop {
        let line = reply.split_off(..=reply.iter().position(|byte| *byte == b'\n')?)?;
        match line.trim_ascii_end() {
            [b'-', text @ ..] => return Some(text),
            [b'$' | b'=', len @ ..] => {
                if let Ok(len) = usize::try_from(engine::number::parse_i64(len)?) {
                    reply = reply.get(len + 2..)?;
                }
            }
            _ => {}
        }
    }
}

/// Sections that every core can write alone.
const LOCAL_SECTIONS: [&str; 5] = ["server", "tls", "cpu", "modules", "cluster"];

impl JobSlice<'_> {
    /// Pauses the script until the other cores have answered. To count keys it takes all shards
    /// instead, as DBSIZE does, so that the count includes its own writes.
    #[cold]
    fn collect_core_stats(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        can_pause: bool,
    ) -> Result<(), Halt> {
        let mut sections = if matches!(spec.run, Run::Server(ServerCommand::Info)) {
            requested_sections(args)
        } else {
            vec!["persistence".into()]
        };
        sections.retain(|section| !LOCAL_SECTIONS.contains(&section.as_str()));
        if !self.core.replication.leadership.routes_by_slot()
            && !self.client.connection().is_some_and(Connection::is_at_core_port)
            && sections.pop_if(|section| section == "keyspace").is_some()
        {
            self.enlist_shards(&self.core.store.all_shards(), can_pause)?;
        }
        let context = &mut self.core.context;
        if sections.is_empty() || context.config.cores == 1 {
            return Ok(());
        }
        if let Some(collected) = self.job.stats_request.take() {
            self.core.fan_outs.prefetched = collected.responses;
            return Ok(());
        }
        if self.job.is_long {
            let (ticket, pending_cores) = (context.next_ticket(), context.config.cores - 1);
            context.request_from_other_cores(ticket, &CoreRequest::Snapshot);
            self.job.stats_request =
                Some(Box::new(CoreStatsRequest { ticket, pending_cores, responses: Vec::new() }));
        }
        Err(if can_pause { Halt::OutOfTime } else { Halt::restart() })
    }
}
