//! Frees the blocks of a large deleted file gradually, on a background thread.
//!
//! Freeing gigabytes at once stalls every write on a volume that is mounted with `discard`, long
//! enough for leader leases to expire. The file shrinks only once its removal is durable, so a
//! power cut cannot leave a shorter file under its name.
//!
//! JUSTIFICATION: `std` and `rustix` take no lease on a file.
#![allow(unsafe_code)]

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags, fstatvfs, openat};

/// Bytes freed per step: a few milliseconds on a slow disk.
const STEP_BYTES: u64 = 4 << 20;
/// Queue capacity. Further files are freed at once.
const WAITING_MAX: usize = 16;
/// Required free space, as a multiple of the file's size, so that no write waits for its blocks.
const FREE_SPACE_FACTOR_MIN: u64 = 4;
/// Timeout for the file to be unlinked.
const REMOVAL_WAIT: Duration = Duration::from_secs(1);

/// Call before unlinking: the thread keeps the file open, so the unlink frees nothing.
pub(crate) fn free_gradually(directory: BorrowedFd<'_>, name: &CStr) {
    static THREAD: LazyLock<SyncSender<(File, File)>> = LazyLock::new(|| {
        let (sender, files) = sync_channel(WAITING_MAX);
        let run = move || {
            crate::placement::move_to_background();
            files.iter().for_each(|(directory, file)| _ = shrink(&directory, &file));
        };
        // If the spawn fails, `try_send` fails too.
        let _ = std::thread::Builder::new().name("shrink".into()).spawn(run);
        sender
    });
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let opened = openat(directory, name, flags, Mode::empty()).map(File::from);
    if let Some(file) = opened.ok().filter(|file| should_shrink(file).unwrap_or(false))
        && let Ok(directory) = directory.try_clone_to_owned()
    {
        let _ = THREAD.try_send((directory.into(), file));
    }
}

fn should_shrink(file: &File) -> io::Result<bool> {
    let (bytes, volume) = (file.metadata()?.len(), fstatvfs(file)?);
    Ok(bytes > 2 * STEP_BYTES && volume.f_bavail * volume.f_frsize >= FREE_SPACE_FACTOR_MIN * bytes)
}

/// Leaves a file intact if it has another link or is open elsewhere.
fn shrink(directory: &File, file: &File) -> io::Result<()> {
    let began = Instant::now();
    while file.metadata()?.nlink() > 0 {
        if began.elapsed() > REMOVAL_WAIT {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    directory.sync_all()?;
    // A write lease is granted only if the file is not open elsewhere.
    set_lease(file, libc::F_WRLCK)?;
    set_lease(file, libc::F_UNLCK)?;
    for step in (0..file.metadata()?.len().div_ceil(STEP_BYTES)).rev() {
        let began = Instant::now();
        file.set_len(step * STEP_BYTES)?;
        // The blocks are discarded with the journal's commit.
        file.sync_all()?;
        std::thread::sleep(began.elapsed());
    }
    Ok(())
}

fn set_lease(file: &File, kind: libc::c_int) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the call touches no memory.
    match unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, kind) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinks_only_unshared_files() {
        let (folder, bytes) = (tempfile::tempdir().unwrap(), 3 * STEP_BYTES + 1);
        let (path, link) = (folder.path().join("file"), folder.path().join("link"));
        let left_with = |other: &dyn Fn() -> Option<File>| {
            let file = File::create(&path).unwrap();
            file.set_len(bytes).unwrap();
            let _open = other();
            std::fs::remove_file(&path).unwrap();
            let _ = shrink(&File::open(folder.path()).unwrap(), &file);
            file.metadata().unwrap().len()
        };
        assert_eq!(left_with(&|| None), 0);
        assert_eq!(left_with(&|| File::open(&path).ok()), bytes);
        assert_eq!(left_with(&|| std::fs::hard_link(&path, &link).map(|()| None).unwrap()), bytes);
    }
}
