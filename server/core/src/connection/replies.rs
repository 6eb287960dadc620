//! A connection's replies, in the order of its commands, each held until it may leave.

use std::collections::VecDeque;

use base::limits::{
    EXPECTED_ANSWERS_MAX, EXPECTED_BRIEF_ANSWERS_MAX, FIRST_ANSWER_BYTES, IDLE_BUFFER_BYTES_MAX,
    PIPELINE_GROWTH, UNSENT_REPLY_BYTES_MAX,
};
use engine::table::alloc_size;

use super::tunnel::scanner::{Scanner, What};

mod shared;

pub use shared::take_long_body;

/// Why replies do not leave yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hold {
    /// Until this entry of this shard is released.
    Release { shard: u16, index: u64 },
    /// Until another core, a gathering or a blocked command answers under this ticket. `soon`:
    /// nothing but work of our own stands between.
    Answer { ticket: u64, soon: bool },
    /// Behind what stands before it, no longer held by itself.
    Open,
}

/// Replies are sent by themselves from here on, though more is about to come.
const WORTH_A_SEND_BYTES: usize = 16 * 1024;

/// Used bytes in front of `later` are given up from here on, though more is held behind them.
const LATER_USED_BYTES_MAX: usize = 64 * 1024;

/// One stretch of replies. Its bytes are `later` up to `end` from where the one before it ends,
/// followed by `answer`.
#[derive(Debug)]
struct Held {
    hold: Hold,
    /// A position, counted since the connection began. Not yet known of the last one, which goes
    /// on to the end of `later`.
    end: u64,
    /// An answer that came before what stands in front of it may leave.
    answer: Vec<u8>,
    /// The answer that comes is not wanted.
    silent: bool,
    /// Another core's answer, whose size nobody knows yet, is to come.
    forwarded: bool,
    /// That answer is a status or a number.
    brief: bool,
}

/// As [`EXPECTED_BRIEF_ANSWERS_MAX`] reckons.
const _: () = assert!(size_of::<Held>() <= 64);

impl Held {
    fn new(hold: Hold, end: u64) -> Held {
        Held { hold, end, answer: Vec::new(), silent: false, forwarded: false, brief: false }
    }

    fn awaits(&self, ticket: u64) -> bool {
        matches!(self.hold, Hold::Answer { ticket: own, .. } if own == ticket)
    }

    /// Nothing but an answer may stand here.
    fn is_for_an_answer(&self) -> bool {
        matches!(self.hold, Hold::Answer { .. }) || !self.answer.is_empty()
    }
}

/// Where a part of several replies begins; see [`Replies::begin_part`].
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct Part(u64);

/// What is to be sent, what is held, what is on its way.
///
/// Invariant: `later` is empty while nothing is held.
#[derive(Debug, Default)]
pub struct Replies {
    ready: Vec<u8>,
    held: VecDeque<Held>,
    /// The bytes of what is held, but for early answers, in one buffer.
    later: Vec<u8>,
    /// How much of `later` has become ready.
    later_used: usize,
    /// The position of the first byte of `later`.
    later_base: u64,
    /// Bytes of answers that came early.
    early_bytes: usize,
    /// Held stretches that have left.
    popped: u64,
    /// Held places without their answer.
    expected: usize,
    /// Those of them that are for a status or a number.
    brief: usize,
    /// Those of them that are for other cores' answers, and bytes of the commands that went there
    /// since there last was none.
    forwarded: usize,
    forwarded_bytes: usize,
    /// How large such an answer may be, as far as those that came tell.
    answer_bytes: Option<usize>,
    /// Such answers to the pipeline under way.
    pipeline_answers: usize,
    /// The stretch behind the last answer, counted as `popped` is. The next answer is mostly there.
    next_answered: u64,
    /// Size of the buffer now being sent; 0 when none is.
    sending_bytes: usize,
    /// A sent buffer, kept for the next replies.
    spare: Vec<u8>,
    /// Large strings that the buffers lack, and their bytes.
    strings: Option<Box<shared::Strings>>,
    shared_bytes: usize,
}

impl Replies {
    /// Where the next reply is written: behind everything before it. Returns where it begins.
    pub fn begin(&mut self) -> (&mut Vec<u8>, usize) {
        if self.held.back().is_some_and(Held::is_for_an_answer) {
            self.push_held(Hold::Open, self.later.len());
        }
        let buffer = self.last_buffer();
        let start = buffer.len();
        (buffer, start)
    }

