//! The single-node simulator: real `Core`s on a virtual disk, network and clock. It runs in one
//! thread from one seed, so a failure is reproducible.
//!
//! # Layout
//! - [`disk`]: synced and unsynced data. [`node`]: cores, their message queues, and the clock.
//! - [`recovery`]: loads shards from the simulated disk.
//! - [`quiet`]: one client and no faults, to bring a disk or core into a given state.
//!   `manual_node`: a manually stepped node. `volumes`: disks that fill up and are freed.
//! - [`client`]: simulated RESP clients. [`workload`]: their operations.
//! - [`checker`]: checks histories, with [`own_keys`] and [`accounts`]. [`world`]: runs one seed;
//!   [`outcome`]: its statistics. [`planted`]: deliberate bugs.
//! - [`cache`]: a client with a cache and keyspace notifications.
//! - `shared_client`: a client that sends its requests without waiting for replies.
//! - [`streams`]: the stream workload and its checks. `disk_faults`: failing and full disks.
//! - `journal`: the file in which cores share a write. `events`: event streams under any workload.
//! - [`tally`]: one counter kept in several data types.

pub mod accounts;
pub mod cache;
pub mod checker;
pub mod client;
pub(crate) mod client_moves;
pub mod disk;
mod disk_faults;
pub mod encryption;
pub(crate) mod events;
pub mod files;
mod holders;
pub mod hosts;
pub(crate) mod journal;
pub mod node;
pub(crate) mod object_store;
pub mod outcome;
pub(crate) mod own_keys;
pub mod planted;
#[cfg(test)]
pub(crate) mod quiet;
pub mod recovery;
pub mod scripts;
pub(crate) mod shared_client;
pub mod streams;
pub mod tally;
pub(crate) mod workload;
pub mod world;

#[cfg(test)]
mod bounds;
#[cfg(test)]
mod checker_tests;
#[cfg(test)]
mod cold_replies;
#[cfg(test)]
mod cold_values;
#[cfg(test)]
mod command_order;
mod core_changes;
#[cfg(test)]
mod event_delivery;
#[cfg(test)]
mod event_streams;
#[cfg(test)]
mod log_bounds;
#[cfg(test)]
pub(crate) mod manual_node;
#[cfg(test)]
mod memory_pressure;
#[cfg(test)]
mod parked;
#[cfg(test)]
mod pipelines;
#[cfg(test)]
mod prefixes;
#[cfg(test)]
mod published;
#[cfg(test)]
mod rollbacks;
#[cfg(test)]
mod routes;
#[cfg(test)]
mod scans;
#[cfg(test)]
mod series;
#[cfg(test)]
mod shared_connections;
#[cfg(test)]
mod stages;
#[cfg(test)]
mod starts;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod volumes;
