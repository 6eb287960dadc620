//! The mesh: messages between the cores of a node, as plain data, and the queue for sending them.
//!
//! - [`message`]: the enum, with [`lead`], [`members`], [`growth`], [`notifications`] and
//!   [`message_log`].
//! - `routing`: the messages of routes.
//! - [`outbox`]: batching and ordering.
//! - [`kinds`]: type tags of the messages between nodes.

pub(crate) mod alignment;
pub mod archive;
pub mod cuts;
pub(crate) mod disk_usage;
pub mod events;
pub(crate) mod fitness;
pub mod growth;
pub mod kinds;
pub mod lead;
pub mod members;
pub mod message;
pub mod message_log;
pub mod notifications;
pub(crate) mod outbox;
pub(crate) mod reassignment;
pub(crate) mod routing;
pub mod scripts;
pub(crate) mod split;
pub mod spread;
pub mod standby;
pub mod system;
