//! A connection's replies, in command order. Each is held until its log entries are released
//! (safe from any crash or failover), or until its deferred answer arrives.
//!
//! An answer is a reply that is produced later, usually by another core. It fills a slot that was
//! reserved under a ticket.

use std::collections::VecDeque;

use base::limits::{
    EXPECTED_ANSWERS_MAX, EXPECTED_BRIEF_ANSWERS_MAX, FIRST_ANSWER_BYTES, IDLE_BUFFER_BYTES_MAX,
    PIPELINE_GROWTH, UNSENT_REPLY_BYTES_MAX,
};
use engine::table::alloc_size;
use smallvec::SmallVec;

use std::ops::Range;

pub(crate) mod kept;
mod shared;
mod unsent;

pub(crate) use shared::take_long_body;

/// Why replies do not leave yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hold {
    /// Until this entry of this shard is released.
    Release { shard: u16, index: u64 },
    /// Until a cross-core or blocked command is answered under this ticket. `soon`: the
    /// answer depends only on the server's own work.
    Answer { ticket: u64, soon: bool },
    /// Until a held message is published, which gives the number of its receivers.
    Message,
    /// Waits only for earlier replies.
    Open,
}

/// At this size, replies are sent even if more are imminent.
const FLUSH_THRESHOLD_BYTES: usize = 16 * 1024;

/// At this size, the consumed prefix of `held_buffer` is dropped even if replies are still held.
const HELD_CONSUMED_BYTES_MAX: usize = 64 * 1024;

const EARLY_BYTES_MAX: usize = 4096;

/// Consecutive replies with one hold. Its bytes are those of `held_buffer` from the previous
/// segment's end to `end`, followed by `answer`.
#[derive(Debug)]
struct Segment {
    hold: Hold,
    /// Offset since the connection began. Unset in the last segment, which extends to the end.
    end: u64,
    /// An answer that arrived while earlier replies were still held.
    answer: Vec<u8>,
    /// The range of a small answer in `Replies::early_buffer`, used instead of `answer`.
    early_range: Range<u16>,
    /// Discard the answer.
    is_silent: bool,
    /// Awaits another core's answer, of unknown size.
    is_forwarded: bool,
    /// That answer is a status or a number.
    is_brief: bool,
    /// The number of replies in this slot, for a batch of commands split across cores.
    batch_replies: u16,
}

/// [`EXPECTED_BRIEF_ANSWERS_MAX`] assumes this size.
const _: () = assert!(size_of::<Segment>() <= 64);

impl Segment {
    fn new(hold: Hold, end: u64) -> Segment {
        Segment {
            hold,
            end,
            answer: Vec::new(),
            early_range: 0..0,
            is_silent: false,
            is_forwarded: false,
            is_brief: false,
            batch_replies: 0,
        }
    }

    fn awaits(&self, ticket: u64) -> bool {
        matches!(self.hold, Hold::Answer { ticket: own, .. } if own == ticket)
    }

    /// Whether this segment is a slot reserved for an answer.
    fn is_answer_slot(&self) -> bool {
        matches!(self.hold, Hold::Answer { .. } | Hold::Message)
            || !self.answer.is_empty()
            || !self.early_range.is_empty()
    }
}

/// Where a part of several replies begins; see [`Replies::begin_part`].
#[derive(Clone, Copy, Debug)]
#[must_use]
pub struct Part(u64);

