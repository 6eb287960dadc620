//! A core's state for token authentication: the next expiry, and rate limits per turn (event loop
//! iteration) and for logging.

use base::limits::TOKEN_CHECKS_PER_TURN_MAX;
use base::machine::line_rate::LineRate;

pub struct Tokens {
    /// No login expires before this time. `u64::MAX` if none expires.
    pub next_expiry_ns: u64,
    /// Rate limit for logging refusals, by user and reason.
    pub refusal_lines: LineRate<(Vec<u8>, &'static str)>,
    /// A turn number, and the token checks made in that turn.
    turn_checks: (u64, usize),
}

impl Default for Tokens {
    fn default() -> Tokens {
        Tokens { next_expiry_ns: u64::MAX, refusal_lines: LineRate::default(), turn_checks: (0, 0) }
    }
}

impl Tokens {
    /// Counts a token check. Returns whether it is within the per-turn limit.
    pub(crate) fn admit_check(&mut self, turn: u64) -> bool {
        let prior_checks = if self.turn_checks.0 == turn { self.turn_checks.1 } else { 0 };
        self.turn_checks = (turn, prior_checks + 1);
        prior_checks < TOKEN_CHECKS_PER_TURN_MAX
    }
}
