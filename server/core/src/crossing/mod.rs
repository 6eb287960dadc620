//! State of cross-core work: [`gatherings`] borrow shards, [`inquiries`] query all cores.

pub mod gatherings;
pub mod inquiries;
