//! Settings, limits and plain types that the other crates of the server share.
//!
//! # Layout
//! - [`machine`]: the interface between a core and the runtime. Read first.
//! - [`config`]: flags, files and settings. [`limits`]: bounds, with their reasons.
//! - [`resp`]: the parser of client requests. [`acl`]: users and permissions.
//! - [`placement`]: the core of each shard. [`directory`]: the description of a data directory.
//! - [`refusal`]: the refusals on which tools act. [`loading`]: an incomplete database.
//! - [`text`]: the encodings of text files. [`proxy`]: the PROXY protocol.

#![deny(clippy::print_stderr, clippy::print_stdout)] // These panic if the stream is closed.

pub mod acl;
pub mod config;
pub mod directory;
pub mod limits;
pub mod loading;
pub mod machine;
pub mod placement;
pub mod proxy;
pub mod refusal;
pub mod resp;
pub mod text;
