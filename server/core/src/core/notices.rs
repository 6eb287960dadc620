//! Notifications of moved shard leaders, for clients that sent CLIENT MAINT_NOTIFICATIONS ON.
//!
//! A notice is the push `SMIGRATED id [[from to slots] …]`, as Redis Enterprise sends it.

use engine::reply::{Protocol, Reply};
use engine::slot::first_slot_of;
use replication::group::NodeId;

use crate::clients::Clients;
use crate::connection::Connection;
use crate::context::Context;
use crate::mesh::spread::Claim;
use crate::pubsub::deliver::begin_push;
use crate::replica::Replication;

/// A shard, its former leader, and its new claim.
type Move = (u16, NodeId, Claim);

/// Call before the claims are applied. Skips failovers: clients would wait for the failed node.
pub(super) fn announce_moves(
    context: &Context,
    replication: &Replication,
    clients: &mut Clients,
    claims: &[(u16, Claim)],
) {
    let move_of = |&(shard, claim): &(u16, Claim)| {
        let before = replication.spread.lead(shard).claim?;
        let is_move = before.is_over && before.node != claim.node && !claim.is_over;
        is_move.then_some((shard, before.node, claim))
    };
    let moves: Vec<Move> = claims.iter().filter_map(move_of).collect();
    if moves.is_empty() {
        return;
    }
    let listens = |it: &&Connection| it.hears_moves && it.protocol == Protocol::Resp3;
    for conn in clients.connections.iter().filter(listens).map(|it| it.id).collect::<Vec<_>>() {
        let Some(connection) = clients.connections.get_mut(conn) else { continue };
        write_notice(context, replication, connection, &moves);
        clients.mark_dirty(conn);
    }
}

fn write_notice(
    context: &Context,
    replication: &Replication,
    connection: &mut Connection,
    moves: &[Move],
) {
    let (count, local) = (context.shard_count(), connection.local);
    let words_of = |&(shard, from, claim): &Move| {
        let [first, end] = [shard, shard + 1].map(|it| first_slot_of(it.into(), count));
        let address = |node| {
            let endpoint =
                replication.membership.endpoint(context, node)?.seen_from(context, local);
            let endpoint = endpoint.of_slot(first, count);
            Some(format!("{}:{}", endpoint.host, endpoint.port))
        };
        Some([address(from)?, address(claim.node)?, format!("{first}-{}", end - 1)])
    };
    let entries: Vec<[String; 3]> = moves.iter().filter_map(words_of).collect();
    let Some((shard, _, claim)) = moves.first().filter(|_| !entries.is_empty()) else { return };
    let mut reply = Reply::new(begin_push(connection), Protocol::Resp3);
    reply.push(3);
    reply.bulk(b"SMIGRATED");
    // The ID is the same on all nodes, so a client acts on it once.
    reply.integer((claim.term << 16 | u64::from(*shard)) as i64);
    reply.array(entries.len());
    for words in &entries {
        reply.array(words.len());
        words.iter().for_each(|word| reply.bulk(word.as_bytes()));
    }
}
