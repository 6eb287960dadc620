//! The clients of one node that are a [`SharedClient`].

use super::{Event, World};
use crate::sim::client::Client;
use crate::sim::node::QueuedInput;
use crate::sim::shared_client::{Conditions, FAULT_DELAY_NS_MAX, Refusal, SharedClient};

const PAUSE_NS_MAX: u64 = 40_000_000;

impl World {
    pub(super) fn add_shared_clients(&mut self) {
        for shared in SharedClient::all(self.plan.seed, self.plan.features, PAUSE_NS_MAX, false) {
            let mut client = Client::default();
            client.shared = Some(shared);
            self.clients.push(client);
        }
    }

    pub(super) fn shared_step(&mut self, client: usize) {
        let (conditions, state) = (self.conditions(), &mut self.clients[client]);
        let is_new = state.connected.is_none();
        let wants_step = |it: &&mut SharedClient| {
            it.wants_step(self.now_ns, self.operations_left > 0) && !(is_new && self.stopping)
        };
        let Some(shared) = state.shared.as_mut().filter(wants_step) else { return };
        let (bytes, next_ns) = shared.step(0, conditions);
        let (core, conn) = self.connect(client);
        if is_new {
            self.node.reply_ages.watch(conn);
        }
        self.send(client, core, 1_000, QueuedInput::Received(conn, bytes));
        self.schedule(next_ns, Event::Step(client));
    }

    pub(super) fn on_shared_bytes(&mut self, client: usize, bytes: &[u8]) -> Result<(), String> {
        let conditions = self.conditions();
        let Some(shared) = &mut self.clients[client].shared else { return Ok(()) };
        for Refusal { text, sent_ns } in shared.on_bytes(bytes, conditions)? {
            let is_explained = text.contains("OOM ") && self.checker.may_evict
                || text.contains("MISCONF ") && self.may_lack_space(sent_ns);
            if !is_explained {
                return Err(format!("client {client} is refused without cause: {text}"));
            }
        }
        self.shared_step(client);
        Ok(())
    }

    /// Puts requests in flight for the crash or stop that follows.
    pub(super) fn begin_bursts(&mut self) -> Result<(), String> {
        if !self.wake_shared_clients(SharedClient::end_pause) {
            return Ok(());
        }
        let until_ns = self.now_ns + self.rng.below(FAULT_DELAY_NS_MAX);
        self.run_until(|world| world.events.next_ns().is_none_or(|it| it > until_ns))
    }

    pub(super) fn audit_shared_clients(&mut self) -> Result<(), String> {
        self.wake_shared_clients(SharedClient::begin_audit);
        self.run_until(|world| world.shared_clients().all(SharedClient::is_audited))?;
        self.shared_clients().try_for_each(|it| it.check_prefixes(|_| false))
    }

    /// Returns whether there are any.
    pub(super) fn wake_shared_clients(&mut self, prepare: fn(&mut SharedClient)) -> bool {
        for client in 0..self.clients.len() {
            if self.clients[client].shared.as_mut().map(prepare).is_some() {
                self.schedule(self.now_ns, Event::Step(client));
            }
        }
        self.shared_clients().next().is_some()
    }

    fn shared_clients(&self) -> impl Iterator<Item = &SharedClient> {
        self.clients.iter().filter_map(|client| client.shared.as_ref())
    }

    fn conditions(&self) -> Conditions {
        Conditions {
            now_ns: self.now_ns,
            keeps_prefix: self.config.orders_writes && !self.checker.may_refuse,
            leases_hold_ns: 0,
            clock: (!self.checker.may_evict).then_some(0),
        }
    }
}
