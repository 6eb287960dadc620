//! A core's requests that concern value files (ADR 96). Each returns to it with its result.

use std::path::PathBuf;
use std::sync::Arc;

use archive::values::{Collector, Copies};
use engine::hash::Hasher64;
use engine::tier::{Read, Task, ValueStore};
use engine::value::limits::EncodingLimits;
use replication::cipher::Keyring;

use crate::config::Config;
use crate::config::archive::Archive;
use crate::config::encryption::Encryption;

pub enum ValueWork {
    /// At most `VALUE_READS_MAX` at a time.
    Read(ValueRead),
    /// At most two at a time for each shard.
    Task(Task),
    /// Removes the files that no checkpoint needs.
    Collect(Collection),
    /// Looks for copies of unreadable values.
    Search(Box<ArchiveSearch>),
}

pub struct ValueRead {
    pub read: Read,
    pub limits: EncodingLimits,
    pub hasher: Hasher64,
    pub started_ns: u64,
    /// The first attempt has failed. A thread makes some more.
    pub is_retry: bool,
}

pub struct Collection {
    pub collector: Collector,
    pub store: Arc<ValueStore>,
    /// The node's data directory.
    pub directory: PathBuf,
    pub keyring: Keyring,
    pub result: Result<(), String>,
}

pub struct ArchiveSearch {
    /// All of one shard.
    pub keys: Vec<Box<[u8]>>,
    pub settings: Archive,
    pub encryption: Encryption,
    pub directory: PathBuf,
    pub result: Result<Copies, String>,
}

impl ValueRead {
    pub fn new(read: Read, limits: EncodingLimits, hasher: Hasher64, started_ns: u64) -> ValueRead {
        ValueRead { read, limits, hasher, started_ns, is_retry: false }
    }
}

impl Collection {
    pub fn new(collector: Collector, store: Arc<ValueStore>, config: &Config) -> Collection {
        let (directory, keyring) = (config.dir.clone(), config.encryption.keyring.clone());
        Collection { collector, store, directory, keyring, result: Ok(()) }
    }
}

impl ArchiveSearch {
    pub fn new(keys: Vec<Box<[u8]>>, config: &Config) -> ArchiveSearch {
        let (settings, encryption) = (config.archive.clone(), config.encryption.clone());
        ArchiveSearch {
            keys,
            settings,
            encryption,
            directory: config.dir.clone(),
            result: Ok(Vec::new()),
        }
    }
}

impl std::fmt::Debug for ValueWork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("work on value files")
    }
}
