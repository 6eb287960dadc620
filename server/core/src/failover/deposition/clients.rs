//! Freezes a deposed leader's client, and later delivers its replies or runs its commands again.

use base::machine::io::ConnId;
use base::resp::parser::{ParseLimits, Parsed, Parser};
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand};
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::table::find_command;
use engine::reply::Protocol;
use faults::Fault;

use super::state::{FrozenClient, KeptCommand};
use crate::admin::transaction::multi;
use crate::connection::listener::Mode;
use crate::connection::replies::kept::{Boundary, Trace};
use crate::connection::timeout::with_rest;
use crate::connection::tunnel::queue::settlement::DoubtCause;
use crate::connection::tunnel::scanner::is_one_reply;
use crate::connection::tunnel::words::{MODE, SAY, write_command, write_mode};
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, ReplyMode};
use crate::core::Core;
use crate::failover::lead::IN_DOUBT;
use crate::metrics::counters::Counter;
use crate::replica::lead::serving::READ_ONLY;
use crate::routes::tunnel::follower::{acts_through_log, is_repeatable};
use crate::routes::tunnel::session::write_end;
use crate::routes::tunnel::upstream::empty_cache;

impl KeptCommand {
    fn server_command(&self) -> Option<ServerCommand> {
        if let Run::Server(command) = self.spec?.run { Some(command) } else { None }
    }

    fn is_rejected(&self) -> bool {
        self.traces.iter().any(|trace| matches!(trace, Trace::Rejected))
    }

    /// Whether a message of the command has reached a subscriber without being logged.
    fn has_published(&self) -> bool {
        self.traces.iter().any(|trace| matches!(trace, Trace::Published))
    }

    /// The command to run again. A blocking command keeps its resolved stream ids and its deadline.
    fn repetition(&self, now_ns: u64) -> OwnedArgs {
        let blocked = self.traces.iter().find_map(|trace| match trace {
            Trace::Blocked { resolved, deadline_ns } => Some((resolved, *deadline_ns)),
            _ => None,
        });
        let Some((resolved, deadline_ns)) = blocked else { return self.args.clone() };
        with_rest(resolved.as_ref().unwrap_or(&self.args).clone(), deadline_ns, now_ns)
    }

    fn may_write(&self) -> bool {
        self.spec.is_some_and(|spec| acts_through_log(spec) && !is_repeatable(spec))
    }
}

/// Suspends a client's commands and replies. On an error, the connection is left unchanged.
pub(super) fn freeze(core: &mut Core, conn: ConnId) -> Result<FrozenClient, DoubtCause> {
    let mut connection = core.clients.connections.take(conn).ok_or(DoubtCause::Unlogged)?;
    let frozen = take_commands(&mut connection);
    if frozen.is_ok() {
        core.cancel_wait(&mut connection);
        core.waiting.enter(&mut connection, Waiting::Answer);
        connection.replies.kept.is_frozen = true;
    }
    core.clients.connections.put_back(connection);
    frozen
}

