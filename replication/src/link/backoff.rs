//! Exponential backoff for reconnects, with an immediate first retry. The delay is capped, so an
//! absent peer costs little and a returning peer is found soon.

const DELAY_NS_MIN: u64 = 10_000_000;
const DELAY_NS_MAX: u64 = 1_000_000_000;
/// A link that lasts this long resets the delay.
const STABLE_AFTER_NS: u64 = 10_000_000_000;

#[derive(Clone, Debug, Default)]
pub struct Backoff {
    delay_ns: u64,
    connected_ns: Option<u64>,
}

impl Backoff {
    /// The link is established.
    pub fn on_made(&mut self, now_ns: u64) {
        self.connected_ns = Some(now_ns);
    }

    /// Returns the time of the next attempt. The value `random` adds up to half the delay as
    /// jitter, to spread out nodes that lost the same peer.
    pub fn on_failed(&mut self, now_ns: u64, random: u64) -> u64 {
        let was_stable =
            self.connected_ns.take().is_some_and(|since_ns| now_ns >= since_ns + STABLE_AFTER_NS);
        if was_stable {
            self.delay_ns = 0;
        }
        let delay_ns = self.delay_ns;
        self.delay_ns = (delay_ns * 2).clamp(DELAY_NS_MIN, DELAY_NS_MAX);
        now_ns + delay_ns + random % (delay_ns / 2 + 1)
    }
}