    /// Ends the reply that `begin` started at `start`: it waits for this entry too. Returns where
    /// it begins now, for the next thing that it waits for.
    #[must_use]
    #[inline(always)]
    pub fn hold_from(&mut self, start: usize, hold: Hold) -> usize {
        if self.held.back().is_some_and(|held| held.hold == hold) {
            return start;
        }
        if self.held.is_empty() {
            self.later.extend_from_slice(&self.ready[start..]);
            self.ready.truncate(start);
            self.push_held(hold, 0);
            return 0;
        }
        self.push_held(hold, start);
        start
    }

    /// Begins a part that may have several replies and places for answers, as a transaction has.
    pub fn begin_part(&mut self) -> Part {
        self.push_held(Hold::Open, self.later.len());
        Part(self.popped + self.held.len() as u64 - 1)
    }

    /// Everything of a part that began in this turn waits for these entries.
    pub fn hold_part(&mut self, part: Part, holds: &[Hold]) {
        let at = (part.0 - self.popped) as usize;
        let alone = at + 1 == self.held.len() && !self.held[at].is_for_an_answer();
        if at > 0 && alone && holds == std::slice::from_ref(&self.held[at - 1].hold) {
            // It stands behind what waits for the same: no need for a stretch of its own.
            self.held.pop_back();
            return;
        }
        for hold in holds {
            if self.held[at].hold == Hold::Open {
                self.held[at].hold = hold.clone();
                continue;
            }
            let end = self.start_of(at);
            self.held.insert(at, Held::new(hold.clone(), end));
            self.strings.iter_mut().for_each(|strings| strings.on_inserted(part.0));
        }
    }

    /// Takes back what was written of a part: CLIENT REPLY OFF and SKIP.
    pub fn discard_part(&mut self, part: Part) {
        let at = (part.0 - self.popped) as usize;
        let start = self.start_of(at);
        self.held.iter_mut().skip(at).for_each(|held| held.end = start);
        self.later.truncate((start - self.later_base) as usize);
    }

    /// The position at which a stretch begins.
    fn start_of(&self, at: usize) -> u64 {
        match at.checked_sub(1) {
            Some(before) => self.held[before].end,
            None => self.later_base + self.later_used as u64,
        }
    }

    /// Keeps a place for the answer that comes under this ticket; `soon`, see [`Hold::Answer`].
    /// Where the answer is not wanted, the place keeps the order and stays empty.
    pub fn expect_answer(&mut self, ticket: u64, soon: bool, silent: bool) {
        self.expected += 1;
        self.push_held(Hold::Answer { ticket, soon }, self.later.len());
        if let Some(place) = self.held.back_mut() {
            place.silent = silent;
        }
    }

    /// The same for a command of so many bytes that goes to another core.
    pub fn expect_forwarded(&mut self, ticket: u64, silent: bool, brief: bool, bytes: usize) {
        self.expect_answer(ticket, true, silent);
        if let Some(place) = self.held.back_mut() {
            (place.forwarded, place.brief) = (true, brief);
        }
        self.brief += usize::from(brief);
        self.forwarded += 1;
        self.forwarded_bytes += bytes;
    }

    /// How many answers of other cores to forwarded commands are still to come.
    pub fn awaited_of_cores(&self) -> usize {
        self.forwarded
    }

    /// Another core has answered. `bytes`: how much, unless that tells nothing of others.
    fn note_answer(&mut self, bytes: Option<usize>) {
        self.forwarded -= 1;
        if self.forwarded == 0 {
            self.forwarded_bytes = 0;
        }
        let Some(bytes) = bytes else { return };
        self.pipeline_answers += 1;
        let before = self.answer_bytes.unwrap_or(FIRST_ANSWER_BYTES);
        self.answer_bytes = Some(bytes.max(before - before.saturating_sub(bytes) / 4));
    }

    /// Whether what other cores were asked may be answered with as much as a client may leave
    /// unread, or the commands themselves are as much.
    pub fn is_owed_plenty(&self) -> bool {
        let answer_bytes = self.answer_bytes.unwrap_or(FIRST_ANSWER_BYTES);
        let owed = self.unsent_bytes() + self.unsized_answers() * answer_bytes;
        let plenty =
            owed >= UNSENT_REPLY_BYTES_MAX || self.forwarded_bytes > UNSENT_REPLY_BYTES_MAX;
        self.forwarded > 0 && plenty
    }

