//! The clients of a cluster that have a [`Cache`]. They stay at a node until it disconnects them.

use super::client::Client;
use super::operation::{COUNTERS, PAIRS, REGISTERS};
use super::world::{Event, World};
use crate::sim::cache::{AUDIT_NS_MAX, CACHES, Cache};

const THINK_NS_MAX: u64 = 100_000_000;

impl World {
    pub(crate) fn add_caches(&mut self) {
        let kinds = [("r", REGISTERS), ("c", COUNTERS), ("a", PAIRS), ("b", PAIRS), ("ending", 3)];
        let keys = |(kind, count)| (0..count).map(move |number| format!("{kind}{number}"));
        let keys: Vec<String> = kinds.into_iter().flat_map(keys).collect();
        for _ in 0..CACHES {
            let mut client = Client::listener();
            client.cache = Some(Cache::new(self.rng.next_u64(), keys.clone()));
            self.clients.push(client);
        }
    }

    pub(crate) fn cache_step(&mut self, client: usize) {
        let wants_step = |cache: &Cache| cache.wants_step(self.left > 0);
        if self.clients[client].cache.as_ref().is_some_and(wants_step)
            && self.connect_client(client)
            && let Client { wire: Some(wire), cache: Some(cache), .. } = &mut self.clients[client]
        {
            let (wire, bytes) = (*wire, cache.step());
            self.send_bytes(wire, 0, bytes, 0);
        }
    }

    pub(crate) fn on_cache_bytes(&mut self, client: usize, bytes: &[u8]) -> Result<(), String> {
        let Some(cache) = &mut self.clients[client].cache else { return Ok(()) };
        self.history.note(self.now_ns, || format!("cache {client}: {}", bytes.escape_ascii()));
        let has_waited = !cache.wants_step(true);
        if !cache.on_bytes(bytes)? {
            self.drop_client(client);
        } else if has_waited && cache.wants_step(true) {
            let think_ns = self.rng.below(THINK_NS_MAX);
            self.after(think_ns, Event::Step { client });
        }
        Ok(())
    }

    /// Compares each cache with the leader. A client whose machine died silently gets no reply.
    pub(crate) fn audit_caches(&mut self) -> Result<(), String> {
        for client in 0..self.clients.len() {
            self.clients[client].cache.iter_mut().for_each(|cache| cache.is_auditing = true);
            self.cache_step(client);
        }
        let until_ns = self.now_ns + AUDIT_NS_MAX;
        while self.now_ns < until_ns && !self.caches().all(Cache::is_audited) {
            self.step()?;
        }
        if let Some(missed) = self.missed_update() {
            self.run_until(AUDIT_NS_MAX, &missed, |world| world.missed_update().is_none())?;
        }
        self.outcome.compared = self.caches().map(|cache| cache.compared).sum();
        Ok(())
    }

    fn missed_update(&self) -> Option<String> {
        self.caches().find_map(Cache::missed)
    }

    fn caches(&self) -> impl Iterator<Item = &Cache> {
        self.clients.iter().filter_map(|client| client.cache.as_ref())
    }
}
