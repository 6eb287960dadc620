//! Exchanges with other nodes: a leader's samples of hot keys, and copies of unreadable values.
//! The archive is the second source of those. Any message may be lost.
//!
//! ```text
//! message := 0 key …  (hot keys)  |  1 key …  (asks for copies)  |  2 key image  (a copy)
//!          |  3 key …  (asks the leader to log these keys again)
//! key     := db:u16 length:u16 bytes
//! ```

use std::collections::BTreeMap;

use base::directory::values::{ArchiveSearch, ValueWork};
use engine::image;
use engine::keyspace::access::Usage;
use engine::keyspace::{Entry, Space};
use engine::tier::Residency;
use replication::group::NodeId;
use replication::ids::ShardId;

use super::state::Waiter;
use crate::core::Core;
use crate::mesh::kinds::COLD_VALUES;

const HOT_KEYS: u8 = 0;
const REQUEST: u8 = 1;
const COPY: u8 = 2;
const REWRITE: u8 = 3;

/// A core's samples in one tick: about 3,000 keys a second.
const SAMPLE_BYTES: usize = 8 << 10;
/// Otherwise a periodic burst would only ever show its first keys.
const SAMPLE_BURST_BYTES: usize = u16::MAX as usize;
/// A node with this many pending reads starts none for other nodes.
const PENDING_READS_MAX: usize = 1024;
/// The values of one request to the peers, and of one search of the archive: number and size.
const REQUEST_MAX: (usize, usize) = (512, 2 << 20);
const SEARCH_MAX: (usize, usize) = (16 << 10, 32 << 20);
const REPAIR_PERIOD_NS: u64 = 1_000_000_000;
/// A search reads the shard's whole backup, so the peers go first, and failures back off.
const SEARCH_DELAY_NS: (u64, u64) = (3_000_000_000, 3600 * 1_000_000_000);

pub(super) fn send_hot_keys(core: &mut Core) {
    let mut messages = BTreeMap::new();
    for (db, key) in std::mem::take(&mut core.cold.hot_keys) {
        put_key(
            messages
                .entry(core.store.shards.shard_of(&key) as u16)
                .or_insert_with(|| vec![HOT_KEYS]),
            db,
            &key,
        );
    }
    messages.retain(|shard, _| core.replication.replicas.is_executing(*shard));
    for (shard, message) in messages {
        broadcast(core, shard, message);
    }
    core.cold.sample_budget_bytes = if core.replication.replicas.is_grouped() {
        (core.cold.sample_budget_bytes + SAMPLE_BYTES).min(SAMPLE_BURST_BYTES)
    } else {
        0
    };
}

/// Applies the copies that have come. Reads some unreadable values again, and asks for more.
pub(super) fn repair(core: &mut Core, id: u16) {
    let Core { context, store, cold, .. } = core;
    let (Some(shard), schedule) =
        (store.shards.get_mut(id.into()), cold.shards.entry(id).or_default())
    else {
        return;
    };
    for (key, image) in std::mem::take(&mut schedule.copies) {
        cold.stats.repaired +=
            u64::from(shard.repair_value(&key, &image, &context.settings.encoding));
    }
    let (now_ns, count) = (context.now.mono_ns, shard.unreadable_count());
    let has_progress = count < std::mem::replace(&mut schedule.unreadable_count, count);
    schedule.archive_search.take_if(|_| has_progress);
    if count == 0 || now_ns < schedule.next_repair_ns && !has_progress {
        return;
    }
    schedule.next_repair_ns = now_ns + REPAIR_PERIOD_NS;
    let previous = schedule.last_repair_key.take();
    let (due_ns, delay_ns) =
        schedule.archive_search.get_or_insert((now_ns + SEARCH_DELAY_NS.0, SEARCH_DELAY_NS.0));
    if context.config.archive.is_on()
        && now_ns >= *due_ns
        && !std::mem::replace(&mut cold.is_searching_archive, true)
    {
        *delay_ns = (*delay_ns * 4).min(SEARCH_DELAY_NS.1);
        *due_ns = now_ns + *delay_ns;
        let keys = shard
            .unreadable_values(previous.as_deref(), SEARCH_MAX)
            .into_iter()
            .map(|(_, read)| read.key)
            .collect();
        context.start_value_work(ValueWork::Search(Box::new(ArchiveSearch::new(
            keys,
            &context.config,
        ))));
    }
    let reads = shard.unreadable_values(previous.as_deref(), REQUEST_MAX);
    let mut request = vec![REQUEST];
    schedule.last_repair_key = reads.last().map(|(_, read)| read.key.clone());
    for (db, read) in reads {
        put_key(&mut request, db, &read.key);
        cold.enqueue(read, None);
    }
    broadcast(core, id, request);
}

/// Asks the leader for the values whose edits this node has skipped.
pub(super) fn request_rewrites(core: &mut Core, id: u16) {
    if core.replication.replicas.get(id).is_none() {
        return;
    }
    let Core { context, store, cold, .. } = core;
    let (Some(shard), schedule) =
        (store.shards.get_mut(id.into()), cold.shards.entry(id).or_default())
    else {
        return;
    };
    let mut request = vec![REWRITE];
    for (db, key) in shard.stale_keys(REQUEST_MAX.0) {
        if key.len() <= u16::MAX.into() {
            put_key(&mut request, db, &key);
        }
    }
    // Each request adds to the log, so the same one is repeated only if it seems lost.
    let (last_request, sent_ns) = &schedule.last_rewrite_request;
    if request.len() > 1
        && (request != *last_request || context.now.mono_ns >= sent_ns + REPAIR_PERIOD_NS)
    {
        schedule.last_rewrite_request = (request.clone(), context.now.mono_ns);
        broadcast(core, id, request);
    }
}

