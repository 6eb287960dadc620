//! Keeps CONFIG SET of the TLS settings that decide who may connect (ADR 115). These settings
//! belong to one node, which needs them before it has loaded its data. So they have a file of their
//! own in the data directory. The file holds no secret.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};

use super::{Config, Durability, settings};
use crate::machine::host::Host;
use crate::machine::toml_fault::toml_fault;

const FILE: &str = "tls-settings.toml";

const NAMES: [&str; 8] = [
    "tls-ca-cert-file",
    "tls-ca-cert-dir",
    "tls-auth-clients",
    "tls-auth-clients-user",
    "tls-protocols",
    "tls-ciphers",
    "tls-ciphersuites",
    "tls-groups",
];

/// Any core may run CONFIG SET.
static FILE_LOCK: Mutex<()> = Mutex::new(());

type Entries = BTreeMap<String, Entry>;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    value: String,
    /// The configured values that `value` overrides. Any other one is a later edit, which wins.
    overrides: Vec<String>,
}

pub fn path(config: &Config) -> PathBuf {
    config.dir.join(FILE)
}

/// Applies the stored values at a start. Returns the file's new text if the configuration has
/// replaced some of them.
pub fn apply(config: &mut Config) -> Result<Option<String>, String> {
    let path = path(config);
    let in_file = |why: &str| format!("{}: {why}", path.display());
    let mut entries = parse(std::fs::read_to_string(&path)).map_err(|why| in_file(&why))?;
    let stored_count = entries.len();
    entries.retain(|name, entry| entry.overrides.contains(&value_of(config, name)));
    for (name, Entry { value, .. }) in &entries {
        if *value != value_of(config, name) {
            tracing::warn!(name, value, "{}", in_file("CONFIG SET overrides the configuration"));
            config.set(name, value).map_err(|why| in_file(&why))?;
        }
    }
    Ok((entries.len() < stored_count).then(|| encode(&entries)))
}

/// Stores the values that CONFIG SET changes.
pub fn store(host: &dyn Host, before: &Config, after: &Config) -> Result<(), String> {
    update(host, before, |entries| {
        for name in NAMES {
            let (previous, value) = (value_of(before, name), value_of(after, name));
            if previous != value {
                let overrides = entries.remove(name).map_or(vec![previous], |it| it.overrides);
                entries.insert(name.into(), Entry { value, overrides });
            }
        }
    })
}

/// Notes that CONFIG REWRITE puts the values into the configuration, which is then no edit.
pub fn prepare_rewrite(host: &dyn Host, config: &Config) -> Result<(), String> {
    update(host, config, |entries| {
        for entry in entries.values_mut().filter(|it| !it.overrides.contains(&it.value)) {
            entry.overrides.push(entry.value.clone());
        }
    })
}

fn update(host: &dyn Host, config: &Config, edit: impl FnOnce(&mut Entries)) -> Result<(), String> {
    if config.durability == Durability::None {
        return Ok(());
    }
    let _lock = FILE_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let path = path(config);
    let failed = |why: String| format!("cannot update {}: {why}", path.display());
    let stored = parse(host.read_text(&path)).map_err(failed)?;
    let mut entries = stored.clone();
    edit(&mut entries);
    if entries == stored {
        return Ok(());
    }
    host.replace_text(&path, &encode(&entries)).map_err(|error| failed(error.to_string()))
}

fn parse(file: io::Result<String>) -> Result<Entries, String> {
    match file {
        Ok(text) => toml::from_str(&text).map_err(|error| toml_fault(&text, &error)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Entries::new()),
        Err(error) => Err(error.to_string()),
    }
}

fn encode(entries: &Entries) -> String {
    toml::to_string(entries).expect("tables of strings are valid TOML")
}

fn value_of(config: &Config, name: &str) -> String {
    settings::find(name).map(|setting| setting.shared_value(config)).unwrap_or_default()
}
