//! The suggestions of FT.SUGADD, for completing what a user types. `FORMAT.md` has the edits.
//!
//! - `completion`: finds and ranks. `tree`: the memory.
//! - `encoding`: edits and RDB.

pub(crate) mod completion;
pub(crate) mod encoding;
#[cfg(test)]
mod tests;
pub(crate) mod tree;

use super::ValueType;
use crate::classes::Classes;

/// The name and version of the module that has suggestions and all other search commands.
pub(crate) const MODULE: (&str, u32) = ("search", 21005);

pub static TYPE: ValueType = ValueType {
    id: 3,
    name: "trietype0",
    module: Some(MODULE),
    category: "search",
    group: "suggestion",
    event_class: Classes::MODULE,
    // As in Redis.
    event: |_| None,
    apply: encoding::apply,
    edits: encoding::edits,
    rdb_versions: &[1, 2, 0],
    read_rdb: encoding::read_rdb,
    write_rdb: encoding::write_rdb,
    load_commands: Some(encoding::load_commands),
    samples: &[
        "FT.SUGADD k Word#@@ # PAYLOAD p#",
        "FT.SUGADD k common 0.5 INCR",
        "FT.SUGADD k brief# 1",
        "FT.SUGDEL k brief#",
    ],
};
