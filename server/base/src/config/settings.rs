//! Every setting has one row: its name, what it does, its default, how it is read and written. The
//! command line, the file, CONFIG and the reference page derive from these rows.
//!
//! - [`row`]: the form of a row. [`rows`], [`cluster_rows`], [`tls_rows`]: the rows by topic.
//! - [`values`]: numbers, sizes and words, with Redis's errors.
//! - [`page`] generates `docs/reference/configuration.md`.

mod archive_rows;
mod cluster_rows;
mod defrag_rows;
mod encryption_rows;
mod log_rows;
#[cfg(test)]
mod page;
mod row;
mod rows;
mod tiering_rows;
mod tls_rows;
mod values;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

pub use row::{Change, Set, Setting};
pub(crate) use rows::TOPICS;
pub(crate) use values::SetError;

use super::access::USER;
use super::disabled_commands::RENAME_COMMAND;
use super::fixed::{self, FIXED, Fixed};
use super::{Config, Durability};
use crate::acl::password::Hash;

pub const DATABASES: &str = "databases";
pub const PASSWORD: &str = "requirepass";
pub const PASSPHRASE: &str = "tls-key-file-pass";
/// Never quoted in errors: a rejected value may be a key itself.
pub(crate) const ENCRYPTION_KEY: &str = "encryption-key";
pub(crate) const PREVIOUS_KEY: &str = "encryption-previous-key";
pub(crate) const ENCRYPTION_REQUIRED: &str = "encryption-required";
pub(crate) const ARCHIVE_WINDOW: &str = "archive-window";
pub const TOKEN: &str = "cluster-token";

const IMMUTABLE: &str = "can't set immutable config";

pub fn rows() -> impl Iterator<Item = &'static Setting> {
    TOPICS.iter().flat_map(|(_, rows)| rows.iter())
}

pub fn find(name: &str) -> Option<&'static Setting> {
    rows().find(|setting| setting.name.eq_ignore_ascii_case(name))
}

/// The cluster-wide settings, without aliases.
pub fn cluster_rows() -> impl Iterator<Item = &'static Setting> {
    rows().filter(|setting| setting.is_cluster_wide && setting.second_name_of.is_none())
}

/// One of [`cluster_rows()`], by any of its names.
pub fn find_cluster_row(name: &str) -> Option<&'static Setting> {
    let setting = find(name).filter(|setting| setting.is_cluster_wide)?;
    setting.second_name_of.map_or(Some(setting), find)
}

fn parse_local_settings(text: &str) -> Result<Vec<&'static str>, SetError> {
    let parse = |name| match find_cluster_row(name).map(|setting| setting.name) {
        None => Err(format!("'{name}' is not a cluster setting")),
        Some(ARCHIVE_WINDOW | DATABASES | ENCRYPTION_REQUIRED) => {
            Err(format!("{name} cannot differ by node"))
        }
        Some(name) => Ok(name),
    };
    text.split([' ', ',']).filter(|name| !name.is_empty()).map(parse).collect()
}

/// Whether CONFIG SET of this name loads TLS again.
pub fn is_of_tls(name: &str) -> bool {
    tls_rows::TLS.iter().any(|setting| setting.name == name && setting.is_changeable())
}

/// Whether CONFIG knows this name.
pub fn is_known(name: &str) -> bool {
    find(name).is_some_and(|setting| setting.name != TOKEN) || fixed::find(name).is_some()
}

/// All settings with their values, except the cluster token.
pub fn all(config: &Config) -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    let configurable =
        rows().filter(|setting| setting.name != TOKEN).map(|setting| match setting.name {
            PASSWORD if config.overrides.is_password_outdated => (PASSWORD, Vec::new()),
            PASSWORD => (PASSWORD, config.requirepass.clone().unwrap_or_default()),
            DATABASES => (DATABASES, config.database_count.to_string().into_bytes()),
            name => (name, (setting.get)(config).into_bytes()),
        });
    configurable
        .chain(FIXED.iter().map(|Fixed { name, value, .. }| (*name, value.as_bytes().to_vec())))
}

/// Applies startup settings in table order, so of two aliases the later row wins.
pub fn take_all(config: &mut Config, mut values: Vec<(String, Vec<u8>)>) -> Result<(), String> {
    // Each `rename-command` adds to `disabled-commands`.
    let position = |name: &str| rows().position(|setting| setting.name == name);
    values.sort_by_key(|(name, _)| (name == RENAME_COMMAND, position(name)));
    for (name, value) in values {
        let value = OsStr::from_bytes(&value);
        let result = match find(&name) {
            Some(Setting { ignored_at_start: Some(advice), .. }) => {
                tracing::info!("ignoring the unsupported setting {name}: {advice}");
                Ok(())
            }
            Some(setting) => setting.apply(config, value),
            None if name == USER => {
                let line = value.to_str().ok_or("a `user` line must be text")?;
                config.access.lines += &format!("{USER} {}\n", line.replace(['\n', '\r'], " "));
                Ok(())
            }
            None if name == RENAME_COMMAND => {
                config.disabled_commands.add(&value.to_string_lossy())
            }
            None => fixed::take(&name, &value.to_string_lossy()),
        };
        result.map_err(|why| match name.as_str() {
            name if is_secret(name) => {
                format!("{name}: {why}")
            }
            name => format!("{name} '{}': {why}", value.to_string_lossy()),
        })?;
    }
    Ok(())
}

