//! A proxied client's unanswered commands, in order. They are kept so that they can be resent to
//! the next leader after a hand-over.
//!
//! Invariant: the first item is never a purely local reply (`instead` without command text), since
//! that is sent at once.

use std::collections::VecDeque;

use engine::args::OwnedArgs;
use engine::number::parse_i64;
use engine::reply::{Protocol, Reply};
use replication::fault::{Fault, is_planted};

use super::words::{find_word, write_command, write_mode, write_say, write_word};
use crate::connection::timeout::BlockingTimeout;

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
pub struct Passed {
    pub kind: Kind,
    /// CLIENT REPLY OFF or SKIP.
    pub silent: bool,
    /// The command changes nothing, so it is safe to repeat.
    pub harmless: bool,
    /// A read, which might overload the leader.
    pub reads: bool,
    pub blocking: bool,
    /// The leader reported this read as blocked, so it cannot have caused a leader failure.
    pub is_blocked: bool,
    /// The blocking timeout, if any.
    pub patience: Option<Box<BlockingTimeout>>,
    /// The number of replies to discard before the client's reply.
    pub hidden: usize,
    /// The protocol for locally generated replies.
    pub protocol: Protocol,
    /// A transaction's session changes, applied locally once it has run.
    pub after: Vec<OwnedArgs>,
    /// A local reply that replaces the leader's.
    pub(crate) instead: Option<Box<[u8]>>,
    pub(crate) bytes: usize,
    pub(crate) session_bytes: usize,
    pub(crate) hidden_left: usize,
}

#[derive(Debug, Default)]
pub struct Queue {
    /// The commands' text; before `used` it is answered, before `sent` it is sent.
    text: Vec<u8>,
    used: usize,
    sent: usize,
    passed: VecDeque<Passed>,
    /// The session state at the first queued command.
    session: Vec<u8>,
    /// Whether keys are watched at the leader before the first command, and after the last.
    watching: bool,
    watches: bool,
    /// Part of the first command's reply has gone to the client.
    begun: bool,
    /// The clients that the first command has killed at this node, and the leader's reply so far.
    killed: Option<(u64, Vec<u8>)>,
}

/// Answered bytes at the front of `text` are discarded beyond this size.
const USED_BYTES_MAX: usize = 64 * 1024;

impl Queue {
    pub fn is_empty(&self) -> bool {
        self.passed.is_empty()
    }

    pub fn len(&self) -> usize {
        self.passed.len()
    }

    /// The size of the unanswered commands.
    pub fn bytes(&self) -> usize {
        self.text.len() - self.used
    }

    pub fn memory_bytes(&self) -> usize {
        self.text.capacity() + self.passed.capacity() * size_of::<Passed>()
    }

    /// Whether keys are watched as far as the client knows.
    pub fn watches(&self) -> bool {
        self.watches
    }

    /// Whether later commands need the same connection to the leader.
    pub fn binds_connection(&self) -> bool {
        self.watches || self.passed.iter().any(|passed| passed.kind == Kind::Subscribe)
    }

    pub fn has_blocking(&self) -> bool {
        self.passed.iter().any(|passed| passed.blocking)
    }

    /// Whether the first command is a blocking write that has not been sent.
    pub fn will_wait_for_key(&self) -> bool {
        let waits = |passed: &Passed| passed.blocking && !passed.harmless;
        !self.is_under_way() && self.passed.front().is_some_and(waits)
    }

    /// Whether any queued command is in flight.
    pub fn is_under_way(&self) -> bool {
        self.sent > self.used
    }

    pub fn is_sent(&self) -> bool {
        self.sent == self.text.len()
    }

    /// Starts the first command's timeout, once it has been sent.
    pub fn begin_wait(&mut self, now_ns: u64) {
        let asked = self.is_asked();
        let first = self.passed.front_mut().filter(|_| asked);
        if let Some(patience) = first.and_then(|first| first.patience.as_mut()) {
            patience.begin(now_ns);
        }
    }

