//! Removes the value files that neither memory nor a checkpoint refers to.
//!
//! It reads the checkpoints themselves, so no record of their files can be wrong after a crash.
//! Invariant: the candidates are chosen before the checkpoints are listed. A checkpoint holds its
//! files until it has its name, so one that the listing misses refers to no candidate.
//! Invariant: the directory is synced between reading and removing. Otherwise a power cut could
//! bring back a replaced or deleted checkpoint without its values.

use std::collections::{BTreeMap, BTreeSet};

use engine::checkpoint::references::referenced_files;
use engine::tier::ValueStore;
use faults::Fault;
use replication::checkpoint::catalogue::parse_name;
use replication::checkpoint::{CheckpointReader, CheckpointSource};
use replication::cipher::Keyring;

#[derive(Default)]
pub struct Collector {
    /// The files of each checkpoint, by its name and stamp.
    known: BTreeMap<(String, u64), BTreeSet<u64>>,
}

impl Collector {
    /// `list` returns the names and sizes in the directory of checkpoints. While one of them cannot
    /// be read, or `sync` fails for that directory, nothing is removed.
    pub fn collect<S: CheckpointSource>(
        &mut self,
        (store, keyring): (&ValueStore, &Keyring),
        list: impl Fn() -> Result<Vec<(String, u64)>, String>,
        open: impl Fn(&str) -> Result<S, String>,
        sync: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        let presence = store.find_missing();
        let (mut unneeded, names) = (store.unheld_files(), list()?);
        self.known.retain(|(known, _), _| names.iter().any(|(name, _)| name == known));
        for (name, _) in names.iter().filter(|it| {
            parse_name(&it.0).is_some() && !Fault::ValueFilesRemovedEarly.is_injected()
        }) {
            if unneeded.is_empty() {
                break;
            }
            match open(name).and_then(|file| self.files_of(name, file, keyring)) {
                Ok(files) => unneeded.retain(|id| !files.contains(id)),
                Err(_) if list()?.iter().all(|(present, _)| present != name) => {}
                Err(error) => {
                    return Err(format!(
                        "value files cannot be removed while the checkpoint {name} is unreadable: \
                         {error}"
                    ));
                }
            }
        }
        if !unneeded.is_empty() {
            sync()?;
        }
        unneeded.into_iter().try_for_each(|id| store.remove(id)).and(presence)
    }

    fn files_of(
        &mut self,
        name: &str,
        file: impl CheckpointSource,
        keyring: &Keyring,
    ) -> Result<&BTreeSet<u64>, String> {
        let mut reader = CheckpointReader::open(file, keyring).map_err(|it| it.to_string())?;
        let key = (name.to_owned(), reader.summary().identity.stamp);
        let mut files = BTreeSet::new();
        if !self.known.contains_key(&key) && reader.summary().has_references() {
            while let Some(block) = reader.next_payload().map_err(|it| it.to_string())? {
                referenced_files(block, |id| _ = files.insert(id))?;
            }
        }
        Ok(self.known.entry(key).or_insert(files))
    }
}
