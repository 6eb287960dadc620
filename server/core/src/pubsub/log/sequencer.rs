//! What the leader's coordinator knows of the messages that it has yet to log or to deliver.

use std::collections::VecDeque;

use base::limits::MESSAGE_PROGRESS_NS;
use base::machine::io::ConnId;
use base::machine::messages::Position;

use crate::connection::publication::Publication;
use crate::context::Context;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message_log::Submission;

pub(crate) struct Sequencer {
    pub epoch: LeaderEpoch,
    /// The next message to deliver.
    pub cursor: Position,
    /// The submissions that wait for the shard, each batch with its core.
    pub waiting: VecDeque<(u16, Vec<Submission>)>,
    pub receipts: VecDeque<Receipt>,
    /// All subscribers are told of the cursor once it has reached this position.
    pub progress_due: Option<Position>,
    pub bytes_since_progress: usize,
    pub closing: Option<Closing>,
    /// The gap that precedes the messages which bypass the log at present.
    pub unlogged_gap: Option<Position>,
    /// The highest position of a released gap.
    pub released_gap: Position,
}

/// Submissions that are confirmed once the cursor has reached `end`, and `gap` is released.
pub(crate) struct Receipt {
    pub end: Position,
    pub gap: Position,
    pub core: u16,
    pub clients: Vec<ConnId>,
    /// The messages that the log could not take.
    pub unlogged: Vec<Publication>,
}

/// The end of the wait for absent subscribers. The subscribers that are present first learn of a
/// position. A gap then tells all nodes to refuse those whose cursors are before that position.
#[derive(Clone, Copy)]
pub(crate) struct Closing {
    pub absence_ends_ns: u64,
    pub position: Position,
    /// When the gap may be logged, or `None` once it has been.
    pub gap_due_ns: Option<u64>,
}

impl Sequencer {
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.receipts.is_empty()
    }

    pub(crate) fn announce_progress(&mut self, position: Position) {
        self.progress_due = self.progress_due.max(Some(position));
    }

    /// Advances the end of the wait, after a message without receivers has been logged before
    /// `position`. Returns the position of a gap that must be logged now.
    pub(crate) fn close_absence(
        &mut self,
        context: &Context,
        position: Position,
    ) -> Option<Position> {
        let now_ns = context.now.mono_ns;
        let absence_ends_ns =
            context.shared.messages.absence_ends_ns().filter(|ns| *ns < now_ns)?;
        match self.closing.as_mut().filter(|it| it.absence_ends_ns == absence_ends_ns) {
            Some(closing) if self.progress_due.is_none() => {
                closing.gap_due_ns.take_if(|due_ns| *due_ns <= now_ns).map(|_| closing.position)
            }
            Some(_) => None,
            None => {
                let gap_due_ns = Some(now_ns + MESSAGE_PROGRESS_NS);
                self.closing = Some(Closing { absence_ends_ns, position, gap_due_ns });
                self.announce_progress(position);
                None
            }
        }
    }
}
