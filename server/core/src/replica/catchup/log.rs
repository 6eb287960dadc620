//! Follower catch-up from the on-disk log, run on the shard's core. Entries that the leader no
//! longer has in memory are read from the log if it still has them; otherwise the follower gets a
//! checkpoint (`transfer`).
//!
//! One piece is read at a time. Log and checkpoint reads share a rate limit, to protect client
//! latency. Entries are sent before more are read for the same follower, and one read serves all
//! followers of all shards that need that piece.

use base::directory::orders::{LogPieceOrder, StorageOperation};
use base::limits::{CATCH_UP_PIECE_BYTES, TRANSFER_PIECE_BYTES};
use base::machine::io::Output;
use replication::ids::{Index, ShardId};
use replication::log::{KeptFor, Lack, LogIdentity, LogReader, Readable};

use super::CatchUp;
use super::{Reading, Target};
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::links::Links;
use crate::replica::Replication;
use crate::replica::replicas::Replicas;
use crate::replica::shard::Replica;
use crate::store::Store;

impl Replication {
    /// Frees log segments covered by two checkpoints of every shard. Segments that followers need
    /// are kept up to the configured limit, and without limit after a checkpoint in transfer, whose
    /// receiver would otherwise need another. On a full disk, client writes take priority. Nothing
    /// is freed until data that has moved to another core's log is durable there.
    pub(crate) fn release_segments(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &Checkpoints,
    ) {
        if self.replicas.is_rebuilding() || !checkpoints.all_started() {
            return;
        }
        let replicas = &self.replicas;
        let Some(log) = &mut store.log else { return };
        let pinned = replicas.iter().any(|(_, replica)| replica.pins_log());
        let bytes_max = match context.config.catch_up_log_bytes {
            _ if log.lack() == Some(Lack::Space) => 0,
            0 => 0,
            _ if pinned => u64::MAX,
            bytes => checkpoints.space.limit_kept(bytes),
        };
        let needed_behind = |shard: ShardId| {
            let replica = replicas.get(shard.0);
            replica.map_or(Index(u64::MAX), |replica| replica.group.needed_by_members())
        };
        let kept = KeptFor { needed_behind: &needed_behind, bytes_max };
        let archive = &context.config.archive;
        let awaits_archive = archive.is_on()
            && log.lack() != Some(Lack::Space)
            && log.covered_bytes(&|shard| checkpoints.covered(shard))
                <= checkpoints.space.limit_kept(archive.log_bytes);
        let covered = |shard| match awaits_archive {
            true => checkpoints.covered(shard).min(checkpoints.archiving.archived(shard)),
            false => checkpoints.covered(shard),
        };
        if log.release_segments(&covered, &kept) {
            self.for_each_replica(|_, shard, replica| lose_entries(context, store, shard, replica));
        }
    }

    /// On each tick, drops the readers of followers that have caught up or stopped asking.
    pub(crate) fn tend_catch_up(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &Checkpoints,
    ) {
        let replicas = &self.replicas;
        let before = self.catch_up.readings.len();
        self.catch_up.readings.retain(|(shard, node), _| {
            replicas.get(*shard).is_some_and(|replica| replica.group.reads_for(*node))
        });
        if self.catch_up.readings.len() < before {
            self.release_segments(context, store, checkpoints);
        }
    }

    /// Starts the reads that the rate limit allows.
    pub(crate) fn drive_catch_up(&mut self, context: &mut Context, store: &mut Store) {
        let (now_ns, rate) = (context.now.mono_ns, context.config.catch_up_bytes_per_second);
        while !self.catch_up.is_idle() && self.catch_up.pace.free_ns() <= now_ns {
            if let Some(order) = self.catch_up.pieces.pop_front() {
                self.catch_up.pace.spend(now_ns, rate, TRANSFER_PIECE_BYTES as u64);
                context.outputs.push(Output::Log(StorageOperation::ReadPiece(order)));
            } else if !self.read_log(context, store) {
                break;
            }
        }
    }

    /// Begins to read the piece of the log that comes next; false if there is none.
    fn read_log(&mut self, context: &mut Context, store: &mut Store) -> bool {
        while let Some(place) = self.catch_up.next_place() {
            let Some(log) = &mut store.log else { return false };
            match log.readable(place.0, place.1) {
                Readable::Until(end) => {
                    self.catch_up.read_log_piece(context, store, place, end);
                    return true;
                }
                Readable::In(next) => self.for_readings_at(context, place, |_, _, reading| {
                    reading.reader.enter(next).map_err(|error| error.to_string())
                }),
                Readable::End | Readable::Gone => {
                    self.for_readings_at(context, place, |_, _, reading| {
                        let next = reading.reader.next().0;
                        Err(format!("entry {next} is not in the log any more"))
                    })
                }
            }
        }
        false
    }

