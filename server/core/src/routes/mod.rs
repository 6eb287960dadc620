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
pub(crate) mod delegation;
pub(crate) mod fan_out;
pub(crate) mod follower_read;
pub(crate) mod forward;
pub(crate) mod job;
pub(crate) mod scatter;
pub(crate) mod search;
pub(crate) mod trip;
pub(crate) mod tunnel;
