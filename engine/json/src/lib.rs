//! JSON documents: storage, text, paths and edits. The crate knows no keys and no protocol, and is
//! deterministic. `FORMAT.md` describes the bytes, and ADR 81 the design.
//!
//! # Layout
//! - `limits`, `error`: bounds, and the work budget of a command.
//! - `packed`: a value as one byte string. `numbers`: arrays of unboxed numbers.
//! - `value`: a read-only view of any value.
//! - `document`, `tree`: an owned value, whose large containers are copy-on-write B-trees.
//! - `build`, `parse`, `cbor`: input. `print`: output.
//! - `location`, `edit`: a change as the log holds it. `draft`: the changes of one command.
//! - `image`: a document in pieces, for checkpoints. `relocate`: defragmentation.
//! - `path`: JSONPath and legacy paths.

mod build;
mod cbor;
mod document;
mod draft;
mod edit;
mod error;
mod image;
pub mod limits;
mod location;
mod numbers;
mod packed;
mod parse;
mod path;
mod print;
mod relocate;
#[cfg(test)]
mod tests;
mod tree;
mod value;

pub use build::{Builder, Packed};
pub use cbor::parse_cbor;
pub use document::{Document, Garbage};
pub use draft::{Draft, Edits};
pub use edit::{SET_ROOT, check_edits, edit_packed, set_packed};
pub use error::{Budget, Error};
pub use image::{Loader, Pieces};
pub use location::{Location, Step};
pub use numbers::Precision;
pub use parse::parse;
pub use path::{Match, Matches, Path};
pub use print::{Printer, Style};
pub use relocate::Mover;
pub use value::{Array, Number, Object, Text, Value};
