//! Helpers to copy and search data directories.

use std::io::Result;
use std::path::Path;

/// Like `cp -a FROM/. TO/`: other files in `to` are kept.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => copy(&entry.path(), &to)?,
            false => _ = std::fs::copy(entry.path(), to)?,
        }
    }
    Ok(())
}

/// The files below a folder that contain this text.
pub fn holders_of(folder: &Path, text: &str) -> Result<Vec<std::path::PathBuf>> {
    let found =
        std::process::Command::new("grep").args(["-rlaF", "--", text]).arg(folder).output()?;
    if !matches!(found.status.code(), Some(0 | 1)) {
        return Err(std::io::Error::other(String::from_utf8_lossy(&found.stderr)));
    }
    Ok(String::from_utf8_lossy(&found.stdout).lines().map(Into::into).collect())
}

/// Moves a killed server's journal into its logs, so that it cannot undo a test's damage to them.
pub fn replay_journal(directory: &Path) -> Result<()> {
    let cores = storage::segments::core_directories(directory).map_err(std::io::Error::other)?;
    storage::journal::replay(directory, &cores).map_err(std::io::Error::other)
}
