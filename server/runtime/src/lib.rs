//! The only place that knows io_uring, epoll, threads, sockets and files: it drives one [`Machine`]
//! a core.
//!
//! One `io_uring_enter` per turn; no allocation, lock or further system call per request. Where
//! there is no io_uring, epoll and threads do the same with more system calls.
//!
//! # Layout
//! - [`threads`]: startup and shutdown. Read first. [`signals`]: shutdown signals.
//! - [`supervisor`]: systemd notifications. [`config`]: runtime options.
//! - [`processors`]: CPU affinity. `contention`: whether a core shares its processor.
//! - [`topology`], `cgroups`: what the machine offers. [`placement`]: where each thread runs.
//! - `memory_guard`: keeps the process within the memory of its machine.
//! - [`error`]: every way it can fail. [`limits`]: every constant.
//! - [`probe`]: checks the kernel for io_uring support. [`arguments`]: hides secret flags.
//! - `driver`: one core's loop. `ring`: operations and their rules, carried out by `uring` or by
//!   `epoll`. `token`: what a completion belongs to.
//! - `buffers`: memory for receives. `socket`: options of sockets. `listeners`: accepting. `dials`:
//!   connecting to other nodes. `connections`: open connections. [`unix_socket`]: its file.
//! - `mesh`: messages between cores, hand-over of connections. `wake`: how a sleeping core is
//!   woken. `stand_in`: how another core runs its turn instead.
//! - [`turn_marks`]: the current turn of each core, for a watching thread.
//! - `timer`: clocks and deadlines. [`host`]: what a machine may ask for in the middle of a turn.
//! - [`proxy`], [`tls`]: layers between driver and machine. `layer`: what they share.
//! - [`logging`]: log lines, which can be lost.
//! - [`file`]: log writes, segments and what is written beside the log, through the ring.
//!   [`newest`]: detection of lost segments. [`disk`]: blocking reads at start, locks.
//!   [`jobs`]: what blocks for long, such as an [`exchange`] with another server, or [`growth`].
//!
//! Invariant: an operation owns its buffer until its completion has been collected; a ring is
//! closed
//! before any buffer it may know is freed.
//! Absent on purpose: commands, replies, Redis, limits on clients. Those are the machine's.
//!
//! [`Machine`]: base::machine::io::Machine

#![deny(clippy::print_stderr, clippy::print_stdout)] // These panic if the stream is closed.

pub mod arguments;
mod buffers;
mod cgroups;
pub mod choice;
pub mod config;
mod connections;
mod contention;
mod dials;
pub mod disk;
mod driver;
mod epoll;
pub mod error;
pub mod exchange;
pub mod file;
pub mod growth;
pub mod host;
pub mod jobs;
mod layer;
pub mod limits;
mod listeners;
mod load;
pub mod logging;
mod memory_guard;
mod mesh;
pub mod names;
pub mod newest;
pub mod placement;
pub mod probe;
pub mod process;
pub mod processors;
pub mod proxy;
pub mod purger;
pub mod restart;
mod ring;
mod scattered;
pub mod secrets;
pub mod shared;
pub mod signals;
pub mod socket;
mod stand_in;
pub mod supervisor;
pub mod threads;
mod timer;
pub mod tls;
mod token;
pub mod topology;
pub mod turn_marks;
pub mod unix_socket;
mod uring;
mod wake;

#[cfg(test)]
mod tests;

pub use config::{Config, Io, LogConfig};
pub use driver::Drives;
pub use error::RuntimeError;
pub use shared::CoreId;
pub use threads::{Running, run, start};
