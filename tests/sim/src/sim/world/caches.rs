//! The clients of one node that have a [`Cache`].

use super::{Event, Plan, World};
use crate::sim::cache::{AUDIT_NS_MAX, CACHES, Cache};
use crate::sim::client::Client;
use crate::sim::node::QueuedInput;
use crate::sim::workload::{ACCOUNTS, COUNTERS};

/// All clients of a plan.
pub(super) fn clients(plan: Plan) -> Vec<Client> {
    let kinds = [("counter", COUNTERS), ("account", ACCOUNTS), ("brief", 3), ("left", 2)];
    let keys = |(kind, count)| (0..count).map(move |number| format!("{kind}:{number}"));
    let keys: Vec<String> = kinds.into_iter().flat_map(keys).collect();
    let count = plan.clients + if plan.caches { CACHES } else { 0 };
    let mut clients: Vec<Client> = (0..count).map(|_| Client::default()).collect();
    for (client, number) in clients.iter_mut().skip(plan.clients).zip(1..) {
        client.cache = Some(Cache::new(plan.seed ^ number << 56, keys.clone()));
    }
    clients
}

impl World {
    pub(super) fn cache_step(&mut self, client: usize) {
        let cache = self.clients[client].cache.as_mut();
        let Some(cache) =
            cache.filter(|it| it.wants_step(self.operations_left > 0) && !self.stopping)
        else {
            return;
        };
        let bytes = cache.step();
        let (core, conn) = self.connect(client);
        self.send(client, core, 1_000, QueuedInput::Received(conn, bytes));
    }

    pub(super) fn on_cache_bytes(&mut self, client: usize, bytes: &[u8]) -> Result<(), String> {
        let Some(cache) = &mut self.clients[client].cache else { return Ok(()) };
        let has_waited = !cache.wants_step(true);
        if !cache.on_bytes(bytes)? {
            return Err(format!("a cache was refused: {}", bytes.escape_ascii()));
        }
        if has_waited && cache.wants_step(true) {
            // Slow down in runs where other clients wait for seconds.
            let think_ns = self.rng.below(1_000_000 + self.now_ns / 50);
            self.schedule(self.now_ns + think_ns, Event::Step(client));
        }
        Ok(())
    }

    /// Compares each cache with the server.
    pub(super) fn audit_caches(&mut self) -> Result<(), String> {
        for client in 0..self.clients.len() {
            self.clients[client].cache.iter_mut().for_each(|cache| cache.is_auditing = true);
            self.cache_step(client);
        }
        self.run_until(|world| world.caches().all(Cache::is_audited))?;
        let until_ns = self.now_ns + AUDIT_NS_MAX;
        while let Some(missed) = self.find_missed_update() {
            if self.now_ns > until_ns || self.events.next_ns().is_none() {
                return Err(missed);
            }
            self.step()?;
        }
        self.outcome.compared = self.caches().map(|cache| cache.compared).sum();
        Ok(())
    }

    fn find_missed_update(&self) -> Option<String> {
        self.caches().find_map(Cache::missed)
    }

    fn caches(&self) -> impl Iterator<Item = &Cache> {
        self.clients.iter().filter_map(|client| client.cache.as_ref())
    }
}
