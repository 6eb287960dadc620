//! A volume in memory whose operations can fail, for tests and simulators.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use super::{Ciphers, RawFile, RecordCipher, Volume};
use super::{Mode, Task, Tiering, ValueStore};
use crate::keyspace::Shard;
use crate::settings::Settings;

/// Clones share their files.
#[derive(Clone, Default)]
pub struct MemoryVolume(Arc<Mutex<State>>);

#[derive(Clone, Default)]
pub struct State {
    pub files: BTreeMap<String, Vec<u8>>,
    /// The number of reads that fail next.
    pub failing_reads: usize,
    pub is_full: bool,
    /// A core's turn is running, so any I/O is a bug.
    pub forbids_io: bool,
}

struct File(MemoryVolume, String);

/// No encryption.
pub struct Plain;

impl MemoryVolume {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no test has panicked")
    }

    /// An independent copy.
    pub fn snapshot(&self) -> MemoryVolume {
        MemoryVolume(Arc::new(Mutex::new(self.state().clone())))
    }

    fn begin_io(&self) -> MutexGuard<'_, State> {
        let state = self.state();
        assert!(!state.forbids_io, "a core has blocked on a value file");
        state
    }
}

impl Volume for MemoryVolume {
    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        Ok(self
            .begin_io()
            .files
            .iter()
            .map(|(name, bytes)| (name.clone(), bytes.len() as u64))
            .collect())
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn RawFile>> {
        Ok(Box::new(File(self.clone(), name.into())))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn RawFile>> {
        assert!(self.begin_io().files.insert(name.into(), Vec::new()).is_none(), "{name} exists");
        self.open(name)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.begin_io().files.remove(name).map(drop).ok_or(io::ErrorKind::NotFound.into())
    }
}

impl RawFile for File {
    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut state = self.0.begin_io();
        if let Some(rest) = state.failing_reads.checked_sub(1) {
            state.failing_reads = rest;
            return Err(io::Error::other("injected read error"));
        }
        let bytes = state.files.get(&self.1).ok_or(io::ErrorKind::NotFound)?;
        Ok(bytes
            .get(offset as usize..offset as usize + len)
            .ok_or(io::ErrorKind::UnexpectedEof)?
            .to_vec())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state =
            Some(self.0.begin_io()).filter(|it| !it.is_full).ok_or(io::ErrorKind::StorageFull)?;
        let file = state.files.get_mut(&self.1).ok_or(io::ErrorKind::NotFound)?;
        assert_eq!(file.len() as u64, offset, "no page is written twice");
        file.extend_from_slice(bytes);
        Ok(())
    }
}

impl Ciphers for Plain {
    fn new_label(&self) -> Option<String> {
        None
    }

    fn cipher(&self, _: u64, _: Option<&str>) -> Result<Option<Box<dyn RecordCipher>>, String> {
        Ok(None)
    }
}

impl Tiering {
    /// Every value goes to small files of `volume`.
    pub fn in_memory(volume: &MemoryVolume) -> Tiering {
        let store = ValueStore::open(Box::new(volume.clone()), Box::new(Plain), 1).ok();
        let mode = Mode::Always;
        let value_bytes_min = 0;
        let file_bytes_min = 64 << 10;
        Tiering { store, mode, value_bytes_min, file_bytes_min, ..Tiering::default() }
    }
}

impl Shard {
    /// One slice of each kind of background work, as in a core's turn.
    pub(crate) fn tiering_turn(&mut self, settings: &Settings, now_ms: i64) -> Vec<Task> {
        self.enable_value_files(&settings.tiering);
        let mut wanted_bytes = if settings.tiering.mode == Mode::No { 0 } else { usize::MAX };
        self.offload_slice(settings, now_ms, &mut wanted_bytes, true);
        self.review_value_files(settings, now_ms as u64, u64::MAX);
        self.take_write_task(&settings.tiering, false)
            .into_iter()
            .chain(self.upkeep_slice().0)
            .collect()
    }

    /// Runs turns whose tasks end at once. Two make the values of a small shard cold.
    pub(crate) fn run_tiering(&mut self, settings: &Settings, now_ms: i64, turns: usize) {
        for _ in 0..turns {
            for mut task in self.tiering_turn(settings, now_ms) {
                task.run();
                self.finish_task(task);
            }
        }
    }
}
