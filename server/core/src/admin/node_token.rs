//! NODETOKEN: replaces the cluster token of a running node, in two steps (ADR 77).
//!
//! It takes the key derived from the token, since the derivation would stall a core. Errors and
//! logs never quote that key.

use engine::args::Args;
use replication::group::NodeId;
use replication::link::proof::Key;

use super::audit::audit_admin_command;
use crate::connection::Connection;
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::events::EventKind;
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse, TokenRotationStep};
use crate::replica::Replication;

pub(crate) fn token_command(
    context: &Context,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    args: Args<'_>,
) {
    let error = match parse(args) {
        _ if !context.config.has_port_for_nodes() => "ERR A standalone server has no cluster token",
        None => "ERR NODETOKEN takes a key of 32 bytes, and COMMIT also a node number",
        Some(TokenRotationStep::Add(key)) if args.is(1, "verify") => {
            let keys = context.config.cluster.as_ref().and_then(|cluster| cluster.keys);
            let is_current = keys.is_some_and(|keys| keys.newest == key);
            return connection.reply(|reply| reply.integer(is_current.into()));
        }
        Some(request) => {
            audit_admin_command(context, connection, args.iter_from(0).take(2));
            return fan_outs.ask(CoreRequest::Token(Box::new(request)), ReplyKind::Outcome);
        }
    };
    connection.reply(|reply| reply.error(error));
}

/// Runs on every core. The first one stores the change.
pub(crate) fn handle_token_request(
    context: &mut Context,
    replication: &mut Replication,
    request: TokenRotationStep,
) -> CoreResponse {
    let tokens_before = replication.links.token_count();
    let result = match request {
        TokenRotationStep::Add(key) => replication.links.add_token(key),
        TokenRotationStep::Commit(_, last_known_node)
            if replication.roster().nodes.iter().any(|it| it.node > last_known_node) =>
        {
            Err("a node has joined, and may lack the new token".into())
        }
        TokenRotationStep::Commit(key, _) => replication.links.commit_token(key),
    };
    if let (Ok(keys), Some(cluster)) = (&result, &mut context.config.cluster) {
        cluster.keys = Some(*keys);
    }
    if context.is_coordinator() && replication.links.token_count() > tokens_before {
        replication.events.record(context, EventKind::Setting, "received a new cluster token");
    }
    CoreResponse::Outcome(result.map(drop))
}

fn parse(args: Args<'_>) -> Option<TokenRotationStep> {
    let key = Key(args.at(2).try_into().ok()?);
    if !args.is(1, "commit") {
        return Some(TokenRotationStep::Add(key));
    }
    Some(TokenRotationStep::Commit(key, NodeId(str::from_utf8(args.at(3)).ok()?.parse().ok()?)))
}
