//! Command processing, from a client's bytes to execution on the core that holds the shards.
//!
//! - [`clients`]: connection handling.
//! - [`admission`]: checks and routing. [`tunnels`]: proxying from a follower to the leader.
//! - [`execution`]: engine commands. [`server_commands`]: commands that the server implements.
//! - [`gathering`]: cross-core commands. [`waiting`]: resuming blocked clients.
//! - `spread`: admission with per-shard leaders.
//! - `users`: ACL changes, and the recheck of a woken command.
//! - `migration`: MIGRATE, which waits for another server.
//! - `scripts`, `slice`: jobs with a script, and one time slice of such a job.
//! - `large`: commands and entries that run on a worker thread.

pub mod admission;
mod alignment;
pub mod caller;
mod clients;
pub mod execution;
pub mod gathering;
mod large;
mod migration;
mod scripts;
pub mod server_commands;
mod slice;
mod spread;
pub mod tunnels;
mod users;
pub mod waiting;
