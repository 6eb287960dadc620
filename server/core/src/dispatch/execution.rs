//! Executes a command whose shards are all held by this core.
//!
//! An operation is one command, or all commands of an EXEC. Its steps are
//! [`Core::begin_operation`], [`Core::execute`] for each command, and
//! [`Core::complete_operation`]. [`Core::run_operation`] does all of them for one command.

use base::acl::check::Request;
use base::limits::LARGE_WORDS_MIN;
use base::machine::large::has_large_words;
use engine::args::{Args, OwnedArgs};
use engine::command::call::{self, Call, Run, ServerCommand, WorkBound};
use engine::command::events::{Observation, Observed, streams};
use engine::command::spec::flag::{DENYOOM, SYSTEM, TOUCHES, WRITE};
use engine::command::spec::{CommandSpec, Frees};
use engine::effect::bytes_of_words;
use engine::error::CommandError;
use engine::keyspace::Space;
use engine::keyspace::notices::Client;
use engine::reply::Reply;
use engine::system::SYSTEM_SHARD;

use super::caller::{Caller, Outcome, Recipient};
use super::completion::HeldReply;
use crate::admin::audit::record_flush;
use crate::admin::permissions::{check_destinations, needs_user, visible_keys};
use crate::backup::role;
use crate::connection::Connection;
use crate::connection::waiting::Waiting;
use crate::context::counting::LoggedClient;
use crate::core::{Core, system};
use crate::eviction::OUT_OF_MEMORY;
use crate::routes::cold;
use crate::routes::job::large;

impl Core {
    /// Runs a command of this core's client.
    pub(crate) fn run_locally(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
        needed: &[u16],
    ) {
        match spec.run {
            Run::Server(ServerCommand::Exec | ServerCommand::Eval | ServerCommand::Migrate)
                if self.store.shards.may_have_cold_values
                    && cold::suspend_client(self, connection, spec, args) => {}
            Run::Server(command) => {
                self.execute_server_command(connection, (spec, args), true, |core, client| {
                    match command {
                        ServerCommand::Exec => {
                            core.exec(client, spec, args);
                            core.pubsub.feed_client_command(&core.context, client, spec, args);
                        }
                        ServerCommand::Eval => core.run_job(client, spec, args),
                        _ if spec.has(SYSTEM) => {
                            run_system_command(core, client, command, spec, args)
                        }
                        _ => core.run_server_command(client, command, spec, args, false),
                    }
                })
            }
            _ => match self.run_operation(Recipient::Client(connection), spec, args, needed) {
                Outcome::Answered | Outcome::Rejected | Outcome::Shared(_) => {}
                Outcome::Blocked(block) => {
                    let Core { context, store, waiting, .. } = self;
                    let command = OwnedArgs::copy_of(args);
                    context.announce_blocking_clients();
                    waiting.block_on_keys(context, store, connection, *block, command);
                }
                Outcome::Large if cold::suspend_client(self, connection, spec, args) => {}
                Outcome::Large => large::offload(self, connection, spec, args, needed),
            },
        }
    }

    /// Runs an engine command as an operation of its own.
    #[inline(always)]
    pub(crate) fn run_operation(
        &mut self,
        mut recipient: Recipient<'_>,
        spec: &'static CommandSpec,
        args: Args<'_>,
        needed: &[u16],
    ) -> Outcome {
        let is_out_of_memory = spec.has(DENYOOM) && !self.evict_if_needed();
        self.begin_operation(needed);
        let large_elements = match &recipient {
            Recipient::Client(connection) if connection.waiting.is_blocked() => {
                large::woken_large_threshold(self)
            }
            _ => self.context.config.large.command_elements,
        };
        let caller = Caller {
            lacks_memory: is_out_of_memory,
            is_alone: true,
            large_elements,
            ..recipient.caller()
        };
        let (start, outcome) = self.execute(&mut recipient, spec, args, caller);
        let body = if let Outcome::Shared(bytes) = &outcome { Some(&**bytes) } else { None };
        match recipient {
            Recipient::Client(connection) => {
                self.complete_operation(HeldReply::Client { connection, start, body }, needed)
            }
            Recipient::Remote { .. } if matches!(outcome, Outcome::Large) => {
                self.end_operation(needed)
            }
            Recipient::Remote { core, head, buffer } => {
                let answer = (&buffer[..], body);
                self.complete_operation(HeldReply::Remote { core, head, answer }, needed)
            }
        }
        outcome
    }

