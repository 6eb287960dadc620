//! A small mounted file system, for disk-full tests.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tempfile::TempDir;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Ext4,
    /// Copy-on-write.
    Btrfs,
    /// In memory; can grow.
    Tmpfs,
}

/// Unmounted when it is dropped.
pub struct Volume {
    pub mounted: PathBuf,
    _image: TempDir,
}

impl Volume {
    /// Needs root.
    pub fn mount(kind: Kind, mebibytes: u64) -> Result<Volume> {
        let folder = tempfile::tempdir()?;
        let mounted = folder.path().join("mounted");
        std::fs::create_dir(&mounted)?;
        mount_at(folder, mounted, kind, mebibytes)
    }

    /// Mounts a tmpfs over an existing directory.
    pub fn over(directory: &Path, mebibytes: u64) -> Result<Volume> {
        let folder = tempfile::tempdir()?;
        mount_at(folder, directory.to_owned(), Kind::Tmpfs, mebibytes)
    }

    /// Resizes a tmpfs.
    pub fn resize(&self, mebibytes: u64) -> Result<()> {
        let options = format!("remount,size={mebibytes}m");
        run(Command::new("mount").args(["-o", &options]).arg(&self.mounted))
    }

    /// Fills the volume except for `spare_bytes`. Returns the ballast file.
    pub fn fill_up(&self, spare_bytes: u64) -> Result<PathBuf> {
        let path = self.mounted.join("ballast");
        let mut file = File::create(&path)?;
        let mut len = 0;
        for part in [1 << 20, 4096] {
            let bytes = vec![b'x'; part];
            while file.write_all(&bytes).is_ok() && file.sync_data().is_ok() {
                len += part as u64;
            }
        }
        if spare_bytes > 0 {
            file.set_len(len.saturating_sub(spare_bytes))?;
        }
        file.sync_all()?;
        Ok(path)
    }
}

/// An ext4 volume on a thinly provisioned device, whose writes to unused blocks can fail.
pub struct ThinVolume {
    pub volume: Volume,
    pool: Volume,
}

impl ThinVolume {
    /// Needs root.
    pub fn mount(mebibytes: u64) -> Result<ThinVolume> {
        let (pool, folder) = (Volume::mount(Kind::Tmpfs, mebibytes + 1)?, tempfile::tempdir()?);
        let image = pool.mounted.join("image");
        File::create(&image)?.set_len(mebibytes << 20)?;
        // A failed write to the file system's own journal would make the volume read-only.
        let options = ["-q", "-F", "-b", "4096", "-O", "^has_journal", "-E", "lazy_itable_init=0"];
        run(Command::new("mkfs.ext4").args(options).arg(&image))?;
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(folder.path()))?;
        Ok(ThinVolume { volume: Volume { mounted: folder.path().into(), _image: folder }, pool })
    }

    /// Runs `action` while writes fail to all blocks that hold only zeros.
    pub fn while_exhausted<T>(&self, action: impl FnOnce() -> T) -> Result<T> {
        self.remount()?;
        let ballast = self.pool.fill_up(0)?;
        let result = action();
        std::fs::remove_file(ballast)?;
        Ok(result)
    }

    /// Empties the page cache, as a reboot does, and returns the blocks of zeros to the pool.
    pub fn remount(&self) -> Result<()> {
        let (image, mounted) = (self.pool.mounted.join("image"), &self.volume.mounted);
        unmount(mounted)?;
        run(Command::new("fallocate").arg("--dig-holes").arg(&image))?;
        run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(mounted))
    }
}

fn mount_at(folder: TempDir, mounted: PathBuf, kind: Kind, mebibytes: u64) -> Result<Volume> {
    let image = folder.path().join("image");
    let mut mount = Command::new("mount");
    let mkfs = match kind {
        Kind::Ext4 => Some(("mkfs.ext4", vec!["-q", "-F", "-m", "0"])),
        Kind::Btrfs => Some(("mkfs.btrfs", vec!["-q", "-f", "--mixed"])),
        Kind::Tmpfs => None,
    };
    match mkfs {
        Some((program, arguments)) => {
            File::create(&image)?.set_len(mebibytes << 20)?;
            run(Command::new(program).args(arguments).arg(&image))?;
            mount.args(["-o", "loop"]).arg(&image);
        }
        None => _ = mount.args(["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "tmpfs"]),
    }
    run(mount.arg(&mounted)).context("this test mounts a file system, and needs root")?;
    Ok(Volume { mounted, _image: folder })
}

/// A killed server's files stay open until the kernel has freed its io_uring in the background.
fn unmount(mounted: &Path) -> Result<()> {
    let began = Instant::now();
    loop {
        match run(Command::new("umount").arg(mounted).env("LC_ALL", "C")) {
            Err(error) if error.to_string().contains("busy") && began.elapsed() < WAIT_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(10));
            }
            result => return result,
        }
    }
}

fn run(command: &mut Command) -> Result<()> {
    let program = command.get_program().to_owned();
    let output = command.output().with_context(|| format!("{program:?}"))?;
    match output.status.success() {
        true => Ok(()),
        false => bail!("{program:?}: {}", String::from_utf8_lossy(&output.stderr)),
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // The server has exited; any other open files close with this process.
        let _ = Command::new("umount").arg("-l").arg(&self.mounted).output();
    }
}
