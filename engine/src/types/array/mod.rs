//! Sparse arrays with 64-bit indexes, as in Redis 8.8 (ADR 129). `FORMAT.md` has the edits.
//!
//! - `data`: the array. `page`: its unit of memory. `element`: the forms of a value.
//! - `edits`, `rdb`: the encodings.

pub(crate) mod data;
pub(crate) mod edits;
pub(crate) mod element;
mod page;
mod rdb;
#[cfg(test)]
mod tests;

pub use data::Array;
pub use edits::Edit;

use super::ValueType;
use crate::classes::Classes;

pub static TYPE: ValueType = ValueType {
    id: 9,
    name: "array",
    module: None,
    category: "array",
    group: "array",
    event_class: Classes::ARRAY,
    event: Some,
    apply: edits::apply,
    edits: edits::edits,
    rdb_versions: &[],
    read_rdb: rdb::read,
    write_rdb: rdb::write,
    load_commands: Some(edits::load_commands),
    samples: &[
        "ARRING k 9223372036854775807 ring#",
        "ARSET k #5 #@@ # #.5",
        "ARMSET k #000 -# 7 @@",
        "ARSEEK k #00000",
        "ARINSERT k a b c#",
        "ARDEL k #00000",
        "ARDELRANGE k #6 #6",
    ],
};
