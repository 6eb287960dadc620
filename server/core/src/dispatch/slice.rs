//! Runs one time slice of a job (a script or transaction that can be rolled back).

mod memory;
mod survey;

use base::limits::{EXEC_COMMANDS_PER_READING, SCRIPT_PUBLISHED_BYTES_MAX};
use base::placement::{ShardSet, add_shard};
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand, reply_too_long};
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{ALLOW_BUSY, DENYOOM, MAY_REPLICATE, NOSCRIPT, PROTECTED, WRITE};
use engine::command::table::{self, find_command};
use engine::effect::bytes_of_words;
use engine::error::{CommandError, CommandResult};
use engine::limits::{REPLY_BYTES_MAX, UNDO_WHOLE_BYTES_MAX};
use engine::reply::{Protocol, Reply};
use engine::settings::{NO_MEMORY, TOO_MUCH};
use engine::system::SYSTEM_SHARD;
use lua::{Host, Pace};
use replication::buggify::{self, Point};

use super::alignment::are_aligned;
use super::caller::Caller;
use super::large::Invocation;
use super::spread;
use crate::admin::debug::check_protected;
use crate::admin::rights::{Way, check_rights, may_run};
use crate::connection::GUEST;
use crate::connection::{Connection, Extent, ReplyMode, Transaction};
use crate::context::Context;
use crate::core::{Core, system};
use crate::eviction::OUT_OF_MEMORY;
use crate::jobs::job::{Job, Watches};
use crate::jobs::timer::Timer;
use crate::mesh::scripts::Flags;
use crate::pubsub::monitor::Origin;
use crate::replica::lead::serving::READ_ONLY;

pub(super) const NOT_IN_SCRIPTS: &str = "ERR This Redis command is not allowed from script";

/// Commands of an EXEC between two readings of the clock, if each may take milliseconds.
const WIDE_COMMANDS_PER_READING: usize = 8;

/// The reason why a job has not ended.
pub(super) enum Halt {
    /// The time slice is used up, or the job is known to be slow.
    Long,
    /// A command needs these shards. The job may be unable to go on from there.
    Lacks {
        shards: ShardSet,
        can_go_on: bool,
    },
    /// This command is to run on a thread. The job goes on with its reply.
    Large(Box<Invocation>),
    Fails(CommandError),
}

impl Halt {
    /// The job has to be undone, and to start again as a long job.
    fn restart() -> Halt {
        Halt::Lacks { shards: ShardSet::new(), can_go_on: false }
    }
}

pub(super) struct Slice<'a> {
    pub core: &'a mut Core,
    pub connection: &'a mut Connection,
    pub job: &'a mut Job,
    /// The shards of a long job. `None`: all that this core holds.
    pub held: Option<&'a [u16]>,
    pub timer: Timer,
    /// Left by a call from a script.
    pub halt: Option<Halt>,
}