/// Replies that are ready, held or being sent.
///
/// Invariant: `held_buffer` is empty while nothing is held.
#[derive(Debug, Default)]
pub struct Replies {
    ready: Vec<u8>,
    /// The next commands restore the client's subscriptions, so they do not wait for it to read.
    pub(crate) allows_backlog: bool,
    /// The last requests arrived while earlier ones were unfinished.
    pub(crate) has_overlapping_requests: bool,
    held: VecDeque<Segment>,
    /// The bytes of all held replies, except early answers.
    held_buffer: Vec<u8>,
    /// How much of `held_buffer` has become ready.
    held_consumed: usize,
    /// The position of the first byte of `held_buffer`.
    held_base_offset: u64,
    /// Bytes of answers that came early.
    early_bytes: usize,
    /// Holds early answers while they fit, to save allocations. Emptied when all are ready.
    early_buffer: Vec<u8>,
    /// The number of segments that have become ready.
    popped_segments: u64,
    /// Slots still waiting for their answer.
    pending_slots: usize,
    /// Slots that expect a status or a number.
    brief_slots: usize,
    /// Slots that expect another core's answer, and the bytes forwarded since that was last zero.
    forwarded_slots: usize,
    forwarded_bytes: usize,
    /// Estimated size of such an answer, from earlier ones.
    answer_size_estimate: Option<usize>,
    /// Answers of unknown size received for the current pipeline. Each lets it grow deeper.
    pipeline_answers: usize,
    /// The segment after the last answer, numbered like `popped_segments`: the likeliest slot for
    /// the next.
    next_slot_hint: u64,
    /// Size of the buffer now being sent; 0 when none is.
    sending_bytes: usize,
    /// A sent buffer, kept for the next replies.
    spare: Vec<u8>,
    /// Large strings to splice into the buffers, and their total size.
    shared_strings: Option<Box<shared::SharedStrings>>,
    shared_bytes: usize,
    /// Replies of unknown size that scatters owe, although the client's next commands run.
    pub(crate) scattered_unsized: usize,
    pub(crate) order: super::order::Order,
    pub(crate) origin: super::tunnel::outcome::Origin,
    pub(crate) kept: kept::KeptInput,
    /// Which core sends most of them.
    pub(crate) affinity: super::affinity::Affinity,
    pub(crate) check: super::reply_check::ReplyCheck,
}

impl Replies {
    /// Returns the buffer for the next reply, and the reply's offset in it.
    #[inline(always)]
    pub fn begin(&mut self) -> (&mut Vec<u8>, usize) {
        if self.held.back().is_some_and(Segment::is_answer_slot) {
            self.push_segment(Hold::Open, self.held_buffer.len());
        }
        let buffer = self.last_buffer();
        let start = buffer.len();
        (buffer, start)
    }

    /// Adds a hold to the reply begun at `start`. Returns its new offset, for further holds.
    #[must_use]
    #[inline(always)]
    pub(crate) fn hold_from(&mut self, start: usize, hold: Hold) -> usize {
        if self.held.back().is_some_and(|held| held.hold == hold) {
            return start;
        }
        if self.held.is_empty() {
            self.held_buffer.extend_from_slice(&self.ready[start..]);
            self.ready.truncate(start);
            self.push_segment(hold, 0);
            return 0;
        }
        self.push_segment(hold, start);
        start
    }

    /// Begins a part that may have several replies and answer slots, as a transaction has.
    pub(crate) fn begin_part(&mut self) -> Part {
        self.push_segment(Hold::Open, self.held_buffer.len());
        Part(self.popped_segments + self.held.len() as u64 - 1)
    }

    /// Adds these holds to all replies of a part, which must have begun in this event loop
    /// iteration.
    pub(crate) fn hold_part(&mut self, part: Part, holds: &[Hold]) {
        let index = (part.0 - self.popped_segments) as usize;
        let is_single_segment = index + 1 == self.held.len() && !self.held[index].is_answer_slot();
        if index > 0
            && is_single_segment
            && holds == std::slice::from_ref(&self.held[index - 1].hold)
        {
            // The previous segment has the same hold, so merge them.
            self.held.pop_back();
            return;
        }
        for hold in holds {
            if self.held[index].hold == Hold::Open {
                self.held[index].hold = hold.clone();
                continue;
            }
            let end = self.start_of(index);
            self.held.insert(index, Segment::new(hold.clone(), end));
            if let Some(strings) = &mut self.shared_strings {
                strings.on_inserted(part.0);
            }
        }
    }

