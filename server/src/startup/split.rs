//! Splits shards at startup, if `--shards` exceeds the directory's count or the cluster has decided
//! on a split. Also restarts the process for a cluster's split.

use std::sync::atomic::Ordering;

use archive::node::Owner;
use base::config::Config;
use base::directory::error::StartError;
use base::directory::identity::Identity;
use base::machine::split::check_memory;
use engine::keyspace::Shards;
use runtime::host::ExitState;
use runtime::signals::Signals;
use storage::recovery::Recovered;
use storage::split::Split;
use storage::split::disk::RealDisk;

use super::standby::with_cluster_settings;

/// The shard count to run with. Rejects an invalid change before any data is loaded.
pub(crate) fn choose_shard_count(
    config: &Config,
    identity: &Identity,
) -> Result<usize, StartError> {
    let (current, wanted) = (identity.shards, config.shards.unwrap_or(identity.shards));
    if let Some(plan) = identity.decided_split() {
        return Ok(plan.shards.into());
    }
    if wanted == current {
        return Ok(current);
    }
    // The flag predates the split of a running server.
    let was_split = identity.online_splits.last.is_some()
        || identity.is_member() && ::archive::split::is_split(&config.archive.policy.parent);
    if wanted < current && was_split {
        tracing::warn!("--shards {wanted} is ignored: the shards were split into {current}");
        return Ok(current);
    }
    let has_joined = config.join.is_some() && !identity.voters.contains(&identity.node);
    if wanted < current && has_joined {
        tracing::warn!("--shards {wanted} is ignored: the cluster has {current} shards");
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
        let Err(reason) = check_memory(wanted, config.maxmemory_bytes) else {
            return Ok(wanted);
        };
        reason
    };
    Err(refusal(config, (current, wanted), &reason))
}

fn refusal(config: &Config, (current, wanted): (usize, usize), reason: &str) -> StartError {
    format!(
        "{} has {current} shards, which cannot be changed to {wanted}. {reason}. To keep them, \
         leave out --shards or start with --shards {current}",
        config.dir.display()
    )
    .into()
}

/// Gives the directory `shard_count` shards. Returns its new identity and data.
pub(super) fn run(
    config: &Config,
    identity: &Identity,
    old: Recovered,
    shard_count: usize,
) -> Result<(Identity, Recovered), StartError> {
    let archive = archive_to_continue(config, identity, &old.shards)
        .map_err(|reason| refusal(config, (identity.shards, shard_count), &reason))?;
    tracing::info!(from = identity.shards, to = shard_count, "splitting the shards before startup");
    let settings = &config.engine_settings();
    let split = Split { directory: &config.dir, identity, settings, shard_count };
    let disk = &mut RealDisk::default();
    let new = split.run_archived(disk, old, runtime::process::give_back, archive.as_deref())?;
    tracing::info!(shards = shard_count, "shard split complete");
    Ok(new)
}

/// Checks that a restart with these settings would reach the split. Changes nothing.
pub fn probe(config: &Config) -> Result<(), StartError> {
    super::next_start::check(config)
}

/// After the cores have stopped, restarts the process if a split is due and no stop was requested.
pub(crate) fn restart_if_due(
    config: &Config,
    exit_state: &ExitState,
    signals: &Signals,
) -> Result<(), StartError> {
    let is_due = Identity::load(&config.dir)
        .is_ok_and(|it| it.decided_split().is_some() || it.online_splits.needs_parents);
    if !is_due || exit_state.is_stop_asked.load(Ordering::Relaxed) || signals.leave_pending() {
        return Ok(());
    }
    Err(format!("cannot restart for the split: {}", exit_state.restart.run()).into())
}

/// The location of the archive, if there is one. Fails if it lacks writes: a split deletes the
/// logs, so it could never get them.
fn archive_to_continue(
    config: &Config,
    identity: &Identity,
    shards: &Shards,
) -> Result<Option<String>, String> {
    let settings = with_cluster_settings(config, shards, identity.log(0)).archive;
    // A leader completes the archive before it decides on a split.
    if !settings.is_on() || identity.decided_split().is_some() {
        return Ok(settings.is_on().then_some(settings.location));
    }
    let unreadable = |error| format!("The archive cannot be read: {error}");
    storage::archive::check_mounted(&settings.location, &config.dir).map_err(unreadable)?;
    // It may be a new one, or a volume that is not mounted yet.
    if storage::archive::is_unused(&settings).map_err(unreadable)? {
        return Ok(Some(settings.location));
    }
    let newest =
        storage::archive::newest_catalogue(&settings, &config.encryption).map_err(unreadable)?;
    let copy_id =
        storage::archive::copies::id_of(&config.dir).map_err(|error| error.to_string())?;
    let owner = Owner { cluster: identity.cluster, shard_count: identity.shards, copy_id };
    newest.check_owner(&owner).map_err(|error| format!("It cannot use --archive: {error}"))?;
    let archived = newest.shards.iter().map(|position| position.index);
    match newest.is_whole() && archived.eq(shards.held().map(|shard| shard.released())) {
        true => Ok(Some(settings.location)),
        false => Err("The archive does not end with this server's last write, as after a crash. \
            First run it with its old shards until archive_status is ok, and stop it with SIGTERM"
            .into()),
    }
}
