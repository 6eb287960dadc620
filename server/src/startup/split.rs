//! Splits shards at startup, if `--shards` exceeds the directory's count or the cluster has decided
//! on a split. Also restarts the process for a cluster's split.

use std::sync::atomic::Ordering;

use crate::config::Config;
use crate::machine::split::check_memory;
use crate::runtime::host::ExitState;
use crate::runtime::signals::Signals;
use crate::storage::archive;
use crate::storage::error::StartError;
use crate::storage::identity::Identity;
use crate::storage::recovery::Recovered;
use crate::storage::split::Split;
use crate::storage::split::disk::RealDisk;

/// The shard count to run with. Rejects an invalid change before any data is loaded.
pub fn choose_shard_count(config: &Config, identity: &Identity) -> Result<usize, StartError> {
    let (current, wanted) = (identity.shards, config.shards.unwrap_or(identity.shards));
    if let Some(plan) = identity.decided_split() {
        return Ok(plan.shards.into());
    }
    if wanted == current {
        return Ok(current);
    }
    // The flag predates a split of the cluster.
    if wanted < current
        && identity.is_member()
        && config.archive.policy.parent.starts_with("a split")
    {
        tracing::warn!("--shards {wanted} is ignored: the cluster was split into {current}");
        return Ok(current);
    }
    let copy_advice = format!(
        "For {wanted} shards, copy the keys by quoring-ctl export --format redis-8.8 and import"
    );
    let reason = if identity.is_member() && wanted > current {
        format!(
            "It belongs to a cluster node. Split the whole cluster: quoring-ctl split \
                 --shards {wanted}"
        )
    } else if identity.is_member() {
        format!("Shards are split, and never merged. {copy_advice} to a new cluster")
    } else if identity.is_grouped() {
        format!(
            "It was detached from a cluster, and does not split. {copy_advice} --dir NEW --shards \
             {wanted}"
        )
    } else if wanted < current {
        format!("Shards are split, and never merged. {copy_advice} --dir NEW --shards {wanted}")
    } else {
        let checked = check_memory(wanted, config.maxmemory_bytes);
        let Err(reason) = checked.and_then(|()| check_archive(config, current)) else {
            return Ok(wanted);
        };
        reason
    };
    Err(format!(
        "{} has {current} shards, which cannot be changed to {wanted}. {reason}. To keep them, \
         leave out --shards or start with --shards {current}",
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
    tracing::info!(shards = shard_count, "shard split complete");
    Ok(new)
}

/// Checks that a restart with these settings would reach the split. Changes nothing.
pub fn probe(config: &Config) -> Result<(), StartError> {
    if config.archive.is_on() {
        return Err("an archive was configured since it started".into());
    }
    super::next_start::check(config)
}

/// After the cores have stopped, restarts the process if a split is due and no stop was requested.
pub fn restart_if_due(
    config: &Config,
    exit_state: &ExitState,
    signals: &Signals,
) -> Result<(), StartError> {
    let is_due = Identity::load(&config.dir).is_ok_and(|it| it.decided_split().is_some());
    if !is_due || exit_state.is_stop_asked.load(Ordering::Relaxed) || signals.leave_pending() {
        return Ok(());
    }
    Err(format!("cannot restart for the split: {}", exit_state.restart.run()).into())
}

/// An archive has one number of shards. Without this check the server would run without a backup.
fn check_archive(config: &Config, current: usize) -> Result<(), String> {
    if !config.archive.is_on() {
        return Ok(());
    }
    match archive::is_unused(&config.archive) {
        Ok(true) => Ok(()),
        Ok(false) => Err(format!(
            "A split begins a new archive, and --archive names one that is in use. Give it a new \
             prefix. The old one gets the last writes by quoring-ctl archive mark, while the \
             server runs with {current} shards"
        )),
        Err(error) => Err(format!(
            "A split begins a new archive, and the store does not answer: {error}. Repeat the \
             start once it does"
        )),
    }
}
