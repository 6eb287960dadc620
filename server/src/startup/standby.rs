//! Startup checks for `--standby-of`, and for a primary that its standby has replaced.

use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use archive::seal::Seal;
use archive::standby::role::{Mode, Role};
use base::config::shared::node::NodeSettings;
use base::config::{Config, Durability};
use base::directory::error::StartError;
use base::directory::{identity, public_id};
use engine::keyspace::Shards;
use replication::log::LogIdentity;
use storage::archive::source;

/// How long a start waits for the store before it serves without having looked for a seal.
const SEAL_WAIT: Duration = Duration::from_secs(5);
const SEAL_RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A new standby takes the shard count of its source. Later starts do not need the store.
pub(super) fn prepare(config: &mut Config) -> Result<(), StartError> {
    let location = &config.archive.standby.location;
    if location.is_empty() {
        return Ok(());
    } else if config.durability == Durability::None {
        return Err(
            "--standby-of keeps its position in the log, and durability none has none".into()
        );
    } else if *location == config.archive.location {
        return Err(
            "--archive is the standby's own backup, and must differ from --standby-of".into()
        );
    } else if config.join.is_some() || config.dir.join(identity::FILE).exists() {
        return Ok(());
    }
    match (source::shard_count(config), config.shards) {
        (Ok(count), Some(configured)) if configured != count => {
            Err(format!("the primary has {count} shards, so --shards cannot be {configured}")
                .into())
        }
        (Ok(count), _) => {
            config.shards = Some(count);
            Ok(())
        }
        // A replaced node must be able to start after the source is gone.
        (Err(_), Some(_)) => Ok(()),
        (Err(error), None) if error.kind() == archive::ErrorKind::NoKey => Err(format!(
            "cannot read --standby-of {location}: {error}. Give the standby the primary's \
             --encryption-key"
        )
        .into()),
        (Err(error), None) => Err(format!(
            "cannot read --standby-of {location}: {error}. Check the location. If the archive \
             does not exist yet, set --shards to the primary's shard count"
        )
        .into()),
    }
}

pub(crate) fn check_data(config: &Config, shards: &Shards) -> Result<(), StartError> {
    match config.archive.standby.location.is_empty() {
        true => Ok(()),
        false => Ok(source::check_empty(shards)?),
    }
}

/// Looks for the seal of a forced promotion, so that a replaced primary acknowledges no write.
pub(crate) fn look_for_seal(
    config: &mut Config,
    shards: &Shards,
    identity: LogIdentity,
) -> Result<(), StartError> {
    let records = shards.get(0).map(|shard| shard.system.records());
    let effective = with_cluster_settings(config, shards, identity);
    let is_primary = records.and_then(Role::of).is_none_or(|role| role.mode == Mode::Primary);
    if !is_primary || !effective.archive.is_on() {
        return Ok(());
    }
    let (location, deadline) = (effective.archive.location.clone(), Instant::now() + SEAL_WAIT);
    let (sender, results) = channel();
    // A request may hang for much longer than the start should wait.
    std::thread::Builder::new().name("seal".into()).spawn(move || {
        let fetch = || {
            storage::archive::check_mounted(&effective.archive.location, &effective.dir)?;
            Seal::fetch(&*storage::archive::open(&effective.archive, true)?)
        };
        while sender.send(fetch()).is_ok() {
            std::thread::sleep(SEAL_RETRY_PAUSE);
        }
    })?;
    let mut cause = String::from("the store does not answer");
    while let Ok(result) = results.recv_timeout(deadline.saturating_duration_since(Instant::now()))
    {
        match result {
            Ok(seal) => {
                config.archive.standby.sealed_archive = seal.map(|_| location);
                return Ok(());
            }
            Err(error) => cause = error.into(),
        }
    }
    tracing::error!(
        cause,
        "cannot check whether a standby has replaced this primary; serving anyway. If one was \
         promoted, keep clients away from this server"
    );
    Ok(())
}

/// The configuration that the cores will run with.
pub(super) fn with_cluster_settings(
    config: &Config,
    shards: &Shards,
    identity: LogIdentity,
) -> Config {
    let (mut effective, mut settings) = (config.clone(), NodeSettings::new(config));
    if let Some(first) = shards.get(0) {
        settings.load(
            &mut effective,
            first.system.records(),
            public_id(identity.cluster),
            identity.node,
        );
        settings.apply(&mut effective);
    }
    effective
}