impl Setting {
    /// The value as the nodes of a cluster compare it.
    pub fn shared_value(&self, config: &Config) -> String {
        match self.name {
            PASSWORD => config.requirepass.iter().map(|it| Hash::of(it).to_string()).collect(),
            ENCRYPTION_REQUIRED => values::yes_no(config.encryption.is_required()),
            _ => (self.get)(config),
        }
    }
}

impl Config {
    /// An empty password removes `requirepass`.
    pub(crate) fn set_password(&mut self, password: &[u8]) {
        self.requirepass = (!password.is_empty()).then(|| password.to_owned());
        self.overrides.is_password_outdated = false;
    }

    /// Whether `local-settings` has this name.
    pub fn is_local(&self, name: &str) -> bool {
        self.overrides.local_settings.contains(&name)
    }

    /// Whether CONFIG REWRITE writes this setting.
    pub fn rewrites(&self, setting: &Setting) -> bool {
        setting.is_changeable()
            && !(setting.name == PASSWORD && self.overrides.is_password_outdated)
    }

    /// Changes one setting while the server runs. The error is the reason alone.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), SetError> {
        self.set_bytes(name, value.as_bytes())
    }

    /// Like `set`, for a binary value.
    pub fn set_bytes(&mut self, name: &str, value: &[u8]) -> Result<(), SetError> {
        let Some(setting) = find(name) else {
            let result = fixed::take(name, &String::from_utf8_lossy(value));
            let is_immutable = fixed::IMMUTABLE.contains(&name);
            return result.map_err(|why| if is_immutable { IMMUTABLE.into() } else { why });
        };
        let text = || std::str::from_utf8(value).map_err(|_| "argument must be text");
        match setting.change {
            // Setting the current value is allowed.
            Change::Never if (setting.get)(self).eq_ignore_ascii_case(text()?) => return Ok(()),
            Change::Never => return Err(IMMUTABLE.into()),
            Change::Always => {}
            Change::If(check_change) => check_change(self, text()?)?,
        }
        setting.apply(self, OsStr::from_bytes(value))
    }
}

/// Whether messages must omit the value of this setting, which may be misspelled.
pub fn is_secret(name: &str) -> bool {
    const OF_REDIS: [&str; 3] = ["masterauth", "primaryauth", "tls-client-key-file-pass"];
    let mut secrets = [PASSWORD, PASSPHRASE, TOKEN, ENCRYPTION_KEY, PREVIOUS_KEY, USER]
        .into_iter()
        .chain(OF_REDIS);
    let name = name.to_lowercase().replace('_', "-");
    secrets.any(|secret| super::nearest::is_misspelling(&name, secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_defaults_are_valid() {
        let mut names: Vec<&str> = rows().map(|setting| setting.name).collect();
        names.extend(FIXED.iter().map(|fixed| fixed.name));
        names.sort_unstable();
        let twice = names.windows(2).find(|pair| pair[0] == pair[1]);
        assert_eq!(twice, None);
        for setting in rows().filter(|setting| setting.default_note.is_none()) {
            let values = vec![(setting.name.to_owned(), setting.default_text().into_bytes())];
            let mut config = Config::default();
            take_all(&mut config, values).unwrap();
            assert_eq!((setting.get)(&config), setting.default_text(), "{}", setting.name);
        }
        assert!(rows().all(|setting| !setting.help.is_empty() && !setting.help.ends_with('.')));
    }

    /// Query buffer offsets are 32 bits.
    #[test]
    fn query_buffer_limit_fits_32_bit_offsets() {
        let mut config = Config::default();
        for (set, holds) in [("2mb", 2 << 20), ("4294967295", u32::MAX), ("6gb", u32::MAX)] {
            config.set("client-query-buffer-limit", set).unwrap();
            assert_eq!(config.query_bytes_max(), holds as usize);
        }
        let limit = all(&config).find(|(name, _)| *name == "client-query-buffer-limit");
        assert_eq!(limit.unwrap().1, b"6442450944");
    }

    /// What `CONFIG GET *-max-*` says of Redis 7.0, 8.2 and Valkey 9.1; those of sets are 7.2's.
    #[test]
    fn encoding_limits_match_redis() {
        let config = Config::default();
        let settings: std::collections::BTreeMap<&str, Vec<u8>> = all(&config).collect();
        for (name, value) in [
            ("hash-max-listpack-entries", "512"),
            ("hash-max-listpack-value", "64"),
            ("hash-max-ziplist-entries", "512"),
            ("hash-max-ziplist-value", "64"),
            ("list-max-listpack-size", "-2"),
            ("list-max-ziplist-size", "-2"),
            ("set-max-intset-entries", "512"),
            ("set-max-listpack-entries", "128"),
            ("set-max-listpack-value", "64"),
            ("zset-max-listpack-entries", "128"),
            ("zset-max-listpack-value", "64"),
            ("zset-max-ziplist-entries", "128"),
            ("zset-max-ziplist-value", "64"),
        ] {
            assert_eq!(settings[name], value.as_bytes(), "{name}");
        }
    }
}
