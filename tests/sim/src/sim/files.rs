//! The simulated checkpoint directory: file contents, and the parts that a power failure may lose.

use std::collections::BTreeMap;

use base::directory::orders::{Piece, PieceOrder};
use engine::rng::Rng;
use replication::checkpoint::{CheckpointSource, FileOperation};
use replication::log::summary::{self, LogSummary};
use storage::checkpoints::CheckpointDirectory;

/// Small, so that even small files are sent in several pieces.
pub(crate) const PIECE_BYTES: usize = 8192;

#[derive(Clone, Debug, Default)]
struct File {
    bytes: Vec<u8>,
    synced: bool,
}

#[derive(Clone, Debug)]
struct Renamed {
    from: String,
    to: String,
    /// The file that the rename overwrote.
    replaced: Option<File>,
}

#[derive(Clone, Debug, Default)]
pub struct Files {
    by_name: BTreeMap<String, File>,
    /// The file that each core writes.
    open: BTreeMap<u16, String>,
    /// Files that got their final names.
    named: usize,
    /// Renames that are not yet durable.
    unsynced_renames: Vec<Renamed>,
}

impl Files {
    pub(crate) fn open_name(&self, core: u16) -> Option<&str> {
        self.open.get(&core).map(String::as_str)
    }

    /// Completes an operation successfully.
    pub fn finish(&mut self, core: u16, operation: &FileOperation) {
        match operation {
            FileOperation::Create { name } => {
                self.by_name.insert(name.clone(), File::default());
                self.open.insert(core, name.clone());
            }
            FileOperation::Write { offset, buffer } => {
                let Some(file) = self.open.get(&core).and_then(|name| self.by_name.get_mut(name))
                else {
                    return;
                };
                let (start, bytes) = (*offset as usize, buffer.bytes());
                file.bytes.resize(file.bytes.len().max(start + bytes.len()), 0);
                file.bytes[start..start + bytes.len()].copy_from_slice(bytes);
                file.synced = false;
            }
            FileOperation::Sync => {
                if let Some(file) = self.open.get(&core).and_then(|name| self.by_name.get_mut(name))
                {
                    file.synced = true;
                }
            }
            FileOperation::Rename { from, to } => {
                self.open.remove(&core);
                if let Some(file) = self.by_name.remove(from) {
                    let replaced = self.by_name.insert(to.clone(), file);
                    self.named += 1;
                    self.unsynced_renames.push(Renamed {
                        from: from.clone(),
                        to: to.clone(),
                        replaced,
                    });
                }
            }
            FileOperation::SyncDirectory => self.sync_directory(),
            FileOperation::Remove { name } => {
                self.by_name.remove(name);
            }
        }
    }

    pub(crate) fn sync_directory(&mut self) {
        self.unsynced_renames.clear();
    }

    /// Unsynced data may be partly or wholly lost, and unsynced renames undone.
    pub(crate) fn cut_power(&mut self, rng: &mut Rng) {
        for Renamed { from, to, replaced } in
            std::mem::take(&mut self.unsynced_renames).into_iter().rev()
        {
            if rng.below(2) == 0
                && let Some(file) = self.by_name.remove(&to)
            {
                self.by_name.insert(from, file);
                self.by_name.extend(replaced.map(|file| (to, file)));
            }
        }
        for file in self.by_name.values_mut().filter(|file| !file.synced) {
            let kept = rng.below(file.bytes.len() as u64 + 1) as usize;
            match rng.below(2) {
                0 => file.bytes.truncate(kept),
                _ => file.bytes[kept..].fill(0),
            }
            file.synced = true;
        }
        self.open.clear();
    }

    /// Flips a random bit of a finished checkpoint, and returns the file's name.
    pub(crate) fn rot(&mut self, rng: &mut Rng) -> Option<String> {
        let names: Vec<String> =
            self.by_name.keys().filter(|name| name.ends_with(".ckpt")).cloned().collect();
        let name = names.get(rng.below(names.len().max(1) as u64) as usize)?.clone();
        let bytes = &mut self.by_name.get_mut(&name)?.bytes;
        let at = rng.below(bytes.len() as u64 * 8) as usize;
        bytes[at / 8] ^= 1 << (at % 8);
        Some(name)
    }

