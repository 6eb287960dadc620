//! Freezes a deposed leader's client, and later delivers its replies or runs its commands again.

use base::machine::io::ConnId;
use base::resp::parser::{ParseLimits, Parsed, Parser};
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand};
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::table::find_command;

use super::state::{FrozenClient, KeptCommand};
use crate::admin::transaction::multi;
use crate::connection::tunnel::queue::settlement::Unknowable;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, ReplyMode};
use crate::core::Core;
use crate::core::lead::IN_DOUBT;
use crate::metrics::counters::Counter;
use crate::replica::lead::serving::READ_ONLY;
use crate::routes::tunnel::follower::{acts_through_log, is_repeatable};

impl KeptCommand {
    fn server_command(&self) -> Option<ServerCommand> {
        if let Run::Server(command) = self.spec?.run { Some(command) } else { None }
    }

    fn may_write(&self) -> bool {
        self.spec.is_some_and(|spec| acts_through_log(spec) && !is_repeatable(spec))
    }
}

/// Stops a client's commands and replies. It is left unchanged after an error.
pub(super) fn freeze(core: &mut Core, conn: ConnId) -> Result<FrozenClient, Unknowable> {
    let mut connection = core.clients.connections.take(conn).ok_or(Unknowable::Unlogged)?;
    let frozen = take_commands(&mut connection);
    if frozen.is_ok() {
        core.cancel_wait(&mut connection);
        core.waiting.enter(&mut connection, Waiting::Answer);
        connection.replies.kept.is_frozen = true;
    }
    core.clients.connections.put_back(connection);
    frozen
}

fn take_commands(connection: &mut Connection) -> Result<FrozenClient, Unknowable> {
    let (without_slot, batched) = count_waiting(connection).ok_or(Unknowable::Unlogged)?;
    let (replies, count) = (&connection.replies, connection.replies.origin.count);
    let unanswered = replies.unsent_count().ok_or(Unknowable::Unlogged)? + without_slot;
    let answered =
        (count + batched as u64).checked_sub(unanswered as u64).ok_or(Unknowable::Unlogged)?;
    let boundary = replies.kept.boundaries.iter().rfind(|it| it.count <= answered);
    let boundary = *boundary.ok_or(Unknowable::Oversized)?;
    let input = &replies.kept.bytes[boundary.offset..];
    let (commands, end) = parse(input, boundary.count + 1..=count + batched as u64);
    let is_irregular = |command: &KeptCommand| {
        command.spec.is_some_and(|it| it.is_subscribe() || it.is(Property::IrregularReplies))
            || matches!(command.server_command(), Some(ServerCommand::Reset))
    };
    // The kept input must agree with what the connection has consumed.
    let consumed_count = (count - boundary.count) as usize;
    let consumed = commands.get(consumed_count).map_or(end, |next| next.start);
    if commands.len() != consumed_count + batched
        || consumed + connection.query.len() != input.len()
        || commands.iter().any(is_irregular)
    {
        return Err(Unknowable::Unlogged);
    }
    let client = FrozenClient {
        conn: connection.id,
        began_ns: boundary.reached_ns.max(replies.kept.woken_ns),
        input: input[..end].to_vec(),
        commands,
        answered,
        was_watching: boundary.is_watching,
    };
    connection.query.consume(end - consumed);
    connection.count_commands(batched as u64);
    connection.replies.check.adjust(batched as i64);
    connection.parser.reset();
    Ok(client)
}

