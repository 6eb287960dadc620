//! Rate-limited output of `redis.log`.

use base::limits::SCRIPT_LOG_LINES_PER_S_MAX;

use crate::context::Context;

/// The current second, and the number of lines logged in it.
#[derive(Default)]
pub struct Log(u64, u32);

impl Log {
    pub fn write(&mut self, context: &Context, level: u8, text: &[u8]) {
        let second = context.now.mono_ns / 1_000_000_000;
        let lines = if self.0 == second { self.1 } else { 0 };
        *self = Log(second, lines.saturating_add(u32::from(level >= 2)));
        let text = String::from_utf8_lossy(text);
        match level {
            0 => tracing::trace!("redis.log from a script: {text:?}"),
            1 => tracing::debug!("redis.log from a script: {text:?}"),
            _ if lines > SCRIPT_LOG_LINES_PER_S_MAX => {}
            _ if lines == SCRIPT_LOG_LINES_PER_S_MAX => {
                tracing::warn!("script log rate limit reached; dropping lines for this second")
            }
            2 => tracing::info!("redis.log from a script: {text:?}"),
            _ => tracing::warn!("redis.log from a script: {text:?}"),
        }
    }
}
