//! Name resolution, the same for all nodes of a world.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use server::storage::orders::{LogDone, LookUpOrder};

use super::object_store::FaultyStore;

#[derive(Clone, Default)]
pub struct Hosts(Arc<Mutex<BTreeMap<String, SocketAddr>>>, Arc<FaultyStore>);

impl Hosts {
    /// The shared object store.
    pub fn store(&self) -> &FaultyStore {
        &self.1
    }

    pub fn set(&self, name: String, address: SocketAddr) {
        self.0.lock().expect("no thread but this one").insert(name, address);
    }

    pub fn look_up(&self, order: &LookUpOrder) -> LogDone {
        let hosts = self.0.lock().expect("no thread but this one");
        let found = order.names.iter().filter_map(|name| hosts.get(name).copied());
        let found =
            found.filter(|at| order.own.iter().all(|own| own.port() != at.port())).collect();
        let unknown = order.names.iter().filter(|name| !hosts.contains_key(*name));
        LogDone::LookedUp { found, unknown: unknown.cloned().collect() }
    }
}