/// Logs some of the keys that followers have asked for. Call before the turn's entries are closed.
pub(crate) fn rewrite_keys(core: &mut Core) {
    let may_write = core.replication.may_expire_and_evict(&core.context)
        && !core.context.pause.is_on()
        && core.store.log_full_error().is_none();
    let mut logged_bytes = 0;
    for (db, key) in std::mem::take(&mut core.cold.rewrites) {
        let id = core.store.shards.shard_of(&key) as u16;
        if !may_write || !core.replication.replicas.is_executing(id) || core.store.is_frozen(id) {
            continue;
        }
        let has_room = logged_bytes < REQUEST_MAX.1
            && core.store.is_available(id)
            && !core.has_core_backpressure();
        let Some(shard) = core.store.shards.get_mut(id.into()).filter(|_| has_room) else {
            core.cold.rewrites.insert((db, key));
            continue;
        };
        let len_before = shard.effects.len();
        if !shard.log_again(db, &key, &core.context.settings) {
            // Reads count too, which bounds their memory.
            logged_bytes +=
                core.store.shards.entry(db, &key).and_then(Entry::cold_bytes).unwrap_or(0);
            core.cold.rewrites.insert((db, key));
        } else if shard.effects.len() > len_before {
            logged_bytes += shard.effects.len() - len_before;
            core.store.mark_touched(id);
            core.end_operation(&[id]);
        }
    }
}

pub(super) fn on_archive_searched(core: &mut Core, search: ArchiveSearch) {
    core.cold.is_searching_archive = false;
    match search.result {
        Ok(copies) => copies.into_iter().for_each(|(key, image)| accept_copy(core, key, image)),
        Err(error) => tracing::warn!("cannot repair unreadable values from the archive: {error}"),
    }
}

pub(crate) fn on_message(core: &mut Core, from: NodeId, message: &[u8]) {
    let Some((&kind, mut rest)) = message.split_first() else { return };
    while let Some((db, key)) = take_key(&mut rest) {
        let may_read = core.cold.pending.len() < PENDING_READS_MAX;
        let entry =
            core.store.shards.entry(db, key).filter(|it| {
                it.residency() != Residency::Unreadable && (may_read || !it.is_cold())
            });
        match (kind, entry) {
            (COPY, _) => return accept_copy(core, key.into(), rest.into()),
            (REWRITE, _) if core.cold.rewrites.len() < PENDING_READS_MAX => {
                core.cold.rewrites.insert((db, key.into()));
            }
            (HOT_KEYS, Some(entry)) if core.cold.wake_ns.is_some() => {
                if let Some(read) = entry.begin_load() {
                    core.cold.enqueue(read, None);
                }
                let Core { context, store, .. } = core;
                let mut space =
                    Space::new(&mut store.shards, &context.settings, db, context.now.unix_ms);
                space.keeps_expired = true;
                space.set_usage(key, Usage::IdleSeconds(0));
            }
            (REQUEST, Some(entry)) => match (entry.begin_read(), copy_of(entry)) {
                (Some(read), _) => _ = core.cold.enqueue_for(Waiter::Peer(from), vec![read]),
                (None, copy) => send(core, from, key, copy),
            },
            _ => {}
        }
    }
}

pub(super) fn send_copy(core: &mut Core, to: NodeId, entry: &Entry) {
    send(core, to, entry.key(), copy_of(entry));
}

/// `None` for a value that no file can hold, so that it cannot be the wanted one.
fn copy_of(entry: &Entry) -> Option<Vec<u8>> {
    let value = entry.resident().filter(|it| engine::tier::can_store(*it))?;
    let mut message = vec![COPY];
    put_key(&mut message, 0, entry.key());
    image::write(value, &mut message);
    message.push(COLD_VALUES);
    Some(message)
}

fn send(core: &mut Core, to: NodeId, key: &[u8], message: Option<Vec<u8>>) {
    let shard = ShardId(core.store.shards.shard_of(key) as u16);
    if let Some(it) = message {
        _ = core.replication.links.send_pieces(to, shard, &[it.into()]);
    }
}

fn accept_copy(core: &mut Core, key: Box<[u8]>, image: Vec<u8>) {
    let schedule = core.cold.shards.get_mut(&(core.store.shards.shard_of(&key) as u16));
    if let Some(schedule) = schedule.filter(|it| it.unreadable_count > 0) {
        schedule.copies.push((key, image));
    }
}

fn broadcast(Core { context, replication, .. }: &mut Core, shard: u16, mut message: Vec<u8>) {
    let Some(replica) = replication.replicas.get(shard) else {
        return;
    };
    let members = replica.group.members();
    message.push(COLD_VALUES);
    for node in
        members.voters.iter().chain(&members.learners).filter(|it| it.0 != context.node.node)
    {
        replication.links.send(*node, ShardId(shard), &message);
    }
}

/// Neither samples nor the keys of cold values are longer than 64 KiB.
fn put_key(out: &mut Vec<u8>, db: u16, key: &[u8]) {
    out.extend([db, key.len() as u16].map(u16::to_le_bytes).as_flattened());
    out.extend_from_slice(key);
}

fn take_key<'a>(rest: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
    let ([db_low, db_high, low, high], after) = rest.split_first_chunk()?;
    let (key, after) = after.split_at_checked(u16::from_le_bytes([*low, *high]).into())?;
    *rest = after;
    Some((u16::from_le_bytes([*db_low, *db_high]), key))
}
