//! Polling, for all commands that wait for a server or a store.

use std::time::{Duration, Instant};

use anyhow::Result;

/// Repeats `attempt` after each `period`, until it returns a value or an error. Its argument is the
/// time since the first attempt, by which it decides when to give up.
pub(crate) fn wait_until<T>(
    period: Duration,
    mut attempt: impl FnMut(Duration) -> Result<Option<T>>,
) -> Result<T> {
    let began = Instant::now();
    loop {
        if let Some(value) = attempt(began.elapsed())? {
            return Ok(value);
        }
        std::thread::sleep(period);
    }
}
