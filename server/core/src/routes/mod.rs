//! The routes by which an operation runs if it cannot run at once on its client's core. The
//! architecture page has a table of them. `choice` picks one for operations on several cores.
//!
//! Each folder has its route's `state` and `messages`, which never name `Core`, and its steps.
//! Every route checks an operation in `dispatch::admission::checks`, and ends it in
//! `dispatch::completion`. Only `trip` moves shards between cores.

pub(crate) mod choice;
pub mod delegation;
pub mod fan_out;
pub mod forward;
pub mod job;
pub mod scatter;
pub mod search;
pub mod trip;
pub mod tunnel;
