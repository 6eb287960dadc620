//! Stores ACL users in the system keyspace, and applies changes to connected clients (ADR 44).

use std::sync::Arc;

use base::acl::record::Record;
use base::acl::table::Users;
use base::acl::user::User;
use base::machine::io::ConnId;
use engine::command::spec::flag::SYSTEM;
use engine::error::CommandError;
use engine::system::{SYSTEM_SHARD, Section};

use super::permissions::refresh_login;
use crate::clients::Clients;
use crate::connection::session::SessionChange;
use crate::context::Context;
use crate::replica::Replication;
use crate::store::Store;

/// On the leader's core 0, stores the configured users that have no record yet.
pub(crate) fn store_configured_users(
    context: &mut Context,
    store: &mut Store,
    replication: &Replication,
) {
    if context.auth.users.has_stored_configured
        || context.pause.is_read_only()
        || !replication.may_edit_system(context, store)
        || replication.membership.log_shortage(store).is_some()
    {
        return;
    }
    let system_shard = store.shards.get_mut(SYSTEM_SHARD.into());
    let Some(system_shard) =
        system_shard.filter(|system_shard| !system_shard.system.awaits_version)
    else {
        return;
    };
    let mut edits = context.auth.users.configured_records(system_shard.system.records());
    let all_count = edits.len();
    edits.retain(|edit| !(system_shard.system.awaits_login_rules && Record::has_login_rule(edit)));
    context.auth.users.has_stored_configured = edits.len() == all_count;
    if edits.is_empty() {
        return;
    }
    if let Err(CommandError(error)) =
        system_shard.edit_system(&context.settings, Section::Users, edits)
    {
        tracing::warn!("the configured users apply only to this node: {}", error.escape_ascii());
    }
    store.touch_changed(context, &[SYSTEM_SHARD]);
}

/// Applies the committed user records to all clients. Returns the clients to disconnect. Clients
/// may have logged in against `stale_users`; any change since ends such a login.
pub(crate) fn apply_user_records(
    context: &mut Context,
    clients: &mut Clients,
    stale_users: Option<Users>,
) -> Vec<ConnId> {
    context.auth.users.set_records(&context.system.released);
    context.bars_logins = super::loading::unfinished(context).is_some();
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
