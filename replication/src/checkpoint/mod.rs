//! Checkpoint files: their layout, atomic creation, and selection at startup. `FORMAT.md` has the
//! bytes. No I/O of its own.
//!
//! A checkpoint may only get its name once its index is released: committed, and past no undecided
//! transaction (`release`). The writer waits until the caller reports that with
//! [`CheckpointWriter::on_released`].
//!
//! - [`file`]: header, blocks and trailer as bytes. [`encrypted`]: the layer around them.
//! - [`writer`]: from blocks to a named file, step by step. [`reader`]: from a file to blocks.
//! - [`rewriter`]: from a stream of bytes to blocks, and on to another file.
//! - [`catalogue`]: which file to load, which to remove, and where log replay starts.

pub mod catalogue;
pub mod encrypted;
pub mod file;
pub mod reader;
pub mod rewriter;
#[cfg(test)]
mod tests;
pub mod writer;

pub use catalogue::{Decision, Found, decide};
pub use file::{CheckpointIdentity, FileError, GroupMetadata, Summary};
pub use reader::{CheckpointReader, CheckpointSource};
pub use writer::{Abandoned, CheckpointWriter, FileOperation, Outcome};
