//! Exponential backoff for reconnects, with an immediate first retry. The delay is capped, so an
//! absent peer costs little and a returning peer is found soon.

const FIRST_NS: u64 = 10_000_000;
const LONGEST_NS: u64 = 1_000_000_000;
/// A link that lasts this long resets the delay.
const HELD_NS: u64 = 10_000_000_000;

#[derive(Clone, Debug, Default)]
pub struct Backoff {
    delay_ns: u64,
    made_ns: Option<u64>,
}

impl Backoff {
    /// The link is established.
    pub fn on_made(&mut self, now_ns: u64) {
        self.made_ns = Some(now_ns);
    }

    /// Returns the time of the next attempt. The random `chance` adds up to half the delay as
    /// jitter, to spread out nodes that lost the same peer.
    pub fn on_failed(&mut self, now_ns: u64, chance: u64) -> u64 {
        let held = self.made_ns.take().is_some_and(|since_ns| now_ns >= since_ns + HELD_NS);
        if held {
            self.delay_ns = 0;
        }
        let delay_ns = self.delay_ns;
        self.delay_ns = (delay_ns * 2).clamp(FIRST_NS, LONGEST_NS);
        now_ns + delay_ns + chance % (delay_ns / 2 + 1)
    }
}
