//! Services that all nodes of a simulated cluster share: name resolution and object stores.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use base::directory::orders::LookUpOrder;
use server_core::completion::LogDone;

use super::object_store::FaultyStore;

#[derive(Clone, Default)]
pub struct Hosts {
    names: Arc<Mutex<BTreeMap<String, SocketAddr>>>,
    store: Arc<FaultyStore>,
    /// The store of the other region.
    pub source: Arc<FaultyStore>,
    pub begins_as_standby: bool,
}

impl Hosts {
    /// Those of a primary and of its standby.
    pub(crate) fn for_two_regions() -> [Hosts; 2] {
        let first = Hosts::default();
        let (store, source) = (Arc::clone(&first.source), Arc::clone(&first.store));
        [first, Hosts { store, source, begins_as_standby: true, ..Hosts::default() }]
    }

    /// The shared object store.
    pub fn store(&self) -> &FaultyStore {
        &self.store
    }

    pub fn set(&self, name: String, address: SocketAddr) {
        self.names.lock().expect("no thread but this one").insert(name, address);
    }

    pub(crate) fn look_up(&self, request: &LookUpOrder) -> LogDone {
        let hosts = self.names.lock().expect("no thread but this one");
        let found = request.names.iter().filter_map(|name| hosts.get(name).copied());
        let found =
            found.filter(|at| request.own.iter().all(|local| local.port() != at.port())).collect();
        let unknown = request.names.iter().filter(|name| !hosts.contains_key(*name));
        LogDone::LookedUp { found, unknown: unknown.cloned().collect() }
    }
}
