//! Checkpoints that refer to value files (ADR 96). Everything here blocks.
//!
//! - `reader`: their blocks, with the values in place of the references.
//! - `stream`: the same as a file, for another node. `collector`: removes unneeded value files.
//! - `ciphers`: encryption at rest. `search`: finds values in the archive.

mod ciphers;
mod collector;
mod reader;
mod search;
mod stream;

pub use ciphers::ValueCiphers;
pub use collector::Collector;
pub use reader::ResolvingReader;
pub use search::{Copies, find_values};
pub use stream::{Stream, UNKNOWN_SIZE};
