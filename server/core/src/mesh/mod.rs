//! The mesh: messages between the cores of a node, as plain data, and the queue for sending them.
//!
//! - [`message`]: the enum, with [`core_request`], [`lead`], [`members`], [`growth`] and
//!   [`notifications`].
//! - [`claims`], [`scatter`], [`delegation`]: operations on other cores' shards.
//! - [`outbox`]: batching and ordering.
//! - [`kinds`]: type tags of the messages between nodes.

pub mod alignment;
pub mod archive;
pub mod claims;
pub mod core_request;
pub mod cuts;
pub mod delegation;
pub(crate) mod disk_usage;
pub mod events;
pub mod fitness;
pub mod growth;
pub mod kinds;
pub mod lead;
pub mod members;
pub mod message;
pub mod notifications;
pub mod outbox;
pub mod scatter;
pub mod scripts;
pub mod search;
pub mod spread;
pub mod standby;
pub mod system;

#[doc(hidden)]
pub use crate::compat::mesh::*;
