//! CLIENT KILL. A follower disconnects its own clients first, because the leader knows only those
//! that have forwarded a command. It then forwards the command, and adds the two counts.
//! A kill by user goes on to all other nodes (`replica/kills.rs`).

use engine::args::Args;

use crate::connection::Connection;
use crate::connection::filter::ClientFilter;
use crate::connection::session::{SessionChange, SessionFlag};
use crate::connection::tunnel::TunnelWait;
use crate::connection::tunnel::queue::ProxiedCommand;
use crate::connection::tunnel::words::write_command;
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::fan_outs::{PendingFanOut, ReplyKind};
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse, total_count};

/// Disconnects this core's matching clients. The caller's own connection closes after its reply.
/// Returns the ids of the clients that no follower has counted before.
pub(crate) fn kill_clients(
    core: &mut Core,
    filter: &ClientFilter,
    caller: Option<&mut Connection>,
) -> Vec<u64> {
    let now = core.context.now;
    let mut ids = Vec::new();
    let mut victims = Vec::new();
    let clients = core.clients.connections.iter();
    for client in clients.filter(|it| filter.can_decide(it) && filter.fits(it, now)) {
        let is_counted = filter.was_applied_to(client);
        ids.extend((!is_counted).then_some(client.client_id));
        // The follower's close may still be in transit. Meanwhile a pending command must not run,
        // and no message must count as delivered.
        let is_listening = client.is_subscribed() || client.listening.is_bound_to_leader();
        if !is_counted || is_listening || !client.may_run() || !client.query.is_empty() {
            victims.push(client.id);
        }
    }
    for conn in victims {
        core.kill_connection(conn);
    }
    if let Some(caller) = caller.filter(|caller| filter.fits(caller, now)) {
        caller.closing = true;
        ids.push(caller.client_id);
    }
    ids
}

/// Applies the filter on all cores of a follower. The leader decides about the caller itself.
pub(crate) fn begin_at_follower(core: &mut Core, connection: &mut Connection, args: Args<'_>) {
    if connection.is_tunnel_busy() {
        return core.waiting.enter(connection, Waiting::for_tunnel(args, TunnelWait::Empty));
    }
    if connection.replies.has_held() {
        return core.waiting.enter(connection, Waiting::for_tunnel(args, TunnelWait::Local));
    }
    let mut command = Vec::new();
    write_command(&mut command, args.iter_from(0));
    let Ok(filter) = ClientFilter::from_kill_command(&core.context.auth.users, connection, args)
    else {
        // The leader reports the error, or knows a user that is not here yet.
        return forward_to_leader(core, connection, &command, &[]);
    };
    let responses = vec![CoreResponse::Killed(kill_clients(core, &filter, None))];
    let pending_cores = core.context.config.cores - 1;
    if pending_cores == 0 {
        return forward_to_leader(core, connection, &command, &responses);
    }
    let (ticket, reply_kind) = (core.context.next_ticket(), ReplyKind::ForwardKill(command));
    let pending =
        PendingFanOut { conn: connection.id, purpose: reply_kind, pending_cores, responses };
    core.fan_outs.pending.insert(ticket, pending);
    core.context.request_from_other_cores(ticket, &CoreRequest::KillClients(filter));
    core.waiting.enter(connection, Waiting::Answer);
}

/// Sends the command to the leader, once this node's cores have answered.
pub(crate) fn forward_to_leader(
    core: &mut Core,
    connection: &mut Connection,
    command: &[u8],
    responses: &[CoreResponse],
) {
    let Core { context, waiting, tunnels, .. } = core;
    if connection.closing {
        return;
    }
    let (silent, protocol) = (connection.is_silent(), connection.protocol);
    let proxied = ProxiedCommand { silent, protocol, ..ProxiedCommand::default() };
    let has_killed = |is_on| SessionChange::Flag(SessionFlag::HasKilledAtFollower, is_on);
    connection.change_session(has_killed(!responses.is_empty()));
    tunnels.enqueue_for_leader(context, waiting, connection, proxied, |text| {
        text.extend_from_slice(command)
    });
    connection.change_session(has_killed(false));
    if let Some(tunnel) = &mut connection.tunnel {
        tunnel.queue.add_killed(total_count(responses));
    }
    waiting.enter(connection, Waiting::next_for_tunnel(TunnelWait::Empty));
}
