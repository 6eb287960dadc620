//! Disk space for tools whose data exceeds their memory. Everything here blocks.
//!
//! Invariant: scratch files have no name, and their key exists only in this process.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base::directory::identity::random;
use engine::tier::{RawFile, ValueStore, Volume};
use replication::cipher::{Cipher, TAG_BYTES};

use super::{DirectFile, open_volume};
use crate::keys::ephemeral;

/// The unit of encryption in a [`ScratchFile`].
const CHUNK_BYTES: usize = 64 << 10;

/// An append-only file.
pub struct ScratchFile {
    file: File,
    cipher: Cipher,
    chunk_count: u64,
    /// The bytes after the last full chunk.
    tail: Vec<u8>,
}

struct Unnamed(PathBuf);

/// An empty store on the volume of `folder`. Fails if no file can be created there.
pub fn open(folder: &Path) -> Result<Arc<ValueStore>, String> {
    create_unnamed(folder)?;
    open_volume(Unnamed(folder.into()), &ephemeral()?)
}

impl ScratchFile {
    pub fn create(folder: &Path) -> Result<ScratchFile, String> {
        let cipher = ephemeral()?.begin(&[b"scratch"]).expect("the keyring has a key");
        Ok(ScratchFile { file: create_unnamed(folder)?, cipher, chunk_count: 0, tail: Vec::new() })
    }

    pub fn size_bytes(&self) -> u64 {
        self.chunk_count * CHUNK_BYTES as u64 + self.tail.len() as u64
    }

    pub fn read_exact_at(&self, mut into: &mut [u8], mut offset: u64) -> io::Result<()> {
        let mut stored = vec![0; CHUNK_BYTES + TAG_BYTES];
        while !into.is_empty() {
            let (number, mut plain) = (offset / CHUNK_BYTES as u64, Vec::new());
            if offset >= self.size_bytes() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            } else if number < self.chunk_count {
                self.file.read_exact_at(&mut stored, number * (CHUNK_BYTES + TAG_BYTES) as u64)?;
                let decrypted = self.cipher.decrypt(number, &[], &stored, &mut plain);
                decrypted.map_err(|_| io::Error::other("a scratch file is corrupt"))?;
            }
            let chunk = if number < self.chunk_count { &plain } else { &self.tail };
            offset += into.write(&chunk[offset as usize % CHUNK_BYTES..])? as u64;
        }
        Ok(())
    }
}

/// The file is unusable after an error.
impl Write for ScratchFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(CHUNK_BYTES - self.tail.len());
        self.tail.extend_from_slice(&bytes[..count]);
        if self.tail.len() == CHUNK_BYTES {
            let mut chunk = std::mem::take(&mut self.tail);
            let tag = self.cipher.encrypt(self.chunk_count, &[], &mut chunk);
            self.chunk_count += 1;
            chunk.extend(tag);
            self.file.write_all(&chunk)?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Volume for Unnamed {
    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        Ok(Vec::new())
    }

    fn open(&self, _: &str) -> io::Result<Box<dyn RawFile>> {
        Err(io::ErrorKind::NotFound.into())
    }

    /// The file uses the page cache, whose read-ahead serves single reads in file order.
    fn create(&self, _: &str) -> io::Result<Box<dyn RawFile>> {
        Ok(Box::new(DirectFile(create_unnamed(&self.0).map_err(io::Error::other)?)))
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
}

fn create_unnamed(folder: &Path) -> Result<File, String> {
    let (mut options, path) = (File::options(), folder.join(format!(".scratch-{:x}", random()?)));
    options.read(true).write(true).mode(0o600);
    // Some file systems lack `O_TMPFILE`.
    let file = options.clone().custom_flags(libc::O_TMPFILE).open(folder).or_else(|_| {
        let file = options.create_new(true).open(&path)?;
        fs::remove_file(&path).map(|()| file)
    });
    file.map_err(|error| format!("cannot create a scratch file in {}: {error}", folder.display()))
}
