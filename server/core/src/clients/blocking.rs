//! The registration of blocked clients with the shards of their keys.

use engine::args::OwnedArgs;
use engine::command::call::Block;
use engine::command::spec::category::{SORTEDSET, STREAM};
use engine::command::table::find_command;
use engine::keyspace::waiters::{Awaited, Waiter};
use replication::fault::{Fault, is_planted};

use super::waiting_room::{Parked, WaitingRoom};
use crate::connection::Connection;
use crate::connection::tunnel::words::write_resolved;
use crate::connection::waiting::{BlockedCommand, Waiting};
use crate::context::Context;
use crate::mesh::message::Message;
use crate::store::Store;

impl WaitingRoom {
    /// Blocks a client whose command found no data. This core holds the shards of its keys.
    pub(crate) fn begin_waiting(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        connection: &mut Connection,
        block: Block,
        command: OwnedArgs,
    ) {
        let Ok(spec) = find_command(command.as_args()) else { return };

        if connection.ended && !is_planted(Fault::WaitsAfterEnd) {
            // The client disconnected while the command was in flight.
            return connection.closing = true;
        }
        let resolved = block.resolved.filter(|_| !is_planted(Fault::LastIdUnresolved));
        let command = resolved.unwrap_or(command);
        if spec.is_read() && connection.is_tunnelled() {
            write_resolved(connection.replies.begin().0, command.as_args());
        }
        let awaited = match spec.categories & (SORTEDSET | STREAM) {
            SORTEDSET => Awaited::ZSet,
            STREAM => Awaited::Stream,
            _ => Awaited::List,
        };
        let ticket = context.next_ticket();
        let waiter = Waiter { core: context.id, ticket, awaited };
        for (nth, key) in keys_of(&command, &block.keys).as_args().iter_from(0).enumerate() {
            let shard = store.shards.shard_of(key);
            if let Some(held) = store.shards.get_mut(shard) {
                held.waiters.register(connection.db, key, waiter, block.readings.get(nth).cloned());
            }
        }
        let deadline_ns = context.deadline_after(block.timeout_ms);
        let reason = Waiting::Key(BlockedCommand {
            command,
            ticket,
            keys: block.keys,
            readings: block.readings,
            awaited,
            served_by: block.served_by,
            deadline_ns,
            retrying: false,
        });
        self.enter(connection, reason);
    }

    /// Removes a blocked client from the wait queues of all its keys.
    pub(crate) fn forget(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        db: u16,
        blocked: &BlockedCommand,
    ) {
        let BlockedCommand { ticket, awaited, .. } = *blocked;
        let waiter = Waiter { core: context.id, ticket, awaited };
        for key in keys_of(&blocked.command, &blocked.keys).as_args().iter_from(0) {
            let keys = OwnedArgs::from_words([key]);
            let shard = store.shards.shard_of(key);
            if store.shards.holds(shard) || context.is_home(shard) {
                self.on_forget(store, db, &keys, waiter);
            } else {
                context.outbox.send(context.homes()[shard], Message::Forget { db, keys, waiter });
            }
        }
    }

    /// Unregisters a waiter from these keys, so that the next waiter may be served.
    pub(crate) fn on_forget(
        &mut self,

        store: &mut Store,
        db: u16,
        keys: &OwnedArgs,
        waiter: Waiter,
    ) {
        for key in keys.as_args().iter_from(0) {
            let shard = store.shards.shard_of(key);
            let Some(held) = store.shards.get_mut(shard) else {
                let keys = OwnedArgs::from_words([key]);
                self.park(shard as u16, Parked::Forget { db, keys, waiter });
                continue;
            };
            held.waiters.unregister(db, key, waiter);
            held.waiters.resume(db, key);
            self.wake_keys(&store.shards, &[shard as u16]);
        }
    }

    pub(crate) fn end_key_wait(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        connection: &mut Connection,
        blocked: &BlockedCommand,
        error: Option<&str>,
    ) {
        self.forget(context, store, connection.db, blocked);
        if let Ok(spec) = find_command(blocked.command.as_args()) {
            context.stats.commands += 1;
            context.measures.calls.begin(spec);
            if let Some(error) = error {
                context.count_error(error.as_bytes());
                context.measures.calls.fail(spec);
            }
        }
        connection.reply(|reply| match error {
            Some(error) => reply.error(error),
            None => reply.null_array(),
        });
    }
}

fn keys_of(command: &OwnedArgs, positions: &[usize]) -> OwnedArgs {
    OwnedArgs::from_words(positions.iter().map(|at| command.as_args().at(*at)))
}
