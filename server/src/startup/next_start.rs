//! Checks what the next start needs, without changing anything.

use std::path::PathBuf;

use base::config::Config;
use base::config::encryption::KeySource;
use base::directory::error::StartError;
use base::directory::identity::{self, Identity};
use runtime::restart::watch::KEY_FAILS;
use storage::keys;

use super::access::AccessStart;
use super::encryption;
use super::tls::TlsStart;

/// Fails unless a start would find its key, certificates and token issuers.
pub fn check(config: &Config) -> Result<(), StartError> {
    encryption::protect_memory(config)?;
    if config.dir.join(identity::FILE).exists() {
        let keyring = keys::unlock(&config.dir, &config.encryption);
        let keyring = keyring.map_err(|why| format!("{KEY_FAILS}: {why}"))?;
        Identity::load(&config.dir)?.unlock(keyring)?;
    }
    TlsStart::load(config)?;
    AccessStart::load(config)?;
    Ok(())
}

/// The files whose change can make `check` or the parsing of the configuration fail.
pub fn files(config: &Config) -> Vec<PathBuf> {
    let (tls, encryption) = (&config.tls.settings, &config.encryption);
    let keys = encryption.key.iter().chain(&encryption.previous_key).filter_map(|key| match key {
        KeySource::File(path) => Some(path),
        _ => None,
    });
    let named = keys.chain([&tls.cert_file, &tls.key_file, &tls.ca_file]);
    let others = [&config.file, &config.access.file, &config.access.issuers_file];
    (named.filter(|path| !path.is_empty()).map(PathBuf::from))
        .chain(others.into_iter().flatten().cloned())
        .chain(encryption.is_on().then(|| config.dir.join("keys.toml")))
        .collect()
}
