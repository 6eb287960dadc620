//! MULTI and WATCH. EXEC is in `dispatch::transactions`.

use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::keyspace::{Shards, Space};

use crate::clients::waiting_room::{QueuedWork, WaitingRoom};
use crate::connection::watched::{Watched, WatchedKey};
use crate::connection::{Connection, Transaction};
use crate::context::Context;
use crate::mesh::message::{Message, UnwatchedKey};
use crate::store::Store;

pub(crate) const DISCARDED_BECAUSE: &str = "EXECABORT Transaction discarded because of: ";

pub(crate) fn multi(connection: &mut Connection) {
    let is_nested = connection.transaction.is_some();
    if !is_nested {
        connection.transaction.insert(Transaction::default()).rolls_back =
            connection.session_flags.rolls_back;
    }
    connection.reply(|reply| match is_nested {
        true => reply.error("ERR MULTI calls can not be nested"),
        false => reply.ok(),
    });
}

pub(crate) fn watch(
    context: &Context,
    store: &mut Store,
    connection: &mut Connection,
    command: (&'static CommandSpec, u32),
    args: Args<'_>,
) {
    if connection.transaction.is_some() {
        return connection.reply(|reply| {
            reply.error("ERR WATCH inside MULTI is not allowed");
        });
    }
    let db = connection.db;
    for key in connection.first_piece(command, args, context.names_per_turn()).iter_from(1) {
        if connection.watched.has(db, key) {
            continue;
        }
        expire_watched(context, &mut store.shards, db, key);
        let shard = store.shards.shard_of(key);
        store.touch_changed(context, &[shard as u16]);
        if let Some(shard_data) = store.shards.get_mut(shard) {
            let version = shard_data.watched.watch(db, key);
            connection.watched.add(WatchedKey { db, key: key.into(), version });
        }
    }
    if connection.pieces.is_none() {
        connection.reply_ok();
    }
}

/// Removes one batch of the watches that were too many for one turn.
#[inline]
pub(crate) fn drain_ended_watches(
    context: &mut Context,
    store: &mut Store,
    waiting: &mut WaitingRoom,
    ended: &mut Vec<Watched>,
) {
    if let Some(watched) = ended.last_mut() {
        let keys = std::iter::from_fn(|| watched.pop()).take(context.names_per_turn());
        unwatch_keys(context, store, waiting, keys);
        ended.pop_if(|watched| watched.is_empty());
    }
}

/// Removes watches, on whichever cores their shards are.
pub(crate) fn unwatch_keys(
    context: &mut Context,
    store: &mut Store,
    waiting: &mut WaitingRoom,
    keys: impl Iterator<Item = WatchedKey>,
) {
    let mut by_core = vec![Vec::new(); context.config.cores];
    for watched in keys {
        let shard = store.shards.shard_of(&watched.key);
        let core =
            if store.shards.holds(shard) { context.id } else { context.shard_owners()[shard] };
        by_core[usize::from(core)].push(watched);
    }
    for (core, keys) in by_core.into_iter().enumerate() {
        match core as u16 {
            local if local == context.id => on_unwatch(store, waiting, keys),
            other if !keys.is_empty() => context.outbox.send(other, Message::Unwatch(keys)),
            _ => {}
        }
    }
}

/// Removes watches from this core's shards. For a shard that is lent out, the removal is queued.
pub(crate) fn on_unwatch(store: &mut Store, waiting: &mut WaitingRoom, keys: Vec<UnwatchedKey>) {
    for watched in keys {
        let shard = store.shards.shard_of(&watched.key);
        match store.shards.get_mut(shard) {
            Some(shard_data) => {
                shard_data.watched.unwatch(watched.db, &watched.key, watched.version);
            }
            None => waiting.park(shard as u16, QueuedWork::Unwatch(vec![watched])),
        }
    }
}

/// Deletes the key if it has expired. Called at WATCH and at EXEC, so that only an expiry between
/// the two counts as a change.
#[inline]
pub(crate) fn expire_watched(context: &Context, shards: &mut Shards, db: u16, key: &[u8]) {
    let mut space = Space::new(shards, &context.settings, db, context.now.unix_ms);
    space.keeps_expired = context.pause.is_read_only();
    space.contains(key);
}

/// Removes the watches, and returns whether no watched key changed. This core holds their shards.
pub(crate) fn check_and_clear_watches(
    context: &Context,
    store: &mut Store,
    connection: &mut Connection,
) -> bool {
    let mut are_unchanged = !std::mem::take(&mut connection.watch_lost);
    for watched in connection.watched.take() {
        expire_watched(context, &mut store.shards, watched.db, &watched.key);
        let shard = store.shards.shard_of(&watched.key);
        let is_unchanged = store.shards.get_mut(shard).is_some_and(|shard_data| {
            shard_data.watched.unwatch(watched.db, &watched.key, watched.version)
        });
        are_unchanged &= is_unchanged;
    }
    are_unchanged
}
