//! `restore --print`: a line of JSON for each key, with its value as in the change feed.

use std::io::Write;

use anyhow::{Error, Result};
use engine::keyspace::Entry;
use serde_json::json;

use crate::ctl::changes::operation::{text, value_to_json};

/// Prints the keys in the order of database and name.
pub(super) fn print_keys<'e>(
    keys: impl Iterator<Item = (u16, &'e Entry)>,
    out: &mut impl Write,
) -> Result<bool> {
    let mut keys = Vec::from_iter(keys);
    keys.sort_unstable_by_key(|(db, entry)| (*db, entry.key()));
    for (db, entry) in keys {
        let (kind, value) = entry.with_value(value_to_json).map_err(Error::msg)?;
        let mut line = json!({"db": db, "key": text(entry.key()), "type": kind});
        line["value"] = value;
        if let Some(at_ms) = entry.expires_at_ms() {
            line["expires_ms"] = at_ms.into();
        }
        writeln!(out, "{line}")?;
    }
    Ok(true)
}
