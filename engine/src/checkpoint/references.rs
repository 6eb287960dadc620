//! Turns the blocks of a checkpoint that refers to value files into blocks that hold the values.
//! Other nodes and the archive get only those. It blocks.
//!
//! Keys are in hash order, and random reads would be slow. So the checkpoint is read in several
//! passes. Each takes the references to some of the files, and reads their records in file order.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::record::{self, Record};
use crate::codec::Reader;
use crate::limits::{CHECKPOINT_BLOCK_BYTES, TIER_BATCH_VALUES};
use crate::tier::{RecordId, Reference, ValueFile, ValueStore, read_sorted};

/// A pass keeps about this much of the checkpoint in memory, or one part in `PASSES_MAX`.
const PASS_BYTES: u64 = 32 * CHECKPOINT_BLOCK_BYTES as u64;
const PASSES_MAX: u64 = 16;

pub struct Resolver {
    store: Arc<ValueStore>,
    /// Each file, with the pass that reads it. They are held from the first pass on.
    files: BTreeMap<u64, (Arc<ValueFile>, u64)>,
    pass: u64,
    pass_count: u64,
    /// The checkpoint records of this pass, and the offset of each that is still to be resolved.
    records: Vec<u8>,
    pending: Vec<(RecordId, usize)>,
}

impl Resolver {
    /// `payload_bytes` is the size of all blocks of the checkpoint.
    pub fn new(store: Arc<ValueStore>, payload_bytes: u64) -> Resolver {
        let (files, pass, records, pending) = Default::default();
        Resolver {
            store,
            files,
            pass,
            pass_count: payload_bytes.div_ceil(PASS_BYTES).clamp(1, PASSES_MAX),
            records,
            pending,
        }
    }

    /// Takes the next block of a pass. In the first, appends the records without a reference.
    pub fn add_block(&mut self, block: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        for_each_record(block, |bytes, reference| {
            let Some(encoded) = reference else {
                out.extend_from_slice(if self.pass == 0 { bytes } else { &[] });
                return Ok(());
            };
            let known = Reference::file_id(encoded).and_then(|id| self.files.get(&id));
            if known.is_some_and(|(_, pass)| *pass != self.pass) {
                return Ok(());
            }
            let reference = Reference::decode(encoded, |id| {
                known.map(|it| Arc::clone(&it.0)).or_else(|| self.store.file(id))
            })?;
            let next_pass = self.files.len() as u64 % self.pass_count;
            let (_, pass) = self
                .files
                .entry(reference.id().0)
                .or_insert_with(|| (Arc::clone(reference.file()), next_pass));
            if *pass == self.pass {
                self.pending.push((reference.id(), self.records.len()));
                self.records.extend_from_slice(bytes);
            }
            Ok(())
        })
    }

    /// Call after the last block of a pass. Returns whether another pass must follow, once
    /// [`Resolver::resolve_block`] has nothing left.
    pub fn end_pass(&mut self) -> bool {
        self.pending.sort_unstable_by_key(|it| std::cmp::Reverse(*it));
        self.pass += 1;
        self.pass < self.pass_count.min(self.files.len() as u64)
    }

    /// Appends about a block of the values of the pass that has ended, or nothing after the last.
    pub fn resolve_block(&mut self, out: &mut Vec<u8>) -> Result<(), String> {
        if self.pending.is_empty() {
            self.records.clear();
        }
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut result = Ok(());
        while bytes < CHECKPOINT_BLOCK_BYTES
            && batch.len() < TIER_BATCH_VALUES
            && let Some((_, at)) = self.pending.pop()
        {
            let Ok(Record::Whole { head, content, .. }) =
                record::read(&mut Reader::new(&self.records[at..]))
            else {
                unreachable!("it was decoded before")
            };
            let reference =
                Reference::decode(content, |id| Some(Arc::clone(&self.files.get(&id)?.0)))?;
            bytes += head.key.len() + reference.value_bytes();
            batch.push((head, reference));
        }
        read_sorted(&self.store, &Vec::from_iter(batch.iter().map(|it| &it.1)), |at, content| {
            let (head, reference) = &batch[at];
            let put = |content: &[u8]| {
                reference
                    .image_of(content)
                    .map(|image| record::put_whole(out, image[0], *head, &image[1..]))
            };
            if let Err(error) = content.as_deref().map_err(String::clone).and_then(put) {
                reference.file().report_damage();
                result = Err(error);
            }
        });
        result
    }
}

/// Passes the ID of the file of each reference in a block to `visit`.
pub fn referenced_files(block: &[u8], mut visit: impl FnMut(u64)) -> Result<(), String> {
    referenced_records(block, |id, _| visit(id))
}

/// The same with each record's place in its file.
pub fn referenced_records(
    block: &[u8],
    mut visit: impl FnMut(u64, std::ops::Range<u32>),
) -> Result<(), String> {
    for_each_record(block, |_, reference| {
        let record = reference.and_then(|it| Reference::file_id(it).zip(Reference::extent(it)));
        if let Some((id, extent)) = record {
            visit(id, extent);
        }
        Ok(())
    })
}

/// Visits the bytes of each record, and its encoded reference if it has one.
fn for_each_record(
    block: &[u8],
    mut visit: impl FnMut(&[u8], Option<&[u8]>) -> Result<(), String>,
) -> Result<(), String> {
    let mut reader = Reader::new(block);
    while !reader.is_empty() {
        let start = reader.offset();
        let reference = match record::read(&mut reader).map_err(|error| error.to_string())? {
            Record::Whole { kind: record::REFERENCE, content, .. } => Some(content),
            _ => None,
        };
        visit(&block[start..reader.offset()], reference)?;
    }
    Ok(())
}
