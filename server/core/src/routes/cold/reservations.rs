//! Clients whose operations need much cold data reserve memory for it, and wait their turn.
//!
//! Invariant: a client holds at most one reservation, and no shard while it waits for it.

use base::machine::io::ConnId;
use engine::settings::NO_MEMORY;
use engine::tier::Reservation;

use super::state::ClientReservation;
use crate::connection::Connection;
use crate::connection::waiting::Waiting;
use crate::core::Core;

/// Other cores end their reservations without a message.
pub(super) const POLL_NS: u64 = 1_000_000;
/// Clients wait this long for others to read their replies, and are then refused.
const SHORTAGE_NS_MAX: u64 = 5_000_000_000;

/// Returns whether the client may load this much now. Otherwise it is woken when it may.
pub(super) fn acquire(core: &mut Core, connection: &mut Connection, bytes: usize) -> bool {
    let is_short = is_short(core);
    let Core { context, cold, .. } = core;
    let Some(store) = &context.settings.tiering.store else { return true };
    let held = cold.reservations.remove(&connection.id);
    let is_sufficient =
        |it: &ClientReservation| connection.load_attempts > 0 && it.memory.bytes() >= bytes;
    let reservation = held.filter(is_sufficient).unwrap_or_else(|| {
        let memory = Reservation::request(store, bytes);
        connection.load_attempts = connection.load_attempts.max(1);
        ClientReservation { is_granted: !is_short && memory.is_granted(&context.settings), memory }
    });
    cold.wake_ns = Some(0);
    cold.reservations.entry(connection.id).or_insert(reservation).is_granted
}

/// Ends the reservations of finished operations, and grants others. Returns whether a client waits.
pub(super) fn drive(core: &mut Core) -> bool {
    if core.cold.reservations.is_empty() && core.cold.short_since_ns.is_none() {
        return false;
    }
    let (is_short, now_ns) = (is_short(core), core.context.now.mono_ns);
    let Core { context, cold, clients, waiting, .. } = core;
    cold.reservations
        .retain(|conn, _| clients.connections.get_mut(*conn).is_some_and(|it| is_loading(it)));
    cold.short_since_ns = is_short.then(|| cold.short_since_ns.unwrap_or(now_ns));
    let mut ungranted = Vec::new();
    for (conn, reservation) in cold.reservations.iter_mut().filter(|(_, it)| !it.is_granted) {
        reservation.is_granted = !is_short && reservation.memory.is_granted(&context.settings);
        if reservation.is_granted { waiting.wake(*conn) } else { ungranted.push(*conn) }
    }
    if cold.short_since_ns.is_some_and(|since_ns| now_ns >= since_ns + SHORTAGE_NS_MAX)
        && !core.memory.account.can_offload()
    {
        ungranted.iter().for_each(|conn| refuse(core, *conn));
    }
    !ungranted.is_empty()
}

/// Whether the results of earlier loads, such as unread replies, leave no room for another.
fn is_short(Core { context, memory, .. }: &Core) -> bool {
    memory.account.transient_excess_bytes() as usize > context.settings.load_bytes_max() / 2
}

/// Whether the operation that has reserved memory is still on its way to its values.
fn is_loading(connection: &Connection) -> bool {
    use Waiting::{Delegation, Load, Release, Scatter, Script, Shard, Trip};
    connection.load_attempts > 0
        && matches!(
            connection.waiting,
            Load { .. }
                | Shard { .. }
                | Trip { .. }
                | Scatter { .. }
                | Release { .. }
                | Delegation
                | Script
        )
}

fn refuse(core: &mut Core, conn: ConnId) {
    let Some(mut connection) = core.clients.connections.take(conn) else { return };
    if matches!(connection.waiting, Waiting::Load { .. })
        && let Waiting::Load { command } = core.waiting.leave(&mut connection)
    {
        let text = format!("{NO_MEMORY}: clients' buffers exceed maxmemory. See CLIENT LIST");
        core.reject_command(&mut connection, command.as_args(), text.into_bytes().into());
    }
    core.reschedule_connection(connection);
}