fn take_commands(connection: &mut Connection) -> Result<FrozenClient, DoubtCause> {
    let (without_slot, batched) = count_waiting(connection).ok_or(DoubtCause::Unlogged)?;
    let (replies, count) = (&connection.replies, connection.replies.origin.count);
    let unanswered = replies.unsent_count().ok_or(DoubtCause::Unlogged)? + without_slot;
    let replied =
        (count + batched as u64).checked_sub(unanswered as u64).ok_or(DoubtCause::Unlogged)?;
    let boundary = replies.kept.boundaries.iter().rfind(|it| it.count <= replied);
    let boundary = *boundary.ok_or(DoubtCause::Oversized)?;
    let input = &replies.kept.bytes[boundary.offset..];
    let consumed_count = (count - boundary.count) as usize;
    let (mut commands, end) = parse(input, boundary, consumed_count + batched);
    let begun = commands.get(..consumed_count + batched).ok_or(DoubtCause::Unlogged)?;
    // A muted command counts as answered only once a later command is.
    let audible = begun.iter().filter(|it| !it.is_muted).map(|it| it.number);
    let answered = [boundary.count].into_iter().chain(audible).nth_back(unanswered);
    let answered = answered.ok_or(DoubtCause::Oversized)?;
    let is_irregular = |command: &KeptCommand| {
        let is_irregular = |spec: &CommandSpec| match spec.is_subscribe() {
            true => command.number > answered,
            false => spec.is(Property::IrregularReplies),
        };
        command.spec.is_some_and(is_irregular)
            || matches!(command.server_command(), Some(ServerCommand::Reset))
            || command.is_said && !is_one_reply(command.args.as_args().at(1))
    };
    // The kept input must agree with what the connection has consumed.
    let consumed_bytes = input.len().checked_sub(connection.query.received_bytes());
    let consumed_bytes = consumed_bytes.ok_or(DoubtCause::Unlogged)?;
    let is_between = |position: usize| {
        let before = position.checked_sub(1).map_or(0, |it| commands[it].range.end);
        (before..=commands.get(position).map_or(end, |it| it.range.start)).contains(&consumed_bytes)
    };
    // Subscriptions and tracking are restored before the first command of a replay.
    let is_restoring = connection.replays_own() && consumed_count == 0;
    if !is_between(consumed_count)
        || is_restoring
        || consumed_bytes < end && connection.query.is_lent()
        || commands.iter().any(is_irregular)
    {
        return Err(DoubtCause::Unlogged);
    }
    let began_ns = boundary.reached_ns.max(replies.kept.woken_ns);
    for (number, trace) in connection.replies.kept.traces.drain(..) {
        if let Some(position) = number.checked_sub(boundary.count + 1) {
            commands[position as usize].traces.push(trace);
        }
    }
    connection.query.consume(end - consumed_bytes);
    connection.replays.clear();
    connection.count_commands((commands.len() - consumed_count) as u64);
    let (conn, was_watching) = (connection.id, boundary.is_watching);
    let client = FrozenClient { conn, began_ns, commands, answered, was_watching };
    // A pending QUIT is among the kept commands, and will run again.
    connection.closing = false;
    connection.replies.check.adjust(batched as i64);
    connection.parser.reset();
    Ok(client)
}

/// Counts the commands that have neither a reply nor a reply slot, and those that have a slot but
/// are still in the query buffer. Returns `None` if the client's state does not allow freezing.
fn count_waiting(connection: &Connection) -> Option<(usize, usize)> {
    let is_quit = |spec: &CommandSpec| matches!(spec.run, Run::Server(ServerCommand::Quit));
    let has_quit = connection.last_command.is_some_and(is_quit) && !connection.unheard;
    let is_plain = connection.reply_mode == ReplyMode::On
        && connection.unreleased.is_empty()
        && connection.pieces.is_none()
        && connection.skipper.is_none()
        && (!connection.closing || has_quit)
        && (!connection.is_subscribed() || connection.protocol == Protocol::Resp3)
        && !connection.listening.ends_with_leader();
    match connection.waiting {
        _ if !is_plain => None,
        Waiting::Nothing | Waiting::Delegation | Waiting::Publishing => Some((0, 0)),
        Waiting::Shard { .. }
        | Waiting::Trip { .. }
        | Waiting::Order { .. }
        | Waiting::Load { .. }
        | Waiting::Key(_)
        | Waiting::Nodes(_)
        | Waiting::Release { .. }
        | Waiting::Rate { .. }
        | Waiting::Pause { .. } => Some((1, 0)),
        Waiting::Scatter { .. } => Some((0, connection.replies.last_batch_replies()? - 1)),
        Waiting::Lead { .. }
        | Waiting::Login { .. }
        | Waiting::Tunnel { .. }
        | Waiting::Script
        | Waiting::Search(_)
        | Waiting::Answer => None,
    }
}

/// Parses the input after a boundary: its whole replay, and at least `count` commands if it has
/// that many. Also returns the length of what was parsed.
fn parse(input: &[u8], boundary: Boundary, count: usize) -> (Vec<KeptCommand>, usize) {
    let limits = ParseLimits { authenticated: true, bulk_bytes_max: input.len() as i64 };
    let mut commands = Vec::new();
    let (mut start, mut is_muted) = (0, false);
    while commands.len() < count || start < boundary.replay_bytes {
        let mut parser = Parser::default();
        let (consumed, words) = match parser.parse(&input[start..], limits) {
            Ok(Parsed::Command { consumed, inline: true }) => (consumed, &parser.inline_words[..]),
            Ok(Parsed::Command { consumed, .. }) => (consumed, &input[start..]),
            Ok(Parsed::Empty { consumed }) => {
                start += consumed;
                continue;
            }
            Ok(Parsed::Incomplete) | Err(_) => break,
        };
        let args = Args::new(words, &parser.ranges);
        let is_internal = start < boundary.replay_bytes && args.at(0).starts_with(&[0]);
        if is_internal && args.at(0) != SAY {
            if args.at(0) == MODE {
                is_muted = args.at(1) == b"off";
            }
        } else {
            commands.push(KeptCommand {
                number: boundary.count + 1 + commands.len() as u64,
                range: start..start + consumed,
                args: OwnedArgs::copy_of(args),
                spec: find_command(args).ok(),
                traces: Vec::new(),
                is_muted: is_muted && start < boundary.replay_bytes && !is_internal,
                is_said: is_internal,
            });
        }
        start += consumed;
    }
    (commands, start)
}