    /// Runs one engine command within an operation, and counts it if it completes. Returns where
    /// its reply begins.
    #[inline(always)]
    pub(crate) fn execute(
        &mut self,
        recipient: &mut Recipient<'_>,
        spec: &'static CommandSpec,
        args: Args<'_>,
        caller: Caller,
    ) -> (usize, Outcome) {
        if let Recipient::Client(connection) = recipient
            && needs_user(connection, spec)
        {
            return self.execute_restricted(connection, spec, args, caller);
        }
        self.execute_checked(recipient, spec, args, caller)
    }

    /// As [`Core::execute`] for a command that reaches keys which it does not name.
    #[inline(never)]
    fn execute_restricted(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
        caller: Caller,
    ) -> (usize, Outcome) {
        if let Some(start) = self.deny_destinations(connection, spec, args, caller) {
            return (start, Outcome::Rejected);
        }
        self.context.settings.visible_keys = visible_keys(connection, spec, caller.db);
        let result = self.execute_checked(&mut Recipient::Client(connection), spec, args, caller);
        self.context.settings.visible_keys = Default::default();
        result
    }

    #[inline(always)]
    fn execute_checked(
        &mut self,
        recipient: &mut Recipient<'_>,
        spec: &'static CommandSpec,
        args: Args<'_>,
        caller: Caller,
    ) -> (usize, Outcome) {
        let started = self.context.start_command(spec, args);
        let (start, outcome, end) = if matches!(spec.frees, Some(Frees::Everything)) {
            let (start, outcome) = self.call_flush(recipient, spec, args, caller);
            (start, outcome, recipient.begin_reply().0.len())
        } else if self.pubsub.observes_keys {
            let reader = recipient.tracking_client(self.context.id);
            let (out, start) = recipient.begin_reply();
            (start, self.call_engine_observed(spec, args, caller, reader, out), out.len())
        } else {
            let (out, start) = recipient.begin_reply();
            (
                start,
                self.call_engine(spec, args, caller, Reply::new(out, caller.protocol)),
                out.len(),
            )
        };
        let reply_bytes = match &outcome {
            Outcome::Answered => end - start,
            Outcome::Shared(bytes) => end - start + bytes.len(),
            Outcome::Rejected | Outcome::Blocked(_) | Outcome::Large => return (start, outcome),
        };
        self.context.complete_command(started, spec, args, reply_bytes, recipient.logged_client());
        (start, outcome)
    }

    /// As [`Core::execute`] for a command that the server runs itself. `may_wait`: it is not part
    /// of a transaction or script.
    #[inline(never)]
    pub(crate) fn execute_server_command(
        &mut self,
        connection: &mut Connection,
        (spec, args): (&'static CommandSpec, Args<'_>),
        may_wait: bool,
        run: impl FnOnce(&mut Core, &mut Connection),
    ) {
        let started = self.context.start_command(spec, args);
        let unsent_before = connection.replies.unsent_bytes();
        connection.replied_error = None;
        run(self, connection);
        if let Some((request, reply_kind)) = self.fan_outs.take_new() {
            self.start_fan_out(connection, request, reply_kind);
        }
        if let Some(text) = connection.replied_error.take() {
            self.context.count_failed(spec, &text);
        }
        if !may_wait || connection.may_run() || !self.is_unfinished(connection) {
            self.context.count_started(started);
        }
        let bytes = connection.replies.unsent_bytes().saturating_sub(unsent_before);
        self.context.record_outcome(
            started.timing,
            spec,
            args,
            bytes,
            LoggedClient::Local(connection),
        );
    }

    /// Whether a client's command runs again or goes on, rather than only awaiting its reply.
    fn is_unfinished(&self, connection: &Connection) -> bool {
        use Waiting::{Release, Script, Search, Trip};
        matches!(connection.waiting, Release { .. } | Trip { .. } | Script | Search(_))
            || connection.pieces.is_some()
            || self.clients.migrations.by_client.contains_key(&connection.id)
    }

