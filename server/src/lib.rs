//! The server process. It joins the crates below `server/`.
//!
//! # Layout
//! - [`startup`]: from flags to running cores. [`glue`]: a core as the runtime drives it.
//! - [`endpoint`]: the HTTP port for metrics and health checks.

#![deny(clippy::print_stderr, clippy::print_stdout)] // These panic if the stream is closed.

pub mod endpoint;
pub(crate) mod glue;
pub mod startup;

use features as _;
