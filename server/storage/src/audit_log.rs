//! The thread that writes the audit log, and rotates it by size.
//!
//! Invariant: every line is written whole, or counted as dropped. The count gets a line as soon as
//! one can be written.
//!
//! Anyone who reaches the port can cause refused logins. So these fill at most half of each file,
//! and the rest go to a file with the suffix `.refused`, which has its own rotation.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use base::config::access::Audit;
use base::machine::audit::{AuditQueue, Line, is_refusal};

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
            main: RotatingFile::open(path.into(), settings).map_err(failed)?,
            overflow: None,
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

struct RotatingFile {
    file: File,
    path: PathBuf,
    settings: Audit,
    /// The bytes of refusals since the last rotation.
    refusal_bytes: u64,
}

struct Writer {
    main: RotatingFile,
    overflow: Option<RotatingFile>,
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
                let result = self.write(&mut rest);
                self.log_health_change(result);
            }
            self.queue.written.fetch_add(count_lines(&lines) - count_lines(rest), Relaxed);
            self.queue.dropped.fetch_add(count_lines(rest), Relaxed);
            self.log_dropped_lines();
            if is_last {
                // A pipe has nothing to sync.
                self.overflow.iter().chain([&self.main]).for_each(|it| _ = it.file.sync_data());
                return;
            }
        }
    }

    fn log_dropped_lines(&mut self) {
        let dropped = self.queue.dropped.load(Relaxed);
        if dropped > self.logged_drops {
            let line = line_now("dropped").number("lines", dropped - self.logged_drops).finish();
            if self.main.append(&mut line.as_bytes()).is_ok() {
                self.logged_drops = dropped;
            }
        }
    }

    fn log_health_change(&mut self, result: io::Result<()>) {
        let file = self.main.path.display();
        match (std::mem::replace(&mut self.has_failed, result.is_err()), result) {
            (false, Err(error)) => {
                tracing::error!("cannot write the audit log {file}; events are dropped: {error}")
            }
            (true, Ok(())) => tracing::info!("the audit log {file} is writable again"),
            _ => {}
        }
    }

    /// Writes runs of refusals, and of other lines, to their files. Leaves the rest in `lines`.
    fn write(&mut self, lines: &mut &[u8]) -> io::Result<()> {
        let is_rotated = self.main.file.metadata()?.is_file();
        while !lines.is_empty() {
            let are_refusals = is_refusal(lines);
            let share_bytes = self.main.settings.file_bytes_max / 2;
            let room_bytes = share_bytes.saturating_sub(self.main.refusal_bytes);
            let is_limited = are_refusals && is_rotated && room_bytes > 0;
            let mut len = 0;
            for line in lines.split_inclusive(|byte| *byte == b'\n') {
                if is_refusal(line) != are_refusals || is_limited && len as u64 >= room_bytes {
                    break;
                }
                len += line.len();
            }
            let overflows = are_refusals && is_rotated && room_bytes == 0;
            let file = if overflows { self.overflow()? } else { &mut self.main };
            let mut run = &lines[..len];
            let result = file.append(&mut run);
            file.refusal_bytes += if are_refusals { (len - run.len()) as u64 } else { 0 };
            *lines = &lines[len - run.len()..];
            result?;
        }
        Ok(())
    }

    fn overflow(&mut self) -> io::Result<&mut RotatingFile> {
        let RotatingFile { path, settings, .. } = &self.main;
        let open = || RotatingFile::open(with_suffix(path, ".refused"), settings);
        let file = self.overflow.take().map_or_else(open, Ok)?;
        Ok(self.overflow.insert(file))
    }
}

impl RotatingFile {
    fn open(path: PathBuf, settings: &Audit) -> io::Result<RotatingFile> {
        Ok(RotatingFile { file: open(&path)?, path, settings: settings.clone(), refusal_bytes: 0 })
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
                self.refusal_bytes = 0;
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
        let numbered = |number: u32| match number {
            0 => self.path.clone(),
            _ => with_suffix(&self.path, &format!(".{number}")),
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
        self.refusal_bytes = 0;
        Ok(())
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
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
    let mut last = *b"\n";
    if let Some(at) = metadata.len().checked_sub(1) {
        File::open(path)?.read_exact_at(&mut last, at)?;
    }
    match last == *b"\n" {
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