/// The commands that have neither a reply nor a slot, and those that have a slot but are still in
/// the query buffer. `None` if the client does more than run commands that get one reply each.
fn count_waiting(connection: &Connection) -> Option<(usize, usize)> {
    let is_plain = connection.reply_mode == ReplyMode::On
        && connection.unreleased.is_empty()
        && connection.pieces.is_none()
        && connection.skipper.is_none()
        && !(connection.closing || connection.is_subscribed())
        && !connection.listening.is_bound_to_leader();
    match connection.waiting {
        _ if !is_plain => None,
        Waiting::Nothing | Waiting::Delegation | Waiting::Publishing(_) => Some((0, 0)),
        Waiting::Shard { .. }
        | Waiting::Trip { .. }
        | Waiting::Load { .. }
        | Waiting::Key(_)
        | Waiting::Nodes(_)
        | Waiting::Release { .. }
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

/// Parses one command for each number, as far as the input has them. Returns where they end.
fn parse(input: &[u8], numbers: impl Iterator<Item = u64>) -> (Vec<KeptCommand>, usize) {
    let limits = ParseLimits { authenticated: true, bulk_bytes_max: input.len() as i64 };
    let (mut commands, mut start, mut numbers) = (Vec::new(), 0, numbers.peekable());
    while let Some(&number) = numbers.peek() {
        let mut parser = Parser::default();
        match parser.parse(&input[start..], limits) {
            Ok(Parsed::Command { consumed, inline }) => {
                let words = if inline { &parser.inline_words } else { &input[start..] };
                let args = Args::new(words, &parser.ranges);
                let spec = find_command(args).ok();
                commands.push(KeptCommand { number, start, args: OwnedArgs::copy_of(args), spec });
                start += consumed;
                numbers.next();
            }
            Ok(Parsed::Empty { consumed }) => start += consumed,
            Ok(Parsed::Incomplete) | Err(_) => break,
        }
    }
    (commands, start)
}

impl FrozenClient {
    /// Delivers the replies up to command `last_write`, and returns the later commands to the query
    /// buffer. `survivors` has the last surviving entry of each shard.
    pub fn resume(
        self,
        core: &mut Core,
        last_write: u64,
        survivors: &[u64],
    ) -> Result<(), Unknowable> {
        let Some(mut connection) = core.clients.connections.take(self.conn) else { return Ok(()) };
        connection.replies.open(|shard| survivors[usize::from(shard)]);
        let result = self.rewind(core, &mut connection, last_write.max(self.answered));
        match result {
            Ok(()) => core.reschedule_connection(connection),
            Err(_) => core.clients.connections.put_back(connection),
        }
        result
    }

    fn rewind(
        &self,
        core: &mut Core,
        connection: &mut Connection,
        last_done: u64,
    ) -> Result<(), Unknowable> {
        let (done, lost) =
            self.commands.split_at(self.commands.partition_point(|it| it.number <= last_done));
        let (open, is_watching) = self.state_after(done, connection.replies.kept.last_rejected);
        let is_refused = open.first().is_some_and(|begin| {
            // The client has seen the error, so its transaction must not succeed now.
            begin.number <= connection.replies.kept.last_rejected
        });
        if is_refused || !may_run_again(open, lost) {
            return Err(Unknowable::Unlogged);
        }
        // Another core refuses the commands that reach it after the deposition.
        let is_refusal = |reply: &[u8]| {
            [READ_ONLY, IN_DOUBT].iter().any(|text| reply[1..].starts_with(text.as_bytes()))
        };
        if !connection.replies.keep_first((last_done - self.answered) as usize, is_refusal) {
            return Err(Unknowable::Withheld);
        }
        let counters = &mut core.context.measures.counters;
        let recovered = done.iter().filter(|it| it.number > self.answered && it.may_write());
        counters.add(Counter::RecoveredWrites, recovered.count() as u64);
        counters.add(Counter::ResentWrites, lost.iter().filter(|it| it.may_write()).count() as u64);

        let selections = std::mem::take(&mut connection.replies.kept.selections);
        if let Some((_, db)) = selections.into_iter().find(|(number, _)| *number > last_done) {
            connection.db = db;
        }
        core.unwatch_all(connection);
        (connection.transaction, connection.watch_lost) = (None, is_watching);
        let (_, start) = connection.replies.begin();
        for command in open {
            match (command.server_command(), command.spec) {
                (Some(ServerCommand::Multi), _) => multi(connection),
                (_, Some(spec)) if !spec.runs_inside_multi() => {
                    core.queue_command(connection, spec, command.args.as_args())
                }
                _ => {}
            }
        }
        connection.replies.discard_from(start);

        let lost_input = lost.first().map_or(&[][..], |first| &self.input[first.start..]);
        connection.query = [lost_input, connection.query.as_slice()].concat().into();
        connection.parser.reset();
        connection.replies.check.adjust(-(lost.len() as i64));
        connection.replies.order.has_read_ahead |= connection.reads_replica;
        (connection.needs_bytes, connection.replies.kept.is_frozen) = (false, false);
        core.waiting.leave(connection);
        Ok(())
    }

    /// The commands of the transaction that is open after `done`, and whether keys are watched.
    fn state_after<'a>(
        &self,
        done: &'a [KeptCommand],
        last_rejected: u64,
    ) -> (&'a [KeptCommand], bool) {
        use ServerCommand::{Discard, Exec, Multi, Unwatch, Watch};
        let (mut begin, mut is_watching) = (None, self.was_watching);
        for (position, command) in done.iter().enumerate() {
            match (command.server_command(), begin) {
                (Some(Multi), None) => begin = Some(position),
                (Some(Watch), None) => is_watching = true,
                (Some(Unwatch), None) | (Some(Exec | Discard), Some(_)) => {
                    // A refused command may have left the watches in place.
                    (begin, is_watching) = (None, is_watching && command.number <= last_rejected);
                }
                _ => {}
            }
        }
        (&done[begin.unwrap_or(done.len())..], is_watching)
    }
}

/// Whether the `lost` commands, which may have run on data that is gone, leave no other trace.
/// They continue the transaction that `open` begins.
fn may_run_again(open: &[KeptCommand], lost: &[KeptCommand]) -> bool {
    use ServerCommand::{Discard, Exec, Multi, Publish, Select};
    // An earlier command must not run in the session that a later one has set up.
    let is_setup = |it: &&KeptCommand| open.is_empty() && it.spec.is_some_and(changes_session);
    let mut in_multi = false;
    lost.is_empty()
        || open.iter().chain(lost.iter().skip_while(is_setup)).all(|command| {
            match (command.server_command(), command.spec) {
                (Some(boundary @ (Multi | Exec | Discard)), _) => {
                    in_multi = matches!(boundary, Multi);
                    true
                }
                (Some(Select), _) | (_, None) => true,
                // A transaction's messages are published only after its commit.
                (Some(Publish), _) => in_multi,
                (_, Some(spec)) => {
                    acts_through_log(spec) || is_repeatable(spec) && !spec.changes_session()
                }
            }
        })
}

fn changes_session(spec: &CommandSpec) -> bool {
    spec.changes_session() && !matches!(spec.run, Run::Server(ServerCommand::Multi))
}
