//! The data directory, as a start, a job beside a core, or a tool reads it. This code may block.
//!
//! A core knows only [`orders`], [`catalogue`] and [`identity`]'s plain data.
//!
//! - [`identity`], [`origin`], [`known_peers`]: the owner of the directory. [`keys`]: its keys.
//! - [`recovery`]: all data, from [`checkpoints`] in [`checkpoint_files`] and from [`segments`]
//!   that [`readers`], [`replay`] and [`appliers`] go through. [`newest`]: the files that must be
//!   there.
//! - [`rebuild`], [`rebuild_files`]: one shard, while the server runs.
//! - [`repair`], [`alone`]: changes by `quoring-ctl`. [`progress`]: log lines. [`error`].
//! - [`split`]: more shards for a lone server, at a start.
//! - [`archive`]: stores of the archive. [`http`]: the client for S3, key services and issuers.
//! - [`issuers`]: the keys of tokens. [`audit_log`]: its file.

#![deny(clippy::print_stderr, clippy::print_stdout)] // These panic if the stream is closed.

pub mod alone;
pub mod appliers;
pub mod archive;
pub mod audit_log;
pub mod checkpoint_files;
pub mod checkpoints;
pub mod http;
pub mod issuers;
pub mod keys;
pub mod known_peers;
pub mod marker;
pub mod new_directory;
pub mod newest;
pub mod progress;
pub mod readers;
pub mod rebuild;
pub mod rebuild_files;
pub mod recovery;
pub mod repair;
pub mod replay;
pub mod segments;
pub mod split;

pub use base::directory::{catalogue, error, identity, orders, origin};

#[doc(hidden)] // Names of version 0.2.
pub use self::known_peers as acquaintances;
