//! The server process. It joins the crates below `server/`, and re-exports their modules.
//!
//! # Layout
//! - [`startup`]: from flags to running cores. [`glue`]: a core as the runtime drives it.
//! - [`endpoint`]: the HTTP port for metrics and health checks.
//! - `compat`: deprecated exports of earlier releases.

#![deny(clippy::print_stderr, clippy::print_stdout)] // These panic if the stream is closed.

mod compat;
pub mod endpoint;
pub mod glue;
pub mod startup;

pub use base::{acl, config, limits, machine, placement, resp};
pub use runtime;
pub use runtime::process;
pub use server_core::{
    admin, checkpoint, clients, connection, context, core, crossing, dispatch, eviction, links,
    mesh, metrics, pubsub, replica, script, store, tunnel,
};

/// The data directory.
pub mod storage {
    pub use ::storage::*;

    /// A core's requests for blocking work, and their results.
    pub mod orders {
        pub use base::directory::orders::*;
        pub use server_core::completion::LogDone;
    }
}
