//! Opens the value files at startup, and checks that the settings fit them.

use std::sync::Arc;

use base::config::Config;
use base::config::shared::TIERING;
use base::config::shared::node::NodeSettings;
use base::directory::error::StartError;
use base::directory::identity::Identity;
use base::machine::node::ClientCounts;
use engine::hash::Hasher64;
use engine::keyspace::Shards;
use engine::tier::Mode;
use storage::recovery::{Recovered, recover_directory};
use storage::values::check::require_files;

use super::standby::with_cluster_settings;

/// Recovers the directory. Values in value files stay cold for now.
pub(super) fn recover(
    config: &mut Config,
    identity: &Identity,
    hasher: Hasher64,
) -> Result<Recovered, StartError> {
    config.tiering.store = Some(storage::values::open(&config.dir, &identity.keyring)?);
    let (mut settings, system_bytes) = (config.engine_settings(), runtime::process::system_bytes());
    settings.tiering.skips_unreadable = identity.is_member();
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
    // The same holds for its tiering.
    if config.tiering.mode == Mode::No && shares_tiering(config) && config.tiering.usage().files > 0
    {
        settings.tiering.mode = Mode::Yes;
    }
    let recovered =
        recover_directory(&config.dir, identity, &settings, hasher).map_err(|error| {
            match require_files(&config.dir, &identity.keyring) {
                Err(missing) => format!("{missing} ({error})").into(),
                _ => error,
            }
        })?;
    check_memory(config, identity, &recovered.shards, system_bytes)?;
    Ok(recovered)
}

/// A forgotten flag must not evict most keys. So a cluster's node turns tiering on, and a
/// standalone server refuses to start.
fn check_memory(
    config: &mut Config,
    identity: &Identity,
    shards: &Shards,
    system_bytes: u64,
) -> Result<(), String> {
    let used_bytes = shards.held().map(|shard| shard.data_bytes() as u64).sum();
    let check = |mut config: Config| {
        // A cache may have been just at its limit.
        if config.tiering.has_incremental_checkpoints {
            config.maxmemory_bytes += config.maxmemory_bytes / 4;
        }
        config.check_tiering(used_bytes, system_bytes)
    };
    if let Some(first) = shards.get(0) {
        NodeSettings::default().inherit_tiering(config, first.system.records());
    }
    let result = check(config.clone())
        .or_else(|_| check(with_cluster_settings(config, shards, identity.log(0))));
    if result.is_err() && shares_tiering(config) {
        tracing::warn!("turning tiering on, since the data exceeds maxmemory");
        config.adopt_tiering();
        return Ok(());
    }
    result
}

fn shares_tiering(config: &Config) -> bool {
    config.has_port_for_nodes() && !config.is_local(TIERING)
}

/// Divides file descriptors between clients and value files. The cores update the result.
pub(super) fn share_descriptors(config: &mut Config, total: usize) -> Arc<ClientCounts> {
    let counts = Arc::<ClientCounts>::default();
    if let Some(store) = &config.tiering.store {
        let counts = Arc::clone(&counts);
        store.share_descriptors(total, move || counts.descriptors());
    }
    config.limit_clients(total.min(config.tiering.clients_max(config.shards.unwrap_or(0))));
    counts
}
