//! Executes a command whose shards are all held by this core.
//!
//! An operation is one command, or all commands of an EXEC. Its steps are
//! [`Core::begin_operation`], [`Core::execute`] for each command, a fence that holds the reply
//! until its entries are released (durable and decided), and [`Core::end_operation`].
//! [`Core::run_operation`] does all of them; its caller says only where the reply goes.
//!
//! An entry is a shard's log record. It is decided once all entries of its transaction are
//! committed.

use base::limits::LARGE_WORDS_MIN;
use base::machine::io::ConnId;
use base::machine::large::has_many_words;
use engine::args::{Args, OwnedArgs};
use engine::command::call::{self, Call, Run, ServerCommand, WorkBound};
use engine::command::events::{Observation, Observed};
use engine::command::spec::flag::{DENYOOM, SYSTEM, TOUCHES, WRITE};
use engine::command::spec::{CommandSpec, Frees};
use engine::effect::bytes_of_words;
use engine::error::CommandError;
use engine::keyspace::Space;
use engine::keyspace::notices::Client;
use engine::reply::Reply;
use smallvec::SmallVec;

use super::caller::{Caller, Outcome, Recipient};
use super::large;
use crate::admin::audit::record_flush;
use crate::connection::Connection;
use crate::connection::replies::{Hold, Part};
use crate::core::{Core, role, system};
use crate::eviction::OUT_OF_MEMORY;
use crate::mesh::message::{AnswerRef, ForwardedHead, Message};
use crate::store::gate::Waiter;
use crate::store::shortage::error_for_shortage;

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
            Run::Server(command) => {
                self.execute_server_command(connection, spec, args, |core, client| match command {
                    ServerCommand::Exec => {
                        core.exec(client, spec, args);
                        core.pubsub.feed_client_command(&core.context, client, spec, args);
                    }
                    ServerCommand::Eval => core.run_job(client, spec, args),
                    _ if spec.has(SYSTEM) => {
                        system::run_system_command(core, client, command, spec, args)
                    }
                    _ => core.run_server_command(client, command, spec, args, false),
                })
            }
            _ => match self.run_operation(Recipient::Client(connection), spec, args, needed) {
                Outcome::Answered | Outcome::Shared(_) => {}
                Outcome::Blocked(block) => {
                    let Core { context, store, waiting, .. } = self;
                    let command = OwnedArgs::copy_of(args);
                    waiting.block_on_keys(context, store, connection, *block, command);
                }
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
        let shared = if let Outcome::Shared(bytes) = &outcome { Some(&**bytes) } else { None };
        match recipient {
            Recipient::Client(connection) => {
                self.hold_reply(connection, start, needed);
                if let Some(bytes) = shared.filter(|_| !connection.is_silent()) {
                    connection.replies.share_last(bytes.clone());
                }
            }
            Recipient::Remote { .. } if matches!(outcome, Outcome::Large) => {}
            Recipient::Remote { core, head: header, buffer } => {
                self.hold_remote_reply(core, header, (buffer, shared), needed)
            }
        }
        self.end_operation(needed);
        if let Outcome::Blocked(_) = outcome {
            self.context.uncount_command(spec);
        }
        outcome
    }

    /// Runs one engine command within an operation, and counts it. Returns where its reply begins.
    #[inline(always)]
    pub(crate) fn execute(
        &mut self,
        recipient: &mut Recipient<'_>,
        spec: &'static CommandSpec,
        args: Args<'_>,
        caller: Caller,
    ) -> (usize, Outcome) {
        let timing = self.context.start_timing(spec, args);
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
            Outcome::Blocked(_) | Outcome::Large => return (start, outcome),
        };
        if let Some(slow) = self.context.record_outcome(timing, spec, args, reply_bytes) {
            match recipient {
                Recipient::Client(connection) => self.context.log_slow(connection, slow),
                Recipient::Remote { core, head: header, .. } => self
                    .context
                    .outbox
                    .send(*core, Message::Slow { conn: header.conn, slow: Box::new(slow) }),
            }
        }
        (start, outcome)
    }

    /// As [`Core::execute`] for a command that the server runs itself.
    #[inline(never)]
    pub(crate) fn execute_server_command(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
        run: impl FnOnce(&mut Core, &mut Connection),
    ) {
        let timing =
            self.context.start_timing(spec, args).map(|it| (it, connection.replies.unsent_bytes()));
        connection.replied_error = None;
        run(self, connection);
        if let Some((request, reply_kind)) = self.fan_outs.take_new() {
            self.start_fan_out(connection, request, reply_kind);
        }
        if let Some(text) = connection.replied_error.take() {
            self.context.count_error(&text);
            self.context.measures.calls.fail(spec);
        }
        if let Some((timing, unsent_before)) = timing
            && let bytes = connection.replies.unsent_bytes().saturating_sub(unsent_before)
            && let Some(slow) = self.context.record_command(timing, spec, args, bytes)
        {
            self.context.log_slow(connection, slow);
        }
    }

    /// Updates memory usage, closes large entries and wakes blocked clients. Call after the reply
    /// is fenced.
    #[inline(always)]
    pub(crate) fn end_operation(&mut self, needed: &[u16]) {
        self.memory.update_usage(&self.context, &self.store, needed);
        self.close_large_entries(needed);
        self.waiting.wake_keys(&self.store.shards, needed);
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
            record_flush(&mut self.context, &mut self.replication.events, client, flush);
        }
        (start, outcome)
    }

    /// As [`Core::call_engine`], and records keyspace events and tracked reads in the shards.
    #[cold]
    #[inline(never)]
    pub(super) fn call_engine_observed(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        caller: Caller,
        (client, is_tracked): (Client, bool),
        out: &mut Vec<u8>,
    ) -> Outcome {
        let (now_ms, classes) = (self.context.now.unix_ms, self.pubsub.wanted_classes());
        let command = Observed { spec, args, db: caller.db, now_ms, client, is_tracked, classes };
        let (observation, start) = (Observation::begin(&self.store.shards, command), out.len());
        let outcome = self.call_engine(spec, args, caller, Reply::new(out, caller.protocol));
        let has_failed = matches!(outcome, Outcome::Large) || out.get(start) == Some(&b'-');
        observation.end(&mut self.store.shards, has_failed);
        outcome
    }

    /// Calls the handler in the command's spec, unless the command is refused.
    pub(super) fn call_engine(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        caller: Caller,
        mut reply: Reply<'_>,
    ) -> Outcome {
        let Run::Engine(handler) = spec.run else { return Outcome::Answered };
        let writes = spec.has(WRITE);
        if writes
            && !caller.is_admitted
            && let Some(CommandError(error)) = self
                .log_write_error(spec)
                .or_else(|| caller.lacks_memory.then(|| CommandError::new(OUT_OF_MEMORY)))
        {
            self.context.count_refused(spec, &error);
            reply.error(error);
            return Outcome::Answered;
        }
        if let Err(CommandError(error)) =
            self.context.settings.entry.check_words(bytes_of_words(args))
        {
            self.context.count_refused(spec, &error);
            reply.error(&error);
            return Outcome::Answered;
        }
        let elements_max = match caller.large_elements {
            large @ 1.. if !self.context.lifecycle.is_draining() => large - 1,
            _ => usize::MAX,
        };
        if args.len() > LARGE_WORDS_MIN && has_many_words(spec, args, elements_max) {
            let is_refused = role::reject_on_standby(self, spec, args, &mut reply);
            return if is_refused { Outcome::Answered } else { Outcome::Large };
        }
        if writes {
            self.context.measures.stages.note_write(spec, args);
        }
        let keeps_expired = !writes && self.keeps_expired(caller);
        if keeps_expired && role::reject_on_standby(self, spec, args, &mut reply) {
            return Outcome::Answered;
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
            if call.bound.is_exceeded {
                call.reply.truncate(start);
                return Outcome::Large;
            }
            self.context.stats.errors.count(call.reply.last_error());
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
    pub(super) fn keeps_expired(&self, caller: Caller) -> bool {
        caller.reads_replica
            || self.context.pause.is_data_frozen()
            || !self.replication.may_expire_and_evict(&self.context)
    }

    /// Evicts a bounded amount of data over `maxmemory`. False if nothing more can be evicted.
    #[inline(always)]
    pub(crate) fn evict_if_needed(&mut self) -> bool {
        self.memory.account.limit_bytes() == 0
            || self.memory.account.excess_bytes() == 0
            || self.evict_excess()
    }

    fn evict_excess(&mut self) -> bool {
        let has_room = self.memory.evict_for_command(&mut self.context, &mut self.store);
        self.close_large_touched();
        has_room
    }

    /// Holds the reply to another core's client until the entries it reflects are released.
    pub(super) fn hold_remote_reply(
        &mut self,
        origin_core: u16,
        header: &ForwardedHead,
        reply: AnswerRef<'_>,
        needed: &[u16],
    ) {
        let (mut fences, mut needs_open_entry) = (SmallVec::<[(u16, u64); 4]>::new(), false);
        for &shard in needed {
            match self.store.fence_of(&self.context, shard) {
                Some((_, true)) => needs_open_entry = true,
                Some((index, false)) => fences.push((shard, index)),
                None => {}
            }
        }
        let reply_slot = (header.conn, header.ticket);
        let destination = (origin_core, self.replication.leadership.failure_domain(header.shard));
        let is_held = (needs_open_entry || !fences.is_empty())
            && self.store.gate.wait_with_answer(
                destination,
                reply_slot,
                reply,
                &fences,
                needs_open_entry,
            );
        if !is_held {
            self.context.outbox.add_answer(origin_core, header, reply);
        }
        self.context.budget.spend_answer(reply.0.len());
    }

    /// Starts recording which log entries the operation reads from these shards.
    pub(crate) fn begin_operation(&mut self, needed: &[u16]) {
        if needed.len() > 1 {
            self.close_sealed_entries(needed);
        }
        for shard in needed {
            if let Some(shard_data) = self.store.shards.get_mut(usize::from(*shard)) {
                shard_data.begin_observing();
            }
        }
    }

    /// Holds the reply at `start` until the entries it reflects are released. Discards it if the
    /// client has turned replies off.
    pub(crate) fn hold_reply(
        &mut self,
        connection: &mut Connection,
        mut start: usize,
        needed: &[u16],
    ) {
        connection.silence(start);
        let (id, silent) = (connection.id, connection.is_silent());
        let Connection { replies, unreleased, .. } = connection;
        self.for_each_fence(id, silent.then_some(unreleased), needed, |hold| {
            start = replies.hold_from(start, hold);
        });
    }

    /// As [`Core::hold_reply`] for a part of several replies.
    pub(crate) fn hold_reply_group(
        &mut self,
        connection: &mut Connection,
        part: Part,
        needed: &[u16],
    ) {
        let (id, silent) = (connection.id, connection.is_silent());
        if silent {
            connection.replies.discard_part(part);
        }
        let mut holds: SmallVec<[Hold; 4]> = SmallVec::new();
        let unreleased = silent.then_some(&mut connection.unreleased);
        self.for_each_fence(id, unreleased, needed, |hold| holds.push(hold));
        connection.replies.hold_part(part, &holds);
    }

    /// Calls `hold` for each entry that the reply must wait for. For a client with replies off,
    /// records the entries in `unreleased` instead.
    #[inline]
    fn for_each_fence(
        &mut self,
        id: ConnId,
        mut unreleased: Option<&mut Vec<(u16, u64)>>,
        needed: &[u16],
        mut hold: impl FnMut(Hold),
    ) {
        if needed.len() > 1 {
            self.store.link_entries(needed);
        }
        for &shard in needed {
            let Some((index, is_open)) = self.store.fence_of(&self.context, shard) else {
                continue;
            };
            if !self.context.owns_shard(usize::from(shard)) {
                // A borrowed shard: its owning core reports the release.
                self.gatherings.note_foreign(shard, index);
                continue;
            }
            if let Some(unreleased) = &mut unreleased {
                note_unreleased(unreleased, shard, index);
                continue;
            }
            // The connection rechecks its own fences when it is notified.
            let fence = [(shard, index)];
            let fences = if is_open { &[][..] } else { &fence };
            if self.store.gate.wait(Waiter::Connection(id), fences, is_open).is_ok() {
                hold(Hold::Release { shard, index });
            }
        }
    }

    /// Why the log cannot accept this command now. Deletions are accepted longer, as they free
    /// space.
    pub(crate) fn log_write_error(&mut self, spec: &CommandSpec) -> Option<CommandError> {
        let Core { context, store, checkpoints, replication, .. } = self;
        if !spec.has(WRITE | SYSTEM) {
            return None;
        }
        if context.pause.is_read_only() {
            return role::read_only_error(self, spec);
        }
        checkpoints.check_log_exists(context, store, true);
        replication.membership.log_shortage(store)?;
        let text = match spec.frees {
            Some(Frees::Everything) => store.log.as_ref()?.exhausted_for().map(error_for_shortage),
            Some(Frees::Something) => store.log_full_error(),
            // Permissions must be revocable on a full disk.
            None if !spec.has(WRITE) => store.log_full_error(),
            Some(Frees::Nothing) | None => {
                return Some(replication.membership.log_shortage_error(store));
            }
        };
        text.map(CommandError::new)
    }
}

/// Records an entry on which a command without a reply depends.
pub fn note_unreleased(unreleased: &mut Vec<(u16, u64)>, shard: u16, index: u64) {
    match unreleased.iter_mut().find(|(fence_shard, _)| *fence_shard == shard) {
        Some((_, last)) => *last = index.max(*last),
        None => unreleased.push((shard, index)),
    }
}
