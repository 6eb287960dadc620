//! A proxied client's unanswered commands, in order. They are kept so that they can be resent to
//! the next leader after a hand-over.
//!
//! Invariant: the first item is never a purely local reply (`local_reply` without a command), since
//! that is sent at once.

use std::collections::VecDeque;

use engine::args::OwnedArgs;
use engine::command::table::find_command;
use engine::reply::{Protocol, Reply};
use faults::Fault;
use replication::ids::Term;

use super::listens::UpstreamObserver;
use super::muting::Muting;
use super::own_part::OwnPart;
use super::results::ReplyResults;
use super::words::{find_word, write_command, write_mode, write_say, write_word};
use crate::connection::timeout::BlockingTimeout;

pub(crate) mod settlement;

/// How a command affects watches and subscriptions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    #[default]
    Plain,
    Watch,
    Unwatch,
    /// SUBSCRIBE or related commands.
    Subscribe,
    /// MULTI, the queued commands, and EXEC. Only the last reply goes to the client.
    Exec,
}

/// A proxied command, or a local reply that keeps its place in the order.
#[derive(Debug, Default)]
pub struct ProxiedCommand {
    pub kind: Kind,
    /// CLIENT REPLY OFF or SKIP.
    pub silent: bool,
    /// The command changes nothing, so it is safe to repeat.
    pub harmless: bool,
    /// The command acts only through the log, which then has its outcome (ADR 112).
    pub(crate) is_logged: bool,
    /// The command publishes, and changes nothing else. It is sent again unless the log has it.
    pub(crate) publishes: bool,
    /// The command, or a script that it runs, can publish.
    pub(crate) may_publish: bool,
    /// The log may lack the command's reply although a later write survives.
    pub(crate) is_unloggable: bool,
    /// The command is CLIENT CACHING.
    pub(crate) sets_caching: bool,
    /// CLIENT CACHING applies to this command.
    pub(crate) follows_caching: bool,
    /// An earlier leader may have run the command.
    pub(crate) is_repeated: bool,
    /// The share of [`BLAME_MAX`] that lost connections have given the command, if it is costly.
    pub(crate) blame: u8,
    /// A read, which might overload the leader.
    pub reads: bool,
    /// The command is too cheap to have overloaded the leader.
    pub(crate) is_cheap: bool,
    pub blocking: bool,
    /// The blocking timeout, if any.
    pub patience: Option<Box<BlockingTimeout>>,
    /// The number of replies to discard before the client's reply.
    pub hidden: usize,
    /// The protocol for locally generated replies.
    pub protocol: Protocol,
    /// Session changes, which this node applies once the reply shows that they have run.
    pub after: Vec<OwnedArgs>,
    /// The position of each of those in its transaction.
    pub(crate) after_positions: Box<[usize]>,
    pub(crate) muting: Option<Box<Muting>>,
    /// A local reply that replaces the leader's.
    pub(crate) local_reply: Option<Box<[u8]>>,
    pub(crate) bytes: usize,
    pub(crate) session_bytes: usize,
    pub(crate) replies_to_skip: usize,
}

impl ProxiedCommand {
    fn error(&self, text: &str) -> Vec<u8> {
        let mut out = Vec::new();
        Reply::new(&mut out, self.protocol).error(text);
        out
    }
}

#[derive(Debug, Default)]
pub struct Queue {
    /// The encoded commands. `answered` and `sent` are offsets into it.
    buffer: Vec<u8>,
    answered: usize,
    sent: usize,
    commands: VecDeque<ProxiedCommand>,
    /// The session state at the first queued command.
    session: Vec<u8>,
    /// Whether keys are watched at the leader before the first command, and after the last.
    watches_at_front: bool,
    watches_at_back: bool,
    /// Part of the first command's reply has gone to the client.
    has_partial_reply: bool,
    results: ReplyResults,
    /// This node's part of the first command's reply, and the leader's reply so far.
    own_part: Option<(OwnPart, Vec<u8>)>,
    /// What remains of the commands that the last send has begun. Later ones wait for these bytes,
    /// so that a message to the leader can precede them.
    unsent_part_bytes: usize,
    answered_count: u64,
    /// The term of shard 0 in which a connection was last lost with commands in flight.
    last_lost_term: Option<Term>,
    /// The queued commands with `is_logged`.
    logged_count: usize,
    /// Those with `is_unloggable`.
    unloggable_count: usize,
}

