//! End-to-end tests: the real binary, crashes, the protocol as clients see it.
//!
//! # Layout
//! - The crates `harness` and `simulator` start real servers and simulated ones.
//! - [`differential`]: random commands to Redis and Quoring, and where they differ.
//! - [`transcript`]: replies of real servers, recorded and replayed.
//! - [`fuzz`]: seeded fuzzers for network and disk input.
//! - `tests/server`: a standalone server. `tests/cluster`: clusters.
//! - `tests/models`: model checks, without a server.
//! - `clients`: client libraries of other languages.

pub mod differential;
pub mod fuzz;
pub mod transcript;
