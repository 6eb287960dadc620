//! Messages between the cores of a node, as plain data, and their way out.
//!
//! - [`message`]: all of them, with [`question`], [`lead`], [`members`], [`growth`] and [`news`].
//! - [`outbox`]: their order.
//! - [`kinds`]: the kinds of those that come from other nodes.

pub mod alignment;
pub mod archive;
pub mod cuts;
pub mod fitness;
pub mod growth;
pub mod kinds;
pub mod lead;
pub mod members;
pub mod message;
pub mod news;
pub mod outbox;
pub mod question;
pub mod scripts;
pub mod spread;
pub mod system;
