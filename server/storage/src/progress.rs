//! Reports recovery progress in periodic log lines, and to waiting clients.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

/// Interval between log lines.
const LOG_INTERVAL: Duration = Duration::from_secs(2);

/// The current phase, for [`text`] and [`info`]. Global, since a process starts once.
static CURRENT: Mutex<Weak<Phase>> = Mutex::new(Weak::new());

struct Phase {
    what: &'static str,
    started: Instant,
    read_bytes: AtomicU64,
    total_bytes: u64,
}

/// The progress of one recovery phase, shared by its threads.
pub struct Progress {
    phase: Arc<Phase>,
    /// Milliseconds from the beginning to the last line.
    last_logged_ms: AtomicU64,
}

impl Progress {
    pub fn begin(what: &'static str, total_bytes: u64) -> Progress {
        let (started, read_bytes) = (Instant::now(), AtomicU64::new(0));
        let phase = Arc::new(Phase { what, started, read_bytes, total_bytes });
        *CURRENT.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&phase);
        Progress { phase, last_logged_ms: AtomicU64::new(0) }
    }

    pub fn add(&self, bytes: u64) {
        let Phase { what, started, read_bytes, total_bytes } = &*self.phase;
        let read_bytes = read_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let elapsed = started.elapsed();
        let now_ms = elapsed.as_millis() as u64;
        let last_logged_ms = self.last_logged_ms.load(Ordering::Relaxed);
        if now_ms < last_logged_ms + LOG_INTERVAL.as_millis() as u64 {
            return;
        }
        // Only one thread logs the line.
        let (success, failure) = (Ordering::Relaxed, Ordering::Relaxed);
        if self.last_logged_ms.compare_exchange(last_logged_ms, now_ms, success, failure).is_ok() {
            tracing::info!(
                "{what}: {} of {} MB read, {}",
                read_bytes / 1_000_000,
                total_bytes.max(&read_bytes) / 1_000_000,
                rate(read_bytes, elapsed)
            );
        }
    }

    /// Logs the end of the phase; `outcome` describes the result.
    pub fn end(&self, outcome: &str) {
        let Phase { what, started, read_bytes, .. } = &*self.phase;
        let (read_bytes, elapsed) = (read_bytes.load(Ordering::Relaxed), started.elapsed());
        tracing::info!(
            "{what}: {outcome} from {} MB in {:.2} s, {}",
            read_bytes / 1_000_000,
            elapsed.as_secs_f64(),
            rate(read_bytes, elapsed)
        );
    }
}

fn current() -> Option<Arc<Phase>> {
    CURRENT.lock().unwrap_or_else(PoisonError::into_inner).upgrade()
}

/// The recovery status shown to waiting clients.
pub fn text() -> String {
    let prefix = "Quoring is loading the dataset in memory";
    let Some(phase) = current() else { return prefix.into() };
    let read_bytes = phase.read_bytes.load(Ordering::Relaxed);
    format!(
        "{prefix}: {}, {} of {} MB read",
        phase.what,
        read_bytes / 1_000_000,
        phase.total_bytes.max(read_bytes) / 1_000_000
    )
}

/// The recovery status as INFO fields.
pub fn info() -> String {
    let Some(phase) = current() else { return String::new() };
    let read_bytes = phase.read_bytes.load(Ordering::Relaxed);
    let total_bytes = phase.total_bytes.max(read_bytes);
    let fraction = read_bytes as f64 / total_bytes.max(1) as f64;
    let eta_s = phase.started.elapsed().as_secs_f64() * (1.0 - fraction) / fraction.max(0.001);
    format!(
        "loading_total_bytes:{total_bytes}\r\nloading_loaded_bytes:{read_bytes}\r\n\
         loading_loaded_perc:{:.2}\r\nloading_eta_seconds:{}\r\n",
        fraction * 100.0,
        eta_s.ceil() as u64
    )
}

fn rate(bytes: u64, elapsed: Duration) -> String {
    format!("{:.0} MB/s", bytes as f64 / 1e6 / elapsed.as_secs_f64().max(0.001))
}
