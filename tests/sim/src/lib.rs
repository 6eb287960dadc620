//! Deterministic simulators, which run the real cores on a virtual disk, network and clock.
//!
//! # Layout
//! - [`sim`]: one node. [`cluster_sim`]: several nodes in one thread.
//! - [`swarm`]: runs whose seed chooses their [`features`]. `tiering`: nodes with value files.
//! - `scenario`: a plan of either simulator, with its features.
//! - [`planted`]: deliberate bugs, which show that the simulators would find real ones.
//! - `rot`: every byte of a data directory damaged, one at a time.

mod agenda;
pub mod cluster_sim;
pub mod features;
#[cfg(test)]
mod invariants;
pub mod planted;
#[cfg(test)]
mod rot;
mod scenario;
pub mod sim;
pub mod swarm;
mod tiering;
