//! The clients of a cluster that are a [`SharedClient`]. They connect to any node, never time out,
//! and leave a node that has refused a request once all others are answered.

use std::collections::BTreeSet;

use server_core::failover::lead::IN_DOUBT;

use super::client::Client;
use super::disconnects::Unanswered;
use super::operation::{LEADER_STOPS, OVERTAKEN, STANDBY_LOADING, refusal};
use super::plan::Plan;
use super::sessions::Role;
use super::talk::redirect_target;
use super::wires::End;
use super::world::{Event, World};
use crate::features::Feature;
use crate::sim::client::Reply;
use crate::sim::shared_client::{Conditions, FAULT_DELAY_NS_MAX, Refusal, SharedClient};

const PAUSE_NS_MAX: u64 = 1_000_000_000;
/// A node that was removed while down looks for a leader for three seconds at each attempt.
const REPLIES_NS_MAX: u64 = 120_000_000_000;

#[derive(Default)]
pub(super) struct SharedClients {
    /// The wires on which a node has sent an error, although the client may never receive it.
    refused_wires: BTreeSet<u64>,
    is_fault_delayed: bool,
}

pub(super) struct SharedRole {
    pub client: SharedClient,
    /// The last refusal on this connection.
    pub refusal: Option<String>,
    /// The node is closing the connection, and has no cause to doubt the outcome of a write.
    pub is_closing_settled: bool,
    /// The client has also read all that the node has sent before that.
    pub is_settled: bool,
}

impl World {
    pub(super) fn add_shared_clients(&mut self) {
        let Plan { seed, features, spreads, redirects, .. } = self.plan;
        let mut all = SharedClient::all(seed, features, PAUSE_NS_MAX, spreads);
        // Cluster clients have other rules.
        if features.shares_connections() && !redirects && !spreads {
            all.extend(SharedClient::libraries(seed, PAUSE_NS_MAX));
        }
        for shared in all {
            let mut client = Client::listener();
            let role = SharedRole {
                client: shared,
                refusal: None,
                is_closing_settled: false,
                is_settled: false,
            };
            client.role = Some(Role::Shared(Box::new(role)));
            self.clients.push(client);
        }
    }

    pub(super) fn shared_step(&mut self, client: usize) {
        let now_ns = self.now_ns;
        let is_busy = self.left > 0;
        let is_new = self.clients[client].wire.is_none();
        let wants_step =
            |it: &mut SharedRole| it.refusal.is_none() && it.client.wants_step(now_ns, is_busy);
        if !self.shared_role(client).is_some_and(wants_step) || !self.connect_client(client) {
            return;
        }
        let Some(wire) = self.clients[client].wire else { return };
        if let Some(End::Node { machine, conn, .. }) = self.wires.get_mut(wire).map(|it| it.ends[1])
            && is_new
        {
            let Some(role) = self.shared_role(client) else { return };
            role.is_closing_settled = false;
            if !role.client.is_library()
                && let Some(it) = self.machines[machine].node_mut()
            {
                it.reply_ages.watch(conn);
            }
        }
        let (conditions, node) = (self.conditions(), self.clients[client].machine + 1);
        let Some(role) = self.shared_role(client) else { return };
        let (bytes, next_ns) = role.client.step(wire, conditions);
        self.history
            .note(now_ns, || format!("client {client} to {node}: {}", bytes.escape_ascii()));
        self.send_bytes(wire, 0, bytes, 0);
        self.at(next_ns, Event::Step { client });
    }

    pub(super) fn on_shared_bytes(&mut self, client: usize, bytes: &[u8]) -> Result<(), String> {
        let conditions = self.conditions();
        let Some(role) = self.shared_role(client) else { return Ok(()) };
        let refusals = role.client.on_bytes(bytes, conditions)?;
        role.refusal = refusals.last().map(|it| it.text.clone()).or(role.refusal.take());
        let last = role.refusal.clone().filter(|it| role.client.is_idle() || it == IN_DOUBT);
        for Refusal { text, .. } in refusals {
            if !self.has_cause_to_refuse(&text) {
                return Err(format!("client {client} is refused without cause: {text}"));
            }
            if text.contains("OOM ") {
                self.raise_limit();
            }
        }
        match last {
            Some(text) => self.disconnect_client(client, redirect_target(&text)),
            None => self.shared_step(client),
        }
        Ok(())
    }

    /// A refusal for want of a leader is accepted as in the main workload.
    fn has_cause_to_refuse(&self, text: &str) -> bool {
        // Unless shards are ordered, a failover may keep a write and lose the entry of an earlier
        // command on another shard.
        let is_unordered = self.plan.features.choice(Feature::OrderedWrites) == Some(false);
        // A full log takes no outcome of the write that it refuses.
        let may_lack_reply = is_unordered || self.may_have_lacked_space();
        let causes = [
            (IN_DOUBT, !self.has_only_hand_overs()),
            (OVERTAKEN, may_lack_reply && !self.has_only_hand_overs()),
            ("OOM ", self.plan.features.has(Feature::Eviction)),
            ("MISCONF ", self.may_have_lacked_space()),
            ("BUSY ", self.may_be_busy()),
            (LEADER_STOPS, self.is_any_node_stopping()),
            ("MOVED ", self.plan.redirects),
            (STANDBY_LOADING, self.is_standby()),
            ("CROSSSLOT ", false),
            ("ERR Script attempted ", false),
        ];
        match causes.into_iter().find(|(error, _)| text.contains(error)) {
            Some((_, has_cause)) => has_cause,
            None => refusal(&[Reply::Error(text.into())], self.plan.features).is_ok(),
        }
    }

