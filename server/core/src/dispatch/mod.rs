//! The path of a command that runs on its client's core. `routes` has all other paths.
//!
//! - `clients`: connection handling. [`admission`]: checks, and the choice of where to run.
//! - [`execution`]: engine commands. [`server_commands`]: commands that the server implements.
//! - `completion`: the end of an operation. `sending`: replies. [`waiting`]: resuming clients.
//! - `order`: a connection's writes survive as a prefix. `oversized`: early refusals.
//! - `transactions`: EXEC. `kill`: CLIENT KILL. `users`: ACL changes. `statistics`: INFO.
//! - `migration`: MIGRATE, which waits for another server. `sync`: an RDB file for a client.

pub(crate) mod admission;
pub(crate) mod caller;
mod clients;
pub(crate) mod completion;
pub(crate) mod execution;
pub(crate) mod kill;
pub(crate) mod migration;
pub(crate) mod order;
mod oversized;
mod sending;
pub(crate) mod server_commands;
mod statistics;
pub(crate) mod sync;
mod transactions;
mod users;
pub(crate) mod waiting;
