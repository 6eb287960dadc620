//! The server process.
//!
//! # Layout
//! From the top down. A module knows only modules below it; the tidy check has the arrows.
//! - [`startup`]: from flags to running cores. [`glue`]: a core as the runtime drives it.
//! - [`endpoint`]: the metrics port, beside the cores.
//! - Flows over several parts: [`dispatch`] for commands, [`core`] for the turn.
//! - [`admin`]: the handlers of the server's own commands.
//! - Parts of a core: [`tunnel`], [`pubsub`], [`crossing`], [`clients`], [`replica`] with its
//!   [`links`], [`checkpoint`], [`eviction`], [`store`], and the [`context`] that all of them take.
//! - Plain data: [`mesh`] between cores, [`metrics`], one client's [`connection`], the protocol in
//!   [`resp`], the [`placement`] of shards.
//! - [`storage`]: the data directory. [`config`]: the settings. [`process`]: its resources.
//! - [`runtime`]: threads, sockets, files and io_uring. [`machine`]: its boundary with a core.
//! - [`acl`]: users and their rights.
//! - [`limits`]: every bound.

#![deny(clippy::print_stderr, clippy::print_stdout)] // These panic where nobody reads.

pub mod acl;
pub mod admin;
pub mod checkpoint;
pub mod clients;
pub mod config;
pub mod connection;
pub mod context;
pub mod core;
pub mod crossing;
pub mod dispatch;
pub mod endpoint;
pub mod eviction;
pub mod glue;
pub mod limits;
pub mod links;
pub mod machine;
pub mod mesh;
pub mod metrics;
pub mod placement;
pub mod process;
pub mod pubsub;
pub mod replica;
pub mod resp;
pub mod runtime;
pub mod script;
pub mod startup;
pub mod storage;
pub mod store;
pub mod tunnel;
