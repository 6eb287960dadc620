//! Assigns a node's recovered shards and logs to its cores. Does no I/O.

use std::collections::BTreeMap;

use base::config::Config;
use base::config::cluster::Cluster;
use base::directory::identity::Identity;
use base::machine::file_watch::{NeededSegment, RetiredLog};
use base::machine::host::Host;
use faults::Fault;
use replication::group::{GroupStart, NodeId, Vote};
use replication::ids::{Incarnation, Index, ShardId, Term};
use replication::log::limits::TRANSACTION_BYTES_MAX;
use replication::log::{LogIdentity, LogWriter, Tail, uses};
use replication::release::resolve::ShardLogEnd;
use runtime::disk::{SegmentFile, list_segments};
use runtime::error::RuntimeError;
use server_core::core::CoreStart;
use storage::newest::next_incarnation;
use storage::recovery::Recovered;

/// The latest Raft vote of each shard, across all logs.
pub(crate) fn votes_of(tails: &[Tail]) -> BTreeMap<ShardId, Vote> {
    let mut votes = BTreeMap::new();
    for (shard, vote) in tails.iter().flat_map(|tail| &tail.votes) {
        let latest = votes.entry(*shard).or_insert(*vote);
        if vote.covers(latest) {
            *latest = *vote;
        }
    }
    votes
}

/// Builds each core's initial state. `log_identity` identifies the node that owns the logs (its
/// `core` is ignored), and is `None` without logs.
pub fn deal_out(
    config: &Config,
    recovered: Recovered,
    log_identity: Option<LogIdentity>,
    seed: u64,
    host: impl Fn() -> Box<dyn Host>,
) -> Vec<CoreStart> {
    let Recovered { mut shards, tails, replayed, files } = recovered;
    let shard_count = shards.count();
    let hasher = shards.hasher();
    let incarnation = next_incarnation(&tails);
    let votes = votes_of(&tails);
    let system = shards.get(0).map(|first| first.system.records().clone()).unwrap_or_default();
    (0..config.cores as u16)
        .map(|id| {
            let owned: Vec<_> = (0..shard_count)
                .filter(|shard| config.active_cores_at_start().owner_of(*shard, shard_count) == id)
                .filter_map(|shard| shards.take(shard))
                .collect();
            let log = log_identity.map(|node| {
                let tail = tails.get(usize::from(id)).cloned().unwrap_or_default();
                let identity = LogIdentity { core: id, ..node };
                let mut log = open_log(config, identity, shard_count, tail, incarnation);
                for shard in &owned {
                    // Copy the vote to this core's log: another core may have owned the shard.
                    if let Some(vote) = votes.get(&ShardId(shard.id())) {
                        log.append_vote(ShardId(shard.id()), *vote);
                    }
                    let ending = replayed.endings.get(usize::from(shard.id()));
                    log_discarded_entries(&mut log, ShardId(shard.id()), ending);
                }
                log
            });
            let group_of = |shard: u16| {
                let mut group = replayed.groups.get(usize::from(shard))?.clone();
                set_vote(&mut group, votes.get(&ShardId(shard)));
                let last = (Index(group.base.index), Term(group.base.term));
                if let Some(tail) = tails.get(usize::from(id)) {
                    group.terms = tail.kept.terms_until(ShardId(shard), last, incarnation);
                }
                if config.has_grown() {
                    group.forget_lone();
                }
                let cluster = config.cluster.as_ref();
                group.lost = cluster.map_or(Vec::new(), |it| it.lost.clone());
                if let Some(cluster) = cluster.filter(|it| is_shard_lost(it, &group)) {
                    tracing::error!(core = id, shard, "shard is missing here after force-quorum");
                    keep_leaderless(cluster, &mut group);
                }
                Some((shard, group))
            };
            CoreStart {
                groups: owned.iter().filter_map(|shard| group_of(shard.id())).collect(),
                id,
                config: config.clone(),
                shard_count,
                shards: owned,
                system: system.clone(),
                hasher: hasher.clone(),
                log,
                node: log_identity.unwrap_or(LogIdentity { cluster: 0, node: 0, core: 0 }),
                incarnation,
                checkpoints: files.clone(),
                logged_bytes: replayed.bytes.clone(),
                seed: seed.wrapping_add(u64::from(id)),
                host: host(),
            }
        })
        .collect()
}

