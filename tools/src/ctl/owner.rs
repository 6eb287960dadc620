//! Makes root write as the data directory's owner. Otherwise a server that runs as that user could
//! not read the files at its next start.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

/// If root, switches this thread and those it later spawns to the directory's owner.
pub(crate) fn write_as_owner_of(directory: &Path) -> Result<()> {
    // The caller reports problems with the directory.
    let Ok(metadata) = std::fs::metadata(directory) else { return Ok(()) };
    if !geteuid().is_root() || metadata.uid() == 0 {
        return Ok(());
    }
    let (user, group) = (Uid::from_raw(metadata.uid()), Gid::from_raw(metadata.gid()));
    set_thread_groups(&[group])
        .and_then(|()| set_thread_res_gid(group, group, group))
        .and_then(|()| set_thread_res_uid(user, user, user))
        .with_context(|| format!("cannot write as the owner of {}", directory.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn root_writes_files_that_belong_to_the_directorys_owner() {
        let folder = tempfile::tempdir().unwrap();
        let (user, group) = (12345, 12346);
        std::os::unix::fs::chown(folder.path(), Some(user), Some(group)).unwrap();
        let path = folder.path().join("file");
        // Affects only this thread: the others stay root.
        let write = || {
            write_as_owner_of(folder.path()).unwrap();
            std::fs::write(&path, "").unwrap();
        };
        std::thread::scope(|scope| scope.spawn(write).join().unwrap());
        let metadata = std::fs::metadata(&path).unwrap();
        assert_eq!((metadata.uid(), metadata.gid()), (user, group));
    }
}
