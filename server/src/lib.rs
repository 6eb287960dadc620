//! The server process. It joins the crates below `server/`, and re-exports their modules.
//!
//! # Layout
//! - [`startup`]: from flags to running cores. [`glue`]: a core as the runtime drives it.
//! - [`endpoint`]: the HTTP port for metrics and health checks.

#![deny(clippy::print_stderr, clippy::print_stdout)] // These panic if the stream is closed.

pub mod endpoint;
pub mod glue;
pub mod startup;

pub use ::runtime::{self, process};
pub use base::{acl, config, limits, machine, placement, resp};
pub use server_core::{
    admin, checkpoint, connection, core, links, mesh, metrics, replica, script, store,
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
