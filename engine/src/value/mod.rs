//! The values of keys: byte strings, hashes, sets, lists, sorted sets and streams.
//!
//! They live on the core that owns the shard. No I/O, no clock, no randomness of their own: random
//! operations take random bits as an argument. Encodings follow Redis 7.2 by name and threshold.
//!
//! Modules: `limits` thresholds · `thin` owned pointers · `compact` a tagged pointer enum ·
//! `packed` small arrays of byte strings · `intset` sorted integers · `hash` · `set` · `list` ·
//! `zset` sorted sets · `expiring` · `stream` · `walk` snapshot iteration

pub mod compact;
mod element;
pub mod expiring;
pub mod hash;
pub mod intset;
pub mod limits;
pub mod list;
pub mod packed;
pub mod set;
pub mod stream;
pub mod text;
pub mod thin;
pub mod walk;
pub mod zset;

pub use expiring::{ExpiringHash, ExpiringSet};
pub(crate) use expiring::{LiveFields, LiveMembers};
pub use hash::Hash;
pub(crate) use hash::HashRef;
pub use list::List;
pub use set::Set;
pub use stream::Stream;
pub use text::Text;
pub use zset::ZSet;

pub use crate::table::alloc_size;

/// Maps random bits nearly uniformly to `0..below`.
pub(crate) fn pick(random: u64, below: usize) -> usize {
    ((u128::from(random) * below as u128) >> 64) as usize
}