    /// Takes back what was written of a part: CLIENT REPLY OFF and SKIP.
    pub(crate) fn discard_part(&mut self, part: Part) {
        let index = (part.0 - self.popped_segments) as usize;
        let start = self.start_of(index);
        self.held.iter_mut().skip(index).for_each(|held| held.end = start);
        self.held_buffer.truncate((start - self.held_base_offset) as usize);
    }

    /// The bytes of a part so far, without shared strings and awaited answers.
    pub(crate) fn part_bytes(&self, part: Part) -> &[u8] {
        let start = self.start_of((part.0 - self.popped_segments) as usize);
        &self.held_buffer[(start - self.held_base_offset) as usize..]
    }

    /// The reply that `begin` started.
    #[inline]
    pub(crate) fn bytes_from(&self, start: usize) -> &[u8] {
        &(if self.held.is_empty() { &self.ready } else { &self.held_buffer })[start..]
    }

    /// The position at which a segment begins.
    fn start_of(&self, index: usize) -> u64 {
        match index.checked_sub(1) {
            Some(previous) => self.held[previous].end,
            None => self.held_base_offset + self.held_consumed as u64,
        }
    }

    /// Reserves a slot for the answer with this ticket. For `soon`, see [`Hold::Answer`]. A
    /// `silent` slot preserves the order but stays empty.
    pub(crate) fn expect_answer(&mut self, ticket: u64, soon: bool, silent: bool) {
        self.pending_slots += 1;
        self.push_segment(Hold::Answer { ticket, soon }, self.held_buffer.len());
        if let Some(slot) = self.held.back_mut() {
            slot.is_silent = silent;
        }
    }

    /// Reserves a slot for a command of `bytes` bytes that is forwarded to another core.
    pub(crate) fn expect_forwarded(
        &mut self,
        ticket: u64,
        silent: bool,
        brief: bool,
        bytes: usize,
    ) {
        self.expect_answer(ticket, true, silent);
        if let Some(slot) = self.held.back_mut() {
            slot.is_forwarded = true;
            slot.is_brief = brief;
        }
        self.brief_slots += usize::from(brief);
        self.forwarded_slots += 1;
        self.forwarded_bytes += bytes;
    }

    /// Reserves one slot for the replies to several scattered commands.
    pub(crate) fn expect_batch(&mut self, ticket: u64, commands: usize) {
        self.expect_answer(ticket, true, false);
        if let Some(slot) = self.held.back_mut() {
            slot.batch_replies = commands as u16;
        }
    }

    /// How many answers of other cores to forwarded commands are still to come.
    pub(crate) fn awaited_of_cores(&self) -> usize {
        self.forwarded_slots
    }

    /// Records another core's answer. `bytes`: its size, if useful for estimating others.
    fn record_answer(&mut self, bytes: Option<usize>) {
        self.forwarded_slots -= 1;
        if self.forwarded_slots == 0 {
            self.forwarded_bytes = 0;
        }
        if let Some(bytes) = bytes {
            self.record_pipeline_answer(bytes);
        }
    }

    /// The same for a scatter. With `may_grow`, a pipeline deepens as a forwarded one does.
    pub(crate) fn room_for_scattered(&self, may_grow: bool) -> usize {
        let answer_bytes = self.answer_size_estimate.unwrap_or(FIRST_ANSWER_BYTES).max(1);
        let extra = if may_grow { PIPELINE_GROWTH * self.pipeline_answers } else { 0 };
        let count_max = (EXPECTED_ANSWERS_MAX + extra).min(EXPECTED_BRIEF_ANSWERS_MAX);
        count_max.min(UNSENT_REPLY_BYTES_MAX / answer_bytes).saturating_sub(self.scattered_unsized)
    }

    pub(crate) fn record_pipeline_answer(&mut self, bytes: usize) {
        self.pipeline_answers += 1;
        self.record_answer_size(bytes);
    }

    pub(crate) fn record_answer_size(&mut self, bytes: usize) {
        let previous = self.answer_size_estimate.unwrap_or(FIRST_ANSWER_BYTES);
        self.answer_size_estimate = Some(bytes.max(previous - previous.saturating_sub(bytes) / 4));
    }

