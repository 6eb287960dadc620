//! A server under test and a client for it.
//!
//! - [`server`]: starts, kills and stops the real binary. [`client`]: speaks RESP to it.
//! - [`cluster`]: several servers; [`network`]: network partitions and delays.
//! - [`ports`]: port reservations. [`volume`]: file systems to be filled up.
//! - [`cases`]: common helpers. [`archive`]: directories of earlier releases.
//! - [`certificates`]: a CA for tests of TLS. [`site`]: a folder for directories and archives.
//! - [`issuer`]: an issuer of tokens. [`encryption`]: the switch that encrypts all files.
//! - [`proxy`]: records the traffic between nodes. [`resp`]: decodes replies.

pub mod archive;
pub mod cases;
pub mod certificates;
pub mod client;
pub mod cluster;
pub mod encryption;
pub mod files;
pub mod issuer;
pub mod metrics;
pub mod network;
pub mod ports;
pub mod proxy;
pub mod resp;
pub mod server;
pub mod site;
pub mod volume;

pub use client::{Client, Value, encode};
pub use cluster::Cluster;
pub use server::Server;
