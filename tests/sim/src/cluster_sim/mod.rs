//! The cluster simulator: real nodes on virtual disks, networks and drifting clocks, with clients
//! that follow the leader. It runs in one thread from one seed, so a failure is reproducible.
//!
//! # Layout
//! - [`plan`]: a run's parameters. [`outcome`]: its statistics. [`planted`]: deliberate bugs.
//! - [`world`]: the event loop; [`network`] and [`nodes`]: its events. [`ending`]: final checks.
//! - [`faults`]: fault injection. [`rot`]: bit rot. [`spoiling`]: checkpoint I/O errors.
//!   [`clocks`]: clock jumps. [`pins`]: lost node keys. [`wipes`]: lost data directories.
//! - `scrubs`: a running node rewrites damaged files.
//! - `long_turns`: busy cores. `lasting_faults`: progress while links stay cut.
//! - [`healing`]: a lost node is replaced without an operator.
//! - Operator actions: [`timeouts`] (election timeout), [`members`], [`upgrades`], [`lone`]
//!   (standalone to cluster), [`spread`] (per-shard leaders), [`split`] (more shards).
//! - [`machine`]: a node's disk, clock and sockets. [`wires`]: connections. [`crowd`]: many nodes.
//!   `configuration`: its settings.
//! - [`client`]: client state; [`talk`]: client behaviour; [`operation`] and [`transaction`]:
//!   requests. [`caches`]: client-side caching. [`rights`]: users and libraries.
//! - `chains`: the order of a connection's writes and reads. `feature_probes`: clients for
//!   eviction and event streams. `sessions`: clients whose replies must equal a lone server's.
//!   `shared_clients`: clients that send their requests without waiting for replies.
//!   `operator_commands`: clients that inspect and administer the nodes.
//! - [`archives`]: restores. [`archive_slips`]: operator mistakes with the archive.
//!   `gaps`: the cause of each of its gaps. `evictions`: the cause of each eviction.
//!   `disconnects`: the cause of each disconnect.
//! - [`standby`]: two clusters, and the switches between them.
//! - [`holders`]: checks WAIT's replies against the disks. [`events`]: checks the event history.
//! - [`history`]: requests and replies, checked by [`register`], [`growth`] and [`graph`].
//! - The tests `transfers`, `takeovers`, `full_disks`, `stops`, `handovers`, `joins`, `pauses`,
//!   `scans`, `publications`, `exactly_once`, `listeners`, `client_drains` and `damaged_values`
//!   script scenarios that random seeds rarely reach, some with the clients of `scripted`.
//!   `bounds` tests limits.

pub(crate) mod archive_slips;
pub mod archives;
pub mod caches;
mod chains;
pub mod client;
pub(crate) mod clocks;
mod configuration;
pub mod crowd;
#[cfg(test)]
mod depositions;
mod disconnects;
mod documents;
pub mod ending;
pub mod events;
mod evictions;
#[cfg(test)]
mod exactly_once;
pub mod faults;
mod feature_probes;
mod gaps;
pub(crate) mod graph;
pub mod growth;
pub mod healing;
pub mod history;
pub mod holders;
mod lasting_faults;
#[cfg(test)]
mod listeners;
pub mod lone;
mod long_turns;
pub mod machine;
pub mod members;
pub mod network;
pub mod nodes;
pub mod operation;
mod operator_commands;
pub mod outcome;
pub(crate) mod pins;
pub mod plan;
pub mod planted;
pub(crate) mod probes;
pub(crate) mod register;
pub mod rights;
pub(crate) mod rot;
mod scripted;
mod scrubs;
mod searches;
mod sessions;
mod shared_clients;
pub mod split;
pub(crate) mod spoiling;
pub mod spread;
pub mod standby;
pub mod talk;
pub mod timeouts;
pub mod transaction;
pub mod upgrades;
#[cfg(test)]
mod vacancies;
pub(crate) mod wipes;
pub(crate) mod wires;
pub mod world;

#[cfg(test)]
mod bounds;
#[cfg(test)]
mod client_drains;
#[cfg(test)]
mod damaged_values;
mod founder;
#[cfg(test)]
mod full_disks;
#[cfg(test)]
mod handovers;
#[cfg(test)]
mod hangs;
#[cfg(test)]
mod joins;
#[cfg(test)]
mod pauses;
#[cfg(test)]
mod publications;
#[cfg(test)]
mod read_replicas;
#[cfg(test)]
mod regressions;
#[cfg(test)]
mod scans;
#[cfg(test)]
mod stops;
#[cfg(test)]
mod takeovers;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod transfers;
