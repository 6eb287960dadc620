//! The start banner: the node's figures, its listeners, and how each thing is protected.
//!
//! Invariant: only the last line has `address=` and the word `ready`. Scripts wait for it.

use std::net::SocketAddr;

use crate::acl::table::Users;
use crate::config::{Config, Durability};
use crate::machine::tls::ClientAuth;
use crate::runtime::{Io, Running};

pub struct Banner {
    pub cores: usize,
    pub io: Io,
    /// A node learns only later whether it has a leader, or was removed.
    pub is_member: bool,
    pub shards: usize,
    pub directory: Option<String>,
    pub durability: Durability,
    pub entries_recovered: u64,
    pub records_cut: u64,
    /// Entries of transactions that were not whole in all their logs.
    pub entries_cut: u64,
}

impl Banner {
    pub fn announce(&self, running: &Running, config: &Config, users: &Users) {
        for line in protections(running, config, users) {
            tracing::info!(target: "quoring", "{line}");
        }
        let addresses: Vec<String> = running.addresses().iter().map(ToString::to_string).collect();
        tracing::info!(
            target: "quoring",
            version = env!("CARGO_PKG_VERSION"),
            cores = self.cores,
            io = self.io.name(),
            shards = self.shards,
            directory = self.directory.as_deref().unwrap_or("none"),
            durability = self.durability.name(),
            entries_recovered = self.entries_recovered,
            records_cut = self.records_cut,
            entries_cut = self.entries_cut,
            serves = self.is_member.then_some("only if its cluster agrees: ask quoring-ctl ready"),
            address = %addresses.join(" "),
            "ready"
        );
    }
}

/// One line for each listener, then one for each thing that is stored.
fn protections(running: &Running, config: &Config, users: &Users) -> Vec<String> {
    let mut lines = Vec::new();
    lines.extend(running.addresses().iter().map(|at| client_listener(*at, config, users)));

    let http = |at: SocketAddr| listener(at, "scrapers and probes", "without a login", "no TLS");
    lines.extend(config.metrics_addresses().into_iter().map(http));

    let nodes = |at: &SocketAddr| listener(*at, "nodes", "with the cluster's token", "no TLS");
    lines.extend(running.peer_addresses().iter().map(nodes));

    lines.push(format!("data at rest: {}", super::encryption::protection(config)));
    lines
}

fn listener(address: SocketAddr, clients: &str, entry: &str, wire: &str) -> String {
    let reach = if address.ip().is_loopback() { "this machine" } else { "the network" };
    format!("listener {address}: {clients} of {reach}, {entry}; {wire}")
}

fn client_listener(address: SocketAddr, config: &Config, users: &Users) -> String {
    let is_sentinel = config.discovery.is_sentinel_port(address.port());
    let entry = match users.is_open() || is_sentinel && !config.discovery.sentinel_auth {
        true => "without a login",
        false => "after a login",
    };
    let wire = match config.tls.settings.client_auth {
        _ if !config.is_tls_port(address.port()) => "no TLS",
        ClientAuth::Yes => "TLS, with a client certificate",
        _ => "TLS",
    };
    listener(address, if is_sentinel { "Sentinel clients" } else { "clients" }, entry, wire)
}
