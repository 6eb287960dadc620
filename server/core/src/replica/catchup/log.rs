//! Follower catch-up from the on-disk log, run on the shard's core. Entries that the leader no
//! longer has in memory are read from the log if it still has them; otherwise the follower gets a
//! checkpoint (`transfer`).
//!
//! One chunk is read at a time. Log and checkpoint reads share a rate limit, to protect client
//! latency. Entries are sent before more are read for the same follower, and one read serves all
//! followers of all shards that need that chunk.

use base::directory::orders::{LogPieceOrder, StorageOperation};
use base::limits::{CATCH_UP_PIECE_BYTES, TRANSFER_PIECE_BYTES};
use base::machine::io::Output;
use faults::Fault;
use replication::ids::{Index, ShardId};
use replication::log::{FollowerRetention, LogIdentity, LogReader, Readable, Shortage};

use super::CatchUp;
use super::{LogCursor, RemoteReplica};
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::EMPTY_ENTRY;
use crate::metrics::counters::Counter;
use crate::replica::Replication;
use crate::replica::replicas::Replicas;
use crate::replica::shard::Replica;
use crate::store::Store;

impl Replication {
    /// Frees log segments covered by two checkpoints of every shard. Segments that followers need
    /// are kept up to the configured limit. There is no limit while a follower that was sent a
    /// checkpoint needs the entries after it, or it would need another checkpoint. On a full disk,
    /// client writes take priority. Nothing is freed until data that has moved to another core's
    /// log is durable there.
    pub(crate) fn release_segments(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &Checkpoints,
    ) {
        if self.replicas.is_rebuilding()
            || !checkpoints.all_started()
            || context.splits.needs_parents
        {
            return;
        }
        let replicas = &self.replicas;
        let Some(log) = &mut store.log else { return };
        let is_pinned = replicas.iter().any(|(_, replica)| replica.pins_log());
        let retains_nothing =
            log.lack() == Some(Shortage::Space) || checkpoints.damage.ends_retention(context);
        let bytes_max = match context.config.catch_up_log_bytes {
            _ if retains_nothing => 0,
            0 => 0,
            _ if is_pinned => u64::MAX,
            bytes => checkpoints.space.cap_retained(context.for_group(bytes)),
        };
        let needed_after = |shard: ShardId| {
            let Some(replica) = replicas.get(shard.0) else { return Index(u64::MAX) };
            let needed = replica.group.needed_by_members();
            replica.needed_after_transfers().map_or(needed, |index| index.min(needed))
        };
        let is_unlimited = Fault::LogRetainedWithoutLimit.is_injected();
        let bytes_max = if is_unlimited { u64::MAX } else { bytes_max };
        let retention = FollowerRetention { needed_behind: &needed_after, bytes_max };
        let archive = &context.config.archive;
        let checkpointed = |shard| checkpoints.covered_index(shard);
        let archived = |shard| checkpointed(shard).min(checkpoints.archiving.archived(shard));
        let awaits_archive = archive.is_on()
            && !retains_nothing
            && log.covered_bytes(&checkpointed) - log.covered_bytes(&archived)
                <= checkpoints.space.cap_unarchived(context.for_group(archive.log_bytes));
        let covered = |shard| {
            let index = if awaits_archive { archived(shard) } else { checkpointed(shard) };
            replication::invariant!(
                checkpoints.is_saved(shard, index),
                "the log of {shard:?} is removed up to {index:?}, which no checkpoint has"
            );
            index
        };
        if log.release_segments(&covered, &retention) {
            self.for_each_replica(|_, shard, replica| {
                mark_entries_unavailable(context, store, shard, replica)
            });
        }
    }

    /// Asks the leaders of idle shards that pin a log of this node for an empty entry.
    pub(crate) fn request_empty_entries(
        &mut self,
        context: &Context,
        checkpoints: &mut Checkpoints,
    ) {
        for shard in checkpoints.take_idle_followed() {
            if let Some(replica) = self.replicas.get(shard)
                && let Some(leader) = replica.group.leader().filter(|it| it.0 != context.node.node)
            {
                self.links.send(leader, ShardId(shard), &[EMPTY_ENTRY]);
            }
        }
    }

