//! Messages between the cores of a node, as plain data, and the queue for sending them.
//!
//! - [`message`]: the enum, with [`question`], [`lead`], [`members`], [`growth`] and [`news`].
//! - [`claims`], [`scatter`], [`delegation`]: operations on other cores' shards.
//! - [`outbox`]: batching and ordering.
//! - [`kinds`]: type tags of the messages between nodes.

pub mod alignment;
pub mod archive;
pub mod claims;
pub mod cuts;
pub mod delegation;
pub mod events;
pub mod fitness;
pub mod growth;
pub mod kinds;
pub mod lead;
pub mod members;
pub mod message;
pub mod news;
pub mod outbox;
pub mod question;
pub mod scatter;
pub mod scripts;
pub mod search;
pub mod spread;
pub mod standby;
pub mod system;
