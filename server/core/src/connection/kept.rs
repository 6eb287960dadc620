//! Keeps the recent input of a leader's own client, in case the leader is deposed (ADR 113).

use std::mem::discriminant;

use base::limits::IDLE_BUFFER_BYTES_MAX;

use super::replies::kept::{Boundary, Trace};
use super::transaction::Transaction;
use super::tunnel::queue::write_queued;
use super::{Connection, ReplyMode};

impl Connection {
    /// Saves a copy of input that has just arrived. Call this before any of the input runs.
    pub(crate) fn keep_for_deposition(&mut self, input: &[u8], bytes_max: usize, now_ns: u64) {
        let is_between_commands = self.may_run()
            && self.reply_mode == ReplyMode::On
            && self.skipper.is_none()
            && self.tunnel.is_none()
            && !self.replays_own()
            && !self.query.is_lent();
        let is_at_boundary = is_between_commands && self.transaction.is_none();
        if is_between_commands && !is_at_boundary && self.replies.kept.boundaries.is_empty() {
            self.keep_open_transaction(bytes_max, now_ns);
        }
        let (sent_segments, segment_count) = self.replies.segment_counts();
        let (has_ready, count) = (self.replies.has_ready(), self.replies.origin.count);
        let (kept, waiting) = (&mut self.replies.kept, self.query.as_slice());
        if waiting.len() + input.len() > bytes_max {
            return kept.stop();
        }
        if is_at_boundary {
            if kept.boundaries.is_empty() {
                kept.bytes.extend_from_slice(waiting);
            }
            let Some(offset) = kept.bytes.len().checked_sub(waiting.len()) else {
                return kept.stop();
            };
            kept.boundaries.pop_back_if(|last| last.count == count);
            kept.boundaries.push_back(Boundary {
                offset,
                count,
                reached_ns: now_ns,
                is_watching: self.watch_lost || !self.watched.is_empty(),
                segment_count,
                replay_bytes: 0,
            });
            if !has_ready {
                kept.trim(sent_segments);
            }
        }
        kept.append(input, bytes_max);
    }

    /// Begins to keep input inside a transaction that was opened before this node's election. Its
    /// commands are kept as if they had just been received and answered.
    #[cold]
    fn keep_open_transaction(&mut self, bytes_max: usize, now_ns: u64) {
        if self.has_unfinished_requests() {
            return;
        }
        let is_small = |it: &mut Transaction| it.bytes + self.query.len() < bytes_max / 2;
        let Some(open) = self.transaction.take_if(|it| !it.failed && is_small(it)) else { return };
        self.keep_for_deposition(&[], bytes_max, now_ns);
        let mut queued = Vec::new();
        write_queued(&mut queued, open.commands());
        self.replies.kept.bytes.splice(..0, queued);
        self.replies.origin.count += 1 + open.commands().len() as u64;
        self.transaction = Some(open);
    }

    /// Frees a large input buffer that is no longer needed. Call this after sending ready replies.
    #[inline]
    pub(crate) fn free_kept_input(&mut self) {
        if self.replies.kept.bytes.capacity() > IDLE_BUFFER_BYTES_MAX
            && self.query.received_bytes() == 0
            && self.transaction.is_none()
            && !self.has_unfinished_requests()
        {
            self.replies.kept.stop();
        }
    }

    /// Records a side effect of the current command, if the command's input is kept.
    pub(crate) fn keep_trace(&mut self, trace: impl FnOnce() -> Trace) {
        self.keep_trace_of(self.replies.origin.count, trace);
    }

    pub(crate) fn keep_trace_of(&mut self, number: u64, trace: impl FnOnce() -> Trace) {
        let kept = &mut self.replies.kept;
        if kept.boundaries.is_empty() {
            return;
        }
        // Keep only the first trace of each kind, since a script may SELECT any number of times.
        let trace = trace();
        let own = kept.traces.iter().rev().take_while(|(of, _)| *of == number);
        if !own.map(|(_, it)| discriminant(it)).any(|it| it == discriminant(&trace)) {
            kept.traces.push((number, trace));
        }
    }

    pub(crate) fn select(&mut self, db: u16) {
        let left = std::mem::replace(&mut self.db, db);
        if left != db {
            self.keep_trace(|| Trace::Selected(left));
        }
    }
}
