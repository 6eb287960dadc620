//! Timeouts of blocking commands. A command that moves to another node gets the remaining time.

use engine::args::{Args, OwnedArgs};
use engine::command::list_move::parse_timeout;
use engine::command::spec::{CommandSpec, Timeout};
use engine::command::table::find_command;
use engine::number::parse_i64;

#[derive(Clone, Copy, Debug)]
pub struct BlockingTimeout {
    /// The index of the timeout argument.
    pub place: usize,
    in_ms: bool,
    timeout_ms: u64,
    /// Monotonic nanoseconds, once it has begun to wait.
    deadline_ns: Option<u64>,
}

impl BlockingTimeout {
    /// `None` if the command does not block, blocks forever, or has an invalid timeout.
    pub fn of(spec: &CommandSpec, args: Args<'_>) -> Option<BlockingTimeout> {
        let (in_ms, index) = match spec.timeout? {
            Timeout::Seconds(find) => (false, find(args)?),
            Timeout::Millis(find) => (true, find(args)?),
        };
        let timeout_ms = match in_ms {
            true => u64::try_from(parse_i64(args.at(index))?).ok()?,
            false => parse_timeout(args.at(index), 0).ok()?,
        };
        (timeout_ms > 0).then_some(BlockingTimeout {
            place: index,
            in_ms,
            timeout_ms,
            deadline_ns: None,
        })
    }

    /// Whether a command that can block lacks the option for it, as XREAD without BLOCK does.
    pub(crate) fn is_left_out(spec: &CommandSpec, args: Args<'_>) -> bool {
        spec.timeout
            .is_some_and(|(Timeout::Seconds(find) | Timeout::Millis(find))| find(args).is_none())
    }

    /// Starts the timer, unless it is running.
    pub fn begin(&mut self, now_ns: u64) {
        let timeout_ns = self.timeout_ms.saturating_mul(1_000_000);
        self.deadline_ns.get_or_insert(now_ns.saturating_add(timeout_ns));
    }

    /// The remaining time as an argument, at least 1 ms; `None` if the timer has not started.
    pub fn rest(&self, now_ns: u64) -> Option<String> {
        let remaining_ms = self.deadline_ns?.saturating_sub(now_ns).div_ceil(1_000_000).max(1);
        Some(match self.in_ms {
            true => remaining_ms.to_string(),
            false => format!("{}.{:03}", remaining_ms / 1000, remaining_ms % 1000),
        })
    }
}

/// Rewrites a command's timeout to the time left until `deadline_ns`.
pub(crate) fn with_rest(command: OwnedArgs, deadline_ns: Option<u64>, now_ns: u64) -> OwnedArgs {
    let args = command.as_args();
    let timeout = find_command(args).ok().and_then(|spec| BlockingTimeout::of(spec, args));
    let Some(timeout) = timeout.map(|timeout| BlockingTimeout { deadline_ns, ..timeout }) else {
        return command;
    };
    let Some(remaining) = timeout.rest(now_ns) else { return command };
    let indexed_args = args.iter_from(0).enumerate();
    let arg = |(index, arg)| if index == timeout.place { remaining.as_bytes() } else { arg };
    OwnedArgs::from_words(indexed_args.map(arg))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rest_of(command: &str, waited_ms: u64) -> Option<String> {
        let indexed_args = OwnedArgs::from_words(command.split(' ').map(str::as_bytes));
        let spec = find_command(indexed_args.as_args()).unwrap();
        let mut timeout = BlockingTimeout::of(spec, indexed_args.as_args())?;
        assert!(timeout.rest(5).is_none(), "it has not begun");
        timeout.begin(7_000_000);
        timeout.begin(9_000_000_000);
        let now_ns = 7_000_000 + waited_ms * 1_000_000;
        let remaining = with_rest(indexed_args, timeout.deadline_ns, now_ns);
        assert_eq!(remaining.as_args().at(timeout.place), timeout.rest(now_ns)?.as_bytes());
        let indexed_args = remaining.as_args().iter_from(0).map(String::from_utf8_lossy);
        Some(indexed_args.collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn a_command_that_has_waited_gets_what_is_left_of_its_time() {
        for (command, remaining) in [
            ("BLPOP a 5 10", "BLPOP a 5 8.500"),
            ("BRPOP a 2.5", "BRPOP a 1.000"),
            ("BLMOVE a b LEFT LEFT 2", "BLMOVE a b LEFT LEFT 0.500"),
            ("BRPOPLPUSH a b 1.501", "BRPOPLPUSH a b 0.001"),
            ("BLMPOP 3 2 3 4 LEFT COUNT 9", "BLMPOP 1.500 2 3 4 LEFT COUNT 9"),
            ("BZMPOP 3 1 3 MIN", "BZMPOP 1.500 1 3 MIN"),
            ("BZPOPMAX 4 0.1", "BZPOPMAX 4 0.001"),
            ("WAIT 3 2000", "WAIT 3 500"),
            ("WAITAOF 1 1 100", "WAITAOF 1 1 1"),
        ] {
            assert_eq!(rest_of(command, 1_500).as_deref(), Some(remaining), "{command}");
        }
        for command in ["BLPOP a 0", "BLPOP a x", "WAIT 1 0", "WAIT 1 -1", "LPOP a 5"] {
            assert_eq!(rest_of(command, 1), None, "{command}");
        }
    }
}