impl FrozenClient {
    /// Delivers the replies up to command `last_write`, and returns the later commands to the query
    /// buffer. So it does with the messages after `last_message`, whose replies it has delivered.
    /// `survivors` has the last surviving entry of each shard.
    pub(super) fn resume(
        self,
        core: &mut Core,
        [last_write, last_message]: [u64; 2],
        survivors: &[u64],
    ) -> Result<(), DoubtCause> {
        let Some(mut connection) = core.clients.connections.take(self.conn) else { return Ok(()) };
        connection.replies.open(|shard| survivors[usize::from(shard)]);
        let [last_done, last_message] = [last_write, last_message].map(|it| it.max(self.answered));
        let result = self.rewind(core, &mut connection, last_done, last_message);
        match result {
            Ok(()) => {
                core.reschedule_connection(connection);
                // If this node leads again, it restores subscriptions and tracking before all else.
                core.advance_tunnel(self.conn);
            }
            Err(_) => core.clients.connections.put_back(connection),
        }
        result
    }

    fn rewind(
        &self,
        core: &mut Core,
        connection: &mut Connection,
        last_done: u64,
        last_message: u64,
    ) -> Result<(), DoubtCause> {
        let (done, lost) =
            self.commands.split_at(self.commands.partition_point(|it| it.number <= last_done));
        let (open, is_watching) = self.state_after(done);
        // The push that empties a cache would precede the reply that confirms the protocol.
        let is_hello = |it: &KeptCommand| matches!(it.server_command(), Some(ServerCommand::Hello));
        let is_push_early = connection.listens_upstream() && lost.iter().any(is_hello);
        if !may_run_again(open, lost) || is_push_early {
            return Err(DoubtCause::Unlogged);
        }
        // Other cores refuse commands that arrive after the deposition. Never deliver such a reply.
        let is_refusal = |reply: &[u8]| {
            [READ_ONLY, IN_DOUBT].iter().any(|text| reply[1..].starts_with(text.as_bytes()))
        };
        let reply_count =
            done.iter().filter(|it| it.number > self.answered && !it.is_muted).count();
        if !connection.replies.keep_first(reply_count, is_refusal) {
            return Err(DoubtCause::Withheld);
        }
        let counters = &mut core.context.counters;
        let recovered = done.iter().filter(|it| it.number > self.answered && it.may_write());
        counters.add(Counter::RecoveredWrites, recovered.count() as u64);
        counters.add(Counter::ResentWrites, lost.iter().filter(|it| it.may_write()).count() as u64);

        let mut traces = lost.iter().flat_map(|command| &command.traces);
        if let Some(Trace::Selected(db)) = traces.find(|it| matches!(it, Trace::Selected(_))) {
            connection.db = *db;
        }
        core.unwatch_all(connection);
        connection.transaction = None;
        connection.watch_lost = is_watching;
        let (_, start) = connection.replies.begin();
        for command in open {
            match (command.server_command(), command.spec) {
                // The client has seen the error, so its transaction must not succeed now.
                _ if command.is_rejected() => {
                    connection.transaction.iter_mut().for_each(|open| open.failed = true)
                }
                (Some(ServerCommand::Multi), _) => multi(connection),
                (_, Some(spec)) if !spec.runs_inside_multi() => {
                    core.queue_command(connection, spec, command.args.as_args())
                }
                _ => {}
            }
        }
        connection.replies.discard_from(start);

        let last_replayed = lost.iter().rposition(|it| it.is_muted || it.is_said);
        let (replayed, plain) = lost.split_at(last_replayed.map_or(0, |it| it + 1));
        if !replayed.is_empty() {
            connection.replays.push(None);
        }
        let mut input = Vec::new();
        let messages = lost_messages(done, last_message);
        if !messages.is_empty() && !Fault::LostMessageAnswered.is_injected() {
            connection.replays.push(connection.transaction.take());
            write_mode(&mut input, false);
            messages.iter().for_each(|it| write_command(&mut input, it.as_args().iter_from(0)));
            write_end(&mut input, Some(ReplyMode::On));
        }
        let now_ns = core.context.now.mono_ns;
        for command in replayed {
            write_mode(&mut input, !command.is_muted);
            write_command(&mut input, command.repetition(now_ns).as_args().iter_from(0));
        }
        if !replayed.is_empty() {
            write_end(&mut input, Some(ReplyMode::On));
        }
        for command in plain {
            write_command(&mut input, command.repetition(now_ns).as_args().iter_from(0));
        }
        connection.query.prepend(input);
        connection.parser.reset();
        connection.replies.check.adjust(-(plain.len() as i64));
        connection.replies.order.has_read_ahead |= connection.reads_replica;
        connection.needs_bytes = false;
        connection.replies.kept.is_frozen = false;
        core.waiting.leave(connection);
        if let Some(tunnel) = &mut connection.tunnel {
            // The first command may have followed CLIENT CACHING. Tracking too much is harmless.
            let mode = tunnel.observer.tracking.as_ref().map(|tracking| tracking.mode);
            tunnel.observer.is_caching_given = mode == Some(Mode::OptIn);
            // Invalidations for the replies above may have been lost.
            empty_cache(connection);
        }
        Ok(())
    }

