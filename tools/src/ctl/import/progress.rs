//! The progress file for resuming an import: one line with the input's checksum, the server's data
//! id, and the offset before which all keys are acknowledged. A stale one only repeats some work.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, ensure};
use engine::rdb::CHECKSUM;

use crate::ctl::status::Info;

/// Input bytes between two saves.
const STEP_BYTES: u64 = 4 << 20;

/// The value of an import's marker at the server. Progress counts only while the marker has this
/// value: a flush removes it, and a restart changes it if a crash can lose acknowledged writes.
pub(crate) fn marker_value(checksum: u64, info: &Info) -> Result<u64> {
    let run = if info.text("durability").ok() == Some("sync") { "" } else { info.text("run_id")? };
    // The marker holds a signed number.
    Ok(CHECKSUM.checksum(format!("{checksum} {run}").as_bytes()) >> 1)
}

pub(super) struct Progress {
    path: PathBuf,
    /// The line up to the offset.
    line_prefix: String,
    saved_offset: u64,
    /// Total length of earlier files; included in the saved offset, but not in callers' offsets.
    pub earlier_bytes: u64,
}

impl Progress {
    pub(super) fn new(path: PathBuf, checksum: u64, data_id: &str) -> Progress {
        let line_prefix = format!("{checksum:016x} {data_id} ");
        Progress { path, line_prefix, saved_offset: 0, earlier_bytes: 0 }
    }

    /// Fails if the path is taken by another kind of file, which the import would delete.
    pub(crate) fn check_path(&self) -> Result<()> {
        let mut start = Vec::new();
        let _ = File::open(&self.path).and_then(|file| file.take(17).read_to_end(&mut start));
        let is_progress = start.len() == 17
            && start.strip_suffix(b" ").is_some_and(|it| it.iter().all(u8::is_ascii_hexdigit));
        let path = self.path.display();
        ensure!(start.is_empty() || is_progress, "{path} exists and is not a progress file");
        Ok(())
    }

    pub(super) fn load(&self) -> Result<u64> {
        let text = std::fs::read_to_string(&self.path).unwrap_or_default();
        let offset = text.strip_prefix(&self.line_prefix).and_then(|rest| rest.trim().parse().ok());
        let path = self.path.display();
        offset.with_context(|| {
            format!("{path} has no progress of this file and server; --replace starts over")
        })
    }

    pub(super) fn advance(&mut self, offset: u64) -> Result<()> {
        if self.earlier_bytes + offset < self.saved_offset + STEP_BYTES {
            Ok(())
        } else {
            self.save(offset)
        }
    }

    pub(super) fn save(&mut self, offset: u64) -> Result<()> {
        let offset = self.earlier_bytes + offset;
        self.saved_offset = offset;
        let mut temporary = self.path.clone().into_os_string();
        temporary.push(".new");
        std::fs::write(&temporary, format!("{}{offset}\n", self.line_prefix))
            .and_then(|()| std::fs::rename(&temporary, &self.path))
            // As text, it is not mistaken for a lost connection.
            .map_err(|error| anyhow!("{error}"))
            .with_context(|| format!("cannot write {} (see --progress-file)", self.path.display()))
    }

    pub(super) fn remove(&self) -> Result<()> {
        std::fs::remove_file(&self.path).with_context(|| self.path.display().to_string())
    }
}
