//! mimalloc with size classes in steps of 8 bytes instead of 16, which saves 8 bytes on many small
//! keys and values. Rust states the alignment that it needs, so nothing relies on 16.
//!
//! `engine/src/table/memory.rs` assumes these classes, and `engine/tests/accounting.rs` checks it.

pub use libmimalloc_sys as ffi;
pub use mimalloc::MiMalloc;
