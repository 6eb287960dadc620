//! Predicts whether an event will arrive soon enough to be worth polling for (ADR 107).

use base::limits::REQUEST_POLL_NS;

/// A request within `REQUEST_POLL_NS` of the last reply adds one to the score, and a later request
/// subtracts two. So a core polls while more than two thirds of the requests arrive in time.
const SCORE_MAX: u8 = 8;
const POLLING_SCORE_MIN: u8 = 4;

#[derive(Default)]
pub(crate) struct Polling {
    /// The time of the last reply. `None` once the next request has arrived.
    replied_ns: Option<u64>,
    score: u8,
    /// Whether a forwarded command is probably still unanswered.
    pub awaits_answers: bool,
}

impl Polling {
    #[inline]
    pub(crate) fn on_reply(&mut self, now_ns: u64) {
        self.replied_ns = Some(now_ns);
    }

    #[inline]
    pub(crate) fn on_request(&mut self, now_ns: u64) {
        if let Some(replied_ns) = self.replied_ns.take() {
            self.score = match now_ns <= replied_ns + REQUEST_POLL_NS {
                true => SCORE_MAX.min(self.score + 1),
                false => self.score.saturating_sub(2),
            };
        }
    }

    #[inline]
    pub(crate) fn next_request_due_ns(&self) -> Option<u64> {
        let replied_ns = self.replied_ns.filter(|_| self.score >= POLLING_SCORE_MIN)?;
        Some(replied_ns + REQUEST_POLL_NS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of replies, of 300, that are followed by polling.
    fn polled_replies(gaps_ns: &[u64]) -> usize {
        let (mut polling, mut now_ns) = (Polling::default(), 0);
        let polls = |gap_ns: &&u64| {
            polling.on_reply(now_ns);
            let due_ns = polling.next_request_due_ns();
            assert!(due_ns.is_none_or(|at_ns| at_ns == now_ns + REQUEST_POLL_NS));
            now_ns += **gap_ns;
            polling.on_request(now_ns);
            due_ns.is_some()
        };
        gaps_ns.iter().cycle().take(300).filter(polls).count()
    }

    #[test]
    fn a_core_polls_only_while_most_requests_follow_their_replies_closely() {
        let (prompt, late) = (REQUEST_POLL_NS, REQUEST_POLL_NS + 1);
        assert_eq!(polled_replies(&[prompt]), 300 - usize::from(POLLING_SCORE_MIN));
        assert!(polled_replies(&[prompt, prompt, prompt, prompt, late]) > 280);
        assert_eq!([polled_replies(&[prompt, late]), polled_replies(&[late])], [0, 0]);
    }
}
