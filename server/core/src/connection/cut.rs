//! The moments at which a client drain may close a connection (ADR 127).
//!
//! A cut ends a connection's input as if the client had half-closed it: the commands that have
//! begun get their replies, and no other command runs.

use super::Connection;
use super::departure::Departure;
use super::waiting::Waiting;

impl Connection {
    /// Whether the client is between MULTI or WATCH and the end of that transaction.
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
            || !self.watched.is_empty()
            || self.watch_lost
            || self.tunnel.as_ref().is_some_and(|tunnel| tunnel.queue.watches())
    }

    /// Whether all input has been answered, and no subscription is on its way to a new leader.
    pub(crate) fn has_nothing_in_flight(&self, long_word_bytes_min: usize) -> bool {
        self.query.is_empty()
            && !self.has_unfinished_requests()
            && !self.has_partial_work(long_word_bytes_min)
            && !self.replies.kept.is_frozen
            && self.tunnel.as_ref().is_none_or(|tunnel| tunnel.resubscription.is_empty())
    }

    /// Called with each send. The end of the stream then follows the reply directly, so that most
    /// clients see it before they send again.
    #[cold]
    pub(crate) fn cut_after_reply(&mut self, long_word_bytes_min: usize) {
        if matches!(self.departure, Departure::AfterReply | Departure::AtBoundary)
            && self.has_nothing_in_flight(long_word_bytes_min)
            && !self.is_in_transaction()
        {
            (self.departure, self.ended, self.closing) = (Departure::Cut, true, true);
        }
    }

    /// Drops the commands that have not begun, unless a command in progress needs the input.
    #[cold]
    pub(crate) fn cut_at_boundary(&mut self, long_word_bytes_min: usize) {
        let is_at_boundary = self.may_run()
            || self.waiting.is_blocked()
            || matches!(self.waiting, Waiting::Tunnel { .. } | Waiting::Pause { .. })
            || matches!(self.waiting, Waiting::Rate { .. });
        if !is_at_boundary
            || self.is_in_transaction()
            || self.replays_own()
            || self.replies.kept.is_frozen
            || self.has_partial_work(long_word_bytes_min)
        {
            return;
        }
        if !std::mem::take(&mut self.query).is_empty() {
            self.parser.reset();
            self.replies.kept.stop();
        }
        (self.departure, self.ended) = (Departure::Cut, true);
    }
}
