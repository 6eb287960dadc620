//! Loads shards from a simulated disk, as the server does at startup or in a rebuild.

use base::config::Config;
use base::config::cluster::Cluster;
use base::directory::catalogue::Files;
use base::directory::identity::Identity;
use base::directory::orders::{RebuildOrder, Rebuilt};
use engine::hash::Hasher64;
use engine::keyspace::Shards;
use replication::ids::{Incarnation, ShardId};
use replication::log::recovery::{Entry, read_chain, recover_uncovered};
use replication::log::summary::IsCovered;
use replication::log::{LogIdentity, Tail};
use replication::release::resolve::PositionedRecord;
use storage::checkpoints::LoadPlan;
use storage::newest::Newest;
use storage::parents::{identity_before_split, initial_shard, recover_children};
use storage::rebuild::{apply_logs, load_or_inherit};
use storage::recovery::{Recovered, check_released};
use storage::replay::{Bases, EntryStream, apply_in_order, place};

use super::disk::{Disk, LogSource, Reach};
use super::node::IDENTITY;

struct Entries(std::iter::Peekable<std::vec::IntoIter<PositionedRecord<Vec<u8>>>>);

impl EntryStream for Entries {
    type Payload = Vec<u8>;

    fn peek(&mut self) -> Option<Incarnation> {
        self.0.peek().map(|entry| entry.incarnation)
    }

    fn next(&mut self) -> Option<PositionedRecord<Vec<u8>>> {
        self.0.next()
    }
}

pub fn identity_of(config: &Config) -> Identity {
    let shards = config.shards.unwrap_or(config.cores);
    let keyring = config.encryption.keyring.clone();
    match &config.cluster {
        None => {
            let LogIdentity { cluster, node, .. } = IDENTITY;
            Identity { cluster, node, shards, keyring, ..Identity::default() }
        }
        Some(Cluster { id, node, nodes, founders, founded, epoch, lost, grown, .. }) => Identity {
            keyring,
            grown: *grown,
            cluster: *id,
            node: node.0,
            shards,
            founded: *founded,
            voters: founders.iter().map(|node| node.0).collect(),
            addresses: nodes.iter().map(|(node, address)| (node.0, *address)).collect(),
            epoch: *epoch,
            lost: lost.iter().map(|node| node.0).collect(),
            ..Identity::default()
        },
    }
}

/// Recovers from the disk and cleans it up, as server startup does.
pub(crate) fn recover_disk(
    config: &Config,
    disk: &mut Disk,
    hasher: Hasher64,
) -> Result<Recovered, String> {
    recover_disk_of(config, &identity_of(config), disk, hasher)
}

pub(crate) fn recover_disk_of(
    config: &Config,
    identity: &Identity,
    disk: &mut Disk,
    hasher: Hasher64,
) -> Result<Recovered, String> {
    let shards = disk.splits.last.as_ref().map_or(identity.shards, |split| split.point.shards);
    let identity = &Identity { shards, online_splits: disk.splits.clone(), ..identity.clone() };
    let config = &crate::tiering::with_store(config, disk)?;
    let (shards, files, bases) = load_checkpoints(config, identity, disk, hasher)?;
    let (mut logs, mut tails) = (Vec::new(), Vec::<Tail>::new());
    for core in 0..disk.log_count() {
        let (entries, tail) = read_log(disk, identity, core, Some(&bases))?;
        for number in &tail.leftovers {
            disk.log(core).remove(number);
        }
        tails.push(tail);
        logs.push(entries);
    }
    let newest = disk.newest().for_node(identity);
    newest.check(&tails)?;
    newest.check_checkpoints(&tails, &bases.indexes())?;
    let covered: Vec<_> = files.iter().map(Files::newest).collect();
    disk.newest = Newest::of(&tails, (!identity.is_member()).then_some(&covered[..]));
    disk.reach = Reach::default();
    check_released(&tails, &bases).map_err(|error| error.to_string())?;
    let (shards, replayed) = apply_in_order(&mut logs, &bases, shards, &config.engine_settings())
        .map_err(|error| error.to_string())?;
    Ok(Recovered { shards, tails, replayed, files })
}

