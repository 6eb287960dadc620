//! Tests of the whole: the real binary, crashes, the protocol as clients see it.
//!
//! # Layout
//! - [`harness`], [`sim`], [`cluster_sim`], [`planted`]: re-exported from their own crates.
//! - [`differential`]: random commands to Redis and Quoring, and where they differ.
//! - [`transcript`]: replies of real servers, recorded and replayed.
//! - [`fuzz`]: cases made from a seed for what reads bytes of clients and disks.
//! - `tests/server`: the real binary alone, a module a topic. `tests/cluster`: several of them.
//! - `tests/models`: every state of small models, without a server.
//! - `clients`: client libraries of other languages.

pub mod differential;
pub mod fuzz;
pub mod transcript;

pub use harness;
pub use simulator::{cluster_sim, planted, sim};