    /// Puts an answer into its place; it may leave once what stands before it has left, and once
    /// `hold` allows. False if nobody waits under this ticket.
    pub fn answer(&mut self, ticket: u64, hold: Hold, bytes: &[u8]) -> bool {
        let Some(place) = self.search_order().find(|place| self.held[*place].awaits(ticket)) else {
            return false;
        };
        self.next_answered = self.popped + place as u64 + 1;
        self.expected -= 1;
        let brief = std::mem::take(&mut self.held[place].brief);
        self.brief -= usize::from(brief);
        if std::mem::take(&mut self.held[place].forwarded) {
            self.note_answer((!brief).then_some(bytes.len()));
        }
        let bytes = if self.held[place].silent { b"" } else { bytes };
        if place == 0 && hold == Hold::Open && self.strings.is_none() {
            self.pop_held();
            self.ready.extend_from_slice(bytes);
            self.open(|_| 0);
            return true;
        }
        self.early_bytes += bytes.len();
        let held = &mut self.held[place];
        held.answer.extend_from_slice(bytes);
        held.hold = hold;
        if self.strings.is_some() {
            self.open(|_| 0);
        }
        true
    }

    /// The places in the order in which an answer looks for its own. A core answers in order.
    fn search_order(&self) -> impl Iterator<Item = usize> {
        let first = (self.next_answered.saturating_sub(self.popped) as usize).min(self.held.len());
        (first..self.held.len()).chain(0..first)
    }

    /// The client has nothing left to run. Its next pipeline may be for other values.
    pub fn end_pipeline(&mut self) {
        if self.forwarded == 0 {
            self.pipeline_answers = 0;
        }
    }

    /// What the place of this ticket held back may leave.
    pub fn open_answer(&mut self, ticket: u64) {
        self.answer(ticket, Hold::Open, b"");
    }

    /// Moves replies that nothing holds any more to what is sent next.
    pub fn open(&mut self, released: impl Fn(u16) -> u64) {
        while let Some(front) = self.held.front() {
            match front.hold {
                Hold::Release { shard, index } if released(shard) < index => break,
                Hold::Answer { .. } => break,
                _ => self.pop_held(),
            }
        }
    }

    /// Replaces each reply that has not left by an error. Returns how many there were.
    pub fn replace_all(&mut self, error: &str) -> usize {
        let mut count = self.held.iter().filter(|held| held.forwarded && !held.silent).count();
        while !self.held.is_empty() {
            self.pop_held();
        }
        let (mut scanner, ready) = (Scanner::default(), std::mem::take(&mut self.ready));
        for mut rest in self.splice(ready).parts() {
            while !rest.is_empty() {
                let (used, what) = scanner.scan(rest);
                count += usize::from(matches!(what, What::Reply { .. }));
                rest = &rest[used..];
            }
        }
        let ready = format!("-{error}\r\n").repeat(count).into_bytes();
        *self = Replies { ready, sending_bytes: self.sending_bytes, ..Replies::default() };
        count
    }

    /// A new last stretch, which begins at `start` of `later`.
    fn push_held(&mut self, hold: Hold, start: usize) {
        let position = self.later_base + start as u64;
        if let Some(last) = self.held.back_mut() {
            last.end = position;
        }
        self.held.push_back(Held::new(hold, position));
    }

    /// The first stretch may leave.
    fn pop_held(&mut self) {
        let Some(front) = self.held.pop_front() else { return };
        self.popped += 1;
        let end = match self.held.is_empty() {
            true => self.later.len(),
            false => (front.end - self.later_base) as usize,
        };
        if self.ready.is_empty() && self.later_used == 0 && end == self.later.len() {
            std::mem::swap(&mut self.ready, &mut self.later);
            self.later_base += end as u64;
        } else {
            self.ready.extend_from_slice(&self.later[self.later_used..end]);
            self.later_used = end;
        }
        self.early_bytes -= front.answer.len();
        self.ready.extend_from_slice(&front.answer);
        if let Some(strings) = &mut self.strings {
            strings.on_ready(self.popped - 1, self.ready.len());
        }
        if self.later_used == self.later.len() || self.later_used > LATER_USED_BYTES_MAX {
            self.later.drain(..self.later_used);
            self.later_base += self.later_used as u64;
            self.later_used = 0;
            if self.later.is_empty() {
                self.later.shrink_to(IDLE_BUFFER_BYTES_MAX);
            }
        }
    }

