//! Vector sets, as in Redis 8: named vectors in a layered graph of near neighbors (ADR 130).
//! `FORMAT.md` has the edits.
//!
//! - `data`: the set and its graph. `column`: its unit of memory. `shape`: vectors and distances.
//! - `search`: finds near vectors. `plan`: chooses the links of a change, on the leader.
//! - `edits`, `rdb`: the encodings.

mod column;
pub(crate) mod data;
pub(crate) mod edits;
pub(crate) mod plan;
mod rdb;
pub(crate) mod search;
pub(crate) mod shape;
#[cfg(test)]
mod tests;

pub use data::VectorSet;
pub use edits::{Element, Step};

use super::ValueType;
use crate::classes::Classes;

/// The one command of the type that Redis lacks. [`ValueType::load_commands`] sends it.
pub const LOAD_COMMAND: &str = "VLOADCHUNK";

pub static TYPE: ValueType = ValueType {
    id: 10,
    name: "vectorset",
    module: Some(("vectorset", 1)),
    category: "vectorset",
    group: "vector-set",
    event_class: Classes::MODULE,
    event: Some,
    apply: edits::apply,
    edits: edits::edits,
    rdb_versions: &[0],
    read_rdb: rdb::read,
    write_rdb: rdb::write,
    load_commands: Some(edits::load_commands),
    samples: &[
        "VADD k VALUES 3 # 7 -#1 e# M 4 EF 8 SETATTR {\"n\":#}",
        "VADD k VALUES 3 1 # 2 moved M 4 EF 8",
        "VLOADCHUNK k \x01\x01\x04\x03\0\x01x\0\0\0\0?\0\0\0?abc\x01\0",
        "VSETATTR k e# @@",
        "VREM k x",
    ],
};
