//! The recent input of a leader's own client, from which its commands run again if the leader is
//! deposed and their entries are lost (ADR 113).
//!
//! Commands are numbered as in [`super::tunnel::outcome::Origin::count`].

use std::collections::VecDeque;

use base::limits::{IDLE_BUFFER_BYTES_MAX, KEPT_INPUT_BYTES_MAX};
use engine::table::alloc_size;

use super::{Connection, ReplyMode};

/// A position in the input between two commands, outside any transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Boundary {
    pub offset: usize,
    /// The number of the command before it.
    pub count: u64,
    /// No command after it has run before this time.
    pub reached_ns: u64,
    pub is_watching: bool,
    /// The replies before it end within this many segments.
    segment_count: u64,
}

#[derive(Debug, Default)]
pub(crate) struct KeptInput {
    /// Everything received since the first boundary.
    pub bytes: Vec<u8>,
    /// Empty while nothing is kept.
    pub boundaries: VecDeque<Boundary>,
    /// The commands that have selected a database, each with the database before it.
    pub selections: Vec<(u64, u16)>,
    /// The last command that was refused before it ran or was queued.
    pub last_rejected: u64,
    /// When a blocked command last ran again, with no earlier reply outstanding.
    pub woken_ns: u64,
    /// The client waits for the outcome of its commands, and is sent nothing.
    pub is_frozen: bool,
}

impl KeptInput {
    pub fn stop(&mut self) {
        self.boundaries.clear();
        self.bytes = Vec::new();
    }

    pub fn memory_bytes(&self) -> usize {
        alloc_size(self.bytes.capacity())
    }

    /// Drops the input before the last boundary whose replies have left.
    fn trim(&mut self, sent_segments: u64) {
        let passed = self.boundaries.iter().take_while(|it| it.segment_count <= sent_segments);
        let Some(last) = passed.count().checked_sub(1).filter(|last| *last > 0) else { return };
        let Boundary { offset, count, .. } = self.boundaries[last];
        self.boundaries.drain(..last);
        self.boundaries.iter_mut().for_each(|boundary| boundary.offset -= offset);
        self.bytes.drain(..offset);
        self.selections.retain(|(number, _)| *number > count);
    }
}

impl Connection {
    /// Keeps input that has just arrived, before any of it runs.
    pub(crate) fn keep_for_deposition(&mut self, input: &[u8], now_ns: u64) {
        let is_at_boundary = self.may_run()
            && self.transaction.is_none()
            && self.reply_mode == ReplyMode::On
            && self.skipper.is_none()
            && self.tunnel.is_none()
            && !self.replays_own();
        let (sent_segments, segment_count) = self.replies.segment_counts();
        let (has_ready, count) = (self.replies.has_ready(), self.replies.origin.count);
        let (kept, waiting) = (&mut self.replies.kept, self.query.as_slice());
        if waiting.len().max(kept.bytes.len()) + input.len() > KEPT_INPUT_BYTES_MAX {
            return kept.stop();
        }
        if is_at_boundary {
            if kept.boundaries.is_empty() || sent_segments == segment_count && !has_ready {
                kept.boundaries.clear();
                kept.selections.clear();
                kept.bytes.clear();
                kept.bytes.shrink_to(IDLE_BUFFER_BYTES_MAX);
                if !waiting.is_empty() {
                    kept.bytes.extend_from_slice(waiting);
                }
            } else if !has_ready {
                kept.trim(sent_segments);
            }
            let Some(offset) = kept.bytes.len().checked_sub(waiting.len()) else {
                return kept.stop();
            };
            if kept.boundaries.back().is_none_or(|last| last.count < count) {
                let is_watching = self.watch_lost || !self.watched.is_empty();
                let boundary =
                    Boundary { offset, count, reached_ns: now_ns, is_watching, segment_count };
                kept.boundaries.push_back(boundary);
            }
        } else if kept.boundaries.is_empty() {
            return;
        }
        kept.bytes.extend_from_slice(input);
    }

    pub(crate) fn select(&mut self, db: u16) {
        let (kept, number) = (&mut self.replies.kept, self.replies.origin.count);
        let is_first = kept.selections.last().is_none_or(|(last, _)| *last < number);
        if db != self.db && is_first && !kept.boundaries.is_empty() {
            kept.selections.push((number, self.db));
        }
        self.db = db;
    }
}
