//! Executes a command whose shards are all held by this core.
//!
//! An operation is one command, or all commands of an EXEC. Its steps are
//! [`Core::begin_operation`], [`Core::execute`] for each command, a fence that holds the reply
//! until its entries are released (durable and decided), and [`Core::end_operation`].
//! [`Core::run_operation`] does all of them; its caller says only where the reply goes.

use base::limits::{DEFERRED_ENDS_MAX, LARGE_WORDS_MIN};
use base::machine::io::ConnId;
use base::machine::large::has_many_words;
use engine::args::{Args, OwnedArgs};
use engine::command::call::{self, Call, Run, ServerCommand, WorkBound, reply_too_long};
use engine::command::events::{Observation, Observed};
use engine::command::spec::flag::{DENYOOM, SYSTEM, TOUCHES, WRITE};
use engine::command::spec::{CommandSpec, Frees};
use engine::command::table::find_command;
use engine::effect::bytes_of_words;
use engine::error::CommandError;
use engine::keyspace::Space;
use engine::keyspace::notices::Client;
use engine::limits::{REPLY_BYTES_MAX, UNCHECKED_BYTES_MAX};
use engine::reply::Reply;
use smallvec::SmallVec;

use super::caller::{Caller, Outcome, Recipient};
use super::large;
use crate::admin::audit::record_flush;
use crate::admin::rights::{Way, check_rights};
use crate::admin::transaction::{DISCARDED_BECAUSE, unwatch_keys, watched_keys_hold};
use crate::connection::replies::{Hold, Part};
use crate::connection::{Connection, Extent, Transaction};
use crate::core::{Core, role, system};
use crate::eviction::OUT_OF_MEMORY;
use crate::mesh::message::{AnswerRef, ForwardedHead, Message};
use crate::replica::lead::serving::READ_ONLY;
use crate::store::gate::Waiter;
use crate::store::lack::refusal;

impl Core {
    /// Runs a command of this core's client.
    pub(crate) fn run_here(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
        needed: &[u16],
    ) {
        match spec.run {
            Run::Server(command) => {
                self.execute_on_server(connection, spec, args, |core, client| match command {
                    ServerCommand::Exec => {
                        core.exec(client, spec, args);
                        core.pubsub.show_command(&core.context, client, spec, args);
                    }
                    ServerCommand::Eval => core.run_job(client, spec, args),
                    _ if spec.has(SYSTEM) => system::run_alone(core, client, command, spec, args),
                    _ => core.run_server_command(client, command, spec, args, false),
                })
            }
            _ => match self.run_operation(Recipient::Client(connection), spec, args, needed) {
                Outcome::Answered | Outcome::Shared(_) => {}
                Outcome::Blocked(block) => {
                    let Core { context, store, waiting, .. } = self;
                    let command = OwnedArgs::copy_of(args);
                    waiting.begin_waiting(context, store, connection, *block, command);
                }
                Outcome::Large => large::defer(self, connection, spec, args, needed),
            },
        }
    }

    /// Runs an engine command as an operation of its own.
    #[inline(always)]
    pub(crate) fn run_operation(
        &mut self,
        mut to: Recipient<'_>,
        spec: &'static CommandSpec,
        args: Args<'_>,
        needed: &[u16],
    ) -> Outcome {
        let lacks_memory = spec.has(DENYOOM) && !self.make_room();
        self.begin_operation(needed);
        let large_elements = match &to {
            Recipient::Client(connection) if connection.waiting.is_blocked() => {
                large::woken_bound(self)
            }
            _ => self.context.config.large.command_elements,
        };
        let who = Caller { lacks_memory, is_alone: true, large_elements, ..to.caller() };
        let (start, outcome) = self.execute(&mut to, spec, args, who);
        let shared = if let Outcome::Shared(bytes) = &outcome { Some(&**bytes) } else { None };
        match to {
            Recipient::Client(connection) => {
                self.hold_reply(connection, start, needed);
                if let Some(bytes) = shared.filter(|_| !connection.is_silent()) {
                    connection.replies.share_last(bytes.clone());
                }
            }
            Recipient::Remote { .. } if matches!(outcome, Outcome::Large) => {}
            Recipient::Remote { core, head, buffer } => {
                self.hold_answer(core, head, (buffer, shared), needed)
            }
        }
        self.end_operation(needed);
        if let Outcome::Blocked(_) = outcome {
            self.context.uncount(spec);
        }
        outcome
    }

