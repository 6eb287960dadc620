//! Applies the stored ACL users to this core and its connected clients (ADR 44).

use std::sync::Arc;

use base::acl::lines::UserLines;
use base::acl::table::Users;
use base::acl::user::User;
use base::machine::io::ConnId;
use engine::command::spec::flag::SYSTEM;

use super::permissions::refresh_login;
use crate::clients::Clients;
use crate::connection::session::SessionChange;
use crate::context::Context;

/// Lets the edits of the configured users apply at once, before the leader has stored them.
pub(crate) fn preview_lines(context: &mut Context, start: u64) {
    let (access, node) = (&context.config.access, context.node.node);
    let lines = UserLines::new(&access.users, context.public_id(), node, start);
    let lines = lines.with_file(access.file.is_some());
    if context.is_coordinator() && lines.lack_their_file(&context.system.released) {
        tracing::warn!("aclfile is no longer set. Its users stay until ACL DELUSER removes them");
    }
    context.auth.users.preview(&lines, &context.system.released);
    context.auth.unrecorded_lines = Some(lines);
    context.auth.start = start;
}

/// The lines of the `aclfile` after ACL SAVE or ACL LOAD of these users.
pub(crate) fn applied_lines(context: &Context, users: &[User]) -> UserLines {
    UserLines::new(users, context.public_id(), context.node.node, context.auth.start)
        .with_file(true)
        .already_applied()
}

/// Applies the committed user records to all clients. Returns the clients to disconnect. Clients
/// may have logged in against `stale_users`; any change since ends such a login.
pub(crate) fn apply_user_records(
    context: &mut Context,
    clients: &mut Clients,
    stale_users: Option<Users>,
) -> Vec<ConnId> {
    let (auth, records) = (&mut context.auth, &context.system.released);
    if let Some(lines) = auth.unrecorded_lines.take_if(|lines| lines.are_recorded(records)) {
        auth.unconfirmed_lines = Some(lines);
        auth.users.end_preview();
    }
    auth.users.set_records(records);
    context.bars = super::bars::current(context);
    let mut to_disconnect = Vec::new();
    for connection in clients.connections.iter_mut() {
        let User { name, generation, .. } = &*Arc::clone(connection.login.user());
        let may_be_revoked = connection.login.is_proven
            && stale_users
                .as_ref()
                .is_some_and(|stale_users| stale_users.get(name) != context.auth.users.get(name));
        if !may_be_revoked && refresh_login(context, connection) {
            continue;
        }
        // The client that has made the change still gets its reply, here or from the leader.
        let made_change = connection.last_command.is_some_and(|spec| spec.has(SYSTEM));
        if context.system.unconfirmed.iter().any(|reply| reply.conn == connection.id) {
            connection.closing = true;
        } else if made_change && connection.is_tunnel_busy() && stale_users.is_none() {
            let mut powerless_user = User::new(name, Default::default());
            powerless_user.generation = *generation;
            connection.change_session(SessionChange::Rights(Arc::new(powerless_user)));
        } else {
            to_disconnect.push(connection.id);
        }
    }
    to_disconnect
}
