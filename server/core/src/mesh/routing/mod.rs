//! The messages of each route by which an operation reaches other cores.

pub mod client_move;
pub mod delegation;
pub(crate) mod deposition;
pub mod fan_out;
pub mod follower_read;
pub mod forward;
pub mod job;
pub(crate) mod outcomes;
pub mod scatter;
pub mod search;
pub mod trip;
