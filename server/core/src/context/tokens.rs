//! A core's state for logins by token.

use base::limits::TOKEN_CHECKS_PER_TURN_MAX;
use base::machine::line_rate::LineRate;

pub struct Tokens {
    /// No login expires before this time. `u64::MAX` if none expires.
    pub next_expiry_ns: u64,
    /// Rate limit for logging refusals, by user and reason.
    pub refusal_lines: LineRate<(Vec<u8>, &'static str)>,
    /// A turn number, and the token checks made in that turn.
    checks: (u64, usize),
}

impl Default for Tokens {
    fn default() -> Tokens {
        Tokens { next_expiry_ns: u64::MAX, refusal_lines: LineRate::default(), checks: (0, 0) }
    }
}

impl Tokens {
    /// Counts a token check. Returns whether it is within the per-turn limit.
    pub fn admit_check(&mut self, turn: u64) -> bool {
        let before = if self.checks.0 == turn { self.checks.1 } else { 0 };
        self.checks = (turn, before + 1);
        before < TOKEN_CHECKS_PER_TURN_MAX
    }
}