    /// Runs one engine command within an operation, and counts it. Returns where its reply begins.
    #[inline(always)]
    pub(crate) fn execute(
        &mut self,
        to: &mut Recipient<'_>,
        spec: &'static CommandSpec,
        args: Args<'_>,
        who: Caller,
    ) -> (usize, Outcome) {
        let timing = self.context.start_timing(spec, args);
        let (start, outcome, end) = if matches!(spec.frees, Some(Frees::Everything)) {
            let (start, outcome) = self.call_flush(to, spec, args, who);
            (start, outcome, to.begin_reply().0.len())
        } else if self.pubsub.observes_keys {
            let reader = to.reader(self.context.id);
            let (out, start) = to.begin_reply();
            (start, self.call_observed(spec, args, who, reader, out), out.len())
        } else {
            let (out, start) = to.begin_reply();
            (start, self.call_engine(spec, args, who, Reply::new(out, who.protocol)), out.len())
        };
        let reply_bytes = match &outcome {
            Outcome::Answered => end - start,
            Outcome::Shared(bytes) => end - start + bytes.len(),
            Outcome::Blocked(_) | Outcome::Large => return (start, outcome),
        };
        if let Some(slow) = self.context.note_outcome(timing, spec, args, reply_bytes) {
            match to {
                Recipient::Client(connection) => self.context.log_slow(connection, slow),
                Recipient::Remote { core, head, .. } => self
                    .context
                    .outbox
                    .send(*core, Message::Slow { conn: head.conn, slow: Box::new(slow) }),
            }
        }
        (start, outcome)
    }

    /// As [`Core::execute`] for a command that the server runs itself.
    #[inline(never)]
    pub(crate) fn execute_on_server(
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
        if let Some((question, purpose)) = self.inquiries.take_new() {
            self.ask_everywhere(connection, question, purpose);
        }
        if let Some(text) = connection.replied_error.take() {
            self.context.count_error(&text);
            self.context.measures.calls.fail(spec);
        }
        if let Some((timing, before)) = timing
            && let bytes = connection.replies.unsent_bytes().saturating_sub(before)
            && let Some(slow) = self.context.note_command(timing, spec, args, bytes)
        {
            self.context.log_slow(connection, slow);
        }
    }

    /// An operation is over, and its reply is fenced.
    #[inline(always)]
    pub(crate) fn end_operation(&mut self, needed: &[u16]) {
        self.memory.note_memory(&self.context, &self.store, needed);
        self.close_large_entries(needed);
        self.waiting.wake_keys(&self.store.shards, needed);
    }

    /// FLUSHALL and FLUSHDB leave a line in the log, the audit log and the event history.
    #[cold]
    #[inline(never)]
    fn call_flush(
        &mut self,
        to: &mut Recipient<'_>,
        spec: &'static CommandSpec,
        args: Args<'_>,
        who: Caller,
    ) -> (usize, Outcome) {
        let count = |core: &Core| core.store.shards.held().map(|it| it.key_count()).sum::<u64>();
        let (before, reader) = (count(self), to.reader(self.context.id));
        let (out, start) = to.begin_reply();
        let outcome = match self.pubsub.observes_keys {
            true => self.call_observed(spec, args, who, reader, out),
            false => self.call_engine(spec, args, who, Reply::new(out, who.protocol)),
        };
        if let keys @ 1.. = before - count(self) {
            let client = if let Recipient::Client(client) = to { Some(&**client) } else { None };
            let flush = (spec.full_name, who.db.into(), keys);
            record_flush(&mut self.context, &mut self.replication.events, client, flush);
        }
        (start, outcome)
    }

