//! Blocking access to the data directory, for startup, background jobs and tools.
//!
//! A core uses only the plain data of [`base::directory`].
//!
//! - [`new_directory`], [`marker`]: the first start. [`known_peers`]: other nodes. [`keys`]: keys.
//! - [`recovery`]: loads [`checkpoints`] from [`checkpoint_files`], then log [`segments`] through
//!   [`readers`], [`replay`] and [`appliers`]. [`newest`]: detects missing files.
//! - [`values`]: the value files of tiering. [`scrubber`]: watches the files of a running server.
//! - [`journal`]: completes the logs from the file in which cores share a write.
//! - [`rebuild`], [`rebuild_files`]: reload one shard while the server runs.
//! - [`repair`], [`offline`]: offline changes by `quoring-ctl`. [`progress`]: log lines.
//! - [`split`]: increases the shard count at startup. [`parents`]: recovery after an online split.
//! - [`archive`]: archive stores. [`http`]: the client for S3, key services and issuers.
//! - [`issuers`]: token issuers' keys. [`audit_log`]: the audit log writer.

#![deny(clippy::print_stderr, clippy::print_stdout)] // These panic if the stream is closed.

pub(crate) mod appliers;
pub mod archive;
pub mod audit_log;
pub mod checkpoint_files;
pub mod checkpoints;
pub mod http;
pub mod issuers;
pub mod journal;
pub mod keys;
pub mod known_peers;
pub mod marker;
pub mod new_directory;
pub mod newest;
pub mod offline;
pub mod parents;
pub mod progress;
pub mod readers;
pub mod rebuild;
pub mod rebuild_files;
pub mod recovery;
pub mod repair;
pub mod replay;
pub mod scrubber;
pub mod segments;
pub mod split;
pub mod values;
