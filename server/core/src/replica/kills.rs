//! Takes a CLIENT KILL that names a user to all other nodes. Runs on the coordinator (core 0).
//!
//! The reply waits for the connected nodes, for at most a lease. The order is repeated until each
//! member has confirmed it, and closes only the connections that are older than the order.

use std::collections::BTreeSet;

use engine::args::OwnedArgs;
use replication::group::NodeId;
use replication::version::Version;

use super::Replication;
use super::kill_state::{Order, Running};
use super::settings::Message;
use super::settings_exchange::{Kill, KillReport};
use super::system::lease_duration_ns;
use crate::connection::filter::ClientFilter;
use crate::context::Context;
use crate::mesh::message::Message as CoreMessage;
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse, Requester};

const RESEND_INTERVAL_NS: u64 = 1_000_000_000;
/// Orders that are kept for nodes that are down.
const ORDERS_MAX: usize = 256;

impl Replication {
    /// Relays a kill that has closed these clients of this core.
    pub(crate) fn relay_kill(
        &mut self,
        context: &mut Context,
        filter: &ClientFilter,
        client_ids: Vec<u64>,
        requester: Requester,
    ) -> CoreResponse {
        let others = self.membership.other_nodes().map(|(node, _)| node);
        let unconfirmed = BTreeSet::from_iter(others.filter(|it| Some(*it) != filter.applied_at));
        let relayed = filter.relayed.as_ref().filter(|_| !unconfirmed.is_empty());
        let Some(relayed) = relayed.filter(|_| context.is_coordinator()) else {
            return CoreResponse::Killed(client_ids);
        };
        let (words, caller_id) = (relayed.words.clone(), relayed.caller_id);
        self.kills.orders.push_back(Order {
            kill: Kill { id: context.rng.next_u64(), words, caller_id, age_ns: 0 },
            began_ns: context.now.mono_ns,
            next_send_ns: 0,
            unconfirmed,
            client_ids,
            requester: Some(requester),
        });
        self.system.wake_by(0);
        CoreResponse::Later
    }

    /// Returns the replies that are due.
    pub(crate) fn drive_kills(&mut self, context: &mut Context) -> Vec<(Requester, Vec<u64>)> {
        for (from, kill) in std::mem::take(&mut self.settings.kills) {
            self.obey_kill(context, from, &kill);
        }
        for (from, KillReport { id, client_ids }) in std::mem::take(&mut self.settings.kill_reports)
        {
            for order in self.kills.orders.iter_mut().filter(|order| order.kill.id == id) {
                if order.unconfirmed.remove(&from) && order.requester.is_some() {
                    order.client_ids.extend(&client_ids);
                }
            }
        }
        if self.kills.orders.is_empty() {
            return Vec::new();
        }
        let (now_ns, mut replies) = (context.now.mono_ns, Vec::new());
        let members = BTreeSet::from_iter(self.membership.other_nodes().map(|(node, _)| node));
        let peers = self.links.peers_supporting(Version::REVOCATIONS);
        let reachable = BTreeSet::from_iter(peers.into_iter().map(|(node, _)| node));
        let mut orders = std::mem::take(&mut self.kills.orders);
        for order in &mut orders {
            order.unconfirmed.retain(|node| members.contains(node));
            let awaited = Vec::from_iter(order.unconfirmed.intersection(&reachable).copied());
            order.kill.age_ns = now_ns.saturating_sub(order.began_ns);
            if awaited.is_empty() || order.kill.age_ns >= lease_duration_ns(context) {
                let client_ids = std::mem::take(&mut order.client_ids);
                replies.extend(order.requester.take().map(|requester| (requester, client_ids)));
            }
            if !awaited.is_empty() && now_ns >= order.next_send_ns {
                order.next_send_ns = now_ns + RESEND_INTERVAL_NS;
                for node in awaited {
                    let message = Message::Kill(order.kill.clone());
                    self.settings.send_settings(&mut self.links, context, node, message);
                }
            }
        }
        orders.retain(|order| !order.unconfirmed.is_empty());
        while orders.len() > ORDERS_MAX && orders[0].requester.is_none() {
            orders.pop_front();
        }
        self.kills.orders = orders;
        replies
    }

    fn obey_kill(&mut self, context: &mut Context, from: NodeId, kill: &Kill) {
        let command = OwnedArgs::from_words(kill.words.iter().map(Vec::as_slice));
        let report = KillReport { id: kill.id, client_ids: Vec::new() };
        let ordered_ns = context.now.mono_ns.saturating_sub(kill.age_ns);
        let Ok(filter) =
            ClientFilter::of_kill(context.known_to_filters(), kill.caller_id, command.as_args())
        else {
            // This node does not have the user, and so none of its clients.
            return self.settings.send_settings(
                &mut self.links,
                context,
                from,
                Message::Killed(report),
            );
        };
        let request = CoreRequest::KillClients(filter.relayed_by(from, kill.caller_id, ordered_ns));
        let (ticket, pending_cores) = (context.next_ticket(), context.config.cores);
        self.kills.running.insert(ticket, Running { from, report, pending_cores });
        context.request_from_other_cores(ticket, &request);
        context.outbox.send(context.id, CoreMessage::Request { from: context.id, ticket, request });
    }

    /// A core's answer to the order of another node.
    pub(crate) fn on_killed(&mut self, context: &mut Context, ticket: u64, client_ids: Vec<u64>) {
        let Some(running) = self.kills.running.get_mut(&ticket) else { return };
        running.report.client_ids.extend(client_ids);
        running.pending_cores -= 1;
        if running.pending_cores == 0
            && let Some(Running { from, report, .. }) = self.kills.running.remove(&ticket)
        {
            self.settings.send_settings(&mut self.links, context, from, Message::Killed(report));
        }
    }
}
