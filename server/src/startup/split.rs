//! Splits shards at startup, if `--shards` exceeds the directory's count or the cluster has decided
//! on a split. Also restarts the process for a cluster's split.

use std::sync::atomic::Ordering;

use super::access::AccessStart;
use super::encryption;
use super::tls::TlsStart;
use crate::config::Config;
use crate::machine::split::check_memory;
use crate::runtime::host::Notes;
use crate::runtime::signals::Signals;
use crate::storage::error::StartError;
use crate::storage::identity::Identity;
use crate::storage::recovery::Recovered;
use crate::storage::split::Split;
use crate::storage::split::disk::RealDisk;
use crate::storage::{archive, keys};

/// The shard count to run with. Rejects an invalid change before any data is loaded.
pub fn settle_count(config: &Config, identity: &Identity) -> Result<usize, StartError> {
    let (has, asked) = (identity.shards, config.shards.unwrap_or(identity.shards));
    if let Some(plan) = identity.decided_split() {
        return Ok(plan.shards.into());
    }
    if asked == has {
        return Ok(has);
    }
    // The flag predates a split of the cluster.
    if asked < has && identity.is_member() && config.archive.policy.parent.starts_with("a split") {
        tracing::warn!("--shards {asked} is ignored: the cluster was split into {has}");
        return Ok(has);
    }
    let copy = format!(
        "For {asked} shards, copy the keys by quoring-ctl export --format redis-8.8 and import"
    );
    let reason = if identity.is_member() && asked > has {
        format!(
            "It belongs to a cluster node. Split the whole cluster: quoring-ctl split \
                 --shards {asked}"
        )
    } else if identity.is_member() {
        format!("Shards are split, and never merged. {copy} to a new cluster")
    } else if identity.is_grouped() {
        format!(
            "It was detached from a cluster, and does not split. {copy} --dir NEW --shards {asked}"
        )
    } else if asked < has {
        format!("Shards are split, and never merged. {copy} --dir NEW --shards {asked}")
    } else {
        let checked = check_memory(asked, config.maxmemory_bytes);
        let Err(reason) = checked.and_then(|()| check_archive(config, has)) else {
            return Ok(asked);
        };
        reason
    };
    Err(format!(
        "{} has {has} shards, which cannot be changed to {asked}. {reason}. To keep them, leave \
         out --shards or start with --shards {has}",
        config.dir.display()
    )
    .into())
}

/// Gives the directory `shard_count` shards. Returns its new identity and data.
pub fn run(
    config: &Config,
    identity: &Identity,
    old: Recovered,
    shard_count: usize,
) -> Result<(Identity, Recovered), StartError> {
    tracing::info!(from = identity.shards, to = shard_count, "splitting the shards before startup");
    let settings = &config.engine_settings();
    let split = Split { directory: &config.dir, identity, settings, shard_count };
    let new = split.run(&mut RealDisk::default(), old, crate::process::give_back)?;
    tracing::info!(shards = shard_count, "the split is complete");
    Ok(new)
}

/// Checks that a restart with these settings would reach the split. Changes nothing.
pub fn probe(config: &Config) -> Result<(), StartError> {
    if config.archive.is_on() {
        return Err("an archive was configured since it started".into());
    }
    encryption::protect_memory(config)?;
    TlsStart::load(config)?;
    AccessStart::load(config)?;
    Ok(Identity::load(&config.dir)?.unlock(keys::unlock(&config.dir, &config.encryption)?)?)
}

/// After the cores have stopped, restarts the process if a split is due and no stop was requested.
pub fn start_again_if_due(
    config: &Config,
    notes: &Notes,
    signals: &Signals,
) -> Result<(), StartError> {
    let is_due = Identity::load(&config.dir).is_ok_and(|it| it.decided_split().is_some());
    if !is_due || notes.is_stop_asked.load(Ordering::Relaxed) || signals.leave_pending() {
        return Ok(());
    }
    Err(format!("cannot restart for the split: {}", notes.restart.run()).into())
}

/// An archive has one number of shards. Without this check the server would run without a backup.
fn check_archive(config: &Config, has: usize) -> Result<(), String> {
    if !config.archive.is_on() {
        return Ok(());
    }
    match archive::is_unused(&config.archive) {
        Ok(true) => Ok(()),
        Ok(false) => Err(format!(
            "A split begins a new archive, and --archive names one that is in use. Give it a new \
             prefix. The old one gets the last writes by quoring-ctl archive mark, while the \
             server runs with {has} shards"
        )),
        Err(error) => Err(format!(
            "A split begins a new archive, and the store does not answer: {error}. Repeat the \
             start once it does"
        )),
    }
}