    /// On each tick, drops the readers of followers that have caught up or stopped asking.
    pub(crate) fn drop_idle_readers(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &Checkpoints,
    ) {
        let replicas = &self.replicas;
        let count_before = self.catch_up.log_cursors.len();
        self.catch_up.log_cursors.retain(|(shard, node), _| {
            replicas.get(*shard).is_some_and(|replica| replica.group.reads_for(*node))
        });
        if self.catch_up.log_cursors.len() < count_before {
            self.release_segments(context, store, checkpoints);
        }
    }

    /// Starts the reads that the rate limit allows.
    pub(crate) fn drive_catch_up(&mut self, context: &mut Context, store: &mut Store) {
        let now_ns = context.now.mono_ns;
        while !self.catch_up.is_idle() && self.catch_up.rate_limiter.free_ns() <= now_ns {
            if let Some(request) = self.catch_up.chunk_reads.pop_front() {
                self.catch_up.rate_limiter.on_read(context, store, TRANSFER_PIECE_BYTES as u64);
                context.outputs.push(Output::Log(StorageOperation::ReadPiece(request)));
            } else if !self.start_log_read(context, store) {
                break;
            }
        }
    }

    /// Starts reading the next chunk of the log. Returns false if none is needed.
    fn start_log_read(&mut self, context: &mut Context, store: &mut Store) -> bool {
        while let Some(position) = self.catch_up.next_read_position() {
            let Some(log) = &mut store.log else { return false };
            match log.readable(position.0, position.1) {
                Readable::Until(end) => {
                    self.catch_up.read_log_chunk(context, store, position, end);
                    return true;
                }
                Readable::In(next) => self.for_each_reader_at(context, position, |_, _, cursor| {
                    cursor.reader.enter(next).map_err(|error| error.to_string())
                }),
                Readable::Gone if !Fault::ReaderEndsWithSegment.is_injected() => {
                    self.reposition_readers_at(position)
                }
                Readable::End | Readable::Gone => {
                    self.for_each_reader_at(context, position, |_, _, cursor| {
                        let next = cursor.reader.next().0;
                        Err(format!("entry {next} is not in the log any more"))
                    })
                }
            }
        }
        false
    }

    /// Drops the readers that wait in a released segment, so that they are positioned again by
    /// index. A reader that has passed its shard's last entry in a segment does not retain it.
    fn reposition_readers_at(&mut self, position: (u64, u64)) {
        self.catch_up.log_cursors.retain(|(shard, node), cursor| {
            let waits_there = cursor.is_awaited && cursor.reader.wants() == position;
            if waits_there && let Some(replica) = self.replicas.get_mut(*shard) {
                replica.group.try_again(*node);
            }
            !waits_there
        });
    }

    /// Handles the result of a log read.
    pub(crate) fn on_log_read(
        &mut self,
        context: &Context,
        store: &mut Store,
        request: &LogPieceOrder,
        bytes: Result<Vec<u8>, String>,
    ) {
        self.catch_up.read_in_flight = None;
        if let Some(log) = &mut store.log {
            log.hold(None);
        }
        let LogPieceOrder { segment, offset, end, .. } = *request;
        self.for_each_reader_at(context, (segment, offset), |this, (shard, node), cursor| {
            let bytes = bytes.as_ref().map_err(String::clone)?;
            let Some(replica) = this.replicas.get_mut(shard) else { return Ok(()) };
            let group = &mut replica.group;
            let entries = cursor.reader.take(bytes, end, |index| group.term_of(index));
            let entries = entries.map_err(|error| error.to_string())?;
            if !entries.is_empty() {
                cursor.is_awaited = false;
                let payloads = entries.iter().map(|entry| entry.payload.len() as u64);
                this.catch_up.stats.entry(node).or_default().log_bytes += payloads.sum::<u64>();
                group.on_entries_read(node, &entries);
            }
            Ok(())
        });
    }

    /// Calls `visit` for each reader waiting at `position`. On error, its follower gets a
    /// checkpoint.
    fn for_each_reader_at(
        &mut self,
        context: &Context,
        position: (u64, u64),
        mut visit: impl FnMut(&mut Self, RemoteReplica, &mut LogCursor) -> Result<(), String>,
    ) {
        let cursors = std::mem::take(&mut self.catch_up.log_cursors);
        for (target, mut cursor) in cursors {
            if cursor.is_awaited
                && cursor.reader.wants() == position
                && let Err(error) = visit(self, target, &mut cursor)
            {
                self.replicas.fall_back_to_checkpoint(
                    context,
                    target,
                    cursor.reader.next(),
                    &error,
                );
                continue;
            }
            self.catch_up.log_cursors.insert(target, cursor);
        }
    }
}

