//! The sandbox for scripts: Luau, made to look like the Lua 5.1 of Redis.
//!
//! It has no keyspace, clock or randomness. A [`Host`] runs commands and decides when to pause.
//!
//! # Layout
//! - `host`: the interface to the server.
//! - `sandbox`: scripts are compiled, started and resumed. `registration`: functions of a library.
//! - `dialect`: rewrites the syntax of Lua 5.1 that Luau lacks.
//! - `library`: `redis`, `cjson`, `cmsgpack`, `struct`, `bit`, and what Luau lacks of Lua 5.1.
//! - `replies`: RESP to values and back. `wording`: errors and numbers as Lua 5.1 prints them.
//! - `state`, `stack`: safe wrappers of Luau's C interface.
//! - [`limits`]: the bounds.

mod dialect;
pub mod functions;
mod host;
mod library;
pub mod limits;
mod registration;
mod replies;
mod sandbox;
mod stack;
mod state;
#[cfg(test)]
mod tests;
mod wording;

pub use host::{Callee, Host, Pace};
pub use library::redis::{Sha, sha_of};
pub use registration::Registered;
pub use sandbox::{Run, Sandbox};
pub use stack::Bytecode;
pub use state::Function;
