//! The commands of `quoring-ctl`, for data directories, running servers and clusters.
//!
//! - [`log`]: prints log segments. [`verify`]: checks a data directory.
//! - [`client`]: the RESP client. `failover`: retries. [`doctor`]: measures a machine.
//! - [`effects`]: formats logged effects.
//! - [`nodes`]: membership. [`token`]: rotates the cluster token.
//! - [`plan`]: sets up a secure cluster.
//! - [`can_stop`]: whether the cluster tolerates the loss of a node.
//! - [`client_drain`]: moves a node's clients away.
//! - [`shards`]: spread leaders and shard moves. [`masters`]: each slot's leader.
//! - [`grow`]: converts a standalone server to a cluster. [`split`]: adds shards.
//! - [`import`]: loads RDB and AOF files. [`export`]: writes an RDB file.
//! - [`migrate`]: live migration from Redis or Valkey. [`mirror`]: the way back.
//! - [`changes`]: the change feed. [`delete`]: deletes keys by pattern.
//! - [`archive`], [`restore`]: backups. [`destination`]: a new directory, built in [`parallel`].
//! - [`memory`]: restores of more data than fits in memory.
//! - `capacity`: whether data fits a server. `event_streams`, `rules`: keys that need special care.
//! - [`undo_flush`]: reverts FLUSHALL. `unfinished`: markers of interrupted work.
//! - [`databases`]: the databases that take incoming data.
//! - [`loading`]: keeps applications out of a database that is being filled.
//! - [`owner`]: makes root write as the directory's owner. [`tls`]: TLS flags.
//! - [`rescue`]: a login for an operator who is locked out. `access`: warnings of open servers.
//! - [`status`]: a server's health; [`cluster`]: its cluster section. `health`: the findings.
//! - [`promote`]: switches regions. `operator`: questions at a terminal, and Ctrl-C.
//! - [`rotate`]: a new token or key for all [`members`]. [`events`]: the cluster's history.
//! - [`console`]: the web console. [`dev`]: a local cluster for trials.
//! - [`top`]: the load of all nodes. [`cli`]: starts `redis-cli`.

mod access;
pub mod archive;
pub mod can_stop;
mod capacity;
pub mod changes;
pub mod cli;
pub mod client;
pub mod client_drain;
pub mod cluster;
pub mod console;
pub mod databases;
pub mod delete;
pub(crate) mod destination;
pub mod dev;
pub mod doctor;
pub mod effects;
pub mod encryption;
mod event_streams;
pub mod events;
pub mod export;
mod failover;
pub mod grow;
mod health;
pub mod import;
mod indexes;
pub mod loading;
pub mod log;
pub(crate) mod masters;
pub mod members;
pub mod memory;
pub mod migrate;
pub mod mirror;
pub mod nodes;
mod operator;
pub mod owner;
pub(crate) mod parallel;
pub mod plan;
pub mod promote;
pub mod rescue;
pub mod restore;
pub mod rotate;
mod rules;
pub mod server_flags;
pub mod shards;
pub mod split;
pub mod status;
pub mod tls;
pub mod token;
pub mod top;
pub mod undo_flush;
pub mod unfinished;
pub mod verify;
mod wait;
