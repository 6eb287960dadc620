//! Command processing, from a client's bytes to execution on the core that holds the shards.
//!
//! - [`clients`]: connection handling.
//! - [`admission`]: checks and routing. [`tunnels`]: proxying from a follower to the leader.
//! - [`execution`]: engine commands. [`server_commands`]: commands that the server implements.
//! - `core_requests`: server commands that involve all cores.
//! - `forwarded`: commands for another core's shard. `routing`: all other cross-core operations.
//! - `batch`, `scatter`, `rounds`, `parts`: operations that are split by key.
//! - `delegation`: scripts and transactions on one shard. [`gathering`], `claims`: borrowed shards.
//! - `transactions`: EXEC. [`waiting`]: resuming blocked clients.
//! - `spread`: admission with per-shard leaders. `kill`: CLIENT KILL.
//! - `users`: ACL changes, and the recheck of a woken command.
//! - `migration`: MIGRATE, which waits for another server. `sync`: an RDB file for a client.
//! - `scripts`, `slice`, `long_jobs`: jobs with a script, one time slice, and jobs of many slices.
//! - `large`: commands and entries that run on a worker thread.
//!
//! `alignment` makes multi-shard reads consistent at a follower, `search` runs search queries, and
//! `statistics` collects a core's part of INFO.

pub mod admission;
mod alignment;
mod batch;
pub mod caller;
mod claims;
mod clients;
pub(crate) mod completion;
mod core_requests;
mod delegation;
pub mod execution;
mod forwarded;
pub mod gathering;
mod kill;
mod large;
mod loans;
mod long_jobs;
mod migration;
mod parts;
mod rounds;
mod routing;
mod scatter;
mod scripts;
mod search;
pub mod server_commands;
mod slice;
mod spread;
mod statistics;
mod sync;
mod transactions;
pub mod tunnels;
mod users;
pub mod waiting;
