//! A connection's replies, in command order. Each is held until its log entries are released
//! (durable and decided), or until its deferred answer arrives.

use std::collections::VecDeque;

use base::limits::{
    EXPECTED_ANSWERS_MAX, EXPECTED_BRIEF_ANSWERS_MAX, FIRST_ANSWER_BYTES, IDLE_BUFFER_BYTES_MAX,
    PIPELINE_GROWTH, UNSENT_REPLY_BYTES_MAX,
};
use engine::table::alloc_size;

use super::tunnel::scanner::{Scanner, What};
use std::ops::Range;

mod shared;

pub use shared::take_long_body;

/// Why replies do not leave yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hold {
    /// Until this entry of this shard is released.
    Release { shard: u16, index: u64 },
    /// Until another core, a gathering or a blocked command answers under this ticket. `soon`: the
    /// answer depends only on the server's own work.
    Answer { ticket: u64, soon: bool },
    /// Waits only for earlier replies.
    Open,
}

/// At this size, replies are sent even if more are imminent.
const WORTH_A_SEND_BYTES: usize = 16 * 1024;

/// At this size, the consumed prefix of `later` is dropped even if replies are still held.
const LATER_USED_BYTES_MAX: usize = 64 * 1024;

const EARLY_BYTES_MAX: usize = 4096;

/// A stretch: consecutive replies with one hold. Its bytes are those of `later` from the previous
/// stretch's end to `end`, followed by `answer`.
#[derive(Debug)]
struct Held {
    hold: Hold,
    /// Offset since the connection began. Unset in the last stretch, which extends to the end.
    end: u64,
    /// An answer that arrived while earlier replies were still held.
    answer: Vec<u8>,
    /// In its place, a small one in `Replies::early`.
    small: Range<u16>,
    /// Discard the answer.
    silent: bool,
    /// Another core's answer, whose size nobody knows yet, is to come.
    forwarded: bool,
    /// That answer is a status or a number.
    brief: bool,
    /// The replies of a scattered batch that are to come.
    batched: u16,
}

/// [`EXPECTED_BRIEF_ANSWERS_MAX`] assumes this size.
const _: () = assert!(size_of::<Held>() <= 64);

impl Held {
    fn new(hold: Hold, end: u64) -> Held {
        Held {
            hold,
            end,
            answer: Vec::new(),
            small: 0..0,
            silent: false,
            forwarded: false,
            brief: false,
            batched: 0,
        }
    }

    fn awaits(&self, ticket: u64) -> bool {
        matches!(self.hold, Hold::Answer { ticket: own, .. } if own == ticket)
    }

    /// Whether this stretch is a slot reserved for an answer.
    fn is_for_an_answer(&self) -> bool {
        matches!(self.hold, Hold::Answer { .. })
            || !self.answer.is_empty()
            || !self.small.is_empty()
    }
}

/// Where a part of several replies begins; see [`Replies::begin_part`].
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct Part(u64);

/// Replies that are ready, held or being sent.
///
/// Invariant: `later` is empty while nothing is held.
#[derive(Debug, Default)]
pub struct Replies {
    ready: Vec<u8>,
    held: VecDeque<Held>,
    /// The bytes of all held replies, except early answers.
    later: Vec<u8>,
    /// How much of `later` has become ready.
    later_used: usize,
    /// The position of the first byte of `later`.
    later_base: u64,
    /// Bytes of answers that came early.
    early_bytes: usize,
    /// The first of those answers, which need no allocation each. Emptied when all have left.
    early: Vec<u8>,
    /// Held stretches that have left.
    popped: u64,
    /// Slots still waiting for their answer.
    expected: usize,
    /// Slots that expect a status or a number.
    brief: usize,
    /// Slots that expect another core's answer, and the bytes forwarded since that was last zero.
    forwarded: usize,
    forwarded_bytes: usize,
    /// Estimated size of such an answer, from earlier ones.
    answer_bytes: Option<usize>,
    /// Such answers to the pipeline in progress.
    pipeline_answers: usize,
    /// The stretch after the last answer, numbered like `popped`: the likeliest slot for the next.
    next_answered: u64,
    /// Size of the buffer now being sent; 0 when none is.
    sending_bytes: usize,
    /// A sent buffer, kept for the next replies.
    spare: Vec<u8>,
    /// Large strings to splice into the buffers, and their total size.
    strings: Option<Box<shared::Strings>>,
    shared_bytes: usize,
}

impl Replies {
    /// Returns the buffer for the next reply, and the reply's offset in it.
    #[inline(always)]
    pub fn begin(&mut self) -> (&mut Vec<u8>, usize) {
        if self.held.back().is_some_and(Held::is_for_an_answer) {
            self.push_held(Hold::Open, self.later.len());
        }
        let buffer = self.last_buffer();
        let start = buffer.len();
        (buffer, start)
    }

    /// Adds a hold to the reply begun at `start`. Returns its new offset, for further holds.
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
            // The previous stretch has the same hold, so merge them.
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

    /// Reserves a slot for the answer with this ticket. For `soon`, see [`Hold::Answer`]. A
    /// `silent` slot preserves the order but stays empty.
    pub fn expect_answer(&mut self, ticket: u64, soon: bool, silent: bool) {
        self.expected += 1;
        self.push_held(Hold::Answer { ticket, soon }, self.later.len());
        if let Some(place) = self.held.back_mut() {
            place.silent = silent;
        }
    }

