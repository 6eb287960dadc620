//! The flows from a client's bytes to a command that runs where its shards are.
//!
//! # Layout
//! - [`clients`]: connections send, read and go.
//! - [`admission`]: a command is checked and routed. [`tunnels`]: the same at a follower.
//! - [`execution`]: it runs. [`server_commands`]: those that the server runs itself.
//! - [`gathering`]: its shards are at other cores. [`waiting`]: it has waited, and goes on.
//! - `spread`: admission where each shard has a leader of its own.
//! - `users`: changes of users; the second check of a woken command.
//! - `migration`: MIGRATE, which waits for another server.
//! - `scripts`, `slice`: jobs with a script, and one slice of such a job.
//! - `large`: commands and entries that run on a thread beside the core.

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
