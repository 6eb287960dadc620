//! Orders a single-shard operation after its client's writes to other shards, without a trip
//! (ADR 90). The scripts of a shared connection can thus run in parallel, and no shard moves.
//!
//! The operation joins the next round without any parts, which links its shard and the shards of
//! the earlier writes in one transaction. The coordinator sends the operation directly after the
//! round. The owner runs it like any other delegation, in the linked entry or a later one.

use replication::ids::Index;

use crate::context::{COORDINATOR, Context};
use crate::core::Core;
use crate::mesh::message::Message;
use crate::mesh::routing::delegation::{Delegation, LinkRequest};
use crate::store::gate::Waiter;

/// A hand-over relies on the client's core staying busy until the transaction is committed, even if
/// the operation writes nothing. The client's core therefore waits for the release.
pub(super) fn send(core: &mut Core, delegation: Box<Delegation>) {
    let request = LinkRequest { delegation, release_id: core.trips.await_release() };
    core.context.outbox.send(COORDINATOR, Message::ForLink(Box::new(request)));
}

/// Sends an operation back to its client's core, because its shards could not be linked.
pub(crate) fn decline(context: &mut Context, LinkRequest { delegation, release_id }: LinkRequest) {
    context.outbox.send(delegation.origin, Message::Released { trip: release_id });
    super::decline(context, delegation);
}

impl Core {
    /// Runs the operation at its owner, directly after the round that linked the entry at `index`.
    pub(crate) fn on_linked(&mut self, request: LinkRequest, Index(index): Index) {
        if request.delegation.head.epoch != self.replication.leadership.epoch() {
            return decline(&mut self.context, request);
        }
        let LinkRequest { mut delegation, release_id: id } = request;
        let (origin, shard) = (delegation.origin, delegation.head.shard);
        let is_open = self.store.transactions.is_open(shard);
        let waiter = Waiter::Trip { core: origin, id };
        if self.store.gate.wait(waiter, &[(shard, index)], is_open).is_err() {
            self.context.outbox.send(origin, Message::Released { trip: id });
        }
        delegation.needed_shards.retain(|needed| *needed == shard);
        self.on_message(Message::Delegations(vec![delegation]));
    }
}
