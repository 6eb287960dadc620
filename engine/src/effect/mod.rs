//! Effects: the data changes that commands write to the log. `FORMAT.md` has the format.
//!
//! - [`log`]: collects the effects of a turn.
//! - [`decode`]: reads them back. [`crate::replay`] applies them.
//! - [`outcome`]: the reply of a forwarded command, beside its effects.
//! - [`removal`]: one effect for many removed elements.

pub mod decode;
pub mod log;
pub mod outcome;
pub mod removal;

pub use log::EffectLog;

use crate::args::Args;

pub(crate) const FORMAT_VERSION: u8 = 1;

/// Set in the head byte when database and key are those of the effect before.
pub(crate) const SAME_KEY: u8 = 0x80;

/// The effect codes of `FORMAT.md`. A code is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    Delete = 1,
    SetString = 2,
    SetStringExpiring = 3,
    SetStringKeep = 4,
    Append = 5,
    Patch = 6,
    Expire = 7,
    Persist = 8,
    Put = 9,
    FlushDatabase = 10,
    SwapDatabases = 11,
    Rename = 12,
    HashSet = 16,
    HashDelete = 17,
    HashExpire = 18,
    HashPersist = 19,
    ListPushFront = 20,
    ListPushBack = 21,
    ListPopFront = 22,
    ListPopBack = 23,
    ListSet = 24,
    ListInsert = 25,
    ListRemove = 26,
    SetAdd = 32,
    SetRemove = 33,
    SetExpire = 34,
    SetPersist = 35,
    SortedSetAdd = 40,
    SortedSetRemove = 41,
    Stream = 48,
    Extension = 49,
    SystemPut = 56,
    SystemDelete = 57,
    Cut = 58,
}

/// The overhead of one effect, excluding its keys and values.
pub(crate) const EFFECT_BYTES: usize = 32;

/// Allowance for effects whose size does not depend on the arguments, as with FLUSHALL.
const COMMAND_BYTES: usize = 128;

/// An upper bound on the log bytes that a command's arguments produce in one shard. Each may appear
/// twice: an expired key is deleted and then set, and SMOVE logs its member twice.
pub fn bytes_of_words(args: Args<'_>) -> usize {
    2 * args.span_bytes() + EFFECT_BYTES * args.len() + COMMAND_BYTES
}

#[cfg(test)]
mod tests;
