//! The deterministic state machine of one core. It has no clock, thread, file or socket.
//!
//! # Layout
//! From the top down. A module uses only modules below it; the tidy check enforces this.
//! - [`dispatch`] runs commands, and [`core`] the event loop's turn. Read `core::turn` first.
//! - `routes`: a folder for each way in which an operation reaches other cores, threads or nodes.
//! - `failover`: a change of leader. `backup`: the archive and standbys.
//! - [`admin`]: the handlers of server commands.
//! - The parts of a core: `long_jobs`, `fan_outs`, [`script`], [`pubsub`], [`clients`],
//!   `standby`, [`replica`] with its [`links`], [`checkpoint`], [`eviction`], [`store`], and the
//!   [`context`].
//! - Plain data: [`mesh`] messages between cores, [`metrics`], a client's [`connection`], and the
//!   [`completion`] of background work.

#![deny(clippy::print_stderr, clippy::print_stdout)] // These panic if the stream is closed.

pub mod admin;
mod backup;
pub mod checkpoint;
pub mod clients;
pub mod completion;
pub mod connection;
pub mod context;
pub mod core;
pub(crate) mod dispatch;
pub mod eviction;
pub mod failover;
mod fan_outs;
pub mod links;
mod long_jobs;
pub mod mesh;
pub mod metrics;
pub mod pubsub;
pub mod replica;
mod routes;
pub mod script;
mod standby;
pub mod store;
