//! Commands that no user may run: `disabled-commands`, and Redis's `rename-command NAME ""`.

use std::collections::BTreeSet;

use engine::command::spec::CommandSpec;
use engine::command::table;

pub(super) const RENAME_COMMAND: &str = "rename-command";

/// The names of commands. A container stands for all its subcommands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DisabledCommands(BTreeSet<&'static str>);

impl DisabledCommands {
    #[inline]
    pub fn has(&self, spec: &CommandSpec) -> bool {
        !self.0.is_empty() && spec.full_name.split('|').next().is_some_and(|it| self.0.contains(it))
    }

    /// Adds names that are separated by spaces or commas. A misspelled one would protect nothing.
    pub(super) fn add(&mut self, names: &str) -> Result<(), String> {
        for name in names.split([' ', ',']).filter(|name| !name.is_empty()) {
            match table::find(name.as_bytes()) {
                Some(spec) => _ = self.0.insert(spec.name),
                None if table::is_absent(name.to_lowercase().as_bytes()) => {}
                None => return Err(format!("there is no command '{name}'")),
            }
        }
        Ok(())
    }

    pub(super) fn describe(&self) -> String {
        Vec::from_iter(self.0.iter().copied()).join(" ")
    }
}

/// The command that the values of a `rename-command` disable.
pub(super) fn disabled_by<'a>(values: &[&'a str]) -> Result<&'a str, String> {
    match values {
        [name, ""] => Ok(name),
        [_, _] => {
            Err("commands cannot get another name. Disable it with \"\", or deny it to most \
                       users with an ACL rule"
                .into())
        }
        _ => Err("a command and \"\" are expected".into()),
    }
}
