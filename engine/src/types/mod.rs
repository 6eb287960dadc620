//! Extension types: arrays, and the values that Redis provides through modules (ADR 80).
//!
//! A type is one folder and one row of [`TYPES`]. It changes only through *edits*: byte strings
//! that the log carries and that only the type interprets. Its image is a sequence of edits. Undo
//! and checkpoints keep copy-on-write snapshots.
//!
//! - `extension`: a value in memory. `value`: the value of any key.
//! - `image`: whole images, and the pieces of a checkpoint.
//! - `bitmap`, `tree`: copy-on-write pages, and a copy-on-write map.

pub mod array;
pub(crate) mod bitmap;
pub mod bloom;
mod extension;
pub(crate) mod image;
pub mod json;
pub mod series;
pub mod sketch;
pub mod suggestions;
#[cfg(test)]
mod tests;
mod tree;
pub(crate) mod value;
pub mod vector_set;

pub use extension::{Extension, Object};

use crate::classes::Classes;
use crate::rdb;
use crate::rdb::module::{ModuleReader, ModuleWriter};

pub static TYPES: &[&ValueType] = &[
    &json::TYPE,
    &bloom::TYPE,
    &suggestions::TYPE,
    &sketch::cuckoo::TYPE,
    &sketch::count_min::TYPE,
    &sketch::top_k::TYPE,
    &sketch::t_digest::TYPE,
    &series::TYPE,
    &array::TYPE,
    &vector_set::TYPE,
];

/// The types from this id on are not in the previous release, and need this cluster version.
const FIRST_UNRELEASED_ID: u8 = 9;
const UNRELEASED_VERSION: u16 = 12;
/// The cluster version from which the members of a set may have deadlines.
pub(crate) const MEMBER_DEADLINES_VERSION: u16 = 12;

/// The edits that rebuild a value. The iterator owns a snapshot.
pub type Edits = Box<dyn Iterator<Item = Vec<u8>> + Send>;

/// Receives the words of a command.
pub type SendCommand<'s> = &'s mut dyn FnMut(&[&[u8]]);

/// Everything that the server knows about an extension type.
pub struct ValueType {
    /// Identifies the type in logs and checkpoints. Never reused.
    pub id: u8,
    /// What TYPE reports. RDB files store the nine characters of a module's type.
    pub name: &'static str,
    /// The name and version in MODULE LIST. Arrays have none, since Redis has them built in.
    pub module: Option<(&'static str, u32)>,
    /// The ACL category of all its commands.
    pub category: &'static str,
    /// The group of all its commands in the command table.
    pub group: &'static str,
    pub event_class: Classes,
    /// The keyspace event of a command that has changed a key.
    pub event: fn(command: &'static str) -> Option<&'static str>,
    /// Applies an edit, which may be corrupt, or returns `None`. A new key's value is blank. Large
    /// parts that the edit removes go to the vector, to be freed incrementally.
    pub apply: fn(&mut Extension, &[u8], &mut Vec<Extension>) -> Option<()>,
    /// Takes constant time. No edit should be much longer than `CHECKPOINT_PIECE_BYTES`.
    pub edits: fn(&Extension) -> Edits,
    /// The module's encoding versions that can be read. The first is written.
    pub rdb_versions: &'static [u16],
    pub read_rdb: fn(&mut ModuleReader<'_, '_>, version: u16) -> rdb::Result<Extension>,
    /// Equal values must give equal output, since the digest is computed from it.
    pub write_rdb: fn(&Extension, &mut ModuleWriter<'_>),
    /// Creates a large value with short commands. Without it, an import sends one RESTORE.
    pub load_commands: Option<fn(&Extension, key: &[u8], SendCommand<'_>)>,
    /// Writes that the test of all types repeats in rounds, to build a large value under key `k`.
    /// `#` stands for the round's number, and `@@` for 100 letters.
    pub samples: &'static [&'static str],
}

impl ValueType {
    pub fn by_id(id: u8) -> Option<&'static ValueType> {
        TYPES.iter().copied().find(|kind| kind.id == id)
    }

    /// The least cluster version in which a value of this type may be logged.
    pub fn cluster_version(&self) -> u16 {
        if self.id >= FIRST_UNRELEASED_ID { UNRELEASED_VERSION } else { 1 }
    }

    /// The type's name in the change feed and in messages of tools.
    pub fn label(&self) -> &'static str {
        if self.id == suggestions::TYPE.id { "suggestions" } else { self.category }
    }

    /// The type that provides a group of commands.
    pub fn of_group(group: &str) -> Option<&'static ValueType> {
        TYPES.iter().copied().find(|kind| kind.group == group)
    }
}
