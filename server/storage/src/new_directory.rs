//! A new data directory of a standalone server, filled by a restore or an import.
//!
//! Invariant: no server starts on it until it is complete.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::config::encryption::Encryption;
use base::directory::error::StartError;
use base::directory::identity::{Identity, new_directory_id, random};
use base::limits::SEGMENT_BYTES_LEAST;
use engine::checkpoint::Contents;
use engine::checkpoint::output::Output;
use engine::tier::ValueStore;
use replication::checkpoint::{CheckpointIdentity, CheckpointWriter, FileOperation};
use replication::cipher::Keyring;
use replication::ids::{Index, ShardId, Term};
use replication::log::LogIdentity;
use runtime::disk::DataLock;

use super::checkpoint_files::DIRECTORY;
use super::segments::create_first_segment;
use super::values;

/// One line naming the data's source, which the next archive records.
pub(super) const PARENT_FILE: &str = "restored-from";

/// A subdirectory that exists until the directory is complete.
const UNFINISHED: &str = "unfinished";

/// The source of a directory's data, or an empty string.
pub fn parent_of(directory: &Path) -> Result<String, StartError> {
    if directory.join(UNFINISHED).exists() && !Identity::exists(directory) {
        let shown = directory.display();
        return Err(format!("a restore or import into {shown} was interrupted. Repeat it").into());
    }
    Ok(fs::read_to_string(directory.join(PARENT_FILE)).unwrap_or_default().trim().into())
}

pub struct NewDirectory {
    path: PathBuf,
    cluster: u128,
    keyring: Keyring,
    _lock: DataLock,
}

impl NewDirectory {
    /// The directory must be absent, empty, or left by an attempt that was interrupted.
    pub fn check(path: &Path) -> Result<(), StartError> {
        let is_used = |entry: fs::DirEntry| {
            !["LOCK", "lost+found"].contains(&&*entry.file_name().to_string_lossy())
        };
        let has_files = fs::read_dir(path).into_iter().flatten().flatten().any(is_used);
        match Identity::exists(path) || has_files && !path.join(UNFINISHED).exists() {
            true => Err(format!("{} is not empty. Name a new directory", path.display()).into()),
            false => Ok(()),
        }
    }

    pub fn begin(path: &Path, encryption: &Encryption) -> Result<NewDirectory, StartError> {
        NewDirectory::check(path)?;
        let (_lock, keyring) = (DataLock::acquire(path)?, Keyring::default());
        let mut new = NewDirectory { _lock, path: path.into(), cluster: random()?, keyring };
        NewDirectory::check(path)?;
        fs::create_dir_all(new.scratch())?;
        File::open(path)?.sync_all()?;
        for folder in [DIRECTORY, "core-0"].map(|name| path.join(name)) {
            if folder.exists() {
                fs::remove_dir_all(&folder)?;
            }
            fs::create_dir(folder)?;
        }
        new.remove_values()?;
        new.keyring = super::keys::begin(path, encryption)?;
        Ok(new)
    }

    pub fn is_encrypted(&self) -> bool {
        self.keyring.is_on()
    }

    /// The store for values that the checkpoints are to refer to.
    pub fn open_values(&self) -> Result<Arc<ValueStore>, String> {
        values::open(&self.path, &self.keyring)
    }

    pub fn has_values(&self) -> bool {
        self.path.join(values::DIRECTORY).exists()
    }

    /// Removes the value files of a failed attempt.
    pub fn remove_values(&self) -> io::Result<()> {
        if self.has_values() {
            fs::remove_dir_all(self.path.join(values::DIRECTORY))
        } else {
            Ok(())
        }
    }

    /// Scratch space that a retry can reuse. Removed on completion.
    pub fn scratch(&self) -> PathBuf {
        self.path.join(UNFINISHED)
    }

    /// Writes the checkpoint of one shard from its parts.
    pub fn write_shard(&self, shard: u16, parts: Vec<(Contents, Output)>) -> io::Result<()> {
        let keys =
            std::array::from_fn(|db| parts.iter().map(|(contents, _)| contents.keys[db]).sum());
        let mut file = self.begin_shard(shard, Contents { keys });
        for (_, mut blocks) in parts {
            blocks.seal();
            file.drain(&mut blocks)?;
        }
        file.finish()
    }

    /// Begins the checkpoint of one shard, which will have these keys.
    pub fn begin_shard(&self, shard: u16, contents: Contents) -> ShardFile<'_> {
        let shard = ShardId(shard);
        let index = Index(1);
        let term = Term(1);
        let identity = CheckpointIdentity {
            cluster: self.cluster,
            node: 1,
            shard,
            index,
            term,
            stamp: shard.0.into(),
        };
        let head = (&contents.encode()[..], self.has_values());
        let writer = CheckpointWriter::with_references(identity, None, head, &self.keyring);
        ShardFile { directory: self, writer, file: None }
    }

    pub fn finish(self, shards: usize, parent: &str) -> Result<(), StartError> {
        let cluster = self.cluster;
        create_first_segment(
            &self.path,
            LogIdentity { cluster, node: 1, core: 0 },
            SEGMENT_BYTES_LEAST,
        )?;
        let mut parent_file = create_file(&self.path.join(PARENT_FILE))?;
        writeln!(parent_file, "{parent}")?;
        parent_file.sync_all()?;
        Identity {
            cluster,
            node: 1,
            shards,
            directory: new_directory_id()?,
            ..Identity::default()
        }
        .create(&self.path)?;
        Ok(fs::remove_dir_all(self.scratch())?)
    }
}

/// A shard's checkpoint that is being written into a new directory.
pub struct ShardFile<'a> {
    directory: &'a NewDirectory,
    writer: CheckpointWriter,
    file: Option<File>,
}

impl ShardFile<'_> {
    /// Writes the blocks that are complete.
    pub fn drain(&mut self, blocks: &mut Output) -> io::Result<()> {
        while let Some(block) = blocks.take() {
            self.writer.add_block(&block);
            self.run_file_operations()?;
        }
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.writer.end_blocks();
        self.writer.on_released();
        self.run_file_operations()
    }

    fn run_file_operations(&mut self) -> io::Result<()> {
        let ShardFile { directory, writer, file } = self;
        let folder = directory.path.join(DIRECTORY);
        while let Some(operation) = writer.poll_operation() {
            match (operation, &mut *file) {
                (FileOperation::Create { name }, _) => {
                    *file = Some(create_file(&folder.join(name))?)
                }
                (FileOperation::Write { buffer, .. }, Some(file)) => {
                    file.write_all(buffer.bytes())?
                }
                (FileOperation::Sync, Some(file)) => file.sync_all()?,
                (FileOperation::Rename { from, to }, _) => {
                    fs::rename(folder.join(from), folder.join(to))?
                }
                (FileOperation::SyncDirectory, _) => File::open(&folder)?.sync_all()?,
                (other, _) => unreachable!("{other:?} follows only a failure"),
            }
            writer.on_done(Ok(()));
        }
        Ok(())
    }
}

/// Creates a file with the permissions that the server gives its own.
fn create_file(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o640).open(path)
}
