//! The messages of each route by which an operation reaches other cores.

pub(crate) mod client_move;
pub(crate) mod delegation;
pub(crate) mod deposition;
pub(crate) mod fan_out;
pub(crate) mod follower_read;
pub(crate) mod forward;
pub(crate) mod job;
pub(crate) mod outcomes;
pub(crate) mod scatter;
pub(crate) mod search;
pub(crate) mod trip;