    /// Flips a random set bit in a checkpoint's data blocks.
    #[cfg(test)]
    pub(crate) fn rot_blocks(&mut self, name: &str, rng: &mut Rng) {
        let bytes = self.bytes_mut(name);
        let page = replication::checkpoint::file::PAGE_BYTES;
        let blocks = page..bytes.len() - page;
        let set: Vec<usize> = blocks.filter(|at| bytes[*at] != 0).collect();
        let at = set[rng.below(set.len() as u64) as usize];
        let bits: Vec<u32> = (0..8).filter(|bit| bytes[at] >> bit & 1 == 1).collect();
        bytes[at] ^= 1 << bits[rng.below(bits.len() as u64) as usize];
    }

    pub(super) fn summary(&self, core: u16) -> Option<LogSummary> {
        LogSummary::decode(&self.by_name.get(&summary::file_name(core))?.bytes)
    }

    pub fn named(&self) -> usize {
        self.named
    }

    pub fn list(&self) -> Vec<(String, u64)> {
        let sized = |(name, file): (&String, &File)| (name.clone(), file.bytes.len() as u64);
        self.by_name.iter().map(sized).collect()
    }

    /// Some bytes of a checkpoint's file.
    pub fn piece(&self, request: &PieceOrder) -> Result<Piece, String> {
        let bytes = &self.by_name.get(&request.name).ok_or("no such file")?.bytes;
        if request.values.is_some() {
            return request.read_resolved(|| Ok(Box::new(Reading(bytes.clone()))), PIECE_BYTES);
        }
        request.read(Reading(bytes), PIECE_BYTES).map_err(|error| error.to_string())
    }

    /// The bytes of a file that is there.
    #[cfg(test)]
    pub(crate) fn bytes_mut(&mut self, name: &str) -> &mut Vec<u8> {
        &mut self.by_name.get_mut(name).expect("it is listed").bytes
    }

    /// Copies a file of another directory over what is here.
    #[cfg(test)]
    pub(crate) fn copy_from(&mut self, other: &Files, name: &str) {
        self.by_name.insert(name.into(), other.by_name[name].clone());
    }

    pub fn remove(&mut self, name: &str) {
        self.by_name.remove(name);
    }
}

/// A file as it is read.
pub struct Reading<B = Vec<u8>>(pub B);

impl CheckpointDirectory for Files {
    type Source = Reading;

    fn open(&self, name: &str) -> Result<Reading, String> {
        self.by_name.get(name).map(|file| Reading(file.bytes.clone())).ok_or("no such file".into())
    }
}

impl<B: AsRef<[u8]>> CheckpointSource for Reading<B> {
    fn size_bytes(&mut self) -> Result<u64, String> {
        Ok(self.0.as_ref().len() as u64)
    }

    fn read(&mut self, offset: u64, into: &mut [u8]) -> Result<(), String> {
        let start = offset as usize;
        let bytes = self.0.as_ref().get(start..start + into.len()).ok_or("past the end")?;
        into.copy_from_slice(bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_rename_leaves_what_had_the_name() {
        let (from, to) = (String::from("7.ckpt.new"), String::from("7.ckpt"));
        for seed in 0..20 {
            let mut files = Files::default();
            for _ in 0..2 {
                files.finish(0, &FileOperation::Create { name: from.clone() });
                files.finish(0, &FileOperation::Rename { from: from.clone(), to: to.clone() });
            }
            files.finish(0, &FileOperation::SyncDirectory);
            files.finish(0, &FileOperation::Create { name: from.clone() });
            files.finish(0, &FileOperation::Rename { from: from.clone(), to: to.clone() });
            files.cut_power(&mut Rng::new(seed));
            assert!(files.by_name.contains_key(&to), "seed {seed}");
        }
    }
}
