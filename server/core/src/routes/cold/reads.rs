//! Starts a core's queued reads, and passes their results to the shards and the waiters.

use base::directory::values::{ValueRead, ValueWork};
use base::machine::limits::VALUE_READS_MAX;
use engine::tier::Read;

use super::snapshot;
use super::state::Waiter;
use crate::core::Core;
use crate::mesh::message::Message;

/// A core starts no further read while this much is in flight.
const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;
const LOG_PERIOD_NS: u64 = 10_000_000_000;

pub(super) fn start(Core { context, store, cold, .. }: &mut Core) {
    while cold.in_flight.0 < VALUE_READS_MAX
        && cold.in_flight.1 < IN_FLIGHT_BYTES_MAX
        && let Some(read) = cold.queue.pop_front()
    {
        cold.in_flight = (cold.in_flight.0 + 1, cold.in_flight.1 + read.reference.value_bytes());
        let read = ValueRead::new(
            read,
            context.settings.encoding,
            store.shards.hasher(),
            context.now.mono_ns,
        );
        context.start_value_work(ValueWork::Read(read));
    }
}

pub(super) fn on_done(core: &mut Core, mut request: ValueRead) {
    if let Err(error) = &request.read.result
        && !std::mem::replace(&mut request.is_retry, true)
    {
        on_read_error(core, error);
        return core.context.start_value_work(ValueWork::Read(request));
    }
    let ValueRead { mut read, started_ns, .. } = request;
    let (cold, bytes) = (&mut core.cold, read.reference.value_bytes());
    cold.in_flight = (cold.in_flight.0 - 1, cold.in_flight.1 - bytes);
    cold.pending_bytes -= bytes;
    cold.stats.reads += 1;
    cold.stats.read_ns += core.context.now.mono_ns.saturating_sub(started_ns);
    let mut delegations = Vec::new();
    for ticket in core.cold.pending.remove(&read.reference.id()).unwrap_or_default() {
        let Some((remaining, waiter)) = core.cold.waiters.remove(&ticket) else { continue };
        match waiter {
            _ if remaining > 1 => _ = core.cold.waiters.insert(ticket, (remaining - 1, waiter)),
            Waiter::Client(conn) => core.waiting.wake(conn),
            Waiter::Delegation(delegation) => delegations.push(delegation),
            Waiter::Forwarded { from, head, command } => {
                snapshot::finish(core, ticket, (from, head), command.as_args(), &mut read)
            }
            Waiter::Peer(node) => {
                read.result.iter().for_each(|entry| super::peers::send_copy(core, node, entry))
            }
        }
    }
    install(core, read);
    for delegation in delegations {
        core.accept_delegation(delegation);
    }
}

/// Gives a result to its shard. A message to its owner arrives before the retried command does.
pub(crate) fn install(core: &mut Core, read: Read) {
    let shard = core.store.shards.shard_of(&read.key) as u16;
    match core.store.shards.get_mut(shard.into()) {
        Some(held) => {
            held.finish_read(read);
            core.waiting.wake_keys(&core.store.shards, &[shard]);
            core.replication.replicas.wake_if_pending(shard);
        }
        None if core.context.owns_shard(shard.into()) => core.cold.finished_reads.push(read),
        None => core
            .context
            .outbox
            .send(core.context.owner_of(shard), Message::ValueLoaded(Box::new(read))),
    }
}

/// Call when shards have returned.
pub(crate) fn install_finished(core: &mut Core) {
    for read in std::mem::take(&mut core.cold.finished_reads) {
        install(core, read);
    }
}

pub(super) fn on_read_error(core: &mut Core, error: &str) {
    core.cold.stats.read_errors += 1;
    log_error(core, error);
}

pub(super) fn log_error(Core { context, cold, .. }: &mut Core, error: &str) {
    if context.now.mono_ns >= cold.next_log_ns {
        cold.next_log_ns = context.now.mono_ns + LOG_PERIOD_NS;
        tracing::error!(core = context.id, "{error}. Check the disk");
    }
}