    /// Before a resend, reduces the first command's timeout to the time remaining.
    pub fn shorten_wait(&mut self, now_ns: u64) {
        let Some(first) = self.passed.front_mut().filter(|_| self.sent == self.used) else {
            return;
        };
        let Some(patience) = &first.patience else { return };
        let Some(rest) = patience.rest(now_ns) else { return };
        let (start, end) = (self.used + first.session_bytes, self.used + first.bytes);
        let Some(word) = find_word(&self.text[start..end], patience.place) else { return };
        let mut shorter = Vec::new();
        write_word(&mut shorter, rest.as_bytes());
        first.bytes = first.bytes - word.len() + shorter.len();
        self.text.splice(start + word.start..start + word.end, shorter);
    }

    /// Replaces the first command, now blocked at the leader, with the form to use on a resend.
    pub fn replace_first(&mut self, command: Vec<u8>) {
        let asked = self.is_asked();
        let Some(first) = self.passed.front_mut().filter(|first| asked && first.hidden == 0) else {
            return;
        };
        let old = self.used + first.session_bytes..self.used + first.bytes;
        first.is_blocked = true;
        first.bytes = first.session_bytes + command.len();
        self.sent = self.sent - old.len() + command.len();
        self.text.splice(old, command);
    }

    /// Whether all commands in flight are safe to repeat.
    pub fn may_repeat(&self) -> bool {
        let mut end = self.used;
        let sent = self.passed.iter().take_while(|passed| {
            let begins = end < self.sent;
            end += passed.bytes;
            begins
        });
        !self.begun && sent.into_iter().all(|passed| passed.harmless)
    }

    /// Appends a command. `session`: the session state, if it has changed.
    pub fn push(
        &mut self,
        mut passed: Passed,
        session: Option<&[u8]>,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let start = self.text.len();
        self.text.extend_from_slice(session.unwrap_or_default());
        passed.session_bytes = self.text.len() - start;
        write(&mut self.text);
        passed.bytes = self.text.len() - start;
        passed.hidden_left = passed.hidden;
        match passed.kind {
            Kind::Plain | Kind::Subscribe => {}
            Kind::Watch => self.watches = true,
            Kind::Unwatch | Kind::Exec => self.watches = false,
        }
        self.passed.push_back(passed);
    }

    /// Adds to the leader's count for CLIENT KILL, which must be the only queued command.
    pub(crate) fn add_killed(&mut self, count: u64) {
        debug_assert_eq!(self.len(), 1);
        self.killed = (count > 0).then_some((count, Vec::new()));
    }

    /// Queues a local reply after the commands in flight.
    pub fn push_said(&mut self, bytes: Vec<u8>) {
        if bytes.is_empty() {
            return;
        }
        assert!(!self.is_empty(), "otherwise it is said at once");
        self.passed.push_back(Passed { instead: Some(bytes.into()), ..Passed::default() });
    }

    /// Takes up to `bytes_max` unsent bytes for the leader.
    pub fn take_unsent(&mut self, bytes_max: usize) -> Vec<u8> {
        let end = self.text.len().min(self.sent.saturating_add(bytes_max));
        let bytes = self.text[self.sent..end].to_vec();
        self.sent = end;
        bytes
    }

