//! The kills of clients that this node has sent to other nodes, or carries out for them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use replication::group::NodeId;

use super::settings_exchange::{Kill, KillReport};
use crate::mesh::routing::fan_out::Requester;

#[derive(Default)]
pub(super) struct Kills {
    pub orders: VecDeque<Order>,
    /// Orders of other nodes that this node's cores are carrying out, by ticket.
    pub running: BTreeMap<u64, Running>,
}

pub(super) struct Order {
    pub kill: Kill,
    pub began_ns: u64,
    pub next_send_ns: u64,
    pub unconfirmed: BTreeSet<NodeId>,
    pub client_ids: Vec<u64>,
    /// Until the client has its reply.
    pub requester: Option<Requester>,
}

pub(super) struct Running {
    pub from: NodeId,
    pub report: KillReport,
    pub pending_cores: usize,
}
