//! A simulated object store with errors, outages, lost replies, and late or duplicate requests.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard};

use archive::Result;
use archive::node::{NodeFiles, OpenCheckpoint, newest_checkpoint};
use archive::store::{MemoryStore, ObjectStore};
use engine::rng::Rng;
use replication::checkpoint::catalogue::file_name;
use replication::ids::{Index, ShardId};
use replication::log::SegmentSource;
use storage::checkpoints::CheckpointDirectory;

use super::disk::{Disk, LogSource};

const TIMEOUT_ERROR: &str = "the store does not answer";

#[derive(Default)]
pub struct FaultyStore {
    pub inner: MemoryStore,
    /// Downloads of whole objects time out, while small requests pass.
    pub is_congested: AtomicBool,
    /// Reads of the seal time out.
    pub is_seal_unreadable: AtomicBool,
    /// Downloads of the parts of bases time out.
    pub(crate) are_parts_unreadable: AtomicBool,
    /// No request is answered.
    pub(crate) is_down: AtomicBool,
    faults: Mutex<Option<Faults>>,
}

struct Faults {
    rng: Rng,
    refusals_left: u64,
    /// A write that arrives after its sender timed out.
    late_write: Option<(String, Vec<u8>)>,
}

impl FaultyStore {
    pub(crate) fn begin_faults(&self, seed: u64) {
        *self.faults() = Some(Faults { rng: Rng::new(!seed), refusals_left: 0, late_write: None });
    }

    pub(crate) fn end_faults(&self) {
        *self.faults() = None;
    }

    fn faults(&self) -> MutexGuard<'_, Option<Faults>> {
        self.faults.lock().expect("there is one thread")
    }

    fn request<T>(
        &self,
        write: Option<(&str, &[u8])>,
        execute: impl Fn() -> Result<T>,
    ) -> Result<T> {
        if self.is_down.load(Relaxed) {
            return Err(TIMEOUT_ERROR.into());
        }
        let Some(Faults { rng, refusals_left, late_write }) = &mut *self.faults() else {
            return execute();
        };
        if let Some((name, bytes)) = late_write.take_if(|_| rng.below(4) == 0) {
            self.inner.create(&name, &bytes)?;
        }
        match rng.below(100) {
            _ if *refusals_left > 0 => *refusals_left -= 1,
            0 => *refusals_left = rng.below(40),
            1..4 => drop(execute()),
            4..7 => *late_write = write.map(|(name, bytes)| (name.into(), bytes.into())),
            7..10 => return execute().and_then(|_| execute()),
            _ => return execute(),
        }
        Err(TIMEOUT_ERROR.into())
    }
}

impl ObjectStore for FaultyStore {
    fn create(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        self.request(Some((name, bytes)), || self.inner.create(name, bytes))
    }

    fn get(&self, name: &str, first_bytes: Option<u64>) -> Result<Option<Vec<u8>>> {
        // This read fails only in an outage, so that it draws no number in the kept seeds.
        if name == archive::seal::SEAL {
            let is_down = self.faults().as_ref().is_some_and(|faults| faults.refusals_left > 0);
            return if is_down || self.is_seal_unreadable.load(Relaxed) {
                Err(TIMEOUT_ERROR.into())
            } else {
                self.inner.get(name, first_bytes)
            };
        }
        let is_part = name.starts_with("base/") && !name.ends_with("/manifest");
        if first_bytes.is_none() && self.is_congested.load(Relaxed)
            || is_part && self.are_parts_unreadable.load(Relaxed)
        {
            return Err(TIMEOUT_ERROR.into());
        }
        self.request(None, || self.inner.get(name, first_bytes))
    }

    fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>> {
        self.request(None, || self.inner.list(prefix, after, limit))
    }

    fn list_sizes(
        &self,
        prefix: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<archive::store::Listed>> {
        self.request(None, || self.inner.list_sizes(prefix, after, limit))
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.request(None, || self.inner.delete(name))
    }
}

impl NodeFiles for Disk {
    fn segments(&mut self, core: u16) -> Result<Vec<(u64, u64)>> {
        if core >= self.log_count() {
            return Ok(Vec::new());
        }
        Ok(LogSource(self.log(core)).segments()?)
    }

    fn read_log(&mut self, core: u16, segment: u64, offset: u64, into: &mut [u8]) -> Result<()> {
        Ok(LogSource(self.log(core)).read(segment, offset, into)?)
    }

    fn open_checkpoint(
        &mut self,
        shard: ShardId,
        min_index: Index,
    ) -> Result<Option<(Index, OpenCheckpoint)>> {
        let Some((index, name)) = newest_checkpoint(self.files.list(), shard, min_index) else {
            return Ok(None);
        };
        Ok(Some((index, Box::new(self.files.open(&name)?))))
    }

    fn open_checkpoint_at(&mut self, shard: ShardId, index: Index) -> Option<OpenCheckpoint> {
        Some(Box::new(self.files.open(&file_name(shard, index)).ok()?))
    }
}