    fn last_buffer(&mut self) -> &mut Vec<u8> {
        if self.held.is_empty() { &mut self.ready } else { &mut self.later }
    }

    /// Whether the next reply in line comes from our own work elsewhere, without a client's doing.
    pub fn awaits_answer_soon(&self) -> bool {
        self.held.front().is_some_and(|held| matches!(held.hold, Hold::Answer { soon: true, .. }))
    }

    /// Whether there is enough to be worth a send of its own.
    pub fn is_ready_plenty(&self) -> bool {
        self.ready.len() >= WORTH_A_SEND_BYTES || self.is_spliced()
    }

    /// Whether something may leave now, but for entries whose release was not looked at yet.
    pub fn has_ready(&self) -> bool {
        let opens = self.held.front().is_some_and(|held| held.hold == Hold::Open);
        !self.ready.is_empty() || opens
    }

    /// Places that wait for an answer.
    pub fn expected_answers(&self) -> usize {
        self.expected
    }

    /// Answers of other cores that are to come, and may have any size.
    pub fn unsized_answers(&self) -> usize {
        self.forwarded - self.brief
    }

    /// Whether so many answers are to come that the client's next commands wait. `may_grow`: the
    /// core has room for a deep pipeline.
    #[inline]
    pub fn expects_many(&self, may_grow: impl FnOnce() -> bool) -> bool {
        if self.expected < EXPECTED_ANSWERS_MAX {
            return false;
        }
        let more = if may_grow() { PIPELINE_GROWTH * self.pipeline_answers } else { 0 };
        self.expected - self.brief >= EXPECTED_ANSWERS_MAX + more
            || self.expected - self.forwarded >= EXPECTED_ANSWERS_MAX
            || self.expected >= EXPECTED_BRIEF_ANSWERS_MAX
    }

    /// The shard and index of each entry that a reply waits for.
    pub fn fences(&self) -> impl Iterator<Item = (u16, u64)> {
        self.held.iter().filter_map(|held| match held.hold {
            Hold::Release { shard, index } => Some((shard, index)),
            Hold::Answer { .. } | Hold::Open => None,
        })
    }

    pub fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    pub fn is_sending(&self) -> bool {
        self.sending_bytes > 0
    }

    /// Takes what can be sent now, if nothing is being sent.
    pub fn take_ready(&mut self) -> Option<Vec<u8>> {
        if self.is_spliced() { None } else { self.take_buffer() }
    }

    fn take_buffer(&mut self) -> Option<Vec<u8>> {
        if self.ready.is_empty() || self.sending_bytes > 0 {
            return None;
        }
        let buffer = std::mem::replace(&mut self.ready, std::mem::take(&mut self.spare));
        self.sending_bytes = buffer.len();
        Some(buffer)
    }

    pub fn on_sent(&mut self, mut buffer: Vec<u8>) {
        self.sending_bytes = 0;
        if buffer.capacity() <= IDLE_BUFFER_BYTES_MAX {
            buffer.clear();
            self.spare = buffer;
        }
    }

    /// Bytes that the client has not been sent: for the output buffer limits.
    pub fn unsent_bytes(&self) -> usize {
        let held = self.later.len() - self.later_used + self.early_bytes;
        self.ready.len() + held + self.shared_bytes + self.sending_bytes
    }

    /// What it takes: of buffers all that they have room for.
    pub fn memory_bytes(&self) -> usize {
        let buffers = [&self.ready, &self.later, &self.spare];
        let buffers: usize = buffers.iter().map(|buffer| alloc_size(buffer.capacity())).sum();
        let places = alloc_size(self.held.capacity() * size_of::<Held>());
        buffers + places + self.early_bytes + self.shared_bytes + alloc_size(self.sending_bytes)
    }

    pub fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.held.is_empty() && self.sending_bytes == 0
    }

    /// Takes the reply that `begin` started, which nothing holds.
    pub fn take_from(&mut self, start: usize) -> Vec<u8> {
        self.last_buffer().split_off(start)
    }

    /// The same, to the end of a buffer.
    pub fn move_from(&mut self, start: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.last_buffer()[start..]);
        self.discard_from(start);
    }

    /// Takes back the reply that `begin` started: CLIENT REPLY OFF and SKIP.
    pub fn discard_from(&mut self, start: usize) {
        self.last_buffer().truncate(start);
    }
}

#[cfg(test)]
mod tests;
