//! The new files of a split: a checkpoint of each shard, and a log that needs them all.
//!
//! Blocks are streamed to their files. No second copy of the data is in memory.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use base::directory::identity::Identity;
use base::limits::{SEGMENT_BYTES_LEAST, SPLIT_SHARDS_AT_ONCE};
use engine::checkpoint::Contents;
use engine::checkpoint::output::Output;
use engine::checkpoint::packer::Packer;
use engine::keyspace::Shards;
use engine::slot::{first_slot_of, shard_of_slot};
use replication::checkpoint::catalogue::file_name;
use replication::checkpoint::{CheckpointIdentity, CheckpointWriter, FileOperation, GroupMetadata};
use replication::group::Members;
use replication::ids::{Incarnation, Index, Lsn, ShardId, Term};
use replication::log::BlockBuffer;
use replication::log::envelope::Encryptor;
use replication::log::limits::{BLOCK_BYTES, RECORD_BYTES_MAX};
use replication::log::record::{RecordHeader, RecordKind};
use replication::log::segment::SegmentHeader;
use replication::log::uses::encode_release;
use runtime::disk::segment_path;

use super::disk::{Disk, Step};
use crate::checkpoint_files::DIRECTORY;
use crate::progress::Progress;
use crate::recovery::Recovered;

/// The folder of the only log. Startup adds those of the other cores.
pub const LOG: &str = "core-0";

/// The log index of every new checkpoint.
const INDEX: Index = Index(archive::split::FIRST_INDEX);

/// Header, trailer and padding of a checkpoint, with room for encryption.
const FRAME_BYTES: u64 = 4 * BLOCK_BYTES as u64;

/// An estimate of the new files' size. A shard seldom takes more than its checkpoint plus later
/// entries, or than its memory.
pub(crate) fn bytes_for(old: &Recovered, shard_count: usize) -> u64 {
    let shard_bytes = old.shards.held().zip(&old.files).zip(&old.replayed.bytes).map(
        |((shard, files), logged_bytes)| {
            (files.newest_bytes() + logged_bytes).min(shard.data_bytes() as u64)
        },
    );
    shard_bytes.sum::<u64>() + bytes_beside_data(shard_count)
}

pub(crate) fn bytes_beside_data(shard_count: usize) -> u64 {
    shard_count as u64 * FRAME_BYTES + SEGMENT_BYTES_LEAST
}

/// Describes where the new shards come from. It entitles them to continue `archive`.
pub fn parent(identity: &Identity, old: &Shards, archive: Option<&str>) -> String {
    let entries = old.held().map(|shard| shard.released()).sum();
    archive::split::parent(identity.cluster, old.count(), entries, archive)
}

/// Distributes the keys of `old` over the shards of `identity`. `members` is set in a cluster.
pub fn write_checkpoints(
    disk: &mut dyn Disk,
    draft: &Path,
    identity: &Identity,
    members: Option<&Members>,
    mut old: Shards,
) -> io::Result<()> {
    let group = members.map(|members| GroupMetadata { members: members.clone(), ended: None });
    let (folder, count) = (draft.join(DIRECTORY), identity.shards);
    disk.run(Step::MakeFolder(folder.clone()))?;
    let contents = Packer::foresee(count, old.held());
    let key_count: u64 = contents.iter().flat_map(|contents| contents.keys).sum();
    let data_bytes: u64 = old.held().map(|shard| shard.data_bytes() as u64).sum();
    let progress = Progress::begin("split", data_bytes);
    let has_references = old.held().any(|shard| shard.has_value_files());
    let key_bytes = data_bytes / key_count.max(1);
    for first in (0..count).step_by(SPLIT_SHARDS_AT_ONCE) {
        let wanted = first..count.min(first + SPLIT_SHARDS_AT_ONCE);
        let begin = |shard: usize| {
            NewCheckpoint::new(
                &folder,
                identity,
                (shard, group.as_ref()),
                (&contents[shard], has_references),
            )
        };
        let mut files: Vec<_> = wanted.clone().map(begin).collect();
        let (mut packer, mut reported_keys) = (Packer::of_range(count, wanted.clone()), 0);
        for source in source_shards(&wanted, count, old.count()) {
            let shard = old.get_mut(source).expect("a start holds all shards");
            packer.stream_shard(shard, |packer| {
                let parts = &mut packer.shards[wanted.clone()];
                let keys: u64 = parts.iter().flat_map(|(contents, _)| contents.keys).sum();
                progress.add((keys - std::mem::replace(&mut reported_keys, keys)) * key_bytes);
                let mut pairs = files.iter_mut().zip(parts);
                pairs.try_for_each(|(file, (_, blocks))| file.write_blocks(disk, blocks))
            })?;
        }
        for (file, (_, blocks)) in files.into_iter().zip(&mut packer.shards[wanted]) {
            file.finish(disk, blocks)?;
        }
    }
    progress.end(&format!("{key_count} keys written to {count} shards"));
    disk.run(Step::Sync(folder))
}

