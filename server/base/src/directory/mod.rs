//! The description of a data directory, shared by the cores and the `storage` crate.
//!
//! - [`identity`], [`origin`]: the node that owns it, and the file that records this.
//! - [`catalogue`]: the checkpoints of a shard. [`orders`]: a core's requests for blocking work.
//! - [`replace`]: the atomic replacement of a file.

pub mod catalogue;
pub mod error;
pub mod identity;
pub mod orders;
pub mod origin;
pub mod replace;
pub mod values;

use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

/// The checkpoint subdirectory of a data directory.
pub const CHECKPOINTS: &str = "checkpoints";

/// The file in the folder of core 0 that names the journal while a restart needs it.
pub const JOURNAL_MARKER: &str = "journal.id";
pub const SEGMENT_SUFFIX: &str = ".log";

/// A segment's path: sixteen hexadecimal digits, so that names sort as numbers.
pub fn segment_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016x}{SEGMENT_SUFFIX}"))
}

/// The data id shown to clients. The real id is secret: it seeds key hashes and log checksums.
pub fn public_id(cluster: u128) -> u128 {
    let digest = Sha256::digest(cluster.to_le_bytes());
    if cluster == 0 { 0 } else { u128::from_le_bytes(std::array::from_fn(|at| digest[at])) }
}
