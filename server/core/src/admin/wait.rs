//! WAIT and WAITAOF: block a client until other nodes have its writes on stable storage.
//!
//! The client first waits until its writes are released (durable and decided) on all cores
//! (`dispatch/waiting.rs`). Each core then records its shards' released indexes, and reports each
//! node that reaches them ([`crate::replica::holders`]). A node counts once all cores report it.
//!
//! These indexes may cover more than the client wrote, never less. Released entries are never lost,
//! so a count stays true across leader changes.

use engine::args::Args;
use engine::number::parse_i64;
use engine::reply::Reply;
use replication::group::NodeId;

use crate::connection::Connection;
use crate::connection::waiting::{Heard, NodeWait, Wanted};
use crate::context::Context;
use crate::crossing::inquiries::{Inquiries, Purpose};
use crate::mesh::message::Message;
use crate::mesh::question::{Answer, Asker, Question, Watching};
use crate::replica::Replication;
use crate::store::Store;

/// WAIT inside EXEC does not block: it counts the nodes that have the earlier writes.
pub(crate) fn wait_in_transaction(
    context: &Context,
    store: &Store,
    inquiries: &mut Inquiries,
    connection: &mut Connection,
    args: Args<'_>,
) {
    match check_wait(context, store, args) {
        Ok(Wanted { aof, .. }) => {
            let watching = if aof { Watching::OnceDurable } else { Watching::Once };
            let purpose = Purpose::Wait { aof };
            inquiries.ask(Question::Holders(watching), purpose);
        }
        Err(error) => connection.reply(|reply| reply.error(error)),
    }
}

pub(crate) fn check_wait(
    context: &Context,
    store: &Store,
    args: Args<'_>,
) -> Result<Wanted, &'static str> {
    let aof = args.len() == 4;
    if aof {
        let local = parse_i64(args.at(1));
        let local = local.ok_or("ERR value is not an integer or out of range")?;
        if !(0..=1).contains(&local) {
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
    Ok(Wanted { aof, nodes, timeout_ms })
}

/// Ends a client's wait, and replies with the number of nodes that have its writes.
pub(crate) fn end_node_wait(
    context: &mut Context,
    replication: &mut Replication,
    connection: &mut Connection,
    wait: &NodeWait,
    error: Option<&str>,
) {
    forget_node_wait(context, replication, wait);
    if let Some(error) = error {
        context.count_error(error.as_bytes());
    }
    let (local, others) = wait.heard.count(NodeId(context.node.node), wait.cores);
    connection.reply(|reply| match error {
        Some(error) => reply.error(error),
        None => write_counts(reply, wait.wanted.aof, local, others),
    });
}

pub(crate) fn forget_node_wait(
    context: &mut Context,
    replication: &mut Replication,
    wait: &NodeWait,
) {
    let asker = Asker { core: context.id, ticket: wait.ticket };
    for core in context.cores_with_shards() {
        match core == context.id {
            true => replication.holders.forget(asker),
            false => context.outbox.send(core, Message::WaitEnded(asker)),
        }
    }
}

/// The reply to a WAIT or WAITAOF that did not block.
pub(crate) fn write_holders(
    context: &Context,
    reply: &mut Reply<'_>,
    aof: bool,
    answers: &[Answer],
) {
    let mut heard = Heard::default();
    for answer in answers {
        if let Answer::Holders { nodes, first } = answer {
            heard.note(nodes, *first);
        }
    }
    let (local, others) = heard.count(NodeId(context.node.node), heard.cores);
    write_counts(reply, aof, local, others);
}

fn write_counts(reply: &mut Reply<'_>, aof: bool, local: bool, others: i64) {
    if aof {
        reply.array(2);
        reply.flag(local);
    }
    reply.integer(others);
}