    /// Refuses a command that would delete in a forbidden series. Returns where its reply begins.
    #[cold]
    #[inline(never)]
    fn deny_destinations(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
        caller: Caller,
    ) -> Option<usize> {
        let site = match connection.last_command {
            _ if caller.is_alone => "toplevel",
            Some(outer) if outer.is_script() => "lua",
            _ => "multi",
        };
        let request = Request { spec, args, db: caller.db };
        let held = (&mut self.context, &self.store.shards);
        let CommandError(error) = check_destinations(held, connection, request, site).err()?;
        self.context.count_rejected(spec, &error);
        let (out, start) = connection.replies.begin();
        Reply::new(out, caller.protocol).error(&error);
        Some(start)
    }

    /// FLUSHALL and FLUSHDB leave a line in the log, the audit log and the event history.
    #[cold]
    #[inline(never)]
    fn call_flush(
        &mut self,
        recipient: &mut Recipient<'_>,
        spec: &'static CommandSpec,
        args: Args<'_>,
        caller: Caller,
    ) -> (usize, Outcome) {
        let count = |core: &Core| core.store.shards.held().map(|it| it.key_count()).sum::<u64>();
        let (keys_before, reader) = (count(self), recipient.tracking_client(self.context.id));
        let (out, start) = recipient.begin_reply();
        let outcome = match self.pubsub.observes_keys {
            true => self.call_engine_observed(spec, args, caller, reader, out),
            false => self.call_engine(spec, args, caller, Reply::new(out, caller.protocol)),
        };
        if let keys @ 1.. = keys_before - count(self) {
            let client =
                if let Recipient::Client(client) = recipient { Some(&**client) } else { None };
            let flush = (spec.full_name, caller.db.into(), keys);
            let history = (&mut self.replication.events, &mut self.store.shards);
            record_flush(&mut self.context, history, client, flush);
        }
        (start, outcome)
    }

    /// As [`Core::call_engine`], and records keyspace events and tracked reads in the shards.
    #[cold]
    #[inline(never)]
    pub(crate) fn call_engine_observed(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        caller: Caller,
        (client, is_tracked): (Client, bool),
        out: &mut Vec<u8>,
    ) -> Outcome {
        let (now_ms, classes) = (self.context.now.unix_ms, self.pubsub.wanted_classes());
        let command = Observed { spec, args, db: caller.db, now_ms, client, is_tracked, classes };
        if self.context.config.event_streams.are_on()
            && let Err(CommandError(error)) =
                streams::check(&self.store.shards, &self.context.settings.entry, &command)
        {
            self.context.count_rejected(spec, &error);
            Reply::new(out, caller.protocol).error(&error);
            return Outcome::Rejected;
        }
        let (observation, start) = (Observation::begin(&self.store.shards, command), out.len());
        let outcome = self.call_engine(spec, args, caller, Reply::new(out, caller.protocol));
        let has_failed = matches!(outcome, Outcome::Large) || out.get(start) == Some(&b'-');
        observation.end(&mut self.store.shards, has_failed);
        outcome
    }

    /// The error for a command that lacks disk space or memory, or is too large for the log.
    #[inline(always)]
    fn refusal(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        caller: Caller,
    ) -> Option<CommandError> {
        if spec.has(WRITE)
            && !caller.is_admitted
            && let Some(error) = self
                .log_write_error(spec)
                .or_else(|| caller.lacks_memory.then(|| CommandError::new(OUT_OF_MEMORY)))
        {
            return Some(error);
        }
        self.context.settings.entry.check_words(bytes_of_words(args)).err()
    }