    /// As for a session, a request whose outcome is in doubt explains a disconnect. A subscriber
    /// may also have missed messages, but then the outcomes of its writes must be settled.
    pub(super) fn may_close_shared(&mut self, client: usize) -> bool {
        let Some(Role::Shared(role)) = &self.clients[client].role else { return false };
        let (shared, connected_ns) = (&role.client, self.clients[client].baseline.connected_ns);
        let commands = Unanswered {
            since_ns: shared.waits_since_ns().unwrap_or(connected_ns),
            may_write: shared.may_be_writing(),
            may_publish: shared.may_publish(),
            has_unlogged: false,
            is_irregular: shared.is_in_handshake()
                || self.plan.has_large_commands && shared.has_transaction_of_two_commands()
                || self.plan.features.tiers && shared.has_script_with_undeclared_key(),
        };
        let is_in_doubt = !shared.is_idle() && self.is_in_doubt(client, commands);
        let is_settled = !is_in_doubt && shared.is_subscriber() && self.may_lose_subscriber(client);
        self.shared_role(client).into_iter().for_each(|it| it.is_closing_settled = is_settled);
        is_in_doubt || is_settled
    }

    /// The client has read up to the end of its connection.
    pub(super) fn on_shared_end(&mut self, client: usize, wire: u64) {
        if self.clients[client].wire == Some(wire)
            && let Some(role) = self.shared_role(client)
        {
            role.is_settled = role.is_closing_settled;
        }
    }

    pub(super) fn note_shared_refusal(&mut self, wire: u64, bytes: &[u8]) {
        if self.plan.features.shares_connections()
            && self.wires.get_mut(wire).is_some_and(|it| matches!(it.ends[0], End::Client(_)))
            && bytes.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"-"))
        {
            self.shared_clients.refused_wires.insert(wire);
        }
    }

    /// Delays each fault once, until requests are in flight. Returns whether it has done so now.
    pub(super) fn delay_fault_for_bursts(&mut self) -> bool {
        self.shared_clients.is_fault_delayed ^= self.plan.features.shares_connections();
        if self.shared_clients.is_fault_delayed {
            self.wake_shared_clients(SharedClient::end_pause);
            let delay_ns = self.rng.below(FAULT_DELAY_NS_MAX);
            self.after(delay_ns, Event::Trouble);
        }
        self.shared_clients.is_fault_delayed
    }

    /// Awaits all replies, and then reads all keys.
    pub(super) fn audit_shared_clients(&mut self) -> Result<(), String> {
        self.run_until(REPLIES_NS_MAX, "replies on shared connections", |world| {
            world.all_shared_clients().all(SharedClient::is_idle)
        })?;
        // A connection to a dead process would delay the audit by seconds.
        for client in 0..self.clients.len() {
            if self.shared_role(client).is_some() {
                self.drop_client(client);
            }
        }
        self.wake_shared_clients(SharedClient::begin_audit);
        self.run_until(REPLIES_NS_MAX, "the audit of shared connections", |world| {
            world.all_shared_clients().all(SharedClient::is_audited)
        })?;
        self.check_shared_prefixes()
    }

    pub(super) fn check_shared_prefixes(&self) -> Result<(), String> {
        let was_refused = |wire| self.shared_clients.refused_wires.contains(&wire);
        self.all_shared_clients().try_for_each(|it| it.check_prefixes(was_refused))
    }

    fn wake_shared_clients(&mut self, prepare: fn(&mut SharedClient)) {
        for client in 0..self.clients.len() {
            if self.shared_role(client).map(|it| prepare(&mut it.client)).is_some() {
                self.after(0, Event::Step { client });
            }
        }
    }

    fn shared_role(&mut self, client: usize) -> Option<&mut SharedRole> {
        match &mut self.clients[client].role {
            Some(Role::Shared(role)) => Some(role),
            _ => None,
        }
    }

    fn all_shared_clients(&self) -> impl Iterator<Item = &SharedClient> {
        self.clients.iter().filter_map(|client| match &client.role {
            Some(Role::Shared(role)) => Some(&role.client),
            _ => None,
        })
    }

    pub(super) fn may_have_lacked_space(&self) -> bool {
        self.outcome.disks_full > 0 || self.plan.features.has(Feature::SmallDisk)
    }

    fn conditions(&self) -> Conditions {
        let (outcome, may_evict) = (&self.outcome, self.plan.features.has(Feature::Eviction));
        // With spread leaders, each client keeps to one slot.
        let is_ordered = self.plan.spreads
            || self.plan.features.has(Feature::OrderedWrites) && !self.plan.features.is_unordered;
        // These refusals may wait behind an earlier reply, and end with their node.
        let may_refuse = may_evict || self.may_have_lacked_space() || outcome.leaps > 0;
        // A paused turn has an old time, and each leader has a clock of its own.
        let is_paused = self.machines.iter().any(|it| it.in_turn.contains(&true));
        let is_steady = outcome.leaps + outcome.wall_leaps == 0 && !is_paused && !may_evict;
        Conditions {
            now_ns: self.now_ns,
            keeps_prefix: is_ordered && !may_refuse,
            leases_hold_ns: self.history.leases_hold_ns(),
            clock: is_steady.then_some((self.leaders.len() + outcome.pauses) as u64),
        }
    }
}
