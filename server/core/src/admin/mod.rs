//! The handlers of commands about the connection or the process.
//!
//! A handler either replies directly, or broadcasts a request to all cores with `FanOuts::ask`;
//! [`answers`] combines the responses.
//!
//! - [`session`]: PING, SELECT. [`hello`]. [`transaction`]: MULTI, WATCH. [`wait`]: WAIT.
//! - [`login`]: AUTH. [`permissions`]: ACL checks. [`acl_command`]. [`users`].
//! - [`client`], with [`pause`]. [`config_command`]. [`command_command`], with [`docs`].
//! - [`info`], with [`replication`]. [`slowlog`]. [`latency`], with [`graph`]. [`memory_command`].
//! - [`cluster`], [`sentinel`]: discovery of the leader by clients.
//! - [`nodes`], with [`shards`]. [`failover`]. [`save`]. [`debug`]. [`lolwut`]. [`migrate`].
//! - [`hotkeys`]. [`node_token`], [`encryption`]: rotation of secrets.
//! - `loading`: keeps applications out of an incomplete database.

pub(crate) mod acl_command;
pub mod answers;
pub mod archive;
pub mod audit;
pub(crate) mod bars;
pub mod client;
pub mod cluster;
pub(crate) mod command_command;
pub(crate) mod config_command;
pub mod debug;
pub mod docs;
mod drift;
pub mod encryption;
pub mod failover;
pub mod graph;
pub mod hello;
pub mod hotkeys;
pub mod info;
pub(crate) mod key_sizes;
pub mod latency;
pub mod login;
pub(crate) mod lolwut;
pub(crate) mod memory_command;
pub mod migrate;
mod modules;
pub(crate) mod node_token;
pub mod nodes;
pub mod pause;
pub mod permissions;
pub mod replication;
pub mod save;
pub mod sentinel;
pub mod session;
pub mod shards;
pub mod slowlog;
pub mod tokens;
pub mod transaction;
pub mod users;
pub mod wait;