    /// Reserves a slot for a command of `bytes` bytes that is forwarded to another core.
    pub fn expect_forwarded(&mut self, ticket: u64, silent: bool, brief: bool, bytes: usize) {
        self.expect_answer(ticket, true, silent);
        if let Some(place) = self.held.back_mut() {
            (place.forwarded, place.brief) = (true, brief);
        }
        self.brief += usize::from(brief);
        self.forwarded += 1;
        self.forwarded_bytes += bytes;
    }

    /// Reserves one slot for the replies to several scattered commands.
    pub fn expect_batch(&mut self, ticket: u64, commands: usize) {
        self.expect_answer(ticket, true, false);
        if let Some(place) = self.held.back_mut() {
            place.batched = commands as u16;
        }
    }

    /// How many answers of other cores to forwarded commands are still to come.
    pub fn awaited_of_cores(&self) -> usize {
        self.forwarded
    }

    /// Records another core's answer. `bytes`: its size, if useful for estimating others.
    fn note_answer(&mut self, bytes: Option<usize>) {
        self.forwarded -= 1;
        if self.forwarded == 0 {
            self.forwarded_bytes = 0;
        }
        let Some(bytes) = bytes else { return };
        self.pipeline_answers += 1;
        self.note_answer_size(bytes);
    }

    /// How many answers of unknown size may be awaited at once, judging by earlier ones.
    pub fn unsized_answers_max(&self) -> usize {
        let answer_bytes = self.answer_bytes.unwrap_or(FIRST_ANSWER_BYTES).max(1);
        (UNSENT_REPLY_BYTES_MAX / answer_bytes).min(EXPECTED_ANSWERS_MAX)
    }

    pub fn note_answer_size(&mut self, bytes: usize) {
        let before = self.answer_bytes.unwrap_or(FIRST_ANSWER_BYTES);
        self.answer_bytes = Some(bytes.max(before - before.saturating_sub(bytes) / 4));
    }

    /// Whether the forwarded commands, or their estimated answers, reach the unsent reply limit.
    pub fn is_owed_plenty(&self) -> bool {
        let answer_bytes = self.answer_bytes.unwrap_or(FIRST_ANSWER_BYTES);
        let owed = self.unsent_bytes() + self.unsized_answers() * answer_bytes;
        let plenty =
            owed >= UNSENT_REPLY_BYTES_MAX || self.forwarded_bytes > UNSENT_REPLY_BYTES_MAX;
        self.forwarded > 0 && plenty
    }

    /// Fills a slot, to be sent after earlier replies and once `hold` allows. Returns false for an
    /// unknown ticket.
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
        let end = self.early.len() + bytes.len();
        if end <= EARLY_BYTES_MAX {
            held.small = self.early.len() as u16..end as u16;
            self.early.extend_from_slice(bytes);
        } else {
            held.answer.extend_from_slice(bytes);
        }
        held.hold = hold;
        if self.strings.is_some() {
            self.open(|_| 0);
        }
        true
    }

    /// The order in which to search slots for a ticket, given that each core answers in order.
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

    /// Completes a slot with no bytes, unblocking the replies after it.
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
        let unanswered = self.held.iter().filter(|held| matches!(held.hold, Hold::Answer { .. }));
        count += unanswered.map(|held| usize::from(held.batched)).sum::<usize>();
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

    /// Moves the first stretch to `ready`.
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
        if self.early_bytes > 0 {
            let answer = match front.small.is_empty() {
                true => &front.answer[..],
                false => &self.early[front.small.start.into()..front.small.end.into()],
            };
            self.ready.extend_from_slice(answer);
            self.early_bytes -= answer.len();
            if self.early_bytes == 0 {
                self.early.clear();
            }
        }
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

    /// Whether the next reply depends only on the server's own work, not on a client.
    pub fn awaits_answer_soon(&self) -> bool {
        self.held.front().is_some_and(|held| matches!(held.hold, Hold::Answer { soon: true, .. }))
    }

    /// Whether the ready replies end inside a transaction. The client needs EXEC's reply anyway.
    pub fn awaits_exec(&self) -> bool {
        self.ready.ends_with(b"+QUEUED\r\n")
            && self.held.front().is_some_and(|held| matches!(held.hold, Hold::Release { .. }))
    }

    /// Whether there is enough to be worth a send of its own.
    pub fn is_ready_plenty(&self) -> bool {
        self.ready.len() >= WORTH_A_SEND_BYTES || self.is_spliced()
    }

    /// Whether anything can be sent, without checking for newly released entries.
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

    /// Memory usage, counting buffers by capacity.
    pub fn memory_bytes(&self) -> usize {
        let buffers = [&self.ready, &self.later, &self.spare];
        let buffers: usize = buffers.iter().map(|buffer| alloc_size(buffer.capacity())).sum();
        let places = alloc_size(self.held.capacity() * size_of::<Held>());
        buffers
            + places
            + self.early.capacity()
            + self.early_bytes
            + self.shared_bytes
            + alloc_size(self.sending_bytes)
    }

    pub fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.held.is_empty() && self.sending_bytes == 0
    }

    /// Takes the reply that `begin` started, which nothing holds.
    pub fn take_from(&mut self, start: usize) -> Vec<u8> {
        self.last_buffer().split_off(start)
    }

    /// Like [`Self::take_from`], but appends to `out`.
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
