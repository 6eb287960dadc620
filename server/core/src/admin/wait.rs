//! WAIT and WAITAOF: block a client until other nodes have its writes on stable storage.
//!
//! The client first waits until its writes are released (durable and decided) on all cores
//! (`dispatch/waiting.rs`). Each core then records its shards' released indexes, and reports each
//! node that reaches them ([`crate::replica::durability`]). A node counts once all cores report it.
//!
//! These indexes may cover more than the client wrote, never less. Decided means that an entry's
//! whole transaction is committed, so it is never lost, and a count stays true across leader
//! changes.

use engine::args::Args;
use engine::number::parse_i64;
use engine::reply::Reply;
use replication::group::NodeId;

use crate::connection::Connection;
use crate::connection::waiting::{AckCounts, NodeWait, WaitArgs};
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::message::Message;
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse, Requester, WatchMode};
use crate::replica::Replication;
use crate::store::Store;

/// WAIT inside EXEC does not block: it counts the nodes that have the earlier writes.
pub(crate) fn wait_in_transaction(
    context: &Context,
    store: &Store,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    args: Args<'_>,
) {
    match parse_wait_args(context, store, args) {
        Ok(WaitArgs { aof, .. }) => {
            let mode = if aof { WatchMode::OnceDurable } else { WatchMode::Once };
            let reply_kind = ReplyKind::Wait { aof };
            fan_outs.ask(CoreRequest::Holders(mode), reply_kind);
        }
        Err(error) => connection.reply(|reply| reply.error(error)),
    }
}

pub(crate) fn parse_wait_args(
    context: &Context,
    store: &Store,
    args: Args<'_>,
) -> Result<WaitArgs, &'static str> {
    let aof = args.len() == 4;
    if aof {
        let num_local = parse_i64(args.at(1));
        let num_local = num_local.ok_or("ERR value is not an integer or out of range")?;
        if !(0..=1).contains(&num_local) {
            return Err("ERR value is out of range, value must between 0 and 1");
        }
    }
    let nodes = match parse_i64(args.at(args.len() - 2)) {
        Some(nodes) if !aof || nodes >= 0 => nodes,
        _ if aof => return Err("ERR value is out of range, must be positive"),
        _ => return Err("ERR value is not an integer or out of range"),
    };
    let timeout_ms = match parse_i64(args.at(args.len() - 1)) {
        None => return Err("ERR timeout is not an integer or out of range"),
        Some(..0) => return Err("ERR timeout is negative"),
        Some(ms) if ms.checked_add(context.now.unix_ms).is_none() => {
            return Err("ERR timeout is out of range");
        }
        Some(ms) => ms as u64,
    };
    if aof && args.at(1) == b"1" && store.log.is_none() {
        return Err("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.");
    }
    Ok(WaitArgs { aof, nodes, timeout_ms })
}

/// Ends a client's wait, and replies with the number of nodes that have its writes.
pub(crate) fn end_node_wait(
    context: &mut Context,
    replication: &mut Replication,
    connection: &mut Connection,
    wait: &NodeWait,
    error: Option<&str>,
) {
    cancel_node_wait(context, replication, wait);
    if let Some(error) = error {
        context.count_error(error.as_bytes());
    }
    let (is_local_done, replica_count) = wait.acks.count(NodeId(context.node.node), wait.cores);
    connection.reply(|reply| match error {
        Some(error) => reply.error(error),
        None => write_counts(reply, wait.args.aof, is_local_done, replica_count),
    });
}

pub(crate) fn cancel_node_wait(
    context: &mut Context,
    replication: &mut Replication,
    wait: &NodeWait,
) {
    let requester = Requester { core: context.id, ticket: wait.ticket };
    for core in context.cores_with_shards() {
        match core == context.id {
            true => replication.holders.forget(requester),
            false => context.outbox.send(core, Message::WaitEnded(requester)),
        }
    }
}

/// The reply to a WAIT or WAITAOF that did not block.
pub(crate) fn write_wait_reply(
    context: &Context,
    reply: &mut Reply<'_>,
    aof: bool,
    responses: &[CoreResponse],
) {
    let mut acks = AckCounts::default();
    for response in responses {
        if let CoreResponse::Holders { nodes, first } = response {
            acks.record(nodes, *first);
        }
    }
    let (is_local_done, replica_count) = acks.count(NodeId(context.node.node), acks.cores);
    write_counts(reply, aof, is_local_done, replica_count);
}

fn write_counts(reply: &mut Reply<'_>, aof: bool, is_local_done: bool, replica_count: i64) {
    if aof {
        reply.array(2);
        reply.flag(is_local_done);
    }
    reply.integer(replica_count);
}
