//! The description of a data directory, shared by the cores and the `storage` crate.
//!
//! - [`identity`], [`origin`]: the node that owns it, and the file that records this.
//! - [`catalogue`]: the checkpoints of a shard. [`orders`]: a core's requests for blocking work.

pub mod catalogue;
pub mod error;
pub mod identity;
pub mod orders;
pub mod origin;

use std::path::{Path, PathBuf};

pub const SEGMENT_SUFFIX: &str = ".log";

/// Where segment `number` lies: sixteen hexadecimal digits, so that names sort as numbers.
pub fn segment_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016x}{SEGMENT_SUFFIX}"))
}
