//! A core's state for logins by token.

use base::limits::TOKEN_CHECKS_PER_TURN_MAX;
use base::machine::line_rate::LineRate;

pub struct Tokens {
    /// No connection's login ends before this. `u64::MAX`: none ever does.
    pub next_expiry_ns: u64,
    /// Lines of the server's log, by user and reason.
    pub refusal_lines: LineRate<(Vec<u8>, &'static str)>,
    /// The number of a turn, and its checks.
    checks: (u64, usize),
}

impl Default for Tokens {
    fn default() -> Tokens {
        Tokens { next_expiry_ns: u64::MAX, refusal_lines: LineRate::default(), checks: (0, 0) }
    }
}

impl Tokens {
    /// Counts a check. Returns whether this turn has room for it.
    pub fn admit_check(&mut self, turn: u64) -> bool {
        let before = if self.checks.0 == turn { self.checks.1 } else { 0 };
        self.checks = (turn, before + 1);
        before < TOKEN_CHECKS_PER_TURN_MAX
    }
}
