//! The audit log's lines, and the queue from all cores to the thread that writes them.
//!
//! Invariant: a core never waits for the disk. A full queue drops lines, and counts them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::Value;

use crate::limits::{AUDIT_FIELD_BYTES_MAX, AUDIT_QUEUE_BYTES_MAX};

/// One JSON object, with its fields in the order in which they are added.
pub struct Line(String);

#[derive(Default)]
pub struct AuditQueue {
    pending: Mutex<Pending>,
    changed: Condvar,
    pub written: AtomicU64,
    pub dropped: AtomicU64,
}

#[derive(Default)]
struct Pending {
    lines: Vec<u8>,
    is_closed: bool,
}

impl Line {
    pub fn new(unix_us: i64, event: &str) -> Line {
        let time = jiff::Timestamp::from_microsecond(unix_us).unwrap_or_default();
        Line(format!(r#"{{"time":"{time:.6}","event":"{event}""#))
    }

    /// Accepts any bytes. A long value is truncated with an ellipsis.
    pub fn text(self, name: &str, value: impl AsRef<[u8]>) -> Line {
        let value = value.as_ref();
        let shown = String::from_utf8_lossy(&value[..value.len().min(AUDIT_FIELD_BYTES_MAX)]);
        let mark = if value.len() > AUDIT_FIELD_BYTES_MAX { "…" } else { "" };
        self.field(name, format!("{shown}{mark}").into())
    }

    pub fn number(self, name: &str, value: u64) -> Line {
        self.field(name, value.into())
    }

    /// Escapes Unicode line breaks: JSON allows them, but some readers split lines at them.
    pub fn finish(self) -> String {
        let escape = |line: String, it: char| line.replace(it, &format!("\\u{:04x}", it as u32));
        match self.0.is_ascii() {
            true => self.0 + "}\n",
            false => ['\u{85}', '\u{2028}', '\u{2029}'].into_iter().fold(self.0, escape) + "}\n",
        }
    }

    fn field(self, name: &str, value: Value) -> Line {
        Line(self.0 + &format!(r#","{name}":{value}"#))
    }
}

/// Whether a client without a login can cause this line. Such lines must not displace others.
pub fn is_refusal(line: &[u8]) -> bool {
    // The time comes first, and has no comma.
    let event = line.split(|byte| *byte == b',').nth(1);
    matches!(event, Some(br#""event":"login-refused""# | br#""event":"connection-refused""#))
}

impl AuditQueue {
    pub fn push(&self, line: Line) {
        let line = line.finish();
        let mut pending = self.lock();
        let divisor = if is_refusal(line.as_bytes()) { 2 } else { 1 };
        if pending.lines.len() + line.len() > AUDIT_QUEUE_BYTES_MAX / divisor {
            self.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        if pending.lines.is_empty() {
            self.changed.notify_one();
        }
        pending.lines.extend_from_slice(line.as_bytes());
    }

    /// Waits up to `timeout` for lines. Also returns whether the queue is closed.
    pub fn take(&self, timeout: Duration) -> (Vec<u8>, bool) {
        let is_idle = |pending: &mut Pending| pending.lines.is_empty() && !pending.is_closed;
        let waited = self.changed.wait_timeout_while(self.lock(), timeout, is_idle);
        let (mut pending, _) = waited.unwrap_or_else(PoisonError::into_inner);
        (std::mem::take(&mut pending.lines), pending.is_closed)
    }

    pub fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
