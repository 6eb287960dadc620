//! Time series, with the commands and dumps of Redis 8 (ADR 97). `FORMAT.md` has the bytes.
//!
//! - `data`: a series in memory. `chunk`, `gorilla`, `decimal`, `bits`: compression.
//! - `scan`, `stats`: ranges and aggregations. `rule`: compaction rules.
//! - `edits`, `rdb`: the log and dumps.
//! - `keyspace::series` has the changes and the labels, and `command::series` the commands.

mod bits;
pub(crate) mod chunk;
pub(crate) mod data;
mod decimal;
pub(crate) mod edits;
mod gorilla;
mod rdb;
pub(crate) mod rule;
pub(crate) mod scan;
pub(crate) mod stats;
#[cfg(test)]
mod tests;

pub(crate) use data::Series;
pub(crate) use edits::changes_labels_or_rules;
pub use edits::{Change, describe};

use super::ValueType;
use crate::classes::Classes;

/// An error with the prefix of Redis's module.
macro_rules! error {
    ($text:literal) => {
        $crate::error::CommandError::new(concat!("ERR TSDB: ", $text))
    };
}
pub(crate) use error;

pub static TYPE: ValueType = ValueType {
    id: 8,
    name: "TSDB-TYPE",
    module: Some(("timeseries", 81000)),
    category: "timeseries",
    group: "timeseries",
    event_class: Classes::MODULE,
    event: |command| match command {
        // Their handlers name an event for each of the two keys.
        "ts.createrule" | "ts.deleterule" => None,
        "ts.madd" => Some("ts.add"),
        _ => Some(command),
    },
    apply: edits::apply,
    edits: edits::image,
    rdb_versions: &[9, 8, 7, 6, 5, 4, 3, 2, 1, 0],
    read_rdb: rdb::read,
    write_rdb: rdb::write,
    load_commands: None,
    samples: &[
        "TS.CREATE k LABELS round #",
        "TS.ADD k 1#1 1.#",
        "TS.INCRBY k 0.# TIMESTAMP 1#2",
        "TS.MADD k 1#3 #e30 k 1#5 3.#e-40 k 1#4 nan k 1#6 -7.#",
        "TS.DECRBY k 1 TIMESTAMP 1#7",
        "TS.DEL k 1#3 1#3",
        "TS.ALTER k RETENTION 1#000",
        "TS.CREATE {k}sum",
        "TS.CREATERULE k {k}sum AGGREGATION sum 10",
        "TS.DELETERULE k {k}sum",
        "DEL {k}sum",
    ],
};
