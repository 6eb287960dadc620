//! CLIENT KILL. A follower disconnects its own clients first, because the leader knows only those
//! that have forwarded a command. It then forwards the command, and adds the two counts.
//! A kill by user goes on to all other nodes (`replica/kills.rs`). SCRIPT KILL likewise tries the
//! follower's own cores first, and CLIENT LIST adds the follower's own clients to the leader's.

use engine::args::{Args, OwnedArgs};
use engine::command::table::find_command;

use crate::admin::answers::client_lines;
use crate::admin::client::list_clients;
use crate::connection::Connection;
use crate::connection::filter::ClientFilter;
use crate::connection::session::{SessionChange, SessionFlag};
use crate::connection::tunnel::TunnelWait;
use crate::connection::tunnel::own_part::OwnPart;
use crate::connection::tunnel::queue::ProxiedCommand;
use crate::connection::tunnel::words::write_command;
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::fan_outs::{PendingFanOut, ReplyKind};
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse, Requester, total_count};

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
    if let Some(until) = earlier_replies(connection) {
        return core.waiting.enter(connection, Waiting::for_tunnel(args, until));
    }
    let mut command = Vec::new();
    write_command(&mut command, args.iter_from(0));
    let Ok(filter) =
        ClientFilter::from_kill_command(core.context.known_to_filters(), connection, args)
    else {
        // The leader reports the error, or knows a user that is not here yet.
        return forward_to_leader(core, connection, &command, &[]);
    };
    let responses = vec![CoreResponse::Killed(kill_clients(core, &filter, None))];
    if core.context.config.cores == 1 {
        return forward_to_leader(core, connection, &command, &responses);
    }
    let (request, purpose) = (CoreRequest::KillClients(filter), ReplyKind::ForwardKill(command));
    ask_other_cores(core, connection, &request, purpose, responses);
}

/// SCRIPT KILL at a follower whose other cores may run a script that this core has not heard of.
pub(crate) fn begin_script_kill(core: &mut Core, connection: &mut Connection, args: Args<'_>) {
    if let Some(until) = earlier_replies(connection) {
        return core.waiting.enter(connection, Waiting::for_tunnel(args, until));
    }
    let purpose = ReplyKind::ForwardScriptKill(OwnedArgs::copy_of(args));
    ask_other_cores(core, connection, &CoreRequest::KillScripts, purpose, Vec::new());
}

pub(crate) fn end_script_kill(
    core: &mut Core,
    connection: &mut Connection,
    args: Args<'_>,
    killed_count: u64,
) {
    let Core { context, waiting, tunnels, .. } = core;
    if connection.closing {
        return;
    }
    waiting.leave(connection);
    match find_command(args) {
        Ok(spec) if killed_count == 0 => {
            tunnels.proxy_command(context, waiting, connection, spec, args)
        }
        _ => connection.reply_ok(),
    }
}

/// What a command must wait for, if the client is still owed replies.
fn earlier_replies(connection: &Connection) -> Option<TunnelWait> {
    match connection.is_tunnel_busy() {
        true => Some(TunnelWait::Empty),
        false => connection.replies.has_held().then_some(TunnelWait::Local),
    }
}

fn ask_other_cores(
    core: &mut Core,
    connection: &mut Connection,
    request: &CoreRequest,
    purpose: ReplyKind,
    responses: Vec<CoreResponse>,
) {
    let (ticket, pending_cores) = (core.context.next_ticket(), core.context.config.cores - 1);
    let pending = PendingFanOut { conn: connection.id, purpose, pending_cores, responses };
    core.fan_outs.pending.insert(ticket, pending);
    core.context.request_from_other_cores(ticket, request);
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
        let count = total_count(responses);
        tunnel.queue.add_own_part((count > 0).then_some(OwnPart::Killed(count)));
    }
    waiting.enter(connection, Waiting::next_for_tunnel(TunnelWait::Empty));
}

/// CLIENT LIST at a follower. Lists the clients of all its cores, and then asks the leader.
pub(crate) fn begin_listing(core: &mut Core, connection: &mut Connection, args: Args<'_>) {
    if let Some(until) = earlier_replies(connection) {
        return core.waiting.enter(connection, Waiting::for_tunnel(args, until));
    }
    let mut command = Vec::new();
    write_command(&mut command, args.iter_from(0));
    let Core { context, clients, .. } = core;
    let Ok(filter) = ClientFilter::of_list(context.known_to_filters(), connection.client_id, args)
    else {
        // The leader reports the error, or knows a user that is not here yet.
        return forward_listing(core, connection, &command, &[]);
    };
    let ticket = context.next_ticket();
    let own = list_clients(context, clients, Requester { core: context.id, ticket }, None, &filter);
    let pending_cores = context.config.cores - usize::from(!matches!(own, CoreResponse::Later));
    if pending_cores == 0 {
        return forward_listing(core, connection, &command, &[own]);
    }
    let (purpose, responses) = (ReplyKind::ForwardList(command), vec![own]);
    let pending = PendingFanOut { conn: connection.id, purpose, pending_cores, responses };
    core.fan_outs.pending.insert(ticket, pending);
    core.context.request_from_other_cores(ticket, &CoreRequest::Clients(filter));
    core.waiting.enter(connection, Waiting::Answer);
}

/// Sends CLIENT LIST to the leader, once this node's cores have answered.
pub(crate) fn forward_listing(
    Core { context, waiting, tunnels, .. }: &mut Core,
    connection: &mut Connection,
    command: &[u8],
    responses: &[CoreResponse],
) {
    if connection.closing {
        return;
    }
    let (silent, protocol) = (connection.is_silent(), connection.protocol);
    let proxied = ProxiedCommand { silent, protocol, harmless: true, ..ProxiedCommand::default() };
    tunnels.enqueue_for_leader(context, waiting, connection, proxied, |text| {
        text.extend_from_slice(command)
    });
    if let Some(tunnel) = &mut connection.tunnel {
        tunnel
            .queue
            .add_own_part(Some(OwnPart::Listed(client_lines(responses).cloned().collect())));
    }
    waiting.enter(connection, Waiting::next_for_tunnel(TunnelWait::Empty));
}
