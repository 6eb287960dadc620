//! Stores ACL users in the system keyspace, and applies changes to connected clients (ADR 44).

use std::sync::Arc;

use base::acl::record::Record;
use base::acl::table::Users;
use base::acl::user::User;
use base::machine::io::ConnId;
use engine::command::spec::flag::SYSTEM;
use engine::error::CommandError;
use engine::system::{SYSTEM_SHARD, Section};

use super::rights::renew_login;
use crate::clients::Clients;
use crate::context::Context;
use crate::replica::Replication;
use crate::store::Store;

/// On the leader's coordinator core, stores the configured users that have no record yet.
pub(crate) fn store_configured(
    context: &mut Context,
    store: &mut Store,
    replication: &Replication,
) {
    if context.auth.users.has_stored_configured
        || context.pause.is_read_only()
        || !replication.may_edit_system(context, store)
        || replication.membership.lack_of_log(store).is_some()
    {
        return;
    }
    let held = store.shards.get_mut(SYSTEM_SHARD.into());
    let Some(held) = held.filter(|held| !held.system.awaits_version) else { return };
    let mut edits = context.auth.users.configured_records(held.system.records());
    let all_count = edits.len();
    edits.retain(|edit| !(held.system.awaits_login_rules && Record::has_login_rule(edit)));
    context.auth.users.has_stored_configured = edits.len() == all_count;
    if edits.is_empty() {
        return;
    }
    if let Err(CommandError(why)) = held.edit_system(&context.settings, Section::Users, edits) {
        tracing::warn!("the configured users apply only to this node: {}", why.escape_ascii());
    }
    store.touch_changed(context, &[SYSTEM_SHARD]);
}

/// Applies the committed user records to all clients. Returns the clients to disconnect. `before`:
/// stale users that clients may have logged in as. Any change ends such a login.
pub(crate) fn renew(
    context: &mut Context,
    clients: &mut Clients,
    before: Option<Users>,
) -> Vec<ConnId> {
    context.auth.users.set_records(&context.system.released);
    let mut lost = Vec::new();
    for connection in clients.connections.iter_mut() {
        let User { name, generation, .. } = &*Arc::clone(connection.login.user());
        let is_in_doubt = connection.login.is_proven
            && before
                .as_ref()
                .is_some_and(|before| before.get(name) != context.auth.users.get(name));
        if !is_in_doubt && renew_login(&context.auth.users, connection) {
            continue;
        }
        // The client that has made the change still gets its reply, here or from the leader.
        let has_asked = connection.last_command.is_some_and(|spec| spec.has(SYSTEM));
        if context.system.unconfirmed.iter().any(|reply| reply.conn == connection.id) {
            connection.closing = true;
        } else if has_asked && connection.is_tunnel_busy() && before.is_none() {
            let mut nobody = User::new(name, Default::default());
            nobody.generation = *generation;
            connection.login.set_user(&Arc::new(nobody));
        } else {
            lost.push(connection.id);
        }
    }
    lost
}
