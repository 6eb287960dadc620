//! Admission of a client's command: it is checked, then queued, run, or sent to its shards.

mod capacity;
pub(crate) mod checks;
mod limits;
pub(crate) mod spread;

use std::borrow::Cow;

use base::placement::ShardSet;
use base::resp::is_http_request;
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand};
use engine::command::export;
use engine::command::search::{changed_setting, deletes_documents};
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{
    ALLOW_BUSY, BLOCKING, INDEX, NO_AUTH, NO_MULTI, PROTECTED, SHARD_CURSOR, WRITE,
};
use engine::command::table::{self, find_command, unknown_or_arity};
use engine::error::CommandError;
use engine::reply::Protocol;
use faults::Fault;

use self::checks::{Obstacle, Operation, check};
use super::order::may_write;
use crate::admin::debug::check_debug_allowed;
use crate::admin::login::login_delay;
use crate::admin::permissions::{is_permitted, needs_user};
use crate::admin::sentinel;
use crate::clients::reserve;
use crate::connection::order::Proof;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, ReplyMode};
use crate::core::Core;
use crate::failover::subscribers;
use crate::pubsub::subscribe::refused_while_subscribed;
use crate::replica::leadership::Admission;
use crate::routes::trip::alignment::are_aligned;
use crate::routes::tunnel::redirect::redirect_to_core;
use crate::routes::tunnel::session;

impl Core {
    /// One command of a client: checked, then run here, sent to where it runs, or queued.
    pub(crate) fn run_command(&mut self, connection: &mut Connection, args: Args<'_>) {
        match connection.reply_mode {
            ReplyMode::SkipNext => connection.reply_mode = ReplyMode::Skipping,
            ReplyMode::Skipping => connection.reply_mode = ReplyMode::On,
            ReplyMode::On | ReplyMode::Off => {}
        }
        connection.count_commands(1);
        if !connection.replays_own() {
            connection.replies.check.on_command(args);
        }
        connection.load_attempts = 0;
        if connection.is_sentinel && !is_http_request(args.at(0)) {
            return self.run_as_sentinel(connection, args);
        }
        if !self.clients.connections.reserved.is_empty() && !self.clients.admits(connection, args) {
            return reserve::refuse(&mut self.context, connection);
        }
        if self.pubsub.observes_commands {
            self.observe_command(connection, args);
        }
        if connection.meter.limits.are_set() && !self.is_within_limits(connection, args) {
            return;
        }
        self.check_and_admit(connection, args);
    }

    /// Ends a CLIENT CACHING that is used up, and feeds the monitors. EXEC feeds them itself.
    #[cold]
    fn observe_command(&mut self, connection: &mut Connection, args: Args<'_>) {
        if session::is_inner(connection, args) {
            return;
        }
        let spec = self.validate_command(connection, args).ok();
        let spec = spec.filter(|spec| is_permitted(connection, spec, args, connection.db));
        let in_multi = connection.transaction.is_some();
        let observer = &mut connection.listening;
        observer.set_caching(observer.is_caching_given && (in_multi || observer.keeps_caching));
        observer.keeps_caching = spec.is_some_and(CommandSpec::keeps_caching);
        if let Some(spec) = spec.filter(|spec| !in_multi || spec.runs_inside_multi())
            && !matches!(spec.run, Run::Server(ServerCommand::Exec))
        {
            self.pubsub.feed_client_command(&self.context, connection, spec, args);
        }
    }