    /// Calls the handler in the command's spec, unless the command is refused.
    pub(crate) fn call_engine(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        caller: Caller,
        mut reply: Reply<'_>,
    ) -> Outcome {
        let Run::Engine(handler) = spec.run else { return Outcome::Answered };
        let writes = spec.has(WRITE);
        if let Some(CommandError(error)) = self.refusal(spec, args, caller) {
            self.context.count_rejected(spec, &error);
            reply.error(&error);
            return Outcome::Rejected;
        }
        let elements_max = match caller.large_elements {
            large @ 1.. if !self.context.lifecycle.is_draining() => large - 1,
            _ => usize::MAX,
        };
        if (args.len() > LARGE_WORDS_MIN || self.store.shards.received.is_some())
            && has_large_words(spec, args, elements_max, &self.context.settings)
        {
            let is_refused = role::reject_on_standby(self, spec, args, &mut reply);
            return if is_refused { Outcome::Rejected } else { Outcome::Large };
        }
        if writes {
            self.context.measures.stages.note_write(spec, args);
        }
        let keeps_expired = !writes && self.keeps_expired(caller);
        if keeps_expired && role::reject_on_standby(self, spec, args, &mut reply) {
            return Outcome::Rejected;
        }
        if self.store.shards.may_have_cold_values
            && let Some(outcome) = cold::check_keys(self, (spec, args), caller, &mut reply)
        {
            return outcome;
        }
        let now_ms = self.context.now.unix_ms;
        let mut space =
            Space::new(&mut self.store.shards, &self.context.settings, caller.db, now_ms);
        space.notes_access = !caller.no_touch || spec.has(TOUCHES);
        space.keeps_expired = keeps_expired;
        if let Some((first, end)) = caller.scope.filter(|_| spec.is_per_endpoint()) {
            space.scope = Some(first..end);
        }
        let (start, rng) = (reply.position(), &mut self.context.rng);
        let shared_bytes_min =
            if caller.is_alone { self.context.settings.shared_bytes_min } else { usize::MAX };
        let bound = WorkBound { elements_max, is_exceeded: false, shared_bytes_min };
        let mut call = Call { args, space, reply, rng, block: None, bound, shared: None };
        if call::run(handler, !writes, &mut call) {
            if call.bound.is_exceeded
                || call.reply.last_error().starts_with(engine::tier::COLD.as_bytes())
                    && cold::may_retry(&self.context.settings, caller)
            {
                call.reply.truncate(start);
                return Outcome::Large;
            }
            self.context.errors.count(call.reply.last_error());
            self.context.measures.calls.fail(spec);
        }
        match (call.block, call.shared) {
            (None, None) => Outcome::Answered,
            (Some(block), _) => Outcome::Blocked(block),
            (None, Some(bytes)) => Outcome::Shared(bytes),
        }
    }

    /// Whether a read must leave expired keys in place.
    #[inline(always)]
    pub(crate) fn keeps_expired(&self, caller: Caller) -> bool {
        caller.reads_replica
            || self.context.pause.is_data_frozen()
            || !self.replication.may_expire_and_evict(&self.context)
    }

    /// Starts recording which log entries the operation reads from these shards.
    #[inline(always)]
    pub(crate) fn begin_operation(&mut self, needed: &[u16]) {
        if needed.len() > 1 {
            self.close_sealed_entries(needed);
            if self.store.shards.links().is_some() {
                self.store.mark_operation(needed);
            }
        }
        for shard in needed {
            if let Some(shard_data) = self.store.shards.get_mut(usize::from(*shard)) {
                shard_data.begin_observing();
            }
        }
    }
}

/// Runs a command with the flag `SYSTEM` as an operation of its own.
#[cold]
fn run_system_command(
    core: &mut Core,
    connection: &mut Connection,
    command: ServerCommand,
    spec: &'static CommandSpec,
    args: Args<'_>,
) {
    let is_out_of_memory = spec.has(DENYOOM) && !core.evict_if_needed();
    let out_of_memory = is_out_of_memory.then(|| CommandError::new(OUT_OF_MEMORY));
    if let Some(CommandError(error)) = core.log_write_error(spec).or(out_of_memory) {
        return connection.reply(|reply| reply.error(error));
    }
    if core.context.is_large_edit(spec, args) && !core.replication.leadership.has_lost_leadership()
    {
        return large::offload(core, connection, spec, args, &[SYSTEM_SHARD]);
    }
    core.begin_operation(&[SYSTEM_SHARD]);
    let (ticket, part) = (system::begin_edits(core, connection), connection.replies.begin_part());
    core.run_server_command(connection, command, spec, args, false);
    core.complete_operation(HeldReply::Group { connection, part }, &[SYSTEM_SHARD]);
    system::end_edits(core, connection, ticket);
}