/// Returns the cores that no longer exist and whose logs can be removed, because checkpoints and
/// the archive cover them.
pub(super) fn retire_logs(
    config: &Config,
    identity: &Identity,
    recovered: &mut Recovered,
) -> Vec<usize> {
    let covered = |shard: ShardId| {
        recovered.files.get(usize::from(shard.0)).map_or(Index(0), |files| files.covered(false))
    };
    let cores = recovered.tails.len().min(config.cores);
    let (kept, others) = recovered.tails.split_at_mut(cores);
    let votes = votes_of(kept);
    // A running core releases a segment only once the archive has it, or has to do without it.
    let archived = |shard: ShardId| match recovered.replayed.groups.get(usize::from(shard.0)) {
        Some(group) if group.base.members.is_vacant => Index(u64::MAX),
        _ => {
            let released = kept.iter().flat_map(|tail| &tail.released);
            released.filter(|it| it.0 == shard).map(|it| it.1).max().unwrap_or(Index(0))
        }
    };
    let mut retired = Vec::new();
    for (core, tail) in (config.cores..).zip(others) {
        // A remaining log must have each vote: those rewritten at this startup are not durable yet.
        let mut tail_votes = tail.votes.iter();
        let covered_votes =
            tail_votes.all(|(shard, vote)| votes.get(shard).is_some_and(|v| v.covers(vote)));
        let may_be_unarchived =
            config.archive.is_on() && !tail.uses.iter().all(|it| it.is_covered(&archived));
        if covered_votes
            && !identity.online_splits.needs_parents
            && !may_be_unarchived
            && tail.uses.iter().all(|segment| segment.is_covered(&covered))
        {
            tail.newest = 0;
            retired.push(core);
        }
    }
    retired
}

/// The logs that remain of cores that no longer exist.
pub(super) fn retired_logs(
    config: &Config,
    identity: &Identity,
    Recovered { tails, replayed, .. }: &Recovered,
) -> Result<Vec<RetiredLog>, RuntimeError> {
    let describe = |(core, tail): (u16, &Tail)| {
        let folder = config.dir.join(format!("core-{core}"));
        let files = list_segments(&folder)?.into_iter().filter(|it| it.number <= tail.newest);
        let segment = |SegmentFile { number, path, size_bytes }| {
            let end = tail.runs.end_of(number).unwrap_or(0);
            let end = if number == tail.segment { end.min(tail.offset) } else { end };
            (NeededSegment { path, identity: identity.log(core), number, end }, size_bytes)
        };
        let mut lasts = Vec::new();
        for (shard, last) in tail.uses.iter().flat_map(|it| &it.lasts).chain(&tail.released) {
            // No checkpoint reaches an entry that recovery has dropped.
            let ending = replayed.endings.get(usize::from(shard.0));
            let dropped = ending.filter(|it| it.void_from.is_some());
            uses::note(&mut lasts, *shard, dropped.map_or(*last, |it| it.used.min(*last)));
        }
        let segments = files.map(segment).collect();
        Ok(RetiredLog { core, folder, segments, lasts, ..RetiredLog::default() })
    };
    (0..).zip(tails).skip(config.cores).map(describe).collect()
}

/// Whether the survivor of a forced quorum has no replica of this shard, and so must not lead it.
/// That is possible with spread leaders, where a node holds only some shards.
fn is_shard_lost(cluster: &Cluster, group: &GroupStart) -> bool {
    let is_lost = |node: &NodeId| cluster.lost.contains(node);
    let is_survivor = (1..).map(NodeId).find(|node| !is_lost(node)) == Some(cluster.node);
    let is_blank = group.base.index == 0 && group.entries.is_empty();
    let members = &group.base.members;
    is_survivor
        && !cluster.lost.is_empty()
        && (is_blank && cluster.founders.iter().all(is_lost)
            || members.is_vacant && members.voters.iter().all(is_lost))
}

/// Prevents elections: the group's only voter is a lost node, which is never dialed.
fn keep_leaderless(cluster: &Cluster, group: &mut GroupStart) {
    let members = &mut group.base.members;
    members.voters = cluster.lost[..1].to_vec();
    members.learners = Vec::new();
    members.roster.nodes.retain(|member| !cluster.lost.contains(&member.node));
    group.lost.clear();
}

fn open_log(
    config: &Config,
    identity: LogIdentity,
    shard_count: usize,
    tail: Tail,
    incarnation: Incarnation,
) -> LogWriter {
    let (keyring, segment_bytes) = (&config.encryption.keyring, config.log_segment_bytes);
    let mut log = LogWriter::new(identity, keyring, segment_bytes, tail, incarnation);
    log.set_writes_in_flight_max(config.log_writes_in_flight);
    log.set_payload_bytes_max(config.entry.bytes_max() + TRANSACTION_BYTES_MAX);
    let own_shards = config.active_cores_at_start().shards_of(identity.core, shard_count);
    log.keep_votes_of(|shard| own_shards.contains(&shard.0));
    log
}

fn set_vote(group: &mut GroupStart, vote: Option<&Vote>) {
    group.vote = vote.copied().unwrap_or_default();
    // A checkpoint received from a peer may have a newer term than the stored vote. This node has
    // not voted in that term.
    let last = group.entries.last().map_or(Term(group.base.term), |entry| entry.term);
    if group.vote.term < last {
        group.vote = Vote { term: last, voted_for: None };
    }
}

/// Logs a void record before any new entry, so that entries dropped by recovery stay dropped.
fn log_discarded_entries(log: &mut LogWriter, shard: ShardId, ending: Option<&ShardLogEnd>) {
    if let Some(ShardLogEnd { used, void_from: Some(from), .. }) = ending
        && !Fault::VoidForgotten.is_injected()
    {
        log.append_void(shard, Term(1), Index(used.0 + 1), *from);
    }
}
