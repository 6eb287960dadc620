//! Refuses to create an empty database where Redis would have loaded data.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

/// The settings that name Redis's files, with their defaults.
pub(super) const SETTINGS: [(&str, &str); 3] = [
    ("appenddirname", "appendonlydir"),
    ("appendfilename", "appendonly.aof"),
    ("dbfilename", "dump.rdb"),
];

/// The names that the settings give, beyond the default ones.
#[derive(Default)]
pub(crate) struct RedisFiles(Vec<OsString>);

pub(super) fn is_setting(name: &str) -> bool {
    SETTINGS.iter().any(|(setting, _)| *setting == name)
}

impl RedisFiles {
    /// Moves the settings that name files out of `values`.
    pub(super) fn take_from(&mut self, values: &mut Vec<(String, Vec<u8>)>) {
        let names = values.extract_if(.., |(name, _)| is_setting(name)).map(|(_, file)| file);
        self.0.extend(names.filter(|file| !file.is_empty()).map(OsString::from_vec));
    }

    pub(crate) fn require_absent(&self, directory: &Path) -> Result<(), String> {
        self.describe(directory).map_or(Ok(()), |found| {
            Err(format!("{found}. First start this server with a new --dir. Nothing was changed"))
        })
    }

    /// Says how to import the files of `directory`, if it has any.
    pub(super) fn describe(&self, directory: &Path) -> Option<String> {
        let directory = directory.canonicalize().ok()?;
        let names = self.0.iter().cloned().chain(SETTINGS.map(|(_, file)| file.into()));
        let found = names.map(|name| directory.join(name)).filter(|path| path.exists());
        let mut commands = Vec::from_iter(found.map(|it| format!("`quoring-ctl import {it:?}`")));
        commands.sort_unstable();
        commands.dedup();
        let choice = match commands.len() {
            0 => return None,
            1 => "",
            _ => " (the AOF, if Redis had `appendonly yes`)",
        };
        Some(format!(
            "{} has the data of a Redis or Valkey, which this server does not read. Load it with \
             {}{choice}",
            directory.display(),
            commands.join(" or ")
        ))
    }
}
