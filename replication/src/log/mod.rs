//! The log of one core: records in preallocated segments, group commit, recovery. No I/O of its
//! own: [`LogWriter`] says what to write, [`recover`] reads through [`SegmentSource`].
//!
//! - `FORMAT.md`: the bytes. [`record`], [`segment`]: encode and decode them. [`envelope`]: their
//!   encryption.
//! - [`writer`]: what to write, and what is durable; [`buffer`]: the buffers it fills; `entries`:
//!   its input.
//! - [`recovery`]: the records of a log, and where it ends. [`assembler`]: payloads from their
//!   fragments. [`walk`]: all records of a segment, even stale ones.
//! - [`uses`]: which entries a segment holds, and whether it is needed. [`runs`]: an index of
//!   entries.
//! - [`summary`]: what a start needs from the records that checkpoints cover.
//! - [`reader`]: entries of one shard, for a follower. [`kept`]: their terms at startup.
//! - [`device`]: when cores share a write; `meter`: its judgement of the disk. [`journal`]: the
//!   shared file. `gathering`: how long a write waits for more records, rationed by [`backoff`].
//!   `congestion`: how far checkpoints yield to the log.
//! - `window`: the read buffer of `recovery` and `walk`.

pub mod assembler;
pub mod backoff;
pub mod buffer;
mod congestion;
pub mod device;
mod entries;
pub mod envelope;
mod gathering;
pub mod journal;
pub mod kept;
pub mod limits;
mod meter;
pub mod reader;
pub mod record;
pub mod recovery;
pub mod runs;
pub mod segment;
pub mod summary;
pub mod uses;
pub mod walk;
mod window;
pub mod writer;

pub use buffer::BlockBuffer;
pub use reader::LogReader;
pub use recovery::{RecoveryError, SegmentSource, Tail, recover};
pub use segment::LogIdentity;
pub(crate) use writer::GroupEntryRef;
pub use writer::{
    EntryRef, FollowerRetention, LogFailed, LogOperation, LogWriter, Readable, Shortage,
};
