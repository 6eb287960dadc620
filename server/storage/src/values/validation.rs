//! Lets checkpoints be validated in little memory, without a write to their directory.

use std::io;
use std::path::Path;

use engine::settings::Settings;
use engine::tier::{RawFile, Volume};
use replication::cipher::Keyring;

use super::{DIRECTORY, Folder, attach, open_volume, spilling_to};

/// The `maxmemory` of shards that are loaded only to validate their checkpoints.
const VALIDATION_BYTES: u64 = 16 << 20;

/// Has the folder's files, and discards what is written to new ones.
struct Discarding(Folder);

struct Sink;

/// Settings for loading shards that are dropped unread. On a tiering node, a checkpoint from a peer
/// holds more values than fit in memory.
pub(crate) fn settings(directory: &Path, keyring: &Keyring) -> Result<Settings, String> {
    let folder = directory.join(DIRECTORY);
    if !folder.exists() {
        return attach(&Settings::default(), directory, keyring);
    }
    Ok(spilling_to(open_volume(Discarding(Folder(folder)), keyring)?, VALIDATION_BYTES))
}

impl Volume for Discarding {
    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        self.0.list()
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn RawFile>> {
        self.0.open(name)
    }

    fn create(&self, _: &str) -> io::Result<Box<dyn RawFile>> {
        Ok(Box::new(Sink))
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
}

impl RawFile for Sink {
    fn read(&self, _: u64, _: usize) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn write(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }
}
