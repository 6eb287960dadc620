//! State of cross-core work: [`gatherings`] borrow shards, [`scatters`] send commands to their
//! owners after a [`split`] by key, and [`inquiries`] query all cores.

pub mod gatherings;
pub mod inquiries;
pub mod scatters;
pub mod split;