    /// The rest of [`Core::run_command`], after the CLIENT REPLY mode is updated.
    #[inline]
    pub(super) fn check_and_admit(&mut self, connection: &mut Connection, args: Args<'_>) {
        let spec = match self.validate_command(connection, args) {
            Ok(spec) => spec,
            Err(_) if session::is_inner(connection, args) => {
                if subscribers::obey(self, connection, args) {
                    return;
                }
                // An internal proxy command. Its output must follow the replies to any replayed
                // commands that are already queued for the next leader.
                if Fault::ReplayOvertaken.is_injected() {
                    return session::obey(self, connection, args);
                }
                return connection.behind_tunnel(|c| session::obey(self, c, args));
            }
            Err(_) if is_http_request(args.at(0)) => {
                return connection.behind_tunnel(|connection| {
                    self.clients.log_disconnection(
                        &self.context,
                        connection.peer,
                        "received an HTTP request: possible cross-protocol attack",
                    );
                    connection.closing = true;
                });
            }
            // That a command is unknown precedes every other error.
            Err(_)
                if table::find(args.at(0))
                    .is_some_and(|it| self.context.config.disabled_commands.has(it)) =>
            {
                return self.reject_command(connection, args, table::unknown_command(args).0);
            }
            Err(CommandError(text)) => {
                if let Ok(spec) = find_command(args) {
                    self.context.measures.calls.reject(spec);
                }
                return self.reject_command(connection, args, text);
            }
        };
        connection.last_command = Some(spec);
        if !self.passes_check(connection, spec, &args)
            || spec.has(SHARD_CURSOR | NO_AUTH | INDEX)
                && !self.prepare_rare_command(connection, spec, args)
        {
            return;
        }
        match self.replication.leadership.admission() {
            Admission::Local => {
                debug_assert!(
                    !connection.is_tunnel_busy() && !connection.hears_upstream(),
                    "a command has overtaken its tunnel"
                );
                self.admit(connection, spec, args)
            }
            Admission::Follower => self.run_as_follower(connection, spec, args),
            Admission::BySlot => spread::admit_by_slot(self, connection, spec, args),
        }
    }

    /// Checks a command of this core's client. If it must not run now, it is refused or postponed.
    #[inline(always)]
    fn passes_check(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: &Args<'_>,
    ) -> bool {
        let result = check(self, Operation::Command(connection, spec, args));
        result.map_err(|obstacle| self.turn_away(connection, spec, *args, obstacle)).is_ok()
    }

    /// Refuses or postpones a command of this core's client.
    #[cold]
    pub(crate) fn turn_away(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
        obstacle: Obstacle,
    ) {
        match obstacle {
            Obstacle::Denied(CommandError(text)) => {
                self.context.measures.calls.reject(spec);
                self.reject_command(connection, args, text);
            }
            // As in Redis, CLIENT PAUSE drops the command of a client that has disconnected.
            Obstacle::Wait if connection.ended && self.context.pause.ends_ns().is_some() => {
                connection.closing = true
            }
            Obstacle::Wait => {
                self.waiting.enter(connection, Waiting::Pause { command: OwnedArgs::copy_of(args) })
            }
            Obstacle::Outdated => self.waiting.enter(connection, Waiting::for_release(args)),
        }
    }

    /// Checks all commands again that wait because of [`Obstacle::Wait`], oldest first.
    pub(crate) fn readmit_waiting(&mut self) {
        self.waiting.wake_paused();
    }

    /// Scan cursors, search commands and logins. False if the command was rewritten or delayed.
    #[inline(never)]
    fn prepare_rare_command(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> bool {
        if spec.has(SHARD_CURSOR) {
            connection.export_id = export::read_id(args).or(connection.export_id);
            if let Some(rewritten) =
                connection.scope.and_then(|scope| scope_initial_scan(scope, spec, args))
            {
                self.check_and_admit(connection, rewritten.as_args());
                return false;
            }
        }
        if let Some(name) = changed_setting(spec, args) {
            let words = [&b"CONFIG"[..], b"SET", name.as_bytes(), args.at(3)];
            self.check_and_admit(connection, OwnedArgs::from_words(words).as_args());
            return false;
        }
        let drops_temporary = self.context.settings.catalog.drops_temporary(spec.name, args);
        if deletes_documents(spec, args) || drops_temporary && !self.store.shards.are_spread() {
            let condition = drops_temporary.then_some(&b"IFTEMPORARY"[..]);
            let words = [b"FT.DROP", args.at(1)].into_iter().chain(condition);
            self.check_and_admit(connection, OwnedArgs::from_words(words).as_args());
            return false;
        }
        let Some(delay) = login_delay(&mut self.context, connection, spec, args) else {
            return true;
        };
        self.waiting.enter(connection, delay);
        false
    }

    /// Repeats the checks that may have changed while a command waited for its shards. If it must
    /// not run now, it is refused or postponed.
    pub(crate) fn recheck_admission(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> bool {
        // WATCH changes nothing, and may be a piece of a command that has begun.
        matches!(spec.run, Run::Server(ServerCommand::Watch))
            || self.passes_check(connection, spec, &args)
    }

    /// A command on the Sentinel port. It never reaches a key.
    #[cold]
    pub(super) fn run_as_sentinel(&mut self, connection: &mut Connection, args: Args<'_>) {
        let result = if sentinel::is_regular_command(args) {
            self.validate_command(connection, args).map(|spec| {
                match login_delay(&mut self.context, connection, spec, args) {
                    Some(delay) => self.waiting.enter(connection, delay),
                    None => self.run_locally(connection, spec, args, &[]),
                }
            })
        } else {
            sentinel::run(&mut self.context, &mut self.replication, connection, args)
        };
        if let Err(CommandError(text)) = result {
            self.reject_command(connection, args, text);
        }
    }

    /// Rejects a command with an error, in reply order, and fails its transaction.
    pub(crate) fn reject_command(
        &mut self,
        connection: &mut Connection,
        args: Args<'_>,
        text: Cow<'static, [u8]>,
    ) {
        if self.replication.leadership.admission() == Admission::Follower {
            connection.replies.order.record_error(&text);
        }
        let text = self.fail_transaction(connection, args, text);
        self.reply_with_error(connection, &text);
    }

    fn reply_with_error(&mut self, connection: &mut Connection, text: &[u8]) {
        self.context.count_error(text);
        connection.behind_tunnel(|connection| connection.reply(|reply| reply.error(text)));
    }

    /// Dispatches a checked command, or queues it inside MULTI.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        if connection.transaction.is_none() {
            return self.dispatch(connection, spec, args);
        }
        if !spec.runs_inside_multi() {
            if let Some(CommandError(error)) = self.queueing_error(spec) {
                connection.fail_queueing(&error);
                self.context.count_rejected(spec, &error);
                return connection.reply(|reply| reply.error(error));
            }
            return self.queue_command(connection, spec, args);
        }
        if self.must_delay_exec(connection, spec) {
            return self.waiting.enter(connection, Waiting::for_release(args));
        }
        self.dispatch(connection, spec, args);
    }

