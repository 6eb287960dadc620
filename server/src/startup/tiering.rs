//! Opens the value files at startup, and checks that the settings fit them.

use base::config::Config;
use engine::hash::Hasher64;
use engine::tier::Mode;

use crate::storage::error::StartError;
use crate::storage::identity::Identity;
use crate::storage::recovery::{Recovered, recover_directory};
use crate::storage::values::check::require_files;

/// A shard with a terabyte has more files, each of which stays open.
const DESCRIPTORS_PER_SHARD: usize = 256;

/// Recovers the directory. Values in value files stay cold for now.
pub(super) fn recover(
    config: &mut Config,
    identity: &Identity,
    hasher: Hasher64,
) -> Result<Recovered, StartError> {
    config.tiering.store = Some(crate::storage::values::open(&config.dir, &identity.keyring)?);
    let (mut settings, system_bytes) = (config.engine_settings(), crate::process::system_bytes());
    // The consent covers this recovery only.
    if std::mem::take(&mut config.tiering.accepts_loss) && identity.is_member() {
        return Err(
            "tiering-accept-loss is for standalone servers. Start this node with an empty \
                    directory"
                .into(),
        );
    }
    if settings.maxmemory_bytes == 0 {
        // A cluster's limit is known only once its data is loaded.
        settings.maxmemory_bytes = system_bytes / 2;
        if config.tiering.mode == Mode::Yes && !identity.is_member() {
            tracing::warn!("tiering moves no value to disk until maxmemory is set");
        }
    }
    let recovered =
        recover_directory(&config.dir, identity, &settings, hasher).map_err(|error| {
            match require_files(&config.dir, &identity.keyring) {
                Err(missing) => format!("{missing} ({error})").into(),
                _ => error,
            }
        })?;
    // Otherwise a forgotten flag would evict most keys. A cache may have been just at its limit.
    let used_bytes = recovered.shards.held().map(|shard| shard.data_bytes() as u64);
    let slack_bytes =
        if config.tiering.has_incremental_checkpoints { config.maxmemory_bytes / 4 } else { 0 };
    let relaxed =
        Config { maxmemory_bytes: config.maxmemory_bytes + slack_bytes, ..config.clone() };
    relaxed.check_tiering(used_bytes.sum(), system_bytes)?;
    Ok(recovered)
}

/// The file descriptors that remain for clients.
pub(super) fn reserve(config: &Config, descriptors: usize) -> usize {
    let open = config.tiering.usage().files as usize;
    let expected =
        config.tiering.writable_store().and(config.shards).unwrap_or(0) * DESCRIPTORS_PER_SHARD;
    descriptors.saturating_sub(open + expected.min(descriptors / 4))
}