impl Slice<'_> {
    /// The job's commands borrow the client's connection and the core's time.
    pub fn run(mut self, spec: &'static CommandSpec, args: Args<'_>) -> Result<(), Halt> {
        let (db, unix_ms) = (self.connection.db, self.core.context.now.unix_ms);
        let reply_mode = std::mem::replace(&mut self.connection.reply_mode, ReplyMode::On);
        if self.job.touched.is_empty() {
            self.job.unix_ms = unix_ms;
        }
        self.core.context.now.unix_ms = self.job.unix_ms;
        self.core.context.settings.is_in_job = true;
        let transaction = self.connection.transaction.take();
        let result = match &transaction {
            Some(transaction) => {
                let result = self.run_transaction(transaction);
                self.core.context.close_draft();
                result
            }
            None if spec.is_script() => self.run_script(spec, args),
            None if self.job.lacks_memory && spec.has(DENYOOM) => {
                Err(Halt::Fails(CommandError::new(OUT_OF_MEMORY)))
            }
            None => self.run_queued(spec, args),
        };
        self.core.context.settings.is_in_job = false;
        self.connection.transaction = transaction;
        (self.connection.db, self.connection.reply_mode) = (db, reply_mode);
        self.core.context.now.unix_ms = unix_ms;
        result
    }

    fn run_transaction(&mut self, transaction: &Transaction) -> Result<(), Halt> {
        let (commands, large) =
            (transaction.commands(), self.core.context.config.large.command_elements);
        let is_long = transaction.is_long(large);
        if is_long && self.held.is_none() {
            // Make the job pause at its first keyed command, before there is anything to undo.
            self.held = Some(&[]);
        }
        if transaction.edits_system {
            self.touch(&[SYSTEM_SHARD], true)?;
            system::open_draft(self.core);
        }
        if self.job.watches == Watches::Unchecked {
            self.job.watches = self.check_watches()?;
        }
        let per_reading = match transaction.extent {
            Extent::Small if is_long => EXEC_COMMANDS_PER_READING.min(large),
            Extent::Small => 0,
            _ => WIDE_COMMANDS_PER_READING.min(large),
        };
        while self.job.watches == Watches::Hold
            && let Some(args) = commands.get(self.job.ends.len()).map(OwnedArgs::as_args)
        {
            self.connection.db = self.job.db;
            self.run_queued(find_command(args).map_err(Halt::Fails)?, args)?;
            match self.job.replies.len() {
                len @ ..=REPLY_BYTES_MAX => self.job.ends.push(len),
                len => return Err(Halt::Fails(reply_too_long(len))),
            }
            if self.job.ends.len().is_multiple_of(per_reading)
                && !matches!(self.timer.pace(&self.core.context, true), Pace::Go)
            {
                return Err(Halt::Long);
            }
        }
        Ok(())
    }

    /// The watches stay until the job ends: another attempt asks again.
    fn check_watches(&mut self) -> Result<Watches, Halt> {
        let mut needed = ShardSet::new();
        for key in self.connection.watched.keys() {
            add_shard(&mut needed, self.core.store.shards.shard_of(key) as u16);
        }
        self.touch(&needed, true)?;
        let (context, shards) = (&self.core.context, &mut self.core.store.shards);
        let hold = self.connection.watched.iter().all(|(db, key, version)| {
            crate::admin::transaction::expire_watched(context, shards, db, key);
            shards
                .get(shards.shard_of(key))
                .is_some_and(|held| held.watched.is_unchanged(db, key, version))
        });
        Ok(if hold && !self.connection.watch_lost { Watches::Hold } else { Watches::Changed })
    }

    fn run_queued(&mut self, spec: &'static CommandSpec, args: Args<'_>) -> Result<(), Halt> {
        use ServerCommand::{Eval, Function, Publish, Script, Search, Select};
        if self.job.run.is_none()
            && let Some(reply) = self.job.large_reply.take()
        {
            self.job.replies.extend_from_slice(&reply);
            return check_logged(&reply);
        }
        let Core { context, pubsub, .. } = &mut *self.core;
        if self.job.run.is_none()
            && let Err(CommandError(why)) =
                check_rights(context, self.connection, spec, args, Way::Exec)
        {
            context.count_rejected(spec, &why);
            Reply::new(&mut self.job.replies, self.connection.protocol).error(why);
            return Ok(());
        }
        match spec.run {
            Run::Server(Eval) => {
                let (mut timing, start) = (None, self.job.replies.len());
                if self.job.run.is_none() {
                    pubsub.show_command(context, self.connection, spec, args);
                    timing = context.start_timing(spec, args);
                }
                self.run_script(spec, args)?;
                let (context, bytes) =
                    (&mut self.core.context, self.job.replies.len().saturating_sub(start));
                if let Some(slow) = context.note_outcome(timing, spec, args, bytes) {
                    context.log_slow(self.connection, slow);
                }
            }
            Run::Server(Function | Script) if spec.has(ALLOW_BUSY) => {}
            Run::Engine(_) | Run::Server(Function | Publish | Script | Search | Select) => {
                self.prepare(spec, args, true)?;
                self.core.pubsub.show_command(&self.core.context, self.connection, spec, args);
                let mut replies = std::mem::take(&mut self.job.replies);
                let result = self.execute(spec, args, false, &mut replies);
                (self.job.replies, self.job.db) = (replies, self.connection.db);
                result?;
            }
            // These cannot be undone, and touch no key: they run at the job's end.
            Run::Server(_) | Run::Container => {}
        }
        Ok(())
    }

    fn run_script(&mut self, spec: &'static CommandSpec, args: Args<'_>) -> Result<(), Halt> {
        let (protocol, start) = (self.connection.protocol, self.job.replies.len());
        let mut was_long = false;
        if self.job.run.is_none() {
            let lacks_memory = self.job.lacks_memory;
            let admit = |context: &Context, flags| admit(context, flags, lacks_memory);
            match self.core.scripts.start(&mut self.core.context, self.job, (spec, args), admit) {
                Ok(is_long) => was_long = is_long,
                // The client's own core may have the script.
                Err(error) if self.connection.id == GUEST => return Err(Halt::Fails(error)),
                Err(CommandError(text)) => Reply::new(&mut self.job.replies, protocol).error(text),
            }
        }
        if was_long && self.held.is_none() {
            // Make the job pause at its first keyed command, before there is anything to undo.
            self.held = Some(&[]);
        }
        if self.job.run.is_some() {
            self.resume(protocol)?;
        }
        if let Some(text) = self.job.replies[start..].strip_prefix(b"-") {
            self.core.context.measures.calls.fail(spec);
            if self.job.last_error.is_empty() || !text.starts_with(&self.job.last_error) {
                self.core.context.count_error(text.trim_ascii_end());
            }
        }
        Ok(())
    }

    fn resume(&mut self, protocol: Protocol) -> Result<(), Halt> {
        let mut sandbox = self.core.scripts.sandbox.take().expect("a run has its sandbox");
        let (mut run, mut replies) = (self.job.run.take(), std::mem::take(&mut self.job.replies));
        if self.job.is_long {
            run.iter_mut().for_each(|run| run.allow_any_pause());
        }
        self.core.context.settings.is_in_script = true;
        let pace = sandbox.resume(&mut run, self, &mut Reply::new(&mut replies, protocol));
        self.core.context.settings.is_in_script = false;
        self.core.scripts.sandbox = Some(sandbox);
        (self.job.run, self.job.replies, self.connection.protocol) = (run, replies, protocol);
        match (pace, self.halt.take()) {
            (Pace::Go, None) => Ok(()),
            (_, Some(halt)) => Err(halt),
            (Pace::Pause, None) => Err(Halt::Long),
            (Pace::Stop, None) => Err(Halt::Fails(CommandError::from_text(format!(
                "ERR Script undone: converting its result took over {} ms. See script-stall-limit",
                self.core.context.config.script_stall_limit_ms
            )))),
        }
    }

    /// Finds the command of a call, and checks that this script may run it.
    fn check(
        &mut self,
        args: Args<'_>,
        flags: Flags,
    ) -> Result<&'static CommandSpec, &'static str> {
        const WRONG_COUNT: &str = "ERR Wrong number of args calling Redis command from script";
        let context = &mut self.core.context;
        let spec = find_command(args).map_err(|_| match table::find(args.at(0)) {
            Some(_) if args.len() == 1 => WRONG_COUNT,
            Some(parent) if parent.has(NOSCRIPT) => NOT_IN_SCRIPTS,
            _ => "ERR Unknown Redis command called from script",
        })?;
        let may_debug = || {
            context.config.scripts_may_debug
                && spec.has(PROTECTED)
                && check_protected(context, self.connection).is_ok()
        };
        let refusal = match () {
            () if !spec.arity_fits(args.len()) => WRONG_COUNT,
            () if spec.has(NOSCRIPT) && !spec.waits_for_nodes() && !may_debug() => NOT_IN_SCRIPTS,
            () if flags.no_writes && spec.has(WRITE | MAY_REPLICATE) => {
                "ERR Write commands are not allowed from read-only scripts."
            }
            () => return Ok(spec),
        };
        context.measures.calls.reject(spec);
        Err(refusal)
    }

    /// Takes the shards of a command into the job. A job that cannot be logged whole fails whole.
    fn prepare(&mut self, spec: &CommandSpec, args: Args<'_>, can_go_on: bool) -> Result<(), Halt> {
        let needed = self.core.store.shards_needed(spec, args);
        if self.core.replication.leadership.routes_by_slot()
            && needed.iter().any(|shard| self.job.touched.iter().any(|before| before != shard))
        {
            // A script of this transaction has gone to another shard.
            return Err(Halt::Fails(CommandError::new(spread::CROSSSLOT)));
        }
        self.touch(&needed, can_go_on)?;
        self.check_memory(args)?;
        let mut shards =
            needed.iter().filter_map(|shard| self.core.store.shards.get(usize::from(*shard)));
        if shards.any(|held| held.notices.bytes() > SCRIPT_PUBLISHED_BYTES_MAX) {
            return Err(tells_too_much());
        }
        if !spec.has(WRITE) {
            return Ok(());
        }
        let refusal = match self.core.replication.leadership.has_left_lead() {
            true => Some(CommandError::new(READ_ONLY)),
            false => self.core.refuse_logging(spec),
        };
        refusal.map_or(Ok(()), |error| Err(Halt::Fails(error)))?;
        // The size limit of transactions. It also bounds the undo log, which can grow without
        // effects.
        self.job.written_bytes += bytes_of_words(args);
        self.core.context.settings.entry.check_words(self.job.written_bytes).map_err(Halt::Fails)
    }

    fn touch(&mut self, needed: &[u16], can_go_on: bool) -> Result<(), Halt> {
        let is_in_hand = match self.held {
            Some(held) => needed.iter().all(|shard| held.binary_search(shard).is_ok()),

            None if self.core.replication.leadership.applies_shards_apart() => {
                let mut all = self.job.touched.clone();
                needed.iter().for_each(|shard| add_shard(&mut all, *shard));
                all.len() == self.job.touched.len()
                    || self.core.store.holds_all(needed) && are_aligned(self.core, &all)
            }
            None if !self.core.store.reserved.shards.is_empty() => {
                let mut all = self.job.touched.clone();
                needed.iter().for_each(|shard| add_shard(&mut all, *shard));
                self.core.store.holds_all(&all)
            }
            None => spread::serves_all(self.core, needed, self.job.accepts_copies),
        };
        if !is_in_hand {
            return Err(Halt::Lacks { shards: needed.into(), can_go_on });
        }
        for &shard in needed {
            if self.job.touched.contains(&shard) {
                continue;
            }
            add_shard(&mut self.job.touched, shard);
            // Nobody knows yet whether the job will need another shard.
            self.core.separate(&[shard]);
            if let Some(held) = self.core.store.shards.get_mut(usize::from(shard)) {
                held.begin_observing();
                held.begin_undo_log(buggify::limit(Point::UndoInParts, UNDO_WHOLE_BYTES_MAX, 0));
            }
        }
        Ok(())
    }

    /// Runs a command as EXEC does, and moves its reply from the client to `out`.
    fn execute(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        lacks_memory: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), Halt> {
        let (_, start) = self.connection.replies.begin();
        let large_elements = self.core.context.config.large.command_elements;
        let who = Caller { lacks_memory, large_elements, ..Caller::of(self.connection) };
        let has_run = self.core.execute_queued(self.connection, spec, args, who);
        let before = out.len();
        self.connection.replies.move_from(start, out);
        self.job.has_written |= spec.has(WRITE) && !lacks_memory;
        if !has_run {
            let command = Invocation::of(&self.core.context, self.connection, spec, args);
            return Err(Halt::Large(Box::new(command)));
        }
        check_logged(&out[before..])?;
        if let Some(publication) = self.core.pubsub.in_transaction.pop() {
            self.job.published_bytes += publication.bytes();
            self.job.publications.push(publication);
        }
        match self.job.published_bytes <= SCRIPT_PUBLISHED_BYTES_MAX {
            true => Ok(()),
            false => Err(tells_too_much()),
        }
    }

    fn try_call(
        &mut self,
        args: Args<'_>,
        reply: &mut Vec<u8>,
        can_pause: bool,
    ) -> Result<(), Halt> {
        if let Some(large) = self.job.large_reply.take() {
            *reply = large;
            return check_logged(reply);
        }
        let mut script = self.job.script.expect("only a script calls");
        let spec = match self.check(args, script.flags) {
            Ok(spec) => spec,
            Err(text) => {
                self.core.context.count_error(text.as_bytes());
                Reply::new(reply, self.connection.protocol).error(text);
                return Ok(());
            }
        };
        let (context, way) = (&mut self.core.context, Way::Script(script.db));
        if let Err(CommandError(why)) = check_rights(context, self.connection, spec, args, way) {
            context.count_rejected(spec, &why);
            Reply::new(reply, self.connection.protocol).error(why);
            return Ok(());
        }
        if self.core.replication.leadership.routes_by_slot()
            && let Some(text) = spread::refuse_call(self.core, self.job, spec, args)
        {
            self.core.context.count_rejected(spec, text.as_bytes());
            Reply::new(reply, self.connection.protocol).error(text);
            return Ok(());
        }
        self.prepare(spec, args, can_pause)?;
        if let Run::Server(ServerCommand::Info | ServerCommand::Lastsave) = spec.run {
            self.survey(spec, args, can_pause)?;
        }
        self.core.pubsub.feed_monitors(&self.core.context, Origin::Lua, script.db, spec, args);
        // As in Redis, a script that has written goes on to its end.
        let lacks_memory = self.job.lacks_memory
            && spec.has(DENYOOM)
            && !script.flags.has_shebang
            && !self.job.has_written;
        self.connection.commands_total += 1;
        self.connection.db = script.db;
        self.execute(spec, args, lacks_memory, reply)?;
        script.db = self.connection.db;
        self.job.script = Some(script);
        Ok(())
    }
}

