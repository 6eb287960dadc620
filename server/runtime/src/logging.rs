//! Writes log lines to stderr, best effort, on the thread that logs (ADR 139). `record` has the
//! forms of a line.
//!
//! Invariant: a line that cannot be written is dropped and counted, with no other effect. The log's
//! disk may be full, or its reader gone, while the database is healthy.

mod record;
#[cfg(test)]
mod tests;

use std::io::{self, Write};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use base::config::log_filter::{log_filter, log_targets};
use base::machine::logging::{Format, Level, Logging, Timestamps};
use record::Record;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::Context;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Layer, Registry, reload};

const VARIABLE: &str = "QUORING_LOG";

/// Each ignored line of a `redis.conf` is one record.
const EARLY_RECORDS_MAX: usize = 1000;

static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();
static LOG: Mutex<Log> = Mutex::new(Log::new());

struct Log {
    /// The records that wait until the settings are known.
    early: Option<Vec<Record>>,
    format: Format,
    timestamps: Timestamps,
    is_replica: bool,
    lost_lines: u64,
}

struct LogLayer;

/// Collects records until [`begin`] or [`fail`] writes them. Fails if `QUORING_LOG` is invalid.
pub fn init() -> Result<(), String> {
    let value = variable();
    let filter = log_filter(value.as_deref()).map_err(|error| error.0)?;
    let targets: Targets =
        log_targets(filter).parse().map_err(|error| format!("invalid {VARIABLE}: {error}"))?;
    let (filter, handle) = reload::Layer::new(targets);
    FILTER.get_or_init(|| handle);
    tracing_subscriber::registry().with(filter).with(LogLayer).init();
    Ok(())
}

/// Applies the settings of a start, at which `QUORING_LOG` takes precedence over the level.
pub fn begin(settings: Logging, is_replica: bool) {
    let sets_level = variable().is_none();
    change(settings, sets_level);
    let mut log = lock();
    log.is_replica = is_replica;
    log.end_early(if sets_level { filter_of(settings.level) } else { LevelFilter::TRACE });
}

/// Reports the error with which the program exits, whatever the level.
pub fn fail(error: &str) {
    let mut log = lock();
    log.end_early(LevelFilter::TRACE);
    match log.format {
        // stderr may be closed.
        Format::Legacy => _ = writeln!(io::stderr(), "quoring: {error}"),
        _ => log.write(&mut io::stderr(), &Record::new(tracing::Level::ERROR, "quoring", error)),
    }
}

pub(crate) fn change(settings: Logging, sets_level: bool) {
    if let Some(filter) = FILTER.get().filter(|_| sets_level) {
        // This fails only if the subscriber is gone.
        _ = filter.reload(Targets::new().with_default(filter_of(settings.level)));
    }
    let mut log = lock();
    (log.format, log.timestamps) = (settings.format, settings.timestamps);
}

pub(crate) fn note_role(is_replica: bool) {
    lock().is_replica = is_replica;
}

fn variable() -> Option<String> {
    let value = std::env::var_os(VARIABLE).map(|value| value.to_string_lossy().into_owned());
    value.filter(|value| !value.trim().is_empty())
}

fn filter_of(level: Level) -> LevelFilter {
    match level {
        Level::Debug => LevelFilter::TRACE,
        Level::Verbose => LevelFilter::DEBUG,
        Level::Notice => LevelFilter::INFO,
        Level::Warning => LevelFilter::WARN,
        Level::Nothing => LevelFilter::OFF,
    }
}

fn lock() -> MutexGuard<'static, Log> {
    LOG.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<S: Subscriber> Layer<S> for LogLayer {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let record = Record::of(event);
        let log = &mut *lock();
        match &mut log.early {
            Some(early) if early.len() < EARLY_RECORDS_MAX => early.push(record),
            Some(_) => log.lost_lines += 1,
            None => log.write(&mut io::stderr(), &record),
        }
    }
}

impl Log {
    const fn new() -> Log {
        let (format, timestamps) = (Format::Legacy, Timestamps::Legacy);
        Log { early: Some(Vec::new()), format, timestamps, is_replica: false, lost_lines: 0 }
    }

    fn end_early(&mut self, filter: LevelFilter) {
        for record in self.early.take().into_iter().flatten().filter(|it| it.level <= filter) {
            self.write(&mut io::stderr(), &record);
        }
    }

    /// Writes a line, preceded by the count of lost lines, if any.
    fn write(&mut self, out: &mut impl Write, record: &Record) {
        if self.lost_lines > 0 {
            let text = format!("{} lines could not be written here", self.lost_lines);
            let notice = self.line(&Record::new(tracing::Level::WARN, "quoring", &text));
            // The previous line may be unterminated.
            if out.write_all(format!("\n{notice}").as_bytes()).is_ok() {
                self.lost_lines = 0;
            }
        }
        self.lost_lines += u64::from(out.write_all(self.line(record).as_bytes()).is_err());
    }

    fn line(&self, record: &Record) -> String {
        record.line(self.format, self.timestamps, self.is_replica)
    }
}
