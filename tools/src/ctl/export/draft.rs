//! The file of an export until it is complete. It has no name where the file system allows that,
//! so a killed export leaves nothing behind.

use std::fs::File;
use std::io::Result;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, open};
use tempfile::{Builder, TempPath};

pub(super) struct Draft {
    pub file: File,
    name: Option<TempPath>,
}

impl Draft {
    pub(super) fn create(folder: &Path) -> Result<Draft> {
        let unnamed = open(folder, OFlags::TMPFILE | OFlags::WRONLY, Mode::RUSR | Mode::WUSR);
        if let Some(file) = unnamed.ok().map(File::from).filter(|file| proc_fd_path(file).exists())
        {
            return Ok(Draft { file, name: None });
        }
        let (file, name) = temp_name_builder().tempfile_in(folder)?.into_parts();
        Ok(Draft { file, name: Some(name) })
    }

    /// Replaces `path` atomically. Only a rename can do that, so the file first needs another name.
    pub(super) fn persist(self, folder: &Path, path: &Path) -> Result<()> {
        let source = proc_fd_path(&self.file);
        let link = |name: &Path| Ok(linkat(CWD, &source, CWD, name, AtFlags::SYMLINK_FOLLOW)?);
        let name = match self.name {
            Some(name) => name,
            None => temp_name_builder().make_in(folder, link)?.into_temp_path(),
        };
        // The link count is file metadata, and needs a sync.
        self.file.sync_all()?;
        Ok(name.persist(path)?)
    }
}

fn proc_fd_path(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn temp_name_builder() -> Builder<'static, 'static> {
    let mut builder = Builder::new();
    builder.prefix("export-").suffix(".partial");
    builder
}
