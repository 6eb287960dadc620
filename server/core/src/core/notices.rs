//! Notifications of moved shard leaders, for clients that sent CLIENT MAINT_NOTIFICATIONS ON.
//!
//! A notice is the push `SMIGRATED id [[from to slots] …]`, as Redis Enterprise sends it.

use std::collections::BTreeMap;

use engine::reply::{Protocol, Reply};
use engine::slot::first_slot_of;
use replication::group::NodeId;

use crate::clients::Clients;
use crate::connection::Connection;
use crate::context::Context;
use crate::mesh::spread::LeaderClaim;
use crate::pubsub::deliver::begin_push;
use crate::replica::Replication;

/// A shard, its former leader, and the new leader's claim (node and term).
type LeaderMove = (u16, NodeId, LeaderClaim);

/// Call before the claims are applied. Skips failovers: clients would wait for the failed node.
pub(super) fn notify_leader_moves(
    context: &Context,
    replication: &Replication,
    clients: &mut Clients,
    claims: &[(u16, LeaderClaim)],
) {
    let mut latest_claims = BTreeMap::new();
    let move_of = |&(shard, claim): &(u16, LeaderClaim)| {
        let previous =
            latest_claims.insert(shard, claim).or(replication.spread.leadership(shard).claim)?;
        let is_move = previous.is_over && previous.node != claim.node && !claim.is_over;
        is_move.then_some((shard, previous.node, claim))
    };
    let moves: Vec<LeaderMove> = claims.iter().filter_map(move_of).collect();
    if moves.is_empty() {
        return;
    }
    let is_subscribed = |it: &&Connection| it.hears_moves && it.protocol == Protocol::Resp3;
    for conn in clients.connections.iter().filter(is_subscribed).map(|it| it.id).collect::<Vec<_>>()
    {
        let Some(connection) = clients.connections.get_mut(conn) else { continue };
        write_smigrated(context, replication, connection, &moves);
        clients.mark_dirty(conn);
    }
}

fn write_smigrated(
    context: &Context,
    replication: &Replication,
    connection: &mut Connection,
    moves: &[LeaderMove],
) {
    let (shard_count, local_address) = (context.shard_count(), connection.local);
    let fields_of = |&(shard, from, claim): &LeaderMove| {
        let [first, end] = [shard, shard + 1].map(|it| first_slot_of(it.into(), shard_count));
        let address = |node| {
            let endpoint =
                replication.membership.endpoint(context, node)?.for_client(context, local_address);
            let endpoint = endpoint.for_slot(first, shard_count);
            Some(format!("{}:{}", endpoint.host, endpoint.port))
        };
        Some([address(from)?, address(claim.node)?, format!("{first}-{}", end - 1)])
    };
    let entries: Vec<[String; 3]> = moves.iter().filter_map(fields_of).collect();
    let Some((shard, _, claim)) = moves.first().filter(|_| !entries.is_empty()) else { return };
    let mut reply = Reply::new(begin_push(connection), Protocol::Resp3);
    reply.push(3);
    reply.bulk(b"SMIGRATED");
    // The ID is the same on all nodes, so a client acts on it once.
    reply.integer((claim.term << 16 | u64::from(*shard)) as i64);
    reply.array(entries.len());
    for fields in &entries {
        reply.array(fields.len());
        fields.iter().for_each(|field| reply.bulk(field.as_bytes()));
    }
}
