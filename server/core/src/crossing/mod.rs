//! State of work that spans cores. [`gatherings`] borrow other cores' shards for one operation.
//! [`scatters`] send commands to the owning cores after a [`split`] by key. [`fan_outs`] has the
//! fan-outs: requests to all cores, as for INFO.

pub mod fan_outs;
pub mod gatherings;
pub mod scatters;
pub mod split;

#[doc(hidden)]
pub use crate::compat::crossing::*;