    /// Handles the result of a log read.
    pub(crate) fn on_log_read(
        &mut self,
        context: &Context,
        store: &mut Store,
        order: &LogPieceOrder,
        bytes: Result<Vec<u8>, String>,
    ) {
        self.catch_up.under_way = None;
        if let Some(log) = &mut store.log {
            log.hold(None);
        }
        let LogPieceOrder { segment, offset, end, .. } = *order;
        self.for_readings_at(context, (segment, offset), |this, (shard, node), reading| {
            let bytes = bytes.as_ref().map_err(String::clone)?;
            let Some(replica) = this.replicas.get_mut(shard) else { return Ok(()) };
            let group = &mut replica.group;
            let entries = reading.reader.take(bytes, end, |index| group.term_of(index));
            let entries = entries.map_err(|error| error.to_string())?;
            if !entries.is_empty() {
                reading.wanted = false;
                let payloads = entries.iter().map(|entry| entry.payload.len() as u64);
                this.catch_up.caught.entry(node).or_default().log_bytes += payloads.sum::<u64>();
                group.on_entries_read(node, &entries);
            }
            Ok(())
        });
    }

    /// Calls `act` for each reader waiting at `place`. On error, its follower gets a checkpoint.
    fn for_readings_at(
        &mut self,
        context: &Context,
        place: (u64, u64),
        mut act: impl FnMut(&mut Self, Target, &mut Reading) -> Result<(), String>,
    ) {
        let readings = std::mem::take(&mut self.catch_up.readings);
        for (target, mut reading) in readings {
            if reading.wanted
                && reading.reader.wants() == place
                && let Err(error) = act(self, target, &mut reading)
            {
                self.replicas.give_up_reading(context, target, reading.reader.next(), &error);
                continue;
            }
            self.catch_up.readings.insert(target, reading);
        }
    }
}

impl CatchUp {
    /// Positions a log reader for each follower that needs entries from disk.
    pub(crate) fn note_wanted_entries(
        &mut self,
        links: &Links,
        context: &Context,
        store: &Store,
        shard: ShardId,
        replica: &mut Replica,
    ) {
        for (node, next) in replica.group.wanting_entries() {
            let target = (shard.0, node);
            let known = self.readings.get_mut(&target);
            if let Some(reading) = known.filter(|reading| reading.reader.next() == next) {
                reading.wanted = true;
                continue;
            }
            self.readings.remove(&target);
            if !links.is_linked(node) {
                continue;
            }
            let reach = log_reach(context, store, shard).filter(|reach| *reach <= next);
            let place = store.log.as_ref().and_then(|log| log.place_of(shard, next));
            let Some(place) = place.filter(|_| reach.is_some()) else {
                lose_entries(context, store, shard, replica);
                replica.group.try_again(node);
                continue;
            };
            let identity = LogIdentity { core: context.id, ..context.node };
            let reader =
                LogReader::new(identity, &context.config.encryption.keyring, shard, next, place);
            self.readings.insert(target, Reading { reader, wanted: true });
            tracing::info!(
                core = context.id,
                shard = shard.0,
                node = node.0,
                entry = next.0,
                "follower is catching up from the log"
            );
        }
    }

    fn read_log_piece(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        (segment, offset): (u64, u64),
        end: u64,
    ) {
        let len = (end - offset).min(CATCH_UP_PIECE_BYTES as u64) as usize;
        let (core, directory) = (context.id, context.config.dir.clone());
        let order = LogPieceOrder { core, segment, offset, len, end, directory };
        if let Some(log) = &mut store.log {
            log.hold(Some(segment));
        }
        self.under_way = Some((segment, offset));
        let rate = context.config.catch_up_bytes_per_second;
        self.pace.spend(context.now.mono_ns, rate, len as u64);
        context.outputs.push(Output::Log(StorageOperation::ReadLog(Box::new(order))));
    }
}

impl Replicas {
    fn give_up_reading(
        &mut self,
        context: &Context,
        (shard, node): Target,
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
fn log_reach(context: &Context, store: &Store, shard: ShardId) -> Option<Index> {
    match context.config.catch_up_log_bytes {
        0 => None,
        _ => store.log.as_ref()?.reach(shard, u64::MAX),
    }
}

/// Whether the log has all of the shard's entries after each checkpoint in transfer.
pub(crate) fn log_follows_sent(
    context: &Context,
    store: &Store,
    shard: ShardId,
    replica: &Replica,
) -> bool {
    let Some(least) = replica.least_sent() else { return true };
    log_reach(context, store, shard).is_some_and(|first| first.0 <= least.0 + 1)
}

/// Marks the entries that can no longer be read from the log as unavailable to the Raft group.
fn lose_entries(context: &Context, store: &Store, shard: ShardId, replica: &mut Replica) {
    let lost = log_reach(context, store, shard).map_or(Index(u64::MAX), |first| Index(first.0 - 1));
    replica.group.lose(lost);
}