impl Host for Slice<'_> {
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
        self.connection.protocol = protocol;
        self.halt = self.try_call(args, reply, can_pause).err();
        if let Some(text) = reply.strip_prefix(b"-") {
            self.job.last_error = text.trim_ascii_end().to_vec();
        }
        match self.halt {
            None => Pace::Go,
            Some(Halt::Lacks { can_go_on: true, .. } | Halt::Large(_) | Halt::Long)
                if can_pause =>
            {
                Pace::Pause
            }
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
        self.halt = Some(Halt::Fails(CommandError::new(NO_MEMORY)));
    }

    fn may_run(&self, spec: &'static CommandSpec, args: Args<'_>) -> bool {
        self.job.script.is_some_and(|script| may_run(self.connection, spec, args, script.db))
    }

    fn clock_s(&mut self) -> f64 {
        let context = &self.core.context;
        context.host.monotonic_ns().saturating_sub(context.config.started.mono_ns) as f64 / 1e9
    }

    fn seed(&mut self) -> u32 {
        self.core.context.rng.next_u64() as u32
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        self.core.scripts.log.write(&self.core.context, level, text);
    }
}

/// A script with a shebang is refused before it runs.
fn admit(context: &Context, flags: Flags, lacks_memory: bool) -> CommandResult {
    if flags.no_cluster && context.settings.cluster_enabled {
        return Err(CommandError::new(
            "ERR Can not run script on cluster, 'no-cluster' flag is set.",
        ));
    }
    match lacks_memory && flags.has_shebang && !flags.no_writes && !flags.allow_oom {
        true => Err(CommandError::new(OUT_OF_MEMORY)),
        false => Ok(()),
    }
}

/// A job fails whole if the log or the memory has no room for one of its commands.
fn check_logged(reply: &[u8]) -> Result<(), Halt> {
    match reply
        .strip_prefix(b"-")
        .filter(|text| [TOO_MUCH, NO_MEMORY].iter().any(|it| text.starts_with(it.as_bytes())))
    {
        Some(text) => Err(Halt::Fails(CommandError(text.trim_ascii_end().to_vec().into()))),
        None => Ok(()),
    }
}

fn tells_too_much() -> Halt {
    Halt::Fails(CommandError::from_text(format!(
        "ERR Script undone: its messages or notifications exceed {SCRIPT_PUBLISHED_BYTES_MAX} bytes"
    )))
}
