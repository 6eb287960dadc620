//! Bounds the replies of reads that a forwarded client puts into the log (ADR 112).
//!
//! A read's reply is logged only while a write of its connection is in flight too. So a client with
//! too many large replies has its reads and writes take turns.

use base::limits::{OUTCOME_LARGE_BYTES_MIN, OUTCOME_LARGE_BYTES_PER_S, OUTCOME_READ_BYTES_MAX};

const SECOND_NS: u64 = 1_000_000_000;
/// How long turns are taken after a reply that the log would not have taken at all.
const OVERSIZED_NS: u64 = 60 * SECOND_NS;

#[derive(Debug, Default)]
pub(crate) struct ReplyRate {
    /// The size of the reply that is being received.
    pub reply_bytes: usize,
    /// When the large replies so far would have arrived at the permitted rate.
    paid_ns: u64,
}

impl ReplyRate {
    #[inline]
    pub(crate) fn on_reply_end(&mut self, now_ns: u64) {
        let paid_ns = match std::mem::take(&mut self.reply_bytes) {
            ..=OUTCOME_LARGE_BYTES_MIN => return,
            bytes @ ..=OUTCOME_READ_BYTES_MAX => {
                let cost_ns = bytes as u64 * SECOND_NS / OUTCOME_LARGE_BYTES_PER_S;
                (self.paid_ns.max(now_ns) + cost_ns).min(now_ns + 2 * SECOND_NS)
            }
            _ => now_ns + OVERSIZED_NS,
        };
        self.paid_ns = self.paid_ns.max(paid_ns);
    }

    #[inline]
    pub(crate) fn is_exceeded(&self, now_ns: u64) -> bool {
        self.paid_ns > now_ns + SECOND_NS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the rate is exceeded after ten seconds of replies of this size and period.
    fn is_exceeded_by(bytes: usize, period_ns: u64) -> bool {
        let mut rate = ReplyRate::default();
        for now_ns in (0..=10 * SECOND_NS).step_by(period_ns as usize) {
            rate.reply_bytes = bytes;
            rate.on_reply_end(now_ns);
        }
        assert!(!rate.is_exceeded(10 * SECOND_NS + OVERSIZED_NS));
        rate.is_exceeded(10 * SECOND_NS)
    }

    #[test]
    fn only_many_large_replies_or_an_oversized_one_exceed_the_rate() {
        assert!(!is_exceeded_by(8 << 10, SECOND_NS / 10_000));
        assert!(!is_exceeded_by(100_000, SECOND_NS / 40));
        assert!(is_exceeded_by(100_000, SECOND_NS / 50));
        assert!(is_exceeded_by(OUTCOME_READ_BYTES_MAX + 1, 20 * SECOND_NS));
    }
}
