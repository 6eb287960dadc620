//! The file operations of a shard split. They are plain data, so a test can simulate a power
//! failure after each.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use base::directory::identity::Identity;

#[derive(Clone)]
pub enum Step {
    MakeFolder(PathBuf),
    /// The file stays open until its `Sync`.
    Create(PathBuf),
    Append(PathBuf, Vec<u8>),
    /// Fsyncs a file or directory.
    Sync(PathBuf),
    Rename(PathBuf, PathBuf),
    /// Recursive; the directory may be absent.
    RemoveFolder(PathBuf),
    /// The `node.toml` of this folder.
    WriteIdentity(PathBuf, Box<Identity>),
}

pub trait Disk {
    fn run(&mut self, step: Step) -> io::Result<()>;

    /// The bytes are on stable storage afterwards. The name needs a `Sync` of its folder.
    fn write_file(&mut self, path: &Path, bytes: Vec<u8>) -> io::Result<()> {
        self.run(Step::Create(path.into()))?;
        self.run(Step::Append(path.into(), bytes))?;
        self.run(Step::Sync(path.into()))
    }
}

#[derive(Default)]
pub struct RealDisk {
    open: BTreeMap<PathBuf, File>,
}

impl Step {
    /// The file or folder that the step creates or changes.
    pub fn path(&self) -> &Path {
        match self {
            Step::MakeFolder(path)
            | Step::Create(path)
            | Step::Append(path, _)
            | Step::Sync(path)
            | Step::Rename(_, path)
            | Step::RemoveFolder(path)
            | Step::WriteIdentity(path, _) => path,
        }
    }
}

impl Disk for RealDisk {
    fn run(&mut self, step: Step) -> io::Result<()> {
        self.execute(&step).map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", step.path().display()))
        })
    }
}

impl RealDisk {
    fn execute(&mut self, step: &Step) -> io::Result<()> {
        match step {
            Step::MakeFolder(path) => fs::create_dir(path),
            Step::Create(path) => {
                let file =
                    OpenOptions::new().write(true).create_new(true).mode(0o640).open(path)?;
                self.open.insert(path.clone(), file);
                Ok(())
            }
            Step::Append(path, bytes) => {
                self.open.get_mut(path).ok_or(ErrorKind::NotFound)?.write_all(bytes)
            }
            Step::Sync(path) => {
                self.open.remove(path).map_or_else(|| File::open(path), Ok)?.sync_all()
            }
            Step::Rename(from, to) => fs::rename(from, to),
            Step::RemoveFolder(path) => match fs::remove_dir_all(path) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                result => result,
            },
            Step::WriteIdentity(folder, identity) => identity.create(folder),
        }
    }
}