/// A costly command is given up once this many leaders were lost with it. It may be the cause.
const LOSSES_MAX: u8 = 3;
/// A lost leader counts as much as this many connections whose leader has survived.
const RESETS_PER_LOSS: u8 = 8;
const BLAME_MAX: u8 = LOSSES_MAX * RESETS_PER_LOSS;
/// Later commands of the connection run, so the code must be one that no library retries.
const NOT_RETRIED: &str = "ERR The primary was lost repeatedly with this command. The command has \
                           changed nothing, and was not retried";

/// Answered bytes at the front of `buffer` are discarded beyond this size.
const ANSWERED_BYTES_MAX: usize = 64 * 1024;

impl Queue {
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// The size of the unanswered commands.
    pub fn bytes(&self) -> usize {
        self.buffer.len() - self.answered
    }

    pub fn memory_bytes(&self) -> usize {
        self.buffer.capacity() + self.commands.capacity() * size_of::<ProxiedCommand>()
    }

    /// Whether keys are watched as far as the client knows.
    pub fn watches(&self) -> bool {
        self.watches_at_back
    }

    /// Whether later commands need the same connection to the leader.
    pub(crate) fn binds_connection(&self) -> bool {
        self.watches_at_back || self.commands.iter().any(|item| item.kind == Kind::Subscribe)
    }

    /// Whether keys are watched, or a queued command may begin a subscription, tracking or MONITOR.
    pub(crate) fn leaves_state_at_leader(&self) -> bool {
        let mut changes = self.commands.iter().flat_map(|item| &item.after);
        self.binds_connection()
            || changes
                .any(|it| find_command(it.as_args()).is_ok_and(UpstreamObserver::awaits_reply_to))
    }

    /// Whether CLIENT CACHING applies to the first command, if there is one.
    pub(crate) fn follows_caching(&self) -> Option<bool> {
        self.commands.front().map(|first| first.follows_caching)
    }

    pub(crate) fn repeats_publication(&self) -> bool {
        self.commands.iter().any(|item| item.may_publish && item.is_repeated)
    }

    pub(crate) fn has_logged(&self) -> bool {
        self.logged_count > 0
    }

    pub(crate) fn has_unloggable(&self) -> bool {
        self.unloggable_count > 0
    }

    pub(crate) fn has_blocking(&self) -> bool {
        self.commands.iter().any(|item| item.blocking)
    }

