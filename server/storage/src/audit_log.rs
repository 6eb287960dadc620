//! The thread that writes the audit log, and rotates it by size.
//!
//! Invariant: every line is written whole, or counted as dropped. The count gets a line as soon as
//! one can be written.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use base::config::access::Audit;
use base::machine::audit::{AuditQueue, Line};

/// Retry interval for writing the count of dropped lines while idle.
const RETRY_PERIOD: Duration = Duration::from_secs(5);

/// Shutdown timeout, in case the disk hangs.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Dropping this writes the final line and waits for the thread.
pub struct AuditLog {
    pub queue: Arc<AuditQueue>,
    /// Disconnected when the thread ends.
    ended: Receiver<()>,
}

impl AuditLog {
    pub fn start(path: &Path, settings: &Audit) -> Result<AuditLog, String> {
        let failed = |error| format!("cannot write the audit-log {}: {error}", path.display());
        let queue = Arc::new(AuditQueue::default());
        let mut writer = Writer {
            file: open(path).map_err(failed)?,
            path: path.into(),
            settings: settings.clone(),
            queue: Arc::clone(&queue),
            logged_drops: 0,
            has_failed: false,
        };
        let (running, ended) = channel();
        let thread = std::thread::Builder::new().name("audit".into()).spawn(move || {
            writer.run();
            drop(running);
        });
        thread.map_err(failed)?;
        queue.push(line_now("start").text("version", env!("CARGO_PKG_VERSION")));
        Ok(AuditLog { queue, ended })
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        self.queue.push(line_now("stop"));
        self.queue.close();
        let _ = self.ended.recv_timeout(SHUTDOWN_TIMEOUT);
    }
}

struct Writer {
    file: File,
    path: PathBuf,
    settings: Audit,
    queue: Arc<AuditQueue>,
    logged_drops: u64,
    has_failed: bool,
}

impl Writer {
    fn run(&mut self) {
        loop {
            let (lines, is_last) = self.queue.take(RETRY_PERIOD);
            let mut rest = &lines[..];
            if !rest.is_empty() {
                let result = self.append(&mut rest);
                self.log_health_change(result);
            }
            self.queue.written.fetch_add(count_lines(&lines) - count_lines(rest), Relaxed);
            self.queue.dropped.fetch_add(count_lines(rest), Relaxed);
            self.log_dropped_lines();
            if is_last {
                // A pipe has nothing to sync.
                let _ = self.file.sync_data();
                return;
            }
        }
    }

    fn log_dropped_lines(&mut self) {
        let dropped = self.queue.dropped.load(Relaxed);
        if dropped > self.logged_drops {
            let line = line_now("dropped").number("lines", dropped - self.logged_drops).finish();
            if self.append(&mut line.as_bytes()).is_ok() {
                self.logged_drops = dropped;
            }
        }
    }

    fn log_health_change(&mut self, result: io::Result<()>) {
        let file = self.path.display();
        match (std::mem::replace(&mut self.has_failed, result.is_err()), result) {
            (false, Err(error)) => {
                tracing::error!("cannot write the audit log {file}; events are dropped: {error}")
            }
            (true, Ok(())) => tracing::info!("the audit log {file} is writable again"),
            _ => {}
        }
    }

    /// Leaves the unwritten lines in `lines`.
    fn append(&mut self, lines: &mut &[u8]) -> io::Result<()> {
        while !lines.is_empty() {
            let opened = self.file.metadata()?;
            if !opened.is_file() {
                self.file.write_all(lines)?;
                *lines = &[];
                break;
            }
            // Reopen the file if it was moved or removed.
            if !fs::metadata(&self.path).is_ok_and(|at_path| at_path.ino() == opened.ino()) {
                self.file = open(&self.path)?;
            }
            let size = self.file.metadata()?.len();
            let capacity =
                self.settings.file_bytes_max.saturating_sub(size).min(lines.len() as u64);
            let end = match memchr::memrchr(b'\n', &lines[..capacity as usize]) {
                Some(last) => last + 1,
                None if size == 0 => lines.len(),
                None => {
                    self.rotate()?;
                    continue;
                }
            };
            if let Err(error) = self.file.write_all(&lines[..end]) {
                self.file.set_len(size)?;
                return Err(error);
            }
            *lines = &lines[end..];
        }
        Ok(())
    }

    /// FILE becomes FILE.1, and each older one gets the next number. The oldest is replaced.
    fn rotate(&mut self) -> io::Result<()> {
        let numbered = |number: u32| {
            let mut name = self.path.clone().into_os_string();
            name.push(if number == 0 { String::new() } else { format!(".{number}") });
            PathBuf::from(name)
        };
        self.file.sync_data()?;
        // Rename only up to the first unused number, so that retries of a failing rotation do not
        // push out the old files.
        let kept = self.settings.files_kept;
        let free = (1..kept).find(|number| !numbered(*number).exists()).unwrap_or(kept);
        for number in (0..free).rev() {
            fs::rename(numbered(number), numbered(number + 1))?;
        }
        self.file = open(&self.path)?;
        Ok(())
    }
}

fn open(path: &Path) -> io::Result<File> {
    let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Ok(file);
    }
    if metadata.mode() & 0o777 != 0o600 {
        file.set_permissions(Permissions::from_mode(0o600))?;
    }
    // A crash may have cut the last line.
    let mut last = [b'\n'];
    if let Some(at) = metadata.len().checked_sub(1) {
        File::open(path)?.read_exact_at(&mut last, at)?;
    }
    match last == [b'\n'] {
        true => Ok(file),
        false => match file.write_all(b"\n") {
            Err(error) if error.kind() != ErrorKind::StorageFull => Err(error),
            _ => Ok(file),
        },
    }
}

fn line_now(event: &str) -> Line {
    Line::new(jiff::Timestamp::now().as_microsecond(), event)
}

fn count_lines(bytes: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', bytes).count() as u64
}
