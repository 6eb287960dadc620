//! Cluster tests of the real binary, one module per topic. `QUORING_BIN` overrides the binary.
#![allow(clippy::unwrap_used)] // A test stops at the first thing that is not as it should be.

mod archives;
mod catchup;
mod checkpoints;
mod copies;
mod core_ports;
mod cores;
mod discovery;
mod encryption;
mod events;
mod exports;
mod failover;
mod growth;
mod handover;
mod healing;
mod links;
mod logins;
mod members;
mod metrics;
mod moves;
mod network;
mod scripts;
mod sessions;
mod settings;
mod spread;
mod streams;
mod tasks;
mod timeouts;
mod tls;
mod token_logins;
mod tokens;
mod tunnel;
mod upgrades;
mod versions;
mod waits;
mod wiped;