impl CatchUp {
    /// Positions a log reader for each follower that needs entries from disk.
    pub(crate) fn position_readers(
        &mut self,
        links: &Links,
        context: &Context,
        store: &Store,
        shard: ShardId,
        replica: &mut Replica,
    ) {
        for (node, next) in replica.group.wanting_entries() {
            let target = (shard.0, node);
            let existing = self.log_cursors.get_mut(&target);
            if let Some(cursor) = existing.filter(|cursor| cursor.reader.next() == next) {
                cursor.is_awaited = true;
                continue;
            }
            let is_new = self.log_cursors.remove(&target).is_none();
            if !links.is_linked(node) {
                continue;
            }
            let first_readable = first_readable_index(context, store, shard, replica)
                .filter(|first_readable| *first_readable <= next);
            let position = store.log.as_ref().and_then(|log| log.place_of(shard, next));
            let Some(position) = position.filter(|_| first_readable.is_some()) else {
                mark_entries_unavailable(context, store, shard, replica);
                replica.group.try_again(node);
                continue;
            };
            let identity = LogIdentity { core: context.id, ..context.node };
            let reader =
                LogReader::new(identity, &context.config.encryption.keyring, shard, next, position);
            self.log_cursors.insert(target, LogCursor { reader, is_awaited: true });
            self.counters.add(Counter::PartialSyncs, is_new.into());
            tracing::info!(
                core = context.id,
                shard = shard.0,
                node = node.0,
                entry = next.0,
                "follower is catching up from the log"
            );
        }
    }

    fn read_log_chunk(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        (segment, offset): (u64, u64),
        end: u64,
    ) {
        let len = (end - offset).min(CATCH_UP_PIECE_BYTES as u64) as usize;
        let (core, directory) = (context.id, context.config.dir.clone());
        let request = LogPieceOrder { core, segment, offset, len, end, directory };
        if let Some(log) = &mut store.log {
            log.hold(Some(segment));
        }
        self.read_in_flight = Some((segment, offset));
        self.rate_limiter.on_read(context, store, len as u64);
        context.outputs.push(Output::Log(StorageOperation::ReadLog(Box::new(request))));
    }
}

impl Replicas {
    fn fall_back_to_checkpoint(
        &mut self,
        context: &Context,
        (shard, node): RemoteReplica,
        next: Index,
        error: &str,
    ) {
        tracing::warn!(
            core = context.id,
            shard,
            node = node.0,
            "cannot read the log for a follower; sending a checkpoint instead: {error}"
        );
        if let Some(replica) = self.get_mut(shard) {
            replica.group.lose(next);
            replica.group.try_again(node);
        }
    }
}

/// The shard's first entry that can be read from the log for followers.
fn first_readable_index(
    context: &Context,
    store: &Store,
    shard: ShardId,
    replica: &Replica,
) -> Option<Index> {
    match context.config.catch_up_log_bytes {
        0 => None,
        _ => Some(store.log.as_ref()?.reach(shard, u64::MAX)?.max(replica.first_in_log)),
    }
}

/// Whether the log has all of the shard's entries that the receivers of checkpoints need.
pub(crate) fn log_covers_transfers(
    context: &Context,
    store: &Store,
    shard: ShardId,
    replica: &Replica,
) -> bool {
    let Some(min_index) = replica.needed_after_transfers() else { return true };
    first_readable_index(context, store, shard, replica)
        .is_some_and(|first| first.0 <= min_index.0 + 1)
}

/// Marks the entries that can no longer be read from the log as unavailable to the Raft group.
fn mark_entries_unavailable(
    context: &Context,
    store: &Store,
    shard: ShardId,
    replica: &mut Replica,
) {
    let last_unavailable = first_readable_index(context, store, shard, replica)
        .map_or(Index(u64::MAX), |first| Index(first.0 - 1));
    replica.group.lose(last_unavailable);
}
