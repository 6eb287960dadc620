//! Secondary indexes over one shard's documents, and the queries of the FT commands (ADR 82).
//!
//! An index is derived data: it is never logged, and can be rebuilt from the keys at any time. The
//! crate has no clock, threads or I/O. Long work runs in slices that a [`Budget`] bounds.
//!
//! # Layout
//! - [`schema`]: index definitions. [`source`]: the view of the keys. `tokens`: text analysis.
//! - [`index`]: one shard's index. [`vector`]: distances and the approximate index.
//! - [`query`]: the query language. [`request`]: command options. `words`: argument parsing.
//! - [`scan`]: runs a request on one shard. [`rows`]: its result. [`aggregate`]: pipelines.
//! - [`meter`]: the time and memory of a merge.
//! - `hybrid`: fuses the rankings of a text query and a vector query.
//! - [`highlight`]: HIGHLIGHT and SUMMARIZE. [`spelling`]: FT.SPELLCHECK. [`profile`]: FT.PROFILE.
//! - `shape`: the points and polygons of GEOSHAPE fields. `valkey`: options of its clients.

pub mod aggregate;
pub mod highlight;
mod hybrid;
pub mod index;
pub mod limits;
pub mod meter;
pub mod profile;
pub mod query;
pub mod request;
pub mod rows;
pub mod scan;
pub mod schema;
mod shape;
pub mod source;
pub mod spelling;
#[cfg(test)]
mod tests;
mod tokens;
mod valkey;
pub mod vector;
mod words;

pub use tokens::{fold_characters, lowercase};

/// An error is the text of a reply. Like Redis's search errors, it has no code.
pub type Result<T> = std::result::Result<T, String>;

/// The work left in a slice, in estimated nanoseconds. Estimates keep the simulator deterministic.
#[derive(Debug)]
pub struct Budget(pub usize);

impl Budget {
    pub fn spend(&mut self, ns: usize) {
        self.0 = self.0.saturating_sub(ns);
    }

    pub fn is_spent(&self) -> bool {
        self.0 == 0
    }
}
