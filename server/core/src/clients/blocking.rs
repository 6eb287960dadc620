//! Registers clients of blocking commands (BLPOP, XREAD and others) in the wait queues of their
//! keys, and removes them again. The queues live in the keys' shards, which may be on other cores.

use engine::args::OwnedArgs;
use engine::command::call::Block;
use engine::command::property::Property;
use engine::command::spec::category::{SORTEDSET, STREAM};
use engine::command::table::find_command;
use engine::keyspace::waiters::{Awaited, Reading, Waiter};
use faults::Fault;

use super::waiting_room::{QueuedWork, WaitingRoom};
use crate::connection::Connection;
use crate::connection::replies::kept::Trace;
use crate::connection::tunnel::words::write_resolved;
use crate::connection::waiting::{BlockedCommand, Waiting};
use crate::context::Context;
use crate::mesh::message::Message;
use crate::store::Store;

impl WaitingRoom {
    /// Blocks a client whose command found no data. This core holds the shards of its keys.
    pub(crate) fn block_on_keys(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        connection: &mut Connection,
        block: Block,
        command: OwnedArgs,
    ) {
        let Ok(spec) = find_command(command.as_args()) else { return };

        if connection.ended && !Fault::WaitsAfterEnd.is_injected() {
            // The client disconnected while the command was in flight.
            return connection.closing = true;
        }
        let resolved = block.resolved.filter(|_| !Fault::LastIdUnresolved.is_injected());
        let deadline_ns = context.deadline_after(block.timeout_ms);
        connection.keep_trace(|| Trace::Blocked { resolved: resolved.clone(), deadline_ns });
        let command = resolved.unwrap_or(command);
        if spec.is_read() && connection.is_tunnelled() {
            write_resolved(connection.replies.begin().0, command.as_args());
        }
        let awaited_type = match spec.categories & (SORTEDSET | STREAM) {
            SORTEDSET => Awaited::ZSet,
            STREAM => Awaited::Stream,
            _ => Awaited::List,
        };
        let ticket = context.next_ticket();
        let waiter = Waiter { core: context.id, ticket, awaited: awaited_type };
        for (key_index, key) in keys_of(&command, &block.keys).as_args().iter_from(0).enumerate() {
            let shard = store.shards.shard_of(key);
            if let Some(shard_data) = store.shards.get_mut(shard) {
                shard_data.waiters.register(
                    connection.db,
                    key,
                    waiter,
                    block.readings.get(key_index).cloned(),
                );
            }
        }
        if spec.is(Property::MovesWhenWoken)
            && context.settings.tiering.mode != engine::tier::Mode::No
            && let (key, pin) = destination_pin(&command, waiter)
            && let Some(shard_data) = store.shards.get_mut(store.shards.shard_of(key))
        {
            shard_data.waiters.register(connection.db, key, pin, None);
            self.pinning_tickets.insert(ticket);
        }
        let reason = Waiting::Key(BlockedCommand {
            command,
            ticket,
            keys: block.keys,
            readings: block.readings,
            awaited: awaited_type,
            served_by: block.served_by,
            deadline_ns,
            retrying: false,
        });
        self.enter(connection, reason);
    }

    /// Lets a TS.READ whose series has been created wait for its samples. Other retried commands
    /// keep their conditions.
    pub(crate) fn await_samples(
        &mut self,
        context: &Context,
        store: &mut Store,
        connection: &mut Connection,
        block: Block,
    ) {
        if let Waiting::Key(blocked) = &mut connection.waiting
            && let [Reading::Samples { count: 0, .. }] = blocked.readings[..]
            && let keys = keys_of(&blocked.command, &blocked.keys)
            && let key = keys.as_args().at(0)
        {
            let waiter =
                Waiter { core: context.id, ticket: blocked.ticket, awaited: blocked.awaited };
            self.unregister_waiter(store, connection.db, &keys, waiter);
            blocked.readings = block.readings;
            if let Some(shard) = store.shards.get_mut(store.shards.shard_of(key)) {
                shard.waiters.register(
                    connection.db,
                    key,
                    waiter,
                    blocked.readings.first().cloned(),
                );
            }
        }
    }

    /// Removes a blocked client from the wait queues of all its keys.
    pub(crate) fn unregister_blocked(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        db: u16,
        blocked: &BlockedCommand,
    ) {
        let BlockedCommand { ticket, awaited: awaited_type, .. } = *blocked;
        let waiter = Waiter { core: context.id, ticket, awaited: awaited_type };
        let pin =
            self.pinning_tickets.remove(&ticket).then(|| destination_pin(&blocked.command, waiter));
        let args = blocked.command.as_args();
        for (key, waiter) in blocked.keys.iter().map(|at| (args.at(*at), waiter)).chain(pin) {
            self.forget(context, store, db, OwnedArgs::from_words([key]), waiter);
        }
    }

    /// Unregisters a waiter from keys of one shard, on whichever core that is.
    pub(crate) fn forget(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        db: u16,
        keys: OwnedArgs,
        waiter: Waiter,
    ) {
        let shard = store.shards.shard_of(keys.as_args().at(0));
        if store.shards.holds(shard) || context.owns_shard(shard) {
            self.unregister_waiter(store, db, &keys, waiter);
        } else {
            context
                .outbox
                .send(context.shard_owners()[shard], Message::Forget { db, keys, waiter });
        }
    }

    /// Unregisters a waiter from these keys, so that the next waiter may be served.
    pub(crate) fn unregister_waiter(
        &mut self,

        store: &mut Store,
        db: u16,
        keys: &OwnedArgs,
        waiter: Waiter,
    ) {
        for key in keys.as_args().iter_from(0) {
            let shard = store.shards.shard_of(key);
            let Some(shard_data) = store.shards.get_mut(shard) else {
                let keys = OwnedArgs::from_words([key]);
                self.park(shard as u16, QueuedWork::Forget { db, keys, waiter });
                continue;
            };
            shard_data.waiters.unregister(db, key, waiter);
            shard_data.waiters.resume(db, key);
            self.wake_keys(&store.shards, &[shard as u16]);
        }
    }

    /// Unblocks a client with `error`, or with the null reply of a timeout.
    pub(crate) fn end_key_wait(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        connection: &mut Connection,
        blocked: &BlockedCommand,
        error: Option<&str>,
    ) {
        self.unregister_blocked(context, store, connection.db, blocked);
        if let Ok(spec) = find_command(blocked.command.as_args()) {
            context.count_command(spec);
            if let Some(error) = error {
                context.count_failed(spec, error.as_bytes());
            }
        }
        connection.reply(|reply| match error {
            Some(error) => reply.error(error),
            None => reply.null_array(),
        });
    }
}

/// The destination of a blocked move, and a waiter that is never served. It keeps the value in
/// memory, since the woken client would lose its turn during a read.
fn destination_pin(command: &OwnedArgs, waiter: Waiter) -> (&[u8], Waiter) {
    (command.as_args().at(2), Waiter { awaited: Awaited::Stream, ..waiter })
}

fn keys_of(command: &OwnedArgs, positions: &[usize]) -> OwnedArgs {
    OwnedArgs::from_words(positions.iter().map(|at| command.as_args().at(*at)))
}
