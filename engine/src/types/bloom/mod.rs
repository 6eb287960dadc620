//! Scalable Bloom filters, bit for bit as in Redis. `FORMAT.md` has the edits and dumps.
//!
//! - `filter`: sizing and hashing.
//! - `encoding`: edits, RDB and SCANDUMP.

pub(crate) mod encoding;
pub(crate) mod filter;
#[cfg(test)]
mod tests;

use super::ValueType;
use crate::classes::Classes;

/// The error for an item that exceeds the capacity of a non-scaling filter.
pub const FULL: &str = "ERR non scaling filter is full";

pub static TYPE: ValueType = ValueType {
    id: 2,
    name: "MBbloom--",
    module: Some(("bf", 20802)),
    category: "bloom",
    group: "bf",
    event_class: Classes::MODULE,
    // Redis has no events for filters. These are Valkey's.
    event: |command| match command {
        "bf.reserve" | "bf.loadchunk" => Some("bloom.reserve"),
        _ => Some("bloom.add"),
    },
    apply: encoding::apply,
    edits: encoding::edits,
    rdb_versions: &[4, 3, 2],
    read_rdb: encoding::read_rdb,
    write_rdb: encoding::write_rdb,
    load_commands: Some(encoding::load_commands),
    samples: &[
        "BF.RESERVE k 0.000001 20",
        "BF.ADD k #",
        "BF.MADD k a# b# c# d# e# f# @@",
        "BF.INSERT k ITEMS g# h#",
        "BF.LOADCHUNK k 9 #",
    ],
};
