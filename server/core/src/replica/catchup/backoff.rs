//! Exponential backoff after a received checkpoint was corrupt or could not be written, so that a
//! full or failing disk does not cause the whole file to be resent continuously. No I/O.

use base::limits::{RECEIVE_RETRY_NS, RECEIVE_RETRY_NS_MAX};
use faults::Fault;

#[derive(Clone, Copy, Debug, Default)]
pub struct Backoff {
    delay_ns: u64,
    until_ns: u64,
}

impl Backoff {
    /// Doubles the delay, up to a limit, and returns it.
    pub(crate) fn on_failed(&mut self, now_ns: u64) -> u64 {
        self.delay_ns = (self.delay_ns * 2).clamp(RECEIVE_RETRY_NS, RECEIVE_RETRY_NS_MAX);
        self.until_ns = now_ns + self.delay_ns;
        self.delay_ns
    }

    pub fn on_received(&mut self) {
        *self = Backoff::default();
    }

    /// Whether the delay is still running.
    pub fn waits(&self, now_ns: u64) -> bool {
        now_ns < self.until_ns && !Fault::SpoiltAtOnce.is_injected()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_a_limit_and_resets_on_success() {
        let mut backoff = Backoff::default();
        assert!(!backoff.waits(0));
        let mut now_ns = 5;
        for times in [1, 2, 4, 8, 8] {
            let delay_ns = backoff.on_failed(now_ns);
            assert_eq!(delay_ns, times * RECEIVE_RETRY_NS);
            assert!(backoff.waits(now_ns + delay_ns - 1) && !backoff.waits(now_ns + delay_ns));
            now_ns += delay_ns;
        }
        assert_eq!(RECEIVE_RETRY_NS_MAX, 8 * RECEIVE_RETRY_NS);
        backoff.on_received();
        assert!(!backoff.waits(now_ns));
        assert_eq!(backoff.on_failed(now_ns), RECEIVE_RETRY_NS);
    }
}
