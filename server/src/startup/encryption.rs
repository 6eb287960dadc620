//! Sets up encryption at rest: checks the settings, protects memory and starts key rotation.

use base::config::{Config, Durability};
use base::directory::error::StartError;
use base::directory::identity::Identity;
use runtime::secrets::{forbid_core_dumps, plain_swap_areas};
use storage::keys::{open, tend};

/// Disables core dumps and warns of plaintext swap. Call before loading any key or value.
pub(crate) fn protect_memory(config: &Config) -> Result<(), StartError> {
    if config.encryption.key.is_none() {
        return match config.encryption.previous_key {
            Some(_) => Err("--encryption-previous-key needs --encryption-key".into()),
            None => Ok(()),
        };
    }
    forbid_core_dumps().map_err(|error| format!("cannot forbid core dumps: {error}"))?;
    for area in plain_swap_areas() {
        tracing::warn!(
            "the swap area {area} may get keys and values in the clear. Encrypt it, turn it off \
             (swapoff {area}), or give this service MemorySwapMax=0"
        );
    }
    Ok(())
}

/// Gives `config` the data keys, and the cluster's keys that they protect.
pub(crate) fn unlock_directory(
    config: &mut Config,
    identity: &mut Identity,
) -> Result<(), StartError> {
    let keyring = open(&config.dir, identity, &config.encryption)?;
    if identity.encrypted_keys.is_some() {
        // A conversion may have encrypted them anew.
        identity.encrypted_keys = Identity::load(&config.dir)?.encrypted_keys;
    }
    identity.unlock(keyring.clone()).map_err(|why| format!("{}: {why}", config.dir.display()))?;
    config.encryption.keyring = keyring;
    config.cluster.iter_mut().for_each(|cluster| cluster.keys = identity.keys);
    Ok(())
}

/// Spawns the key rotation thread, which runs until the process exits.
pub(crate) fn start_key_rotation(config: &Config) -> Result<(), StartError> {
    if config.encryption.keyring.is_on() {
        let (directory, settings) = (config.dir.clone(), config.encryption.clone());
        let thread = std::thread::Builder::new().name("keys".into());
        thread.spawn(move || tend(&directory, &settings))?;
    }
    Ok(())
}

/// Describes encryption at rest for the startup banner.
pub(super) fn protection(config: &Config) -> String {
    match &config.encryption.key {
        _ if config.durability == Durability::None => "nothing is stored".into(),
        Some(key) => format!("encrypted, with the key {key}"),
        None => "not encrypted".into(),
    }
}