    /// Sends a checked command to where its shards are.
    pub(crate) fn dispatch(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        if spec.has(INDEX) && crate::routes::search::try_start(self, connection, spec, args) {
            return;
        }
        if self.store.shards.count() == 1 && self.store.shards.holds(0) {
            return self.run_locally(connection, spec, args, &[0]);
        }
        let single_shard =
            self.store.single_key_shard(spec, args).filter(|_| matches!(spec.run, Run::Engine(_)));
        if let Some(shard) = single_shard
            && self.store.shards.holds(shard.into())
            && connection.replies.order.forwarded_shard.is_none()
            && (!spec.has(WRITE) || self.order_without_link(connection, shard))
        {
            return self.run_locally(connection, spec, args, &[shard]);
        }
        let needed = match single_shard {
            Some(shard) => ShardSet::from([shard]),
            None => self.shards_of_operation(connection, spec, args),
        };
        if connection.replies.order.forwarded_shard.is_some()
            && self.await_forwarded(connection, spec, args, &needed)
        {
            return;
        }
        let is_ordered = may_write(connection, spec) && self.orders_writes();
        if is_ordered && self.dispatch_after_writes(connection, spec, args, &needed) {
            return;
        }
        match self.route(&needed) {
            Route::Here if !are_aligned(self, &needed) => {
                self.queue_for_routing(connection, needed, args)
            }
            Route::Here if is_ordered => self.run_in_order(connection, (spec, args), &needed),
            Route::Here => self.run_locally(connection, spec, args, &needed),
            Route::Core { core, shard } if connection.scope.is_some() => {
                self.redirect_from_core_port(connection, core, shard, spec, args);
            }
            Route::Core { core, shard }
                if may_forward(self, connection, spec, args)
                    && !starts_batch(self, connection, spec) =>
            {
                self.forward(connection, (core, shard), spec, args);
            }
            Route::Away(shard) if self.may_pass(shard, connection.db, spec, args) => {
                self.read_suspended(|core| core.run_locally(connection, spec, args, &[shard]));
            }
            Route::Away(shard) => {
                let command = OwnedArgs::copy_of(args);
                self.waiting.enter(connection, Waiting::Shard { command, shard });
            }
            Route::Core { shard, .. } => {
                self.queue_for_routing(connection, ShardSet::from([shard]), args);
            }
            Route::Gather(needed) => self.queue_for_routing(connection, needed, args),
        }
    }

