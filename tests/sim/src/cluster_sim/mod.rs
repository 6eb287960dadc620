//! The simulator of a whole cluster: real nodes on virtual disks, networks and clocks that drift,
//! in one thread, from one seed, with clients that move to who leads. A seed that fails is a bug
//! report: the same seed fails again.
//!
//! # Layout
//! - [`plan`]: what a seed is run with; [`outcome`]: what happened. [`planted`]: rules that are
//!   switched off.
//! - [`world`]: events, in order; [`network`] and [`nodes`]: those of each kind; [`faults`]: what
//!   goes wrong, [`rot`]: on disks, [`spoiling`]: with checkpoints, [`clocks`]: with the time;
//!   [`pins`]: with keys of links; [`ending`]: the faults cease, and the verdict.
//! - [`timeouts`]: the election timeout changes. [`members`]: machines join and are taken out.
//!   [`upgrades`]: programs change, and the cluster's version. [`lone`]: a lone server grows.
//!   [`spread`]: leaders are spread, and shards move. [`split`]: they become more. [`crowd`]: many
//!   nodes.
//! - [`wipes`]: several nodes lose their directories at once.
//! - [`machine`]: a node with its disk, clock and connections; [`wires`]: connections between them.
//! - [`client`]: what virtual clients hold; [`talk`]: what they do; [`operation`]: what they ask,
//!   [`transaction`]: of several keys at once. [`caches`]: those with a cache.
//!   [`rights`]: those that change and try users and libraries. [`archives`]: restores.
//!   [`archive_slips`]: copies that use the same archive, and deleted bases.
//! - [`holders`]: whether nodes have on their disks what a client was told that they have.
//! - [`history`]: what was asked and answered, and what must hold of it: [`register`], [`growth`],
//!   [`graph`].
//! - Of the tests, `transfers`, `takeovers`, `full_disks` and `stops` bring about what seeds seldom
//!   meet, and `bounds` fills bounds.

pub mod archive_slips;
pub mod archives;
pub mod caches;
pub mod client;
pub mod clocks;
pub mod crowd;
pub mod ending;
pub mod faults;
pub mod graph;
pub mod growth;
pub mod history;
pub mod holders;
pub mod lone;
pub mod machine;
pub mod members;
pub mod network;
pub mod nodes;
pub mod operation;
pub mod outcome;
pub mod pins;
pub mod plan;
pub mod planted;
pub mod probes;
pub mod register;
pub mod rights;
pub mod rot;
pub mod split;
pub mod spoiling;
pub mod spread;
pub mod talk;
pub mod timeouts;
pub mod transaction;
pub mod upgrades;
pub mod wipes;
pub mod wires;
pub mod world;

#[cfg(test)]
mod bounds;
#[cfg(test)]
mod full_disks;
#[cfg(test)]
mod hangs;
#[cfg(test)]
mod stops;
#[cfg(test)]
mod takeovers;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod transfers;