    /// Handles part of the first command's reply. False if no reply is expected. A transaction's
    /// queued commands may be answered while the rest is still unsent.
    pub fn on_piece(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> bool {
        if !self.is_asked() {
            return false;
        }
        let Some(first) = self.passed.front() else { return false };
        if first.hidden_left == 0 && !first.silent && first.instead.is_none() {
            self.begun = true;
            self.killed.as_mut().map_or(out, |(_, reply)| reply).extend_from_slice(bytes);
        }
        true
    }

    /// Whether the first command can get a reply: it is fully sent, or a partly sent transaction.
    pub fn is_asked(&self) -> bool {
        self.passed.front().is_some_and(|first| match first.hidden_left {
            0 => first.bytes > 0 && self.used + first.bytes <= self.sent,
            _ => self.is_under_way(),
        })
    }

    /// Records that the client has seen output of the first command.
    pub fn note_begun(&mut self) {
        self.begun = true;
    }

    /// Handles the end of a reply. Returns a transaction's session changes.
    pub fn on_reply_end(&mut self, array: bool, out: &mut Vec<u8>) -> Vec<OwnedArgs> {
        let Some(first) = self.passed.front_mut() else { return Vec::new() };
        if first.hidden_left > 0 {
            first.hidden_left -= 1;
            return Vec::new();
        }
        let after = if array { std::mem::take(&mut first.after) } else { Vec::new() };
        self.pop(out);
        while self.passed.front().is_some_and(|passed| passed.bytes == 0) {
            self.pop(out);
        }
        after
    }

    fn pop(&mut self, out: &mut Vec<u8>) {
        let Some(first) = self.passed.pop_front() else { return };
        self.begun = false;
        if let Some((count, reply)) = self.killed.take() {
            write_kill_reply(out, count, &reply);
        }
        out.extend_from_slice(first.instead.as_deref().unwrap_or_default());
        match first.kind {
            Kind::Plain | Kind::Subscribe => {}
            Kind::Watch => self.watching = true,
            Kind::Unwatch | Kind::Exec => self.watching = false,
        }
        if first.session_bytes > 0 {
            let end = self.used + first.session_bytes;
            self.session.clear();
            self.session.extend_from_slice(&self.text[self.used..end]);
        }
        self.used += first.bytes;
        if self.used == self.text.len() || self.used > USED_BYTES_MAX {
            self.text.drain(..self.used);
            self.sent -= self.used;
            self.used = 0;
            if self.text.is_empty() {
                self.text.shrink_to(USED_BYTES_MAX);
            }
        }
    }

    /// After losing the leader, fails the reads in flight, in order, since one may have caused
    /// that.
    pub fn give_up_reads(&mut self, error: &str) {
        let (text, sent) = (std::mem::take(&mut self.text), self.sent);
        let mut start = std::mem::take(&mut self.used);
        for passed in &mut self.passed {
            let is_suspect = passed.reads && !std::mem::take(&mut passed.is_blocked);
            let (own, given_up) = (&text[start..start + passed.bytes], start < sent && is_suspect);
            start += passed.bytes;
            if !given_up {
                self.text.extend_from_slice(own);
                continue;
            }
            let (instead, kind) = match passed.kind {
                Kind::Exec => (&b"UNWATCH"[..], Kind::Unwatch),
                kind => (&b"PING"[..], kind),
            };
            let before = self.text.len();
            self.text.extend_from_slice(&own[..passed.session_bytes]);
            write_command(&mut self.text, [instead].into_iter());
            let mut said = Vec::new();
            if !passed.silent {
                Reply::new(&mut said, passed.protocol).error(error);
            }
            *passed = Passed {
                kind,
                silent: passed.silent,
                harmless: true,
                protocol: passed.protocol,
                instead: Some(said.into()),
                bytes: self.text.len() - before,
                session_bytes: passed.session_bytes,
                ..Passed::default()
            };
        }
        self.sent = 0;
    }

    /// Prepares to resend all commands to a new leader. They must be unexecuted or safe to repeat.
    /// Returns whether a future EXEC has lost its watches; a queued one fails as if keys changed.
    pub fn rewind(&mut self) -> bool {
        self.sent = self.used;
        self.passed.iter_mut().for_each(|passed| passed.hidden_left = passed.hidden);
        if !std::mem::take(&mut self.watching) || is_planted(Fault::WatchForgotten) {
            return false;
        }
        let ends = |passed: &Passed| matches!(passed.kind, Kind::Exec | Kind::Unwatch);
        match self.passed.iter().position(ends) {
            Some(place) if self.passed[place].kind == Kind::Exec => {
                self.give_up_exec(place);
                false
            }
            Some(_) => false,
            None => {
                self.watches = false;
                true
            }
        }
    }

    /// Instead of a transaction the leader gets UNWATCH, and the client a null.
    fn give_up_exec(&mut self, place: usize) {
        let before: usize = self.passed.iter().take(place).map(|passed| passed.bytes).sum();
        let passed = &mut self.passed[place];
        let start = self.used + before + passed.session_bytes;
        let end = self.used + before + passed.bytes;
        let (mut unwatch, mut null) = (Vec::new(), Vec::new());
        write_command(&mut unwatch, [&b"UNWATCH"[..]].into_iter());
        passed.bytes = passed.session_bytes + unwatch.len();
        self.text.splice(start..end, unwatch);
        if !passed.silent {
            Reply::new(&mut null, passed.protocol).null_array();
        }
        passed.instead = Some(null.into());
        passed.kind = Kind::Unwatch;
        passed.harmless = true;
        passed.after = Vec::new();
        (passed.hidden, passed.hidden_left) = (0, 0);
    }

    /// The session state to send first to a new leader.
    pub fn session(&self) -> &[u8] {
        &self.session
    }

    /// Answers every queued command with an error.
    pub fn refuse_all(&mut self, error: &str, out: &mut Vec<u8>) {
        for passed in &self.passed {
            match &passed.instead {
                Some(said) => out.extend_from_slice(said),
                None if passed.silent => {}
                None => Reply::new(out, passed.protocol).error(error),
            }
        }
        *self = Queue::default();
    }

    /// Encodes the queue as local input, for when this node becomes the leader.
    pub fn unroll(&self) -> Vec<u8> {
        let mut out = self.session.clone();
        let mut start = self.used;
        for passed in &self.passed {
            let text = &self.text[start..start + passed.bytes];
            start += passed.bytes;
            if passed.bytes > 0 {
                let (session, command) = text.split_at(passed.session_bytes);
                let quiet = passed.silent || passed.instead.is_some();
                let shown = if quiet { 0 } else { last_bytes(passed) };
                let (hidden, shown) = command.split_at(command.len() - shown.min(command.len()));
                out.extend_from_slice(session);
                write_mode(&mut out, false);
                out.extend_from_slice(hidden);
                write_mode(&mut out, true);
                out.extend_from_slice(shown);
            }
            if let Some(said) = &passed.instead {
                write_say(&mut out, said);
            }
        }
        out
    }
}

/// The leader's reply to CLIENT KILL, corrected for `count` more clients.
#[cold]
fn write_kill_reply(out: &mut Vec<u8>, count: u64, reply: &[u8]) {
    let mut out = Reply::new(out, Protocol::Resp2);
    match reply.trim_ascii_end().strip_prefix(b":").and_then(parse_i64) {
        Some(others) => out.integer(others.saturating_add_unsigned(count)),
        None if reply.starts_with(b"-ERR No such client") => out.ok(),
        None => out.raw(reply),
    }
}

const EXEC: &[u8] = b"EXEC";

/// MULTI, commands, EXEC.
pub fn write_transaction(out: &mut Vec<u8>, commands: &[OwnedArgs]) {
    write_command(out, [&b"MULTI"[..]].into_iter());
    for command in commands {
        write_command(out, command.as_args().iter_from(0));
    }
    write_command(out, [EXEC].into_iter());
}

/// The length of the trailing command whose reply the client gets; `usize::MAX` for all.
fn last_bytes(passed: &Passed) -> usize {
    if passed.kind != Kind::Exec {
        return usize::MAX;
    }
    let mut exec = Vec::new();
    write_command(&mut exec, [EXEC].into_iter());
    exec.len()
}

#[cfg(test)]
mod tests;