    #[inline]
    pub(crate) fn shards_of_operation(
        &self,
        connection: &Connection,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> ShardSet {
        use ServerCommand::{Eval, Exec, Watch};
        match spec.run {
            Run::Server(Eval | Exec | Watch) => self.initial_job_shards(connection, spec, args),
            _ if spec.has(SHARD_CURSOR) => {
                self.store.shards_of_cursor(spec, args, Some(connection.db))
            }
            _ => self.store.shards_needed(spec, args),
        }
    }

    /// Dispatches a write that must be ordered with writes to other shards. False if it need not.
    #[inline(never)]
    fn dispatch_after_writes(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
        needed: &[u16],
    ) -> bool {
        self.forget_durable_writes(connection);
        let order = &mut connection.replies.order;
        // A pipeline's first write joins the round of the others, which saves a log write.
        let starts_round = std::mem::take(&mut order.has_writes_ahead) && !needed.is_empty();
        let earlier = &order.written_shards[..];
        if !starts_round
            && (earlier.is_empty() || matches!((earlier, needed), ([a], [b]) if a == b))
        {
            return false;
        }
        // The earlier write will be durable long before another client's job frees its shard.
        if self.jobs.is_occupied(earlier) && order.proof == Proof::Replies {
            self.waiting.enter(connection, Waiting::for_release(args));
            return true;
        }
        let mut linked = ShardSet::from(needed);
        self.add_earlier_writes(connection, spec, &mut linked);
        if !starts_round && self.store.holds_all(&linked) {
            self.run_in_order(connection, (spec, args), needed);
            return true;
        }
        if !self.is_for_other_port(connection, spec, args)
            || !self.is_redirected(connection, spec, args)
        {
            self.queue_for_routing(connection, linked, args);
        }
        true
    }

    /// Whether a command at a per-core port needs just one shard, of another core. It gets MOVED
    /// even if that shard is borrowed, or it could overtake a redirected command on its key.
    pub(crate) fn is_for_other_port(
        &self,
        connection: &Connection,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> bool {
        let is_foreign = |shard: u16| !self.context.owns_shard(shard.into());
        connection.is_at_core_port()
            && connection.transaction.is_none()
            && spec.arity_fits(args.len())
            && matches!(self.store.shards_needed(spec, args)[..], [shard] if is_foreign(shard))
    }

    /// Answers MOVED to a command for another core's shard, if a cluster client has sent it.
    fn is_redirected(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> bool {
        let Core { context, replication, .. } = self;
        let Some(text) = redirect_to_core(context, replication, connection, spec, args) else {
            return false;
        };
        self.context.measures.calls.reject(spec);
        self.reject_command(connection, args, text.into_bytes().into());
        true
    }

    /// Handles a command on a per-core port whose only shard belongs to another core.
    #[inline(never)]
    fn redirect_from_core_port(
        &mut self,
        connection: &mut Connection,
        core: u16,
        shard: u16,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        if self.is_redirected(connection, spec, args) {
            return;
        }
        if may_forward(self, connection, spec, args) && !spec.is_per_endpoint() {
            self.forward(connection, (core, shard), spec, args);
        } else {
            self.queue_for_routing(connection, ShardSet::from([shard]), args);
        }
    }

    /// Runs the next chunk of a very long WATCH, SUBSCRIBE or similar, which was checked as a
    /// whole.
    #[cold]
    pub(super) fn run_piece(&mut self, connection: &mut Connection) {
        let epoch = self.replication.leadership.epoch().0;
        // Disconnect if the earlier pieces ran in a different leader epoch.
        connection.closing |= connection.pieces.as_ref().is_some_and(|it| it.epoch != epoch);
        if connection.has_piece()
            && !self.replication.are_commands_paused()
            && let Some((spec, piece)) = connection.take_piece(self.context.names_per_turn())
        {
            self.context.budget.spend_time(piece.as_args().len());
            self.dispatch(connection, spec, piece.as_args());
        }
    }

    /// Finds the command and checks what can be checked before it runs.
    fn validate_command(
        &self,
        connection: &Connection,
        args: Args<'_>,
    ) -> Result<&'static CommandSpec, CommandError> {
        let spec = match find_command(args) {
            Ok(spec) if spec.arity_fits(args.len()) => spec,
            Ok(spec) if spec.has(PROTECTED) && args.len() > 1 => {
                check_debug_allowed(&self.context, connection)?;
                return Err(unknown_or_arity(args));
            }
            Ok(spec) => return Err(spec.arity_error()),
            Err(error) => {
                if table::find(args.at(0)).is_some_and(|parent| parent.has(PROTECTED)) {
                    check_debug_allowed(&self.context, connection)?;
                    return Err(unknown_or_arity(args));
                }
                return Err(error);
            }
        };
        if self.context.auth.is_unauthenticated(connection) && !spec.has(NO_AUTH) {
            return Err(CommandError::new("NOAUTH Authentication required."));
        }
        if spec.has(PROTECTED) {
            check_debug_allowed(&self.context, connection)?;
        }
        if connection.is_subscribed()
            && connection.protocol == Protocol::Resp2
            && !spec.runs_while_subscribed()
        {
            return Err(refused_while_subscribed(spec.full_name));
        }
        if connection.transaction.is_some() && (spec.has(NO_MULTI) || spec.is_subscribe())
            // An ACL error takes precedence, and is reported by `checks::check`.
            && is_permitted(connection, spec, args, connection.queued_db())
        {
            return Err(CommandError::new("ERR Command not allowed inside a transaction"));
        }
        if self.jobs.blocks_node() && !spec.has(ALLOW_BUSY) && !connection.is_sentinel {
            return Err(CommandError::new(crate::routes::job::BUSY));
        }
        Ok(spec)
    }

    /// Decides where a command that needs these shards runs.
    #[inline]
    pub(crate) fn route(&self, needed: &[u16]) -> Route {
        if self.store.holds_all(needed) {
            return Route::Here;
        }
        // A reload from disk is slow, and a trip would hold other shards while waiting for it.
        if self.replication.replicas.is_grouped()
            && needed.iter().all(|shard| self.context.owns_shard(usize::from(*shard)))
            && let Some(shard) =
                needed.iter().find(|shard| self.replication.replicas.is_unloaded(**shard))
        {
            return Route::Away(*shard);
        }
        match needed {
            [shard] if self.context.owns_shard(usize::from(*shard)) => Route::Away(*shard),
            [shard] => Route::Core { core: self.context.owner_of(*shard), shard: *shard },
            _ => Route::Gather(needed.into()),
        }
    }

    /// Whether this is an EXEC that includes WAIT, and must wait for the client's earlier writes to
    /// commit.
    pub(super) fn must_delay_exec(&self, connection: &mut Connection, spec: &CommandSpec) -> bool {
        let has_wait = connection.transaction.as_ref().is_some_and(|transaction| transaction.waits);
        let is_exec = matches!(spec.run, Run::Server(ServerCommand::Exec));
        has_wait && is_exec && connection.has_unreleased(&self.store.released)
    }

    pub(crate) fn queue_command(
        &mut self,
        connection: &mut Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        if let Some(transaction) = &mut connection.transaction {
            transaction.add(spec, args, &self.store.shards_needed(spec, args));
            connection.replies.check.on_queued(spec);
        }
        connection.reply(|reply| reply.simple("QUEUED"));
    }
}

#[inline(always)]
fn may_forward(core: &Core, client: &Connection, spec: &CommandSpec, args: Args<'_>) -> bool {
    matches!(spec.run, Run::Engine(_))
        && !spec.has(BLOCKING)
        && !needs_user(client, spec)
        && (!core.store.shards.may_have_cold_values
            || crate::routes::cold::snapshot::may_forward(client, spec, args))
}

/// Whether a command runs together with the next ones of its pipeline, which would otherwise wait
/// for it. Only forwarded reads let the loads of cold values overlap.
#[inline(always)]
fn starts_batch(core: &Core, client: &Connection, spec: &CommandSpec) -> bool {
    client.replies.order.has_other_shard_ahead
        && spec.names_keys()
        && !core.store.shards.may_have_cold_values
}

/// `SCAN 0` at a core's own port, with the cursor of that core's first shard instead.
fn scope_initial_scan(
    (first, end): (u16, u16),
    spec: &CommandSpec,
    args: Args<'_>,
) -> Option<OwnedArgs> {
    let is_initial = spec.is_per_endpoint() && args.at(1) == b"0" && (1..end).contains(&first);
    let cursor = is_initial.then(|| first.to_string())?;
    Some(OwnedArgs::from_words(
        [args.at(0), cursor.as_bytes()].into_iter().chain(args.iter_from(2)),
    ))
}

/// Where a command runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// This core holds all needed shards, if any.
    Here,
    /// The only shard belongs to this core, but is lent out or being reloaded.
    Away(u16),
    /// The only shard belongs to another core.
    Core { core: u16, shard: u16 },
    /// Needs other cores' shards, or several of which some are lent out.
    Gather(ShardSet),
}
