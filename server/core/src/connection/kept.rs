//! Decides how much of its input a leader's own client keeps for a deposition (ADR 113).

use base::limits::{IDLE_BUFFER_BYTES_MAX, KEPT_INPUT_BYTES_MAX};

use super::replies::kept::Boundary;
use super::{Connection, ReplyMode};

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
