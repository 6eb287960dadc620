//! The real binary as a server without peers: a module a topic. `QUORING_BIN` names another binary.
#![allow(clippy::unwrap_used)] // A test stops at the first thing that is not as it should be.

mod admin;
mod backups;
mod blocking;
mod checkpoints;
mod clients;
mod conformance;
mod crash;
mod crowds;
mod descriptors;
mod encryption;
mod faults;
mod functions;
mod limits;
mod memory;
mod metrics;
mod migrate;
mod notifications;
mod processes;
mod protocol;
mod pubsub;
mod reads;
mod removed;
mod restores;
mod rights;
mod s3;
mod scripts;
mod sessions;
mod starts;
mod strangers;
mod streams;
mod tls;
mod transcripts;
mod turns;
mod upgrades;
mod users;