    /// Whether the forwarded commands, or their estimated answers, reach the unsent reply limit.
    pub(crate) fn is_owed_plenty(&self) -> bool {
        if self.forwarded_slots == 0 {
            return false;
        }
        let answer_bytes = self.answer_size_estimate.unwrap_or(FIRST_ANSWER_BYTES);
        let owed_bytes = self.unsent_bytes() + self.unsized_answers() * answer_bytes;
        owed_bytes >= UNSENT_REPLY_BYTES_MAX || self.forwarded_bytes > UNSENT_REPLY_BYTES_MAX
    }

    /// Fills a slot, to be sent after earlier replies and once `hold` allows. Returns false for an
    /// unknown ticket.
    pub fn answer(&mut self, ticket: u64, hold: Hold, bytes: &[u8]) -> bool {
        let Some(slot) = self.search_order().find(|slot| self.held[*slot].awaits(ticket)) else {
            return false;
        };
        self.next_slot_hint = self.popped_segments + slot as u64 + 1;
        self.pending_slots -= 1;
        let brief = std::mem::take(&mut self.held[slot].is_brief);
        self.brief_slots -= usize::from(brief);
        if std::mem::take(&mut self.held[slot].is_forwarded) {
            self.record_answer((!brief).then_some(bytes.len()));
        }
        self.fill(slot, hold, if self.held[slot].is_silent { b"" } else { bytes });
        true
    }

    /// Reserves a slot for the reply to a PUBLISH whose message is held.
    pub(crate) fn expect_receivers(&mut self) {
        self.push_segment(Hold::Message, self.held_buffer.len());
    }

    /// Fills such a slot. `segment_count` is the number of segments that had begun before it.
    pub(crate) fn answer_receivers(&mut self, segment_count: u64, receivers: u64) {
        let slot = (segment_count - self.popped_segments) as usize;
        assert!(self.held[slot].hold == Hold::Message, "a held message keeps its slot");
        let mut digits = itoa::Buffer::new();
        let parts = [b":", digits.format(receivers).as_bytes(), b"\r\n"];
        self.fill(
            slot,
            Hold::Open,
            &SmallVec::<u8, 24>::from_iter(parts.into_iter().flatten().copied()),
        );
    }

    /// The number of the segment that awaits the answer with this ticket.
    pub(crate) fn segment_of(&self, ticket: u64) -> Option<u64> {
        Some(self.popped_segments + self.held.iter().rposition(|it| it.awaits(ticket))? as u64)
    }

    /// Ends the wait of a batch for its messages, if its replies have arrived.
    pub(crate) fn open_batch(&mut self, segment: u64) {
        let slot = segment.checked_sub(self.popped_segments);
        if let Some(held) = slot.and_then(|slot| self.held.get_mut(slot as usize))
            && held.hold == Hold::Message
        {
            held.hold = Hold::Open;
        }
    }

    /// The number of the first of these segments that waits for anything but a message.
    pub(crate) fn skip_released(&self, segments: Range<u64>, released: &[u64]) -> u64 {
        let first = segments.start.max(self.popped_segments);
        let is_waiting =
            |number: &u64| match self.held[(number - self.popped_segments) as usize].hold {
                Hold::Release { shard, index } => released[usize::from(shard)] < index,
                Hold::Answer { .. } => true,
                Hold::Message | Hold::Open => false,
            };
        (first..segments.end).find(is_waiting).unwrap_or(segments.end)
    }

    #[inline]
    fn fill(&mut self, slot: usize, hold: Hold, bytes: &[u8]) {
        if slot == 0 && hold == Hold::Open && self.shared_strings.is_none() {
            self.pop_segment();
            self.ready.extend_from_slice(bytes);
            return self.open(|_| 0);
        }
        self.early_bytes += bytes.len();
        let held = &mut self.held[slot];
        let end = self.early_buffer.len() + bytes.len();
        if end <= EARLY_BYTES_MAX {
            held.early_range = self.early_buffer.len() as u16..end as u16;
            self.early_buffer.extend_from_slice(bytes);
        } else {
            held.answer.extend_from_slice(bytes);
        }
        held.hold = hold;
        if self.shared_strings.is_some() {
            self.open(|_| 0);
        }
    }