/// `bases` is `None` while the log is being written.
fn read_log(
    disk: &mut Disk,
    identity: &Identity,
    core: u16,
    bases: Option<&Bases>,
) -> Result<(Entries, Tail), String> {
    let mut entries = Vec::new();
    let mut keep = |entry: Entry<'_>| {
        entries.push(place(entry, <[u8]>::to_vec));
        Ok(())
    };
    let summary = disk.files.summary(core);
    let (source, log) = (&mut LogSource(disk.log(core)), identity.log(core));
    let tail = match bases {
        None => read_chain(source, log, &identity.keyring, &mut keep),
        Some(bases) => {
            let covered = (&(|shard, index| index <= bases.index(shard)) as IsCovered<'_>, summary);
            recover_uncovered(source, log, &identity.keyring, covered, &mut |it, _| keep(it))
        }
    };
    let tail = tail.map_err(|error| format!("log of core {core}: {error}"))?;
    entries.retain(|it| identity.online_splits.indexes_of(identity.shards).contains(&it.index.0));
    Ok((Entries(entries.into_iter().peekable()), tail))
}

fn read_parent_logs(
    disk: &mut Disk,
    identity: &Identity,
    live: bool,
) -> Result<Vec<Entries>, String> {
    let Some(identity) = identity_before_split(identity) else { return Ok(Vec::new()) };
    let cores = 0..disk.log_count();
    let no_bases = (!live).then_some(Bases::Alone(Vec::new()));
    let read = |core| Ok(read_log(disk, &identity, core, no_bases.as_ref())?.0);
    cores.map(read).collect()
}

fn load_checkpoints(
    config: &Config,
    identity: &Identity,
    disk: &mut Disk,
    hasher: Hasher64,
) -> Result<(Shards, Vec<Files>, Bases), String> {
    let (settings, names) = (config.engine_settings(), disk.files.list());
    let applied = config.applied;
    let plan = LoadPlan { identity, settings: &settings, hasher: &hasher, names: &names, applied };
    let mut shards = Shards::new(identity.shards, hasher.clone());
    let (mut files, mut bases) = (Vec::new(), Vec::new());
    let mut inherited =
        match (identity_before_split(identity), read_parent_logs(disk, identity, false)?) {
            (Some(identity), mut logs) => recover_children(
                &LoadPlan { identity: &identity, ..plan },
                &disk.files,
                &mut logs,
                0..identity.shards,
            )
            .map_err(|error| error.to_string())?,
            (None, _) => Shards::new(identity.shards, hasher.clone()),
        };
    for id in 0..identity.shards as u16 {
        let loaded = plan.load(&disk.files, ShardId(id)).map_err(|error| error.to_string())?;
        let shard = initial_shard(&plan, id, loaded.shard.or(inherited.take(id.into())));
        shards.put(shard.map_err(|error| error.to_string())?);
        files.push(loaded.files);
        bases.push(loaded.base);
        disk.damaged.extend(loaded.decision.damaged.into_iter().map(|(name, _)| name));
        loaded.decision.remove.iter().for_each(|name| disk.files.remove(name));
    }
    Ok((shards, files, Bases::new(identity, applied, bases.into_iter())))
}

/// Rebuilds a shard from a running node's disk, as the server does.
pub(crate) fn rebuild(disk: &mut Disk, request: &RebuildOrder) -> Result<Rebuilt, String> {
    let names = disk.files.list();
    let mut parent_logs = read_parent_logs(disk, &request.identity, true)?;
    let loaded = load_or_inherit(request, &disk.files, &names, |plan, parent| {
        let Some(identity) = &identity_before_split(plan.identity) else { return Ok(None) };
        recover_children(
            &LoadPlan { identity, ..*plan },
            &disk.files,
            &mut parent_logs,
            parent..parent + 1,
        )
        .map(Some)
    });
    let loaded = loaded.map_err(|error| error.to_string())?;
    let mut logs = Vec::new();
    for core in 0..disk.log_count() {
        logs.push(read_log(disk, &request.identity, core, None)?.0);
    }
    let rebuilt = apply_logs(request, loaded, &mut logs).map_err(|error| error.to_string())?;
    Ok(rebuilt.0)
}