    /// Whether the leader has a blocking command that it has not answered.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_under_way() && self.commands.front().is_some_and(|item| item.blocking)
    }

    /// Whether the first command is a blocking write that has not been sent.
    pub(crate) fn will_wait_for_key(&self) -> bool {
        let is_blocking_write = |item: &ProxiedCommand| item.blocking && !item.harmless;
        !self.is_under_way() && self.commands.front().is_some_and(is_blocking_write)
    }

    /// Whether any queued command is in flight.
    pub fn is_under_way(&self) -> bool {
        self.sent > self.answered
    }

    pub fn is_sent(&self) -> bool {
        self.sent == self.buffer.len()
    }

    /// Starts the first command's timeout, once it has been sent.
    pub(crate) fn begin_wait(&mut self, now_ns: u64) {
        let awaits_reply = self.is_asked();
        let first = self.commands.front_mut().filter(|_| awaits_reply);
        if let Some(timeout) = first.and_then(|first| first.patience.as_mut()) {
            timeout.begin(now_ns);
        }
    }

    /// Before a resend, reduces the first command's timeout to the time remaining.
    pub(crate) fn shorten_wait(&mut self, now_ns: u64) {
        let Some(first) = self.commands.front_mut().filter(|_| self.sent == self.answered) else {
            return;
        };
        let Some(timeout) = &first.patience else { return };
        let Some(remaining) = timeout.rest(now_ns) else { return };
        let (start, end) = (self.answered + first.session_bytes, self.answered + first.bytes);
        let Some(arg_range) = find_word(&self.buffer[start..end], timeout.place) else { return };
        let mut shorter = Vec::new();
        write_word(&mut shorter, remaining.as_bytes());
        first.bytes = first.bytes - arg_range.len() + shorter.len();
        if self.unsent_part_bytes > 0 {
            self.unsent_part_bytes = self.unsent_part_bytes - arg_range.len() + shorter.len();
        }
        self.buffer.splice(start + arg_range.start..start + arg_range.end, shorter);
    }

    /// Replaces the first command, now blocked at the leader, with the form to use on a resend.
    pub(crate) fn replace_first(&mut self, command: Vec<u8>) {
        let awaits_reply = self.is_asked();
        let Some(first) =
            self.commands.front_mut().filter(|first| awaits_reply && first.hidden == 0)
        else {
            return;
        };
        let old = self.answered + first.session_bytes..self.answered + first.bytes;
        first.bytes = first.session_bytes + command.len();
        self.sent = self.sent - old.len() + command.len();
        self.buffer.splice(old, command);
    }

    /// Whether all commands in flight are safe to repeat.
    pub(crate) fn may_repeat(&self) -> bool {
        !self.has_partial_reply && self.in_flight().all(|item| item.harmless || item.bytes == 0)
    }

    /// Appends a command. `session`: the session state, if it has changed.
    pub fn push(
        &mut self,
        mut item: ProxiedCommand,
        session: Option<&[u8]>,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(session.unwrap_or_default());
        item.session_bytes = self.buffer.len() - start;
        write(&mut self.buffer);
        item.bytes = self.buffer.len() - start;
        item.replies_to_skip = item.hidden;
        self.logged_count += usize::from(item.is_logged);
        self.unloggable_count += usize::from(item.is_unloggable);
        match item.kind {
            Kind::Plain | Kind::Subscribe => {}
            Kind::Watch => self.watches_at_back = true,
            Kind::Unwatch | Kind::Exec => self.watches_at_back = false,
        }
        self.commands.push_back(item);
    }

    /// Adds to the leader's reply to the only queued command.
    pub(crate) fn add_own_part(&mut self, part: Option<OwnPart>) {
        debug_assert_eq!(self.len(), 1);
        self.own_part = part.map(|part| (part, Vec::new()));
    }

    /// Queues a local reply after the commands in flight.
    pub(crate) fn push_said(&mut self, bytes: Vec<u8>) {
        if bytes.is_empty() {
            return;
        }
        assert!(!self.is_empty(), "a local reply is queued only after a pending command");
        self.commands.push_back(ProxiedCommand {
            local_reply: Some(bytes.into()),
            ..ProxiedCommand::default()
        });
    }

    /// Takes up to `bytes_max` unsent bytes for the leader.
    pub(crate) fn take_unsent(&mut self, bytes_max: usize) -> Vec<u8> {
        let unsent_bytes = self.buffer.len() - self.sent;
        let due_bytes = match self.unsent_part_bytes {
            0 => unsent_bytes,
            part_bytes => part_bytes.min(unsent_bytes),
        };
        let bytes = self.buffer[self.sent..][..due_bytes.min(bytes_max)].to_vec();
        self.sent += bytes.len();
        self.unsent_part_bytes = due_bytes - bytes.len();
        bytes
    }

    /// Handles part of the first command's reply. False if no reply is expected. A transaction's
    /// queued commands may be answered while the rest is still unsent.
    pub(crate) fn on_piece(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> bool {
        if !self.is_asked() {
            return false;
        }
        let Some(first) = self.commands.front() else { return false };
        if first.replies_to_skip > 0 {
            return true;
        }
        if let Some(muting) = &first.muting {
            let start = out.len();
            self.results.on_muted_piece(bytes, muting, first.silent, out);
            self.has_partial_reply |= out.len() > start;
            return true;
        }
        self.results.on_piece(bytes, !first.after_positions.is_empty());
        if !first.silent && first.local_reply.is_none() {
            self.has_partial_reply = true;
            self.own_part.as_mut().map_or(out, |(_, reply)| reply).extend_from_slice(bytes);
        }
        true
    }

    /// Whether the first command can get a reply: it is fully sent, or a partly sent transaction.
    pub(crate) fn is_asked(&self) -> bool {
        self.commands.front().is_some_and(|first| match first.replies_to_skip {
            0 => first.bytes > 0 && self.answered + first.bytes <= self.sent,
            _ => self.is_under_way(),
        })
    }

    /// Whether the reply that is being received shows the leader's data to the client.
    pub(crate) fn shows_data(&self) -> bool {
        self.has_partial_reply
            && !self.results.is_error()
            && self.commands.front().is_some_and(|first| first.reads)
    }

    /// Whether the reply that is being received acknowledges a write.
    pub(crate) fn acknowledges_write(&self) -> bool {
        !self.results.is_error() && self.commands.front().is_some_and(|first| first.is_logged)
    }

    /// Records a push. It may be one of a subscription's confirmations, which a retry must not
    /// duplicate.
    pub(crate) fn note_push(&mut self) {
        self.has_partial_reply |=
            self.commands.front().is_some_and(|it| it.kind == Kind::Subscribe);
    }

    /// Handles the end of a reply. Returns the session changes that have run.
    pub(crate) fn on_reply_end(&mut self, is_array: bool, out: &mut Vec<u8>) -> Vec<OwnedArgs> {
        let Some(first) = self.commands.front_mut() else { return Vec::new() };
        if first.replies_to_skip > 0 {
            first.replies_to_skip -= 1;
            return Vec::new();
        }
        let has_run = if first.kind == Kind::Exec { is_array } else { !self.results.is_error() };
        let mut session_changes =
            if has_run { std::mem::take(&mut first.after) } else { Vec::new() };
        if !Fault::FailedChangeApplied.is_injected() {
            let mut positions = first.after_positions.iter();
            session_changes
                .retain(|_| positions.next().is_none_or(|at| !self.results.is_element_error(*at)));
        }
        self.pop(out);
        while self.commands.front().is_some_and(|item| item.bytes == 0) {
            self.pop(out);
        }
        session_changes
    }

    fn pop(&mut self, out: &mut Vec<u8>) {
        let Some(first) = self.commands.pop_front() else { return };
        self.has_partial_reply = false;
        self.answered_count += first.command_count();
        self.logged_count -= usize::from(first.is_logged);
        self.unloggable_count -= usize::from(first.is_unloggable);
        if let Some((part, reply)) = self.own_part.take() {
            part.merge(&reply, out);
        }
        out.extend_from_slice(first.local_reply.as_deref().unwrap_or_default());
        let results = std::mem::take(&mut self.results);
        match first.kind {
            Kind::Plain | Kind::Subscribe => {}
            Kind::Watch => self.watches_at_front |= !results.is_error(),
            Kind::Unwatch | Kind::Exec => self.watches_at_front = false,
        }
        if first.session_bytes > 0 {
            let end = self.answered + first.session_bytes;
            self.session.clear();
            self.session.extend_from_slice(&self.buffer[self.answered..end]);
        }
        self.answered += first.bytes;
        if self.answered == self.buffer.len() || self.answered > ANSWERED_BYTES_MAX {
            self.buffer.drain(..self.answered);
            self.sent -= self.answered;
            self.answered = 0;
            if self.buffer.is_empty() {
                self.buffer.shrink_to(ANSWERED_BYTES_MAX);
            }
        }
    }

    /// Counts a lost connection against the commands in flight, which have changed nothing. They
    /// were sent in `term`, if that is known. A command that is given up keeps its error in reply
    /// order.
    pub(crate) fn count_loss(&mut self, term: Option<Term>) {
        let has_leader_survived =
            std::mem::replace(&mut self.last_lost_term, term) == term && term.is_some();
        self.substitute(|item| {
            let is_costly = (item.reads || item.is_logged) && !item.is_cheap && !item.blocking;
            let blame = if has_leader_survived && item.is_repeated { 1 } else { RESETS_PER_LOSS };
            item.blame += blame * u8::from(is_costly);
            item.is_repeated = true;
            (item.blame >= BLAME_MAX).then(|| item.error(NOT_RETRIED))
        });
    }

    /// Calls `reply_of` for each command in flight, in order. A command for which it has a reply
    /// becomes a no-op with that reply. The queue must be rewound afterwards.
    fn substitute(&mut self, mut reply_of: impl FnMut(&mut ProxiedCommand) -> Option<Vec<u8>>) {
        let (text, sent) = (std::mem::take(&mut self.buffer), std::mem::take(&mut self.sent));
        let mut start = std::mem::take(&mut self.answered);
        for item in &mut self.commands {
            let (encoded, offset) = (&text[start..start + item.bytes], self.buffer.len());
            let is_in_flight = start < sent && item.bytes > 0;
            start += item.bytes;
            if let Some(reply) = is_in_flight.then(|| reply_of(item)).flatten() {
                let (name, kind) = match item.kind {
                    Kind::Exec | Kind::Unwatch => (&b"UNWATCH"[..], Kind::Unwatch),
                    kind => (&b"PING"[..], kind),
                };
                self.buffer.extend_from_slice(&encoded[..item.session_bytes]);
                write_command(&mut self.buffer, [name].into_iter());
                self.logged_count -= usize::from(item.is_logged);
                self.unloggable_count -= usize::from(item.is_unloggable);
                let shown = if item.silent { Box::default() } else { reply.into() };
                *item = ProxiedCommand {
                    kind,
                    silent: item.silent,
                    harmless: true,
                    protocol: item.protocol,
                    local_reply: item.local_reply.take().or(Some(shown)),
                    bytes: self.buffer.len() - offset,
                    session_bytes: item.session_bytes,
                    ..ProxiedCommand::default()
                };
            } else {
                self.buffer.extend_from_slice(encoded);
            }
            if is_in_flight {
                self.sent = self.buffer.len();
            }
        }
    }

    /// Prepares to resend all commands to a new leader. They must be unexecuted or safe to repeat.
    /// Returns whether a future EXEC has lost its watches; a queued one fails as if keys changed.
    pub(crate) fn rewind(&mut self) -> bool {
        self.sent = self.answered;
        self.unsent_part_bytes = 0;
        self.results = ReplyResults::default();
        self.commands.iter_mut().for_each(|item| item.replies_to_skip = item.hidden);
        if !std::mem::take(&mut self.watches_at_front) || Fault::WatchForgotten.is_injected() {
            return false;
        }
        let ends_watch = |item: &ProxiedCommand| matches!(item.kind, Kind::Exec | Kind::Unwatch);
        match self.commands.iter().position(ends_watch) {
            Some(index) if self.commands[index].kind == Kind::Exec => {
                self.abort_exec(index);
                false
            }
            Some(_) => false,
            None => {
                self.watches_at_back = self.commands.iter().any(|item| item.kind == Kind::Watch)
                    && !Fault::ResentWatchForgotten.is_injected();
                true
            }
        }
    }

    /// Instead of a transaction the leader gets UNWATCH, and the client a null.
    fn abort_exec(&mut self, index: usize) {
        let offset: usize = self.commands.iter().take(index).map(|item| item.bytes).sum();
        let item = &mut self.commands[index];
        let start = self.answered + offset + item.session_bytes;
        let end = self.answered + offset + item.bytes;
        let (mut unwatch, mut null) = (Vec::new(), Vec::new());
        write_command(&mut unwatch, [&b"UNWATCH"[..]].into_iter());
        item.bytes = item.session_bytes + unwatch.len();
        self.buffer.splice(start..end, unwatch);
        if !item.silent {
            Reply::new(&mut null, item.protocol).null_array();
        }
        item.local_reply = Some(null.into());
        item.kind = Kind::Unwatch;
        item.harmless = true;
        self.logged_count -= usize::from(std::mem::take(&mut item.is_logged));
        item.after = Vec::new();
        item.muting = None;
        item.hidden = 0;
        item.replies_to_skip = 0;
    }

    /// The session state to send first to a new leader.
    pub fn session(&self) -> &[u8] {
        &self.session
    }

    /// Records a session state that no command has carried to the leader. None may be queued.
    pub(crate) fn set_session(&mut self, session: Vec<u8>) {
        self.session = session;
    }

    /// Answers every queued command with an error.
    pub(crate) fn refuse_all(&mut self, error: &str, out: &mut Vec<u8>) {
        for item in &self.commands {
            match &item.local_reply {
                Some(local_reply) => out.extend_from_slice(local_reply),
                None if item.silent => {}
                None => Reply::new(out, item.protocol).error(error),
            }
        }
        *self = Queue::default();
    }

    /// Whether the last command is a transaction with CLIENT REPLY.
    pub(crate) fn sets_reply_mode(&self) -> bool {
        self.commands.back().is_some_and(|last| last.muting.is_some())
    }

    /// The commands as their client has sent them, if the client gets each of their replies.
    pub(crate) fn as_plain_input(&self) -> Option<Vec<u8>> {
        let (mut out, mut start) = (Vec::new(), self.answered);
        for item in &self.commands {
            if item.silent
                || item.local_reply.is_some()
                || item.hidden > 0
                || !item.after.is_empty()
            {
                return None;
            }
            out.extend_from_slice(&self.buffer[start + item.session_bytes..start + item.bytes]);
            start += item.bytes;
        }
        Some(out)
    }

    /// Encodes the queue as local input, for when this node becomes the leader.
    pub(crate) fn unroll(&self) -> Vec<u8> {
        let mut out = self.session.clone();
        let mut start = self.answered;
        for item in &self.commands {
            let text = &self.buffer[start..start + item.bytes];
            start += item.bytes;
            if let Some(muting) = &item.muting {
                let mut original = Vec::new();
                write_transaction(&mut original, &muting.original);
                let (hidden, exec) = original.split_at(original.len() - visible_tail_bytes(item));
                out.extend_from_slice(&text[..item.session_bytes]);
                write_mode(&mut out, false);
                out.extend_from_slice(hidden);
                write_mode(&mut out, !item.silent);
                out.extend_from_slice(exec);
            } else if item.bytes > 0 {
                let (session, command) = text.split_at(item.session_bytes);
                let quiet = item.silent || item.local_reply.is_some();
                let shown = if quiet { 0 } else { visible_tail_bytes(item) };
                let (hidden, shown) = command.split_at(command.len() - shown.min(command.len()));
                out.extend_from_slice(session);
                write_mode(&mut out, false);
                out.extend_from_slice(hidden);
                write_mode(&mut out, true);
                out.extend_from_slice(shown);
            }
            if let Some(local_reply) = item.local_reply.as_ref().filter(|it| !it.is_empty()) {
                write_say(&mut out, local_reply);
            }
        }
        out
    }
}

const EXEC: &[u8] = b"EXEC";

/// MULTI, commands, EXEC.
pub(crate) fn write_transaction(out: &mut Vec<u8>, commands: &[OwnedArgs]) {
    write_queued(out, commands);
    write_command(out, [EXEC].into_iter());
}

/// Encodes a transaction without its EXEC.
pub(crate) fn write_queued(out: &mut Vec<u8>, commands: &[OwnedArgs]) {
    write_command(out, [&b"MULTI"[..]].into_iter());
    for command in commands {
        write_command(out, command.as_args().iter_from(0));
    }
}

/// The length of the trailing command whose reply the client gets; `usize::MAX` for all.
fn visible_tail_bytes(item: &ProxiedCommand) -> usize {
    if item.kind != Kind::Exec {
        return usize::MAX;
    }
    let mut exec = Vec::new();
    write_command(&mut exec, [EXEC].into_iter());
    exec.len()
}

#[cfg(test)]
mod tests;
