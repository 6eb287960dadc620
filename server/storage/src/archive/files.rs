//! The logs and checkpoints of a running node, for its archiver.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use archive::node::{NodeFiles, OpenCheckpoint, newest_checkpoint};
use archive::{Error, Result};
use replication::checkpoint::catalogue::file_name;
use replication::ids::{Index, ShardId};
use replication::log::limits::BLOCK_BYTES;
use runtime::disk::{list_files, list_segments, segment_path};

use crate::checkpoint_files::{DIRECTORY, FileSource};

pub struct Files {
    directory: PathBuf,
    buffer: Vec<u8>,
}

impl Files {
    pub fn new(directory: PathBuf) -> Files {
        Files { directory, buffer: Vec::new() }
    }

    fn core_directory(&self, core: u16) -> PathBuf {
        self.directory.join(format!("core-{core}"))
    }

    /// Reads with O_DIRECT, since cached read-ahead would slow the log's direct writes.
    fn read_directly(&mut self, path: &Path, offset: u64, into: &mut [u8]) -> io::Result<()> {
        let direct = File::options().read(true).custom_flags(libc::O_DIRECT).open(path);
        self.buffer.resize(into.len() + BLOCK_BYTES, 0);
        let start = self.buffer.as_ptr().align_offset(BLOCK_BYTES);
        let aligned = &mut self.buffer[start..][..into.len()];
        direct.or_else(|_| File::open(path))?.read_exact_at(aligned, offset)?;
        into.copy_from_slice(aligned);
        Ok(())
    }
}

impl NodeFiles for Files {
    fn segments(&mut self, core: u16) -> Result<Vec<(u64, u64)>> {
        let files = list_segments(&self.core_directory(core)).map_err(Error::other)?;
        Ok(files.iter().map(|file| (file.number, file.size_bytes)).collect())
    }

    fn read_log(&mut self, core: u16, segment: u64, offset: u64, into: &mut [u8]) -> Result<()> {
        let path = segment_path(&self.core_directory(core), segment);
        self.read_directly(&path, offset, into)
            .map_err(|error| format!("cannot read {}: {error}", path.display()).into())
    }

    fn open_checkpoint(
        &mut self,
        shard: ShardId,
        min_index: Index,
    ) -> Result<Option<(Index, OpenCheckpoint)>> {
        let folder = self.directory.join(DIRECTORY);
        let files = list_files(&folder).map_err(Error::other)?;
        let Some((index, name)) = newest_checkpoint(files, shard, min_index) else {
            return Ok(None);
        };
        let file = FileSource::open(&folder.join(name)).map_err(Error::other)?;
        Ok(Some((index, Box::new(file.without_read_ahead()))))
    }

    fn open_checkpoint_at(&mut self, shard: ShardId, index: Index) -> Option<OpenCheckpoint> {
        let path = self.directory.join(DIRECTORY).join(file_name(shard, index));
        Some(Box::new(FileSource::open(&path).ok()?))
    }
}
