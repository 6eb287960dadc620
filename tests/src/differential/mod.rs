//! The differential tester: the same random commands go to a real Redis and to Quoring, and their
//! replies are compared byte by byte where Redis's answer is deterministic.
//!
//! A seed is a list of steps (some 2,000 commands) after FLUSHALL, followed by a comparison of all
//! that both servers then hold. Odd seeds speak RESP3. A failure is shrunk to a few commands.
//!
//! # Layout
//! - [`step`]: what a seed is made of, and how it is printed.
//! - [`random`]: a seeded random number generator.
//! - [`generate`]: steps from a seed: a grammar of templates and the values that fill them.
//! - [`resp`]: replies as trees, a pipelining connection.
//! - [`servers`]: starts both servers.
//! - [`compare`]: when two replies are the same. [`known`]: intended differences.
//! - [`times`]: replies with times inside. [`events`]: keyspace notifications.
//! - [`run`]: sends steps to both and finds the first difference. [`state`]: all keys of both.
//! - [`shrink`]: minimizes a failing seed.

pub(crate) mod compare;
pub mod events;
pub mod generate;
pub mod known;
pub mod random;
pub mod resp;
pub mod run;
pub mod servers;
pub(crate) mod shrink;
pub mod state;
pub mod step;
pub mod times;
