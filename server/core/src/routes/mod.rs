//! The routes by which an operation runs if it cannot run at once on its client's core. The
//! architecture page has a table of them. `choice` picks one for operations on several cores.
//!
//! Each folder has its route's steps and private `state`. Its messages are in `mesh::routing`.
//! All operations pass `dispatch::admission::checks` on arrival, and again if they take effect
//! later or elsewhere. Those on keys end in `dispatch::completion`. Only `trip` moves shards
//! between cores.

pub(crate) mod choice;
pub(crate) mod client_move;
pub(crate) mod cold;
pub mod delegation;
pub mod fan_out;
pub(crate) mod follower_read;
pub mod forward;
pub mod job;
pub mod scatter;
pub mod search;
pub mod trip;
pub mod tunnel;
