//! The moves of connections in which a core takes part.

use std::collections::BTreeMap;

use base::machine::io::ConnId;

use crate::connection::Connection;
use crate::mesh::routing::fan_out::{CoreRequest, Requester};

#[derive(Default)]
pub(crate) struct ClientMoves {
    pub(super) unanswered_offers: usize,
    /// Clients that leave at the end of this turn, with their targets.
    pub(super) leaving: Vec<(ConnId, u16)>,
    /// Accepted offers whose clients are not yet in this core's table.
    pub(super) expected: usize,
    /// By client id.
    pub(super) awaiting_socket: BTreeMap<u64, Box<Connection>>,
    /// Counts relocations, which go to the cores in turn.
    pub(super) relocations: usize,
    /// While there are any, no client leaves and no offer is accepted.
    pub(super) deferred_requests: Vec<(Requester, CoreRequest)>,
}

impl ClientMoves {
    pub(crate) fn is_idle(&self) -> bool {
        self.unanswered_offers + self.leaving.len() + self.expected == 0
    }

    #[inline]
    pub(crate) fn has_leaving(&self) -> bool {
        !self.leaving.is_empty()
    }

    /// Keeps a request that could miss a client in transit. Returns whether it did.
    pub(crate) fn defer(&mut self, requester: Requester, request: &CoreRequest) -> bool {
        use CoreRequest::{Clients, KillClients, RedirectTarget};
        let must_wait =
            self.expected > 0 && matches!(request, Clients(_) | KillClients(_) | RedirectTarget(_));
        self.deferred_requests.extend(must_wait.then(|| (requester, request.clone())));
        must_wait
    }
}
