//! Reports recovery progress in periodic log lines, and to waiting clients.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

/// Interval between log lines.
const TOLD_EVERY: Duration = Duration::from_secs(2);

/// The current phase, for [`text`] and [`info`]. Global, since a process starts once.
static CURRENT: Mutex<Weak<Amount>> = Mutex::new(Weak::new());

struct Amount {
    what: &'static str,
    begun: Instant,
    read_bytes: AtomicU64,
    total_bytes: u64,
}

/// The progress of one recovery phase, shared by its threads.
pub struct Progress {
    amount: Arc<Amount>,
    /// Milliseconds from the beginning to the last line.
    told_ms: AtomicU64,
}

impl Progress {
    pub fn begin(what: &'static str, total_bytes: u64) -> Progress {
        let (begun, read_bytes) = (Instant::now(), AtomicU64::new(0));
        let amount = Arc::new(Amount { what, begun, read_bytes, total_bytes });
        *CURRENT.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&amount);
        Progress { amount, told_ms: AtomicU64::new(0) }
    }

    pub fn add(&self, bytes: u64) {
        let Amount { what, begun, read_bytes, total_bytes } = &*self.amount;
        let read_bytes = read_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let elapsed = begun.elapsed();
        let now_ms = elapsed.as_millis() as u64;
        let told_ms = self.told_ms.load(Ordering::Relaxed);
        if now_ms < told_ms + TOLD_EVERY.as_millis() as u64 {
            return;
        }
        // Only one thread logs the line.
        let (success, failure) = (Ordering::Relaxed, Ordering::Relaxed);
        if self.told_ms.compare_exchange(told_ms, now_ms, success, failure).is_ok() {
            tracing::info!(
                "{what}: {} of {} MB read, {}",
                read_bytes / 1_000_000,
                total_bytes.max(&read_bytes) / 1_000_000,
                rate(read_bytes, elapsed)
            );
        }
    }

    /// Logs the end of the phase; `came_to` describes the result.
    pub fn end(&self, came_to: &str) {
        let Amount { what, begun, read_bytes, .. } = &*self.amount;
        let (read_bytes, elapsed) = (read_bytes.load(Ordering::Relaxed), begun.elapsed());
        tracing::info!(
            "{what}: {came_to} from {} MB in {:.2} s, {}",
            read_bytes / 1_000_000,
            elapsed.as_secs_f64(),
            rate(read_bytes, elapsed)
        );
    }
}

fn current() -> Option<Arc<Amount>> {
    CURRENT.lock().unwrap_or_else(PoisonError::into_inner).upgrade()
}

/// The recovery status shown to waiting clients.
pub fn text() -> String {
    let loads = "Quoring is loading the dataset in memory";
    let Some(amount) = current() else { return loads.into() };
    let read_bytes = amount.read_bytes.load(Ordering::Relaxed);
    format!(
        "{loads}: {}, {} of {} MB read",
        amount.what,
        read_bytes / 1_000_000,
        amount.total_bytes.max(read_bytes) / 1_000_000
    )
}

/// The recovery status as INFO fields.
pub fn info() -> String {
    let Some(amount) = current() else { return String::new() };
    let read_bytes = amount.read_bytes.load(Ordering::Relaxed);
    let total_bytes = amount.total_bytes.max(read_bytes);
    let share = read_bytes as f64 / total_bytes.max(1) as f64;
    let eta_s = amount.begun.elapsed().as_secs_f64() * (1.0 - share) / share.max(0.001);
    format!(
        "loading_total_bytes:{total_bytes}\r\nloading_loaded_bytes:{read_bytes}\r\n\
         loading_loaded_perc:{:.2}\r\nloading_eta_seconds:{}\r\n",
        share * 100.0,
        eta_s.ceil() as u64
    )
}

fn rate(bytes: u64, elapsed: Duration) -> String {
    format!("{:.0} MB/s", bytes as f64 / 1e6 / elapsed.as_secs_f64().max(0.001))
}
