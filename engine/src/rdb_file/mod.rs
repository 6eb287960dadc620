//! Whole files in the formats of Redis. [`crate::rdb`] has the values in them.
//!
//! - [`reader`]: the records of a file. [`writer`]: keys into a file.
//! - [`libraries`]: the payload of FUNCTION DUMP. [`aof`]: append-only files.

pub mod aof;
pub mod libraries;
pub mod reader;
pub mod writer;