    /// The order in which to search slots for a ticket, given that each core answers in order.
    fn search_order(&self) -> impl Iterator<Item = usize> {
        let first = (self.next_slot_hint.saturating_sub(self.popped_segments) as usize)
            .min(self.held.len());
        (first..self.held.len()).chain(0..first)
    }

    /// Resets the pipeline depth of an idle client, whose next replies may be larger.
    pub(crate) fn end_pipeline(&mut self) {
        if self.forwarded_slots + self.scattered_unsized == 0 {
            self.pipeline_answers = 0;
        }
    }

    /// Completes a slot with no bytes, unblocking the replies after it.
    pub(crate) fn open_answer(&mut self, ticket: u64) {
        self.answer(ticket, Hold::Open, b"");
    }

    /// Moves replies that nothing holds any more to what is sent next.
    pub fn open(&mut self, released: impl Fn(u16) -> u64) {
        while let Some(front) = self.held.front() {
            match front.hold {
                Hold::Release { shard, index } if released(shard) < index => break,
                Hold::Answer { .. } | Hold::Message => break,
                _ => self.pop_segment(),
            }
        }
    }

    /// Appends a segment that begins at `start` of `held_buffer`.
    fn push_segment(&mut self, hold: Hold, start: usize) {
        let position = self.held_base_offset + start as u64;
        if let Some(last) = self.held.back_mut() {
            last.end = position;
        }
        self.held.push_back(Segment::new(hold, position));
    }

    /// Moves the first segment to `ready`.
    fn pop_segment(&mut self) {
        let Some(front) = self.held.pop_front() else { return };
        self.popped_segments += 1;
        let end = match self.held.is_empty() {
            true => self.held_buffer.len(),
            false => (front.end - self.held_base_offset) as usize,
        };
        if self.ready.is_empty() && self.held_consumed == 0 && end == self.held_buffer.len() {
            std::mem::swap(&mut self.ready, &mut self.held_buffer);
            self.held_base_offset += end as u64;
        } else {
            self.ready.extend_from_slice(&self.held_buffer[self.held_consumed..end]);
            self.held_consumed = end;
        }
        if self.early_bytes > 0 {
            let answer = match front.early_range.is_empty() {
                true => &front.answer[..],
                false => {
                    &self.early_buffer[front.early_range.start.into()..front.early_range.end.into()]
                }
            };
            self.ready.extend_from_slice(answer);
            self.early_bytes -= answer.len();
            if self.early_bytes == 0 {
                self.early_buffer.clear();
            }
        }
        if let Some(strings) = &mut self.shared_strings {
            strings.on_ready(self.popped_segments - 1, self.ready.len());
        }
        if self.held_consumed == self.held_buffer.len()
            || self.held_consumed > HELD_CONSUMED_BYTES_MAX
        {
            self.held_buffer.drain(..self.held_consumed);
            self.held_base_offset += self.held_consumed as u64;
            self.held_consumed = 0;
            if self.held_buffer.is_empty() {
                self.held_buffer.shrink_to(IDLE_BUFFER_BYTES_MAX);
            }
        }
    }

    fn last_buffer(&mut self) -> &mut Vec<u8> {
        if self.held.is_empty() { &mut self.ready } else { &mut self.held_buffer }
    }

    /// Whether the next reply depends only on the server's own work, not on a client.
    pub(crate) fn awaits_answer_soon(&self) -> bool {
        self.held.front().is_some_and(|held| matches!(held.hold, Hold::Answer { soon: true, .. }))
    }

    #[inline]
    pub(crate) fn ends_in_transaction(&self) -> bool {
        self.ready.ends_with(b"+QUEUED\r\n")
    }

    /// Whether the ready replies end inside a transaction. The client needs EXEC's reply anyway.
    pub(crate) fn awaits_exec(&self) -> bool {
        self.ends_in_transaction()
            && self.held.front().is_some_and(|held| matches!(held.hold, Hold::Release { .. }))
    }

