//! The keys that a migration leaves out because they are too large for its target.
//!
//! Invariant: the target has no part of such a key, and no value that was computed from one.

use std::collections::BTreeSet;

use anyhow::{Result, bail};
use engine::command::keys::key_positions;
use engine::rdb::pieces::PieceLimit;

use super::sequence::Command;
use crate::ctl::import::commands::Key;
use crate::ctl::import::support::{describe_key, size_refusal};

#[derive(Default)]
pub(crate) struct Omissions {
    /// `None` unless the operator has waived such keys.
    pub limit: Option<PieceLimit>,
    /// With their databases.
    pub keys: BTreeSet<(usize, Vec<u8>)>,
}

impl Omissions {
    /// Whether a key's new value is left out.
    pub(crate) fn omits_value(
        &mut self,
        database: usize,
        key: &Key<'_>,
        expanded_bytes: u64,
    ) -> bool {
        let Some(limit) = self.limit else { return false };
        let name = (database, key.name.to_vec());
        let Some(cause) = size_refusal(limit, key.encoding, key.value, expanded_bytes) else {
            self.keys.remove(&name);
            return false;
        };
        if self.keys.insert(name) {
            eprintln!("warning: NOT COPIED: {}", describe_key(database as u64, key.name, &cause));
        }
        true
    }

    /// Whether a source's command is left out, because it changes only such keys.
    pub(crate) fn omits_command(&mut self, command: &Command<'_>) -> Result<bool> {
        if self.keys.is_empty() {
            return Ok(false);
        }
        let (spec, database) = (command.spec()?, command.database);
        let positions = key_positions(spec, command.args).unwrap_or_default();
        let names = positions.iter().map(|at| (database, command.args.at(*at as usize).to_vec()));
        let omitted = Vec::from_iter(names.filter(|name| self.keys.contains(name)));
        let is_plain_set = spec.name == "set" && !command.args.iter_from(3).any(is_condition);
        let replaces =
            is_plain_set || matches!(spec.name, "del" | "unlink" | "restore" | "mset" | "setex");
        match (spec.name, omitted.first()) {
            ("flushall", _) => self.keys.clear(),
            ("flushdb", _) => self.keys.retain(|name| name.0 != database),
            ("swapdb", _) => bail!("unsupported: SWAPDB, since some keys are left out"),
            (_, None) => {}
            _ if replaces => self.keys.retain(|name| !omitted.contains(name)),
            (name, _) if omitted.len() == positions.len() && name != "move" && name != "copy" => {
                return Ok(true);
            }
            (name, Some((_, key))) => bail!(
                "unsupported: {} uses the key \"{}\", which is left out",
                name.to_uppercase(),
                key.escape_ascii()
            ),
        }
        Ok(false)
    }
}

/// Whether an option of SET depends on the old value.
fn is_condition(word: &[u8]) -> bool {
    super::is_any(word, &["XX", "KEEPTTL", "IFEQ", "IFNE", "IFDEQ", "IFDNE"])
}
