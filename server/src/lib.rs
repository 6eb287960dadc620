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

pub use ::runtime::process;
pub use base::{acl, machine, placement, resp};
pub use server_core::{clients, context, crossing, eviction, mesh, metrics, script, store};

// Modules of the same three crates, to which `compat` adds former paths.
#[doc(inline)]
pub use compat::modules::{
    admin, checkpoint, config, connection, core, dispatch, limits, links, pubsub, replica, runtime,
    tunnel,
};
#[doc(hidden)]
pub use compat::modules::{commit, memory};

/// The data directory.
pub mod storage {
    pub use ::storage::*;

    /// A core's requests for blocking work, and their results.
    pub mod orders {
        pub use base::directory::orders::*;
        pub use server_core::completion::LogDone;
    }
}