    /// Whether there is enough to be worth a send of its own.
    pub(crate) fn is_ready_plenty(&self) -> bool {
        self.ready.len() >= FLUSH_THRESHOLD_BYTES || self.is_spliced()
    }

    /// Whether anything can be sent, without checking for newly released entries.
    pub(crate) fn has_ready(&self) -> bool {
        let is_front_ready = self.held.front().is_some_and(|held| held.hold == Hold::Open);
        !self.ready.is_empty() || is_front_ready
    }

    /// The number of slots that await an answer.
    pub(crate) fn expected_answers(&self) -> usize {
        self.pending_slots
    }

    /// Answers of other cores that are to come, and may have any size.
    pub(crate) fn unsized_answers(&self) -> usize {
        self.forwarded_slots - self.brief_slots
    }

    /// Whether so many answers are to come that the client's next commands wait. `may_grow`: the
    /// core has room for a deep pipeline.
    #[inline]
    pub(crate) fn expects_many(&self, may_grow: impl FnOnce() -> bool) -> bool {
        if self.pending_slots < EXPECTED_ANSWERS_MAX {
            return false;
        }
        let extra = if may_grow() { PIPELINE_GROWTH * self.pipeline_answers } else { 0 };
        self.pending_slots - self.brief_slots >= EXPECTED_ANSWERS_MAX + extra
            || self.pending_slots - self.forwarded_slots >= EXPECTED_ANSWERS_MAX
            || self.pending_slots >= EXPECTED_BRIEF_ANSWERS_MAX
    }

    /// The shard and index of each entry that a reply waits for.
    pub(crate) fn fences(&self) -> impl Iterator<Item = (u16, u64)> {
        self.held.iter().filter_map(|held| match held.hold {
            Hold::Release { shard, index } => Some((shard, index)),
            Hold::Answer { .. } | Hold::Message | Hold::Open => None,
        })
    }

    pub(crate) fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    pub(crate) fn is_sending(&self) -> bool {
        self.sending_bytes > 0
    }

    /// Takes what can be sent now, if nothing is being sent.
    pub(crate) fn take_ready(&mut self) -> Option<Vec<u8>> {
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

    pub(crate) fn on_sent(&mut self, mut buffer: Vec<u8>) {
        self.sending_bytes = 0;
        if buffer.capacity() <= IDLE_BUFFER_BYTES_MAX {
            buffer.clear();
            self.spare = buffer;
        }
    }

    /// Bytes that the client has not been sent: for the output buffer limits.
    pub(crate) fn unsent_bytes(&self) -> usize {
        let held = self.held_buffer.len() - self.held_consumed + self.early_bytes;
        self.ready.len() + held + self.shared_bytes + self.sending_bytes
    }

    /// Memory usage, counting buffers by capacity.
    pub fn memory_bytes(&self) -> usize {
        let buffers = [&self.ready, &self.held_buffer, &self.spare];
        let buffers: usize = buffers.iter().map(|buffer| alloc_size(buffer.capacity())).sum();
        let segment_bytes = alloc_size(self.held.capacity() * size_of::<Segment>());
        buffers
            + segment_bytes
            + self.early_buffer.capacity()
            + self.early_bytes
            + self.shared_bytes
            + self.kept.memory_bytes()
            + alloc_size(self.sending_bytes)
    }

    pub fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.held.is_empty() && self.sending_bytes == 0
    }

    /// Takes the reply that `begin` started, which nothing holds.
    pub(crate) fn take_from(&mut self, start: usize) -> Vec<u8> {
        self.last_buffer().split_off(start)
    }

    /// Like [`Self::take_from`], but appends to `out`.
    pub(crate) fn move_from(&mut self, start: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.last_buffer()[start..]);
        self.discard_from(start);
    }

    /// Takes back the reply that `begin` started: CLIENT REPLY OFF and SKIP.
    pub(crate) fn discard_from(&mut self, start: usize) {
        self.last_buffer().truncate(start);
    }
}

#[cfg(test)]
mod tests;