/// Writes a log whose only record says that checkpoints cover all shards. Startup thus detects a
/// lost checkpoint instead of starting its shard empty.
pub fn write_log(
    disk: &mut dyn Disk,
    draft: &Path,
    identity: &Identity,
    incarnation: Incarnation,
) -> io::Result<()> {
    let released: Vec<_> = (0..identity.shards as u16).map(|id| (ShardId(id), INDEX)).collect();
    let (log, payload) = (identity.log(0), encode_release(1, &released));
    let header = RecordHeader {
        payload_len: payload.len() as u32,
        ..RecordHeader::after(Lsn(0), 0, RecordKind::Release, incarnation)
    };
    let mut record = BlockBuffer::with_capacity(RECORD_BYTES_MAX);
    Encryptor::new(log, &identity.keyring).write(&header, [&[], &payload], &mut record);
    let block =
        SegmentHeader { identity: log, number: 1, size_bytes: SEGMENT_BYTES_LEAST }.encode();
    let mut segment = [block.bytes(), record.bytes()].concat();
    segment.resize(SEGMENT_BYTES_LEAST as usize, 0);
    let folder = draft.join(LOG);
    disk.run(Step::MakeFolder(folder.clone()))?;
    disk.write_file(&segment_path(&folder, 1), segment)?;
    disk.run(Step::Sync(folder))
}

/// The old shards that have slots of these new ones.
fn source_shards(new: &Range<usize>, new_count: usize, old_count: usize) -> Range<usize> {
    let first = first_slot_of(new.start, new_count);
    let last = first_slot_of(new.end, new_count) - 1;
    shard_of_slot(first, old_count)..shard_of_slot(last, old_count) + 1
}

/// A new checkpoint. It needs no temporary name, since an unfinished draft is never read.
struct NewCheckpoint {
    path: PathBuf,
    writer: CheckpointWriter,
}

impl NewCheckpoint {
    fn new(
        folder: &Path,
        identity: &Identity,
        (shard, group): (usize, Option<&GroupMetadata>),
        (contents, has_references): (&Contents, bool),
    ) -> NewCheckpoint {
        let (Identity { cluster, node, .. }, shard) = (identity, ShardId(shard as u16));
        let file_identity = CheckpointIdentity {
            cluster: *cluster,
            node: *node,
            shard,
            index: INDEX,
            term: Term(1),
            stamp: shard.0.into(),
        };
        let writer = CheckpointWriter::with_references(
            file_identity,
            group,
            (&contents.encode(), has_references),
            &identity.keyring,
        );
        NewCheckpoint { path: folder.join(file_name(shard, INDEX)), writer }
    }

    fn write_blocks(&mut self, disk: &mut dyn Disk, blocks: &mut Output) -> io::Result<()> {
        while let Some(block) = blocks.take() {
            self.writer.add_block(&block);
            self.run_file_operations(disk)?;
        }
        Ok(())
    }

    fn finish(mut self, disk: &mut dyn Disk, blocks: &mut Output) -> io::Result<()> {
        blocks.seal();
        self.write_blocks(disk, blocks)?;
        self.writer.end_blocks();
        self.run_file_operations(disk)
    }

    fn run_file_operations(&mut self, disk: &mut dyn Disk) -> io::Result<()> {
        while let Some(operation) = self.writer.poll_operation() {
            let path = self.path.clone();
            disk.run(match operation {
                FileOperation::Create { .. } => Step::Create(path),
                FileOperation::Write { buffer, .. } => Step::Append(path, buffer.bytes().into()),
                FileOperation::Sync => Step::Sync(path),
                other => unreachable!("{other:?} follows only a release or a failure"),
            })?;
            self.writer.on_done(Ok(()));
        }
        Ok(())
    }
}