    /// As [`Core::call_engine`], and leaves the command's notices in its shards.
    #[cold]
    #[inline(never)]
    pub(super) fn call_observed(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        who: Caller,
        (client, is_tracked): (Client, bool),
        out: &mut Vec<u8>,
    ) -> Outcome {
        let (now_ms, classes) = (self.context.now.unix_ms, self.pubsub.wanted_classes());
        let command = Observed { spec, args, db: who.db, now_ms, client, is_tracked, classes };
        let (observation, start) = (Observation::begin(&self.store.shards, command), out.len());
        let outcome = self.call_engine(spec, args, who, Reply::new(out, who.protocol));
        let has_failed = matches!(outcome, Outcome::Large) || out.get(start) == Some(&b'-');
        observation.end(&mut self.store.shards, has_failed);
        outcome
    }

    /// Calls the function of the command's row, unless the command is refused.
    pub(super) fn call_engine(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        who: Caller,
        mut reply: Reply<'_>,
    ) -> Outcome {
        let Run::Engine(handler) = spec.run else { return Outcome::Answered };
        let writes = spec.has(WRITE);
        if writes
            && !who.is_admitted
            && let Some(CommandError(refusal)) = self
                .refuse_logging(spec)
                .or_else(|| who.lacks_memory.then(|| CommandError::new(OUT_OF_MEMORY)))
        {
            self.context.count_refused(spec, &refusal);
            reply.error(refusal);
            return Outcome::Answered;
        }
        if let Err(CommandError(refusal)) =
            self.context.settings.entry.check_words(bytes_of_words(args))
        {
            self.context.count_refused(spec, &refusal);
            reply.error(&refusal);
            return Outcome::Answered;
        }
        let elements_max = match who.large_elements {
            large @ 1.. if !self.context.lifecycle.is_draining() => large - 1,
            _ => usize::MAX,
        };
        if args.len() > LARGE_WORDS_MIN && has_many_words(spec, args, elements_max) {
            let is_refused = role::refuses_read(self, spec, args, &mut reply);
            return if is_refused { Outcome::Answered } else { Outcome::Large };
        }
        if writes {
            self.context.measures.stages.note_write(spec, args);
        }
        let keeps_expired = !writes && self.keeps_expired(who);
        if keeps_expired && role::refuses_read(self, spec, args, &mut reply) {
            return Outcome::Answered;
        }
        let now_ms = self.context.now.unix_ms;
        let mut space = Space::new(&mut self.store.shards, &self.context.settings, who.db, now_ms);
        space.notes_access = !who.no_touch || spec.has(TOUCHES);
        space.keeps_expired = keeps_expired;
        if let Some((first, end)) = who.scope.filter(|_| spec.is_per_endpoint()) {
            space.scope = Some(first..end);
        }
        let (start, rng) = (reply.position(), &mut self.context.rng);
        let shared_bytes_min =
            if who.is_alone { self.context.settings.shared_bytes_min } else { usize::MAX };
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
    pub(super) fn keeps_expired(&self, who: Caller) -> bool {
        who.reads_replica
            || self.context.pause.freezes()
            || !self.replication.decides(&self.context)
    }

    /// Evicts what is over `maxmemory`, within bounds. False if nothing more can go.
    #[inline]
    pub(crate) fn make_room(&mut self) -> bool {
        self.memory.account.limit_bytes() == 0
            || self.memory.account.excess_bytes() == 0
            || self.evict_for_room()
    }

    fn evict_for_room(&mut self) -> bool {
        let has_room = self.memory.evict_for_command(&mut self.context, &mut self.store);
        self.close_large_touched();
        has_room
    }

    /// As [`Core::hold_reply`] for a client of another core.
    pub(super) fn hold_answer(
        &mut self,
        to: u16,
        head: &ForwardedHead,
        reply: AnswerRef<'_>,
        needed: &[u16],
    ) {
        let (mut fences, mut rests_on_open) = (SmallVec::<[(u16, u64); 4]>::new(), false);
        for &shard in needed {
            match self.store.fence_of(&self.context, shard) {
                Some((_, true)) => rests_on_open = true,
                Some((index, false)) => fences.push((shard, index)),
                None => {}
            }
        }
        let place = (head.conn, head.ticket);
        let destination = (to, self.replication.leadership.failure_domain(head.shard));
        let held = (rests_on_open || !fences.is_empty())
            && self.store.gate.wait_with_answer(destination, place, reply, &fences, rests_on_open);
        if !held {
            self.context.outbox.add_answer(to, head, reply);
        }
        self.context.budget.spend_answer(reply.0.len());
    }

    pub(crate) fn begin_operation(&mut self, needed: &[u16]) {
        if needed.len() > 1 {
            self.separate(needed);
        }
        for shard in needed {
            if let Some(held) = self.store.shards.get_mut(usize::from(*shard)) {
                held.begin_observing();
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
    pub(crate) fn hold_part(&mut self, connection: &mut Connection, part: Part, needed: &[u16]) {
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
            self.store.link(needed);
        }
        for &shard in needed {
            let Some((index, open)) = self.store.fence_of(&self.context, shard) else { continue };
            if !self.context.is_home(usize::from(shard)) {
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
            let fences = if open { &[][..] } else { &fence };
            if self.store.gate.wait(Waiter::Connection(id), fences, open).is_ok() {
                hold(Hold::Release { shard, index });
            }
        }
    }

    /// Why EXEC is refused: no memory, writes are not possible, or the changes may exceed one log
    /// entry. These checks are not repeated per command, so a transaction runs in full.
    pub(crate) fn refuse_transaction(&mut self, transaction: &Transaction) -> Option<CommandError> {
        let any = |flag| transaction.specs.iter().any(|spec| spec.has(flag));
        if self.memory.account.limit_bytes() != 0 && any(DENYOOM) && !self.make_room() {
            return Some(CommandError::new(OUT_OF_MEMORY));
        }
        if let Some(why) = transaction.specs.iter().find_map(|spec| self.refuse_logging(spec)) {
            return Some(why);
        }
        // They were queued while this node led.
        if !self.replication.leadership.leads() && any(WRITE | SYSTEM) {
            return Some(CommandError::new(READ_ONLY));
        }
        self.context.config.entry.check_words(transaction.effect_bytes).err()
    }

    /// Why the log cannot accept this command now. Deletions are accepted longer, as they free
    /// space.
    pub(crate) fn refuse_logging(&mut self, spec: &CommandSpec) -> Option<CommandError> {
        let Core { context, store, checkpoints, replication, .. } = self;
        if !spec.has(WRITE | SYSTEM) {
            return None;
        }
        if context.pause.is_read_only() {
            return role::refuse_write(self, spec);
        }
        checkpoints.look_for_log(context, store, true);
        replication.membership.lack_of_log(store)?;
        let text = match spec.frees {
            Some(Frees::Everything) => store.log.as_ref()?.exhausted_for().map(refusal),
            Some(Frees::Something) => store.refuse_entries(),
            // Permissions must be revocable on a full disk.
            None if !spec.has(WRITE) => store.refuse_entries(),
            Some(Frees::Nothing) | None => {
                return Some(replication.membership.refuse_growth(store));
            }
        };
        text.map(CommandError::new)
    }

    pub(crate) fn exec(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        let needed = self.store.shards_of_session_command(connection, spec, args);
        let Some(transaction) = connection.transaction.take() else {
            return connection.reply(|reply| reply.error("ERR EXEC without MULTI"));
        };
        if transaction.failed {
            self.unwatch_all(connection);
            return connection.reply(|reply| {
                reply.error("EXECABORT Transaction discarded because of previous errors.");
            });
        }
        if let Some(CommandError(why)) = self.refuse_transaction(&transaction) {
            self.unwatch_all(connection);
            let before = DISCARDED_BECAUSE.as_bytes();
            return connection.reply(|reply| reply.error([before, &*why].concat()));
        }
        if transaction.has_script
            || transaction.is_long(self.context.config.large.command_elements)
            || transaction.extent > Extent::Small
                && large::needs_job(self, connection.db, &transaction)
            || transaction.returns_data
                && large::may_lack_reply_memory(self, connection, &transaction)
        {
            connection.transaction = Some(transaction);
            return self.run_job(connection, spec, args);
        }
        self.begin_operation(&needed);
        let edits = transaction.edits_system.then(|| system::begin_edits(self, connection));
        let part = connection.replies.begin_part();
        if watched_keys_hold(&self.context, &mut self.store, connection) {
            connection.reply(|reply| reply.array(transaction.commands().len()));
            for command in transaction.commands() {
                self.exec_one(connection, command);
            }
        } else {
            connection.reply(|reply| reply.null_array());
        }
        self.hold_part(connection, part, &needed);
        edits.into_iter().for_each(|ticket| system::end_edits(self, connection, ticket));
        self.end_operation(&needed);
        self.pubsub.publish_behind(&mut self.context, &self.store, &mut self.waiting, connection);
    }

    pub(super) fn exec_one(&mut self, connection: &mut Connection, command: &OwnedArgs) {
        let args = command.as_args();
        let Ok(spec) = find_command(args) else { return };
        if let Err(CommandError(why)) =
            check_rights(&mut self.context, connection, spec, args, Way::Exec)
        {
            self.context.count_rejected(spec, &why);
            return connection.reply(|reply| reply.error(why));
        }
        self.pubsub.show_command(&self.context, connection, spec, args);
        if connection.replies.unsent_bytes() >= UNCHECKED_BYTES_MAX {
            return self.exec_after_long_replies(connection, spec, args);
        }
        self.execute_queued(connection, spec, args, Caller::of(connection));
    }

    #[cold]
    fn exec_after_long_replies(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        let before = connection.replies.unsent_bytes();
        if before > REPLY_BYTES_MAX {
            // The replies can exceed the limit together, even if each is short or returns removed
            // data.
            let CommandError(why) = reply_too_long(before);
            self.context.stats.commands += 1;
            self.context.count_refused(spec, &why);
            return connection.reply(|reply| reply.error(why));
        }
        self.execute_queued(connection, spec, args, Caller::of(connection));
        let bytes = connection.replies.unsent_bytes().saturating_sub(before);
        // The engine checks the replies of its own commands.
        if matches!(spec.run, Run::Server(_))
            && !spec.is_subscribe()
            && let Err(CommandError(why)) = self.check_report(before, bytes)
            && let Some(start) = connection.replies.begin().1.checked_sub(bytes)
        {
            connection.replies.discard_from(start);
            self.context.count_error(&why);
            self.context.measures.calls.fail(spec);
            connection.reply(|reply| reply.error(why));
        }
    }

    /// Runs a command of a transaction or a script, where nothing waits. Returns false if it is
    /// large, and has not run.
    pub(super) fn execute_queued(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
        who: Caller,
    ) -> bool {
        if let Run::Server(command) = spec.run {
            self.execute_on_server(connection, spec, args, |core, client| {
                core.run_server_command(client, command, spec, args, true)
            });
            return true;
        }
        let (_, outcome) = self.execute(&mut Recipient::Client(connection), spec, args, who);
        if let Outcome::Blocked(block) = &outcome {
            let (out, _) = connection.replies.begin();
            block.in_transaction.write(&mut Reply::new(out, connection.protocol));
        }
        !matches!(outcome, Outcome::Large)
    }

    /// Ends all watches of a connection without asking whether the keys changed.
    pub(crate) fn unwatch_all(&mut self, connection: &mut Connection) {
        let Core { context, store, waiting, tunnels, clients, .. } = self;
        if connection.watched.len() > context.piece_names()
            && clients.ended_watches.len() < DEFERRED_ENDS_MAX
        {
            clients.ended_watches.push(std::mem::take(&mut connection.watched));
        } else if !connection.watched.is_empty() {
            unwatch_keys(context, store, waiting, connection.watched.take());
        }
        tunnels.unwatch_upstream(context, waiting, connection);
    }
}

/// Records an entry on which a command without a reply depends.
pub fn note_unreleased(unreleased: &mut Vec<(u16, u64)>, shard: u16, index: u64) {
    match unreleased.iter_mut().find(|(noted, _)| *noted == shard) {
        Some((_, last)) => *last = index.max(*last),
        None => unreleased.push((shard, index)),
    }
}
