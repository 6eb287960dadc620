//! Distributes keys over the checkpoints of any number of shards, for a new directory or a split.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::Range;

use super::output::Output;
use super::record::{self, Head, Record};
use super::{Contents, Progress};
use crate::codec::Reader;
use crate::hash::Hasher64;
use crate::image;
use crate::keyspace::{Entry, Shard, Value};
use crate::limits::CHECKPOINT_BLOCK_BYTES;
use crate::limits::TIER_BATCH_BYTES;
use crate::slot::{shard_of_slot, slot_of};
use crate::tier::{Appender, Tiering};
use crate::value::limits::EncodingLimits;
use crate::value::walk::Piece;

/// The caller adds each key once.
pub struct Packer {
    pub shards: Vec<(Contents, Output)>,
    /// Keys of other shards are left out.
    target_shards: Range<usize>,
    /// The id of the last multi-piece value.
    last_id: u64,
    scratch: Vec<u8>,
}

impl Packer {
    /// `number` selects a distinct range of value ids, so that the blocks of several packers can go
    /// into one checkpoint.
    pub fn new(shard_count: usize, number: u16) -> Packer {
        let shards = (0..shard_count).map(|_| Default::default()).collect();
        let last_id = u64::from(number) << 40;
        Packer { shards, target_shards: 0..shard_count, last_id, scratch: Vec::new() }
    }

    /// A packer for [`Packer::stream_shard`] that fills only these shards.
    pub fn of_range(shard_count: usize, target_shards: Range<usize>) -> Packer {
        Packer::new(shard_count, 0).limited_to(target_shards)
    }

    /// Leaves out the keys of all but these shards.
    pub fn limited_to(self, target_shards: Range<usize>) -> Packer {
        Packer { target_shards, ..self }
    }

    /// The key counts that each target shard would get from the shards in `from`.
    pub fn foresee<'s>(shard_count: usize, from: impl Iterator<Item = &'s Shard>) -> Vec<Contents> {
        let mut packer = Packer::new(shard_count, 0);
        for (db, entry) in from.flat_map(Shard::entries) {
            packer.count_key(Head { db, expires_at_ms: None, key: entry.key() });
        }
        packer.shards.into_iter().map(|(contents, _)| contents).collect()
    }

    pub fn add_value(&mut self, head: Head<'_>, value: Value, hasher: &Hasher64) {
        if value.view().plain_bytes() > CHECKPOINT_BLOCK_BYTES {
            let mut shard = Shard::new(0, hasher.clone());
            shard.insert_entry(
                head.db,
                hasher.hash(head.key),
                Entry::new(head.key, value, head.expires_at_ms),
            );
            return self.add_shard(&mut shard);
        }
        self.scratch.clear();
        image::write_content(value.view(), &mut self.scratch);
        let (shard_index, kind) = (self.count_key(head), image::kind_of(value.view()));
        self.shards[shard_index].1.put(|out| record::put_whole(out, kind, head, &self.scratch));
    }

    /// As [`Packer::add_value`], but writes the value to a value file if tiering admits it. Blocks.
    /// The caller flushes the appender at the end.
    pub fn add_tiered_value(
        &mut self,
        head: Head<'_>,
        value: Value,
        hasher: &Hasher64,
        tiering: &Tiering,
        appender: &mut Appender,
    ) -> Result<(), String> {
        if !tiering.admits(head.key, value.view()) {
            self.add_value(head, value, hasher);
            return Ok(());
        }
        let shard_index = self.count_key(head);
        let reference = appender.add_value(value.view())?.encode();
        self.shards[shard_index]
            .1
            .put(|out| record::put_whole(out, record::REFERENCE, head, &reference));
        if appender.buffered_bytes() >= TIER_BATCH_BYTES {
            appender.flush()?;
        }
        Ok(())
    }

    /// Adds all keys and system records of `shard`.
    pub fn add_shard(&mut self, shard: &mut Shard) {
        let Ok(()) = self.stream_shard(shard, |_| Ok::<_, Infallible>(()));
    }

    /// Like `add_shard`, but `drain` may take blocks as they fill. If `drain` fails, the shard's
    /// checkpoint is left in progress.
    pub fn stream_shard<E>(
        &mut self,
        shard: &mut Shard,
        mut drain: impl FnMut(&mut Packer) -> Result<(), E>,
    ) -> Result<(), E> {
        let limits = EncodingLimits::default();
        let mut id_map = BTreeMap::new();
        let mut progress = Progress::More;
        shard.effects.clear();
        shard.begin_checkpoint();
        while progress != Progress::Done {
            progress = shard.walk_checkpoint(&limits, CHECKPOINT_BLOCK_BYTES);
            while let Some(block) = shard.take_checkpoint_block() {
                let mut reader = Reader::new(&block);
                while !reader.is_empty() {
                    self.add_record(
                        record::read(&mut reader).expect("the walk wrote it"),
                        &mut id_map,
                    );
                }
                drain(self)?;
            }
        }
        assert!(shard.finish_checkpoint(&limits), "the checkpoint of an idle shard is complete");
        Ok(())
    }

    /// `id_map` maps the old id of each multi-piece value to its new shard and id.
    fn add_record(&mut self, record: Record<'_>, id_map: &mut BTreeMap<u64, (usize, u64)>) {
        let (shard_index, id) = match record {
            Record::Whole { head, .. } => (self.count_key(head), 0),
            Record::Begin { head, id, .. } => {
                self.last_id += 1;
                *id_map.entry(id).or_insert((self.count_key(head), self.last_id))
            }
            Record::Piece { id, .. } | Record::End { id } => id_map[&id],
            Record::System { .. } | Record::Revision(_) | Record::Upstream(_) => (0, 0),
        };
        if !self.target_shards.contains(&shard_index) {
            return;
        }
        self.shards[shard_index].1.put(|out| match record {
            Record::Whole { head, kind, content } => record::put_whole(out, kind, head, content),
            Record::Begin { head, kind, total, .. } => {
                record::put_begin(out, head, id, kind, total)
            }
            Record::Piece { ordinal, elements, content, .. } => {
                record::put_piece(out, id, &Piece { ordinal, elements, bytes: content.into() })
            }
            Record::End { .. } => record::put_end(out, id),
            Record::System { section, name, value } => {
                record::put_system(out, section, name, value)
            }
            // Dropped: a standby's archive position is valid only for the shard that logged it.
            Record::Upstream(_) => {}
            Record::Revision(revision) => record::put_revision(out, revision),
        });
    }

    /// Returns the key's shard.
    fn count_key(&mut self, head: Head<'_>) -> usize {
        let shard_index = shard_of_slot(slot_of(head.key), self.shards.len());
        self.shards[shard_index].0.add(head.db, 1);
        shard_index
    }
}