    /// The commands of the transaction that is open after `done`, and whether keys are watched.
    fn state_after<'a>(&self, done: &'a [KeptCommand]) -> (&'a [KeptCommand], bool) {
        use ServerCommand::{Discard, Exec, Multi, Unwatch, Watch};
        let (mut begin, mut is_watching) = (None, self.was_watching);
        for (position, command) in done.iter().enumerate() {
            match (command.server_command(), begin, command.is_rejected()) {
                (Some(Multi), None, false) => begin = Some(position),
                (Some(Watch), None, false) => is_watching = true,
                (Some(Unwatch), None, false)
                | (Some(Exec | Discard), Some(_), false)
                | (Some(Exec), _, true) => (begin, is_watching) = (None, false),
                _ => {}
            }
        }
        (&done[begin.unwrap_or(done.len())..], is_watching)
    }
}

/// The PUBLISH commands outside transactions, after `last_message`, that have reached nobody.
fn lost_messages(done: &[KeptCommand], last_message: u64) -> Vec<&OwnedArgs> {
    use ServerCommand::{Discard, Exec, Multi, Publish};
    let (mut messages, mut is_queued) = (Vec::new(), false);
    for command in done {
        match (command.server_command(), command.is_rejected()) {
            (Some(Multi), false) => is_queued = true,
            (Some(Discard), false) | (Some(Exec), _) => is_queued = false,
            (Some(Publish), false)
                if !is_queued && command.number > last_message && !command.has_published() =>
            {
                messages.push(&command.args)
            }
            _ => {}
        }
    }
    messages
}

/// Whether the `lost` commands can safely run again, because their first run has left no effect
/// outside the lost entries. `open` has the earlier commands of the transaction that they continue.
fn may_run_again(open: &[KeptCommand], lost: &[KeptCommand]) -> bool {
    use ServerCommand::{Auth, Discard, Exec, Hello, Multi, Publish, Quit, Select};
    // The commands run again with the connection's present state, such as its user and protocol.
    // Changes of that state are therefore accepted only before all other commands.
    let is_setup = |(position, command): &(usize, &KeptCommand)| match command.server_command() {
        Some(Auth | Hello) => *position == 0,
        Some(Multi) => false,
        _ => command.spec.is_some_and(CommandSpec::changes_session),
    };
    let setup_count = lost.iter().enumerate().take_while(is_setup).count();
    let is_clean = |command: &KeptCommand| match (command.server_command(), command.spec) {
        _ if command.has_published() => false,
        _ if command.is_rejected() => true,
        (Some(Multi | Exec | Discard | Publish | Select | Quit), _) | (_, None) => true,
        (_, Some(spec)) => acts_through_log(spec) || is_repeatable(spec) && !spec.changes_session(),
    };
    let repeated = if open.is_empty() { &lost[setup_count..] } else { lost };
    lost.is_empty() || open.iter().chain(repeated).all(is_clean)
}
