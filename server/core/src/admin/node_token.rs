//! NODETOKEN: replaces the cluster token of a running node, in two steps (ADR 77).
//!
//! It takes the key derived from the token, since the derivation would stall a core. Errors and
//! logs never quote that key.

use engine::args::Args;
use replication::group::NodeId;
use replication::link::proof::Key;

use super::audit::audit_order;
use crate::connection::Connection;
use crate::context::Context;
use crate::crossing::inquiries::{Inquiries, Purpose};
use crate::mesh::events::EventKind;
use crate::mesh::question::{Answer, Question, TokenOrder};
use crate::replica::Replication;

pub(crate) fn token_command(
    context: &Context,
    inquiries: &mut Inquiries,
    connection: &mut Connection,
    args: Args<'_>,
) {
    let refusal = match parse(args) {
        _ if !context.config.has_port_for_nodes() => "ERR A standalone server has no cluster token",
        None => "ERR NODETOKEN takes a key of 32 bytes, and COMMIT also a node number",
        Some(order) => {
            audit_order(context, connection, args.iter_from(0).take(2));
            return inquiries.ask(Question::Token(Box::new(order)), Purpose::Members);
        }
    };
    connection.reply(|reply| reply.error(refusal));
}

/// Runs on every core. The first one stores the change.
pub(crate) fn answer_token(
    context: &mut Context,
    replication: &mut Replication,
    order: TokenOrder,
) -> Answer {
    let count = replication.links.token_count();
    let changed = match order {
        TokenOrder::Add(key) => replication.links.add_token(key),
        TokenOrder::Commit(_, last)
            if replication.roster().nodes.iter().any(|it| it.node > last) =>
        {
            Err("a node has joined, and may lack the new token".into())
        }
        TokenOrder::Commit(key, _) => replication.links.commit_token(key),
    };
    if let (Ok(keys), Some(cluster)) = (&changed, &mut context.config.cluster) {
        cluster.keys = Some(*keys);
    }
    if context.is_coordinator() && replication.links.token_count() > count {
        replication.events.note(context, EventKind::Setting, "received a new cluster token");
    }
    Answer::Members(changed.map(drop))
}

fn parse(args: Args<'_>) -> Option<TokenOrder> {
    let key = Key(args.at(2).try_into().ok()?);
    if args.is(1, "add") {
        return Some(TokenOrder::Add(key));
    }
    Some(TokenOrder::Commit(key, NodeId(str::from_utf8(args.at(3)).ok()?.parse().ok()?)))
}
