//! `quoring-ctl`: looks at a data directory or a running server, and changes who is in a cluster.
//!
//! - [`log`]: prints what lies in segments. [`verify`]: says whether a directory is sound.
//! - [`client`]: the RESP client.
//! - [`effects`]: effects as a person reads them.
//! - [`nodes`]: who is in a cluster, and changes of that. [`token`]: the secret that they share.
//! - [`shards`]: spread leaders, and moves of shards. [`masters`]: the way to each leader.
//! - [`grow`]: a lone server becomes a cluster. [`split`]: a cluster gets more shards.
//! - [`import`]: RDB and AOF files into a running server. [`export`]: the way back.
//! - [`migrate`]: a running Redis or Valkey into a running server.
//! - [`archive`], [`restore`]: the past. [`destination`]: a new directory, made in [`parallel`].
//! - [`undo_flush`]: the way back from FLUSHALL. `unfinished`: the marks of interrupted work.
//! - [`owner`]: root writes as the user whose directory it is. [`tls`]: flags for TLS.
//! - [`rescue`]: a login for an operator who is locked out.
//! - [`status`]: a running server at a glance; [`cluster`]: how it stands among others.

pub mod archive;
pub mod client;
pub mod cluster;
pub mod destination;
pub mod effects;
pub mod encryption;
pub mod export;
pub mod grow;
pub mod import;
pub mod log;
pub mod masters;
pub mod migrate;
pub mod nodes;
pub mod owner;
pub mod parallel;
pub mod rescue;
pub mod restore;
pub mod shards;
pub mod split;
pub mod status;
pub mod tls;
pub mod token;
pub mod undo_flush;
pub mod unfinished;
pub mod verify;
