//! The startup banner: recovery statistics, listeners, and how ports and files are protected.
//!
//! Invariant: only the last line has `address=` and the word `ready`. Scripts wait for it.

use std::net::SocketAddr;

use base::acl::table::Users;
use base::config::{Config, Durability};
use base::machine::tls::ClientAuth;
use runtime::{Io, Running};
use storage::recovery::Recovered;

/// A node learns only later whether it has a leader, or was removed.
const SERVES: &str = "only if its cluster agrees: ask quoring-ctl ready";

pub(super) struct Banner {
    io: Io,
    shards: usize,
    entries_recovered: u64,
    records_truncated: u64,
    /// Entries dropped because their transaction was incomplete in some log.
    entries_discarded: u64,
}

impl Banner {
    pub(super) fn new(io: Io, recovered: &Recovered) -> Banner {
        Banner {
            io,
            shards: recovered.shards.count(),
            entries_recovered: recovered.replayed.entries,
            records_truncated: recovered.tails.iter().map(|tail| tail.cut_records).sum(),
            entries_discarded: recovered.replayed.entries_cut(),
        }
    }

    pub(super) fn announce(&self, running: &Running, config: &Config, users: &Users) {
        for line in security_summary(running, config, users) {
            tracing::info!(target: "quoring", "{line}");
        }
        let addresses: Vec<String> = running.addresses().iter().map(ToString::to_string).collect();
        let has_log = config.durability != Durability::None;
        let directory = has_log.then(|| config.dir.display().to_string());
        tracing::info!(
            target: "quoring",
            version = env!("CARGO_PKG_VERSION"),
            cores = config.cores,
            io = self.io.name(),
            shards = self.shards,
            directory = directory.as_deref().unwrap_or("none"),
            durability = config.durability.name(),
            entries_recovered = self.entries_recovered,
            records_truncated = self.records_truncated,
            entries_discarded = self.entries_discarded,
            serves = config.is_member().then_some(SERVES),
            address = %addresses.join(" "),
            "ready"
        );
    }
}

/// One line for each listener, then one for each thing that is stored.
fn security_summary(running: &Running, config: &Config, users: &Users) -> Vec<String> {
    let mut lines = Vec::new();
    lines.extend(running.addresses().iter().map(|at| describe_client_listener(*at, config, users)));
    for (core, port) in config.all_ports_of_cores() {
        let core_addresses = config.bind.iter().map(|ip| SocketAddr::new(*ip, port));
        lines.extend(
            core_addresses
                .map(|at| format!("{}; core {core}", describe_client_listener(at, config, users))),
        );
    }
    if let Some((path, _)) = config.unix_socket() {
        let auth = if users.is_open() { "without a login" } else { "after a login" };
        lines.push(format!("listener {}: clients of this machine, {auth}; no TLS", path.display()));
    }

    let http =
        |at: SocketAddr| describe_listener(at, "scrapers and probes", "without a login", "no TLS");
    lines.extend(config.metrics_addresses().into_iter().map(http));

    let encryption = config.link_protection();
    let nodes =
        |at: &SocketAddr| describe_listener(*at, "nodes", "with the cluster's token", encryption);
    lines.extend(running.peer_addresses().iter().map(nodes));

    lines.push(format!("data at rest: {}", super::encryption::protection(config)));
    let issuers = config.access.issuers_file.iter();
    lines.extend(issuers.map(|file| format!("issuers of tokens: {}", file.display())));
    let audit = config.access.audit.file.as_ref().map(|file| file.display().to_string());
    lines.push(format!("audit log: {}", audit.as_deref().unwrap_or("none")));
    lines
}

fn describe_listener(address: SocketAddr, clients: &str, auth: &str, encryption: &str) -> String {
    let scope = if address.ip().is_loopback() { "this machine" } else { "the network" };
    format!("listener {address}: {clients} of {scope}, {auth}; {encryption}")
}

fn describe_client_listener(address: SocketAddr, config: &Config, users: &Users) -> String {
    let is_sentinel = config.discovery.is_sentinel_port(address.port());
    let auth = match users.is_open() || is_sentinel && !config.discovery.sentinel_auth {
        true => "without a login",
        false => "after a login",
    };
    let encryption = match config.tls.settings.client_auth {
        _ if !config.is_tls_port(address.port()) => "no TLS",
        ClientAuth::Yes => "TLS, with a client certificate",
        _ => "TLS",
    };
    describe_listener(
        address,
        if is_sentinel { "Sentinel clients" } else { "clients" },
        auth,
        encryption,
    )
}
