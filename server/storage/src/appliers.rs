//! Applies log entries in parallel during recovery. Each thread owns some shards and applies their
//! entries in order.

use std::ops::Deref;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use base::directory::error::StartError;
use base::placement::{home_of, shards_of};
use engine::keyspace::Shards;
use engine::settings::Settings;
use engine::shared::SharedBytes;
use replication::ids::{Index, ShardId};
use runtime::jobs::spawn_scoped;

use super::readers::placeholders_after;
use super::replay::{Applier, Decided, Failed, Replayed};

/// Limits for the average batch of a thread, and the queue length in batches. All threads get their
/// batches together, since an entry that waits keeps the whole buffer of its reader in memory.
const BATCH_ENTRIES: usize = 1 << 10;
const BATCH_BYTES: usize = 128 << 10;
const BATCHES_MAX: usize = 2;

/// The queue to one applier thread.
struct ApplierQueue<P> {
    sender: SyncSender<Vec<Decided<P>>>,
    batch: Vec<Decided<P>>,
}

impl<P: Deref<Target = [u8]>> ApplierQueue<P> {
    fn send(&mut self) -> Result<(), StartError> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let next = Vec::with_capacity(self.batch.len());
        let batch = std::mem::replace(&mut self.batch, next);
        let bytes = batch.iter().map(|entry| entry.payload.len()).max().unwrap_or(0);
        let placeholders = placeholders_after(bytes, BATCHES_MAX).map(|_| Vec::new());
        let sent = [batch].into_iter().chain(placeholders).try_for_each(|it| self.sender.send(it));
        sent.map_err(|_| "a thread applying entries panicked".into())
    }
}

/// Runs `decide`, and concurrently applies the entries that it passes to its callback, in order per
/// shard. Returns the error that sequential execution would hit first.
#[cfg(test)]
pub(crate) fn apply_by_threads<P: Deref<Target = [u8]> + Send>(
    shards: &mut Shards,
    settings: &Settings,
    threads_max: usize,
    decide: impl FnOnce(
        &mut dyn FnMut(ShardId, Index, P) -> Result<(), StartError>,
    ) -> Result<Replayed, StartError>,
) -> Result<Replayed, StartError> {
    apply_sharing(shards, settings, threads_max, |_| None, decide)
}

/// As [`apply_by_threads`]. A large string keeps the block that `block_of` gives for its entry.
pub(crate) fn apply_sharing<P: Deref<Target = [u8]> + Send>(
    shards: &mut Shards,
    settings: &Settings,
    threads_max: usize,
    block_of: fn(&P) -> Option<SharedBytes>,
    decide: impl FnOnce(
        &mut dyn FnMut(ShardId, Index, P) -> Result<(), StartError>,
    ) -> Result<Replayed, StartError>,
) -> Result<Replayed, StartError> {
    let (count, shard_count) = (threads_max.clamp(1, shards.count()), shards.count());
    std::thread::scope(|scope| {
        let (mut queues, mut threads) = (Vec::new(), Vec::new());
        for worker in 0..count {
            let (sender, receiver) = sync_channel(BATCHES_MAX);
            let mut worker_shards = Shards::new(shards.count(), shards.hasher());
            shards_of(worker as u16, shard_count, count)
                .filter_map(|shard| shards.take(shard.into()))
                .for_each(|shard| worker_shards.put(shard));
            threads.push(spawn_scoped(scope, move || {
                runtime::placement::become_recovery_worker(worker);
                apply_all(worker_shards, settings, block_of, receiver)
            }));
            queues.push(ApplierQueue { sender, batch: Vec::new() });
        }
        let mut order = 0;
        let mut waiting_entries = 0;
        let mut waiting_bytes = 0;
        let decided = decide(&mut |shard, index, payload| {
            let queue = &mut queues[usize::from(home_of(shard.0.into(), shard_count, count))];
            waiting_entries += 1;
            waiting_bytes += payload.len();
            queue.batch.push(Decided { order, shard, index, payload });
            order += 1;
            if waiting_entries < count * BATCH_ENTRIES && waiting_bytes < count * BATCH_BYTES {
                return Ok(());
            }
            waiting_entries = 0;
            waiting_bytes = 0;
            queues.iter_mut().try_for_each(ApplierQueue::send)
        });
        queues.iter_mut().try_for_each(ApplierQueue::send)?;
        drop(queues);
        let mut failed: Vec<Failed> = Vec::new();
        for thread in threads {
            let applier = thread.join().map_err(|_| "a thread applying entries panicked")?;
            let (mut worker_shards, error) = applier.finish();
            (0..worker_shards.count())
                .filter_map(|shard| worker_shards.take(shard))
                .for_each(|one| shards.put(one));
            failed.extend(error);
        }
        // A failed entry precedes any error of `decide`.
        match failed.into_iter().min_by_key(|failed| failed.order) {
            Some(failed) => Err(failed.message.into()),
            None => decided,
        }
    })
}

fn apply_all<P: Deref<Target = [u8]>>(
    worker_shards: Shards,
    settings: &Settings,
    block_of: fn(&P) -> Option<SharedBytes>,
    receiver: Receiver<Vec<Decided<P>>>,
) -> Applier<'_> {
    let mut applier = Applier::new(worker_shards, settings);
    for batch in receiver {
        // An oversized entry ends its batch.
        applier.apply_sharing(&batch, batch.last().and_then(|last| block_of(&last.payload)));
    }
    applier
}

#[cfg(test)]
mod tests;
