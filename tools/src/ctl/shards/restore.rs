//! `quoring-ctl restore-shard`: replaces the shards that have lost their majority by their last
//! archived state, while the others keep serving (ADR 79).

use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, bail, ensure};
use archive::catalogue::{Catalogue, End};
use archive::plan::{Plan, Target};
use archive::replay::Replay;
use archive::store::ObjectStore;
use base::directory::public_id;
use base::limits::TRANSFER_PIECE_BYTES;
use base::refusal::RefusalKind;
use engine::checkpoint::packer::Packer;
use engine::checkpoint::references::Resolver;
use engine::keyspace::Shard;
use engine::tier::ValueStore;
use replication::checkpoint::{CheckpointIdentity, CheckpointWriter, FileOperation, GroupMetadata};
use replication::cipher::Keyring;
use replication::group::{Members, NodeId};
use replication::ids::{Index, ShardId, Term};
use storage::archive::random_hasher;

use super::placement::{Placement, list};
use super::{Change, LEADER_WAIT, POLL_PERIOD, WaitFlags};
use crate::ctl::archive::fetcher::Fetcher;
use crate::ctl::archive::location::Location;
use crate::ctl::archive::{hold, time};
use crate::ctl::client::{Link, Server, UNEXPECTED, command};
use crate::ctl::members::{Addresses, check_identity, node_of};
use crate::ctl::memory::{DataFile, MemoryFlags};
use crate::ctl::status::Info;
use crate::ctl::wait::wait_until;

/// Added to the highest known Raft term, to exceed any term that the lost nodes may have reached.
const TERM_MARGIN: u64 = 1 << 20;
/// An upload waits for a checkpoint that its core is writing.
const STALL_MAX: Duration = Duration::from_secs(600);

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    location: Location,
    /// The nodes whose data is gone for good. They are removed from the cluster
    #[arg(long, value_name = "NODE,…", value_delimiter = ',')]
    lost_nodes: Vec<u64>,
    /// Restore. Without this flag, the command only shows what it would do
    #[arg(long)]
    yes_i_accept_losing_acknowledged_writes: bool,
    #[command(flatten)]
    patience: WaitFlags,
    #[command(flatten)]
    addresses: Addresses,
    #[command(flatten)]
    memory: MemoryFlags,
}

pub fn run(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    let lost = lost_shards(&Placement::fetch(server)?, &options.lost_nodes)?;
    if lost.is_empty() {
        writeln!(out, "No shard is lost.")?;
        // An interrupted run may have left shards with one replica.
        return Ok(!options.yes_i_accept_losing_acknowledged_writes
            || await_replicas(Change::new(server, options.patience, out))?);
    }
    let (store, catalogue, _) = options.location.open_with_keys()?;
    let cluster = check_owner(server, &catalogue)?;
    let mut plan = latest_plan(&*store, &catalogue)?;
    writeln!(out, "lost shards {}", list(&lost))?;
    writeln!(out, "archived to {}; later writes may be lost", time::both(plan.cut.point.time_ms))?;
    let nodes = remaining_nodes(options, server)?;
    check_current(&nodes, &options.location)?;
    if !options.yes_i_accept_losing_acknowledged_writes {
        writeln!(
            out,
            "Nothing was changed. To go on, add --yes-i-accept-losing-acknowledged-writes"
        )?;
        return Ok(false);
    }
    let _hold = hold(&store, &plan.base);
    // Unless there is a gap, the entries after the last restore point are applied too.
    let has_no_gap = catalogue.ranges.last().is_some_and(|range| range.end != End::Gap);
    if has_no_gap {
        plan.cut.point.object = catalogue.object;
    }
    let fetcher = Fetcher { store, cache: None, megabytes_per_second: None };
    let mut change = Change::new(server, options.patience, out);
    for &shard in &lost {
        let (space, mut file) = (options.memory.space(None)?, options.memory.temporary_file(true)?);
        let archived = catalogue.shards[usize::from(shard)].index;
        let children = (plan.cut.indexes.len() / plan.images.len()) as u16;
        let mut replay = Replay::new(&plan, shard / children, &space.settings, random_hasher());
        replay.through = if has_no_gap { u64::MAX } else { replay.through };
        // No node is removed before the archive has proved readable.
        let parts = plan.images[usize::from(shard / children)].parts.iter().cloned();
        fetcher.read_within(&space, "restoring", parts.chain(plan.log_objects()), |objects| {
            objects.into_iter().try_for_each(|body| replay.take_shared(&body?.into()))
        })?;
        let data = replay.finish_split()?.swap_remove((shard % children).into());
        for node in &options.lost_nodes {
            ensure!(change.send_command(&format!("FORGET {node}"))?, "node {node} was not removed");
        }
        let Some((term, index)) = agreed_position(&nodes, shard)? else {
            writeln!(
                change.out,
                "shard {shard} has a majority again. If an earlier run restored it, it lacks \
                 the writes after the archive"
            )?;
            continue;
        };
        // Add the Unix time in seconds: a margin over the lost nodes' log indexes, which also makes
        // this checkpoint differ from that of an interrupted run.
        let index = Index(index.max(archived) + (time::now_ms() / 1000).unsigned_abs());
        let ((node, target), term) = (&nodes[0], Term(term + TERM_MARGIN));
        writeln!(change.out, "shard {shard}: sending {} keys to node {node}", data.key_count())?;
        let (node, shard) = (*node, ShardId(shard));
        let identity = CheckpointIdentity { cluster, node, shard, index, term, stamp: index.0 };
        encode(identity, data, space.settings.tiering.store, file.writer())?;
        upload(target, identity, &file)?;
    }
    await_replicas(change)
}

fn latest_plan(store: &dyn ObjectStore, catalogue: &Catalogue) -> Result<Plan> {
    let plan = Plan::find(store, catalogue, &Target::Latest)?;
    let plan = plan.context("the archive has no restore point")?;
    ensure!(
        plan.cut.indexes.len() == catalogue.shards.len()
            && catalogue.split_after(plan.cut.point.number).is_none(),
        "the archive has no restore point since the shards were split. Restore the whole cluster"
    );
    Ok(plan)
}

fn await_replicas(mut change: Change<'_, impl Write>) -> Result<bool> {
    let is_done = change.await_end(|server| {
        let placement = Placement::fetch(server)?;
        let mut shards = placement.shards.iter().map(|it| (it.number, placement.problems(it)));
        Ok(shards
            .find(|it| !it.1.is_empty())
            .map(|(shard, troubles)| format!("shard {shard}: {}", troubles.join(", "))))
    })?;
    if is_done {
        writeln!(
            change.out,
            "Every shard has its replicas. Never start the lost nodes' old directories."
        )?;
    }
    Ok(is_done)
}

/// Requires that the operator has named exactly the nodes that are down.
fn lost_shards(placement: &Placement, lost_nodes: &[u64]) -> Result<Vec<u16>> {
    ensure!(
        placement.leaders == "spread",
        "leaders are together, so no shard is lost alone: see quoring-ctl force-quorum"
    );
    ensure!(
        placement.shards[0].leader.is_some(),
        "shard 0 has no leader. Start most of the nodes, or restore a new cluster"
    );
    let is_up = |node: &&u64| placement.node(**node).is_some_and(|it| it.is_up);
    let lost = placement
        .shards
        .iter()
        .filter(|it| it.voters.iter().filter(is_up).count() * 2 <= it.voters.len());
    let lost: Vec<u16> = lost.map(|shard| shard.number).collect();
    for node in &placement.nodes {
        match (node.number, node.is_up, lost_nodes.contains(&node.number)) {
            (number, true, true) => bail!("node {number} is up, so it is not lost"),
            (number, false, false) if !lost.is_empty() => bail!(
                "node {number} is down. Start it, or add it to --lost-nodes if its data is gone"
            ),
            _ => {}
        }
    }
    Ok(lost)
}

/// Returns the cluster's id.
fn check_owner(server: &Server, catalogue: &Catalogue) -> Result<u128> {
    let cluster = u128::from_str_radix(&catalogue.cluster, 16)?;
    let info = Info::parse(&command(server, &["INFO"])?);
    let is_same_cluster =
        info.text("master_replid")?.starts_with(&format!("{:032x}", public_id(cluster)))
            && info.text("shards")? == catalogue.shards.len().to_string();
    ensure!(
        is_same_cluster,
        "the archive belongs to another cluster, or predates a split of the shards"
    );
    Ok(cluster)
}

/// Refuses a copy of the archive that lacks a cut which a remaining node has seen.
fn check_current(nodes: &[(u64, Server)], location: &Location) -> Result<()> {
    for (node, server) in nodes {
        let known_s = Info::parse(&command(server, &["INFO", "archive"])?).newest_cut_s();
        let newest_ms = location.open()?.1.last_cut.map_or(0, |cut| cut.point.time_ms);
        if let Some(known_s) = known_s.filter(|known_s| *known_s > newest_ms / 1000) {
            let named = Link::open(server).and_then(|mut it| {
                it.ask(&["CONFIG", "GET", "archive"])?.items()?.pop().context(UNEXPECTED)?.text()
            });
            bail!(
                "{} is a stale copy: node {node} knows a cut of {}. Nothing was changed. Use the \
                 cluster's archive, {}",
                location.archive,
                time::utc(known_s * 1000),
                named.unwrap_or("which CONFIG GET archive names".into()).escape_debug()
            );
        }
    }
    Ok(())
}

/// In ascending order. Fails unless all can be reached.
fn remaining_nodes(options: &Options, seed: &Server) -> Result<Vec<(u64, Server)>> {
    let info_of = |server: &Server| command(server, &["INFO"]).map(|text| Info::parse(&text));
    let seed_info = info_of(seed)?;
    let members = options.addresses.resolve(seed, node_of(&seed_info), &command(seed, &["NODES"])?);
    let reach = |node, server: Option<Server>| {
        let server = server.context("its address is unknown; use --node-at")?;
        check_identity(&info_of(&server)?, node, seed_info.text("master_replid")?)
            .map(|()| (node, server))
    };
    let remaining = members.into_iter().filter(|(node, _)| !options.lost_nodes.contains(node));
    remaining
        .map(|(node, server)| reach(node, server).with_context(|| format!("node {node}")))
        .collect()
}

/// Every node must confirm that the shard is lost. Returns their highest term and index, or `None`
/// if one objects, as after an interrupted run.
fn agreed_position(nodes: &[(u64, Server)], shard: u16) -> Result<Option<(u64, u64)>> {
    let (mut term, mut index) = (0u64, 0u64);
    for (node, server) in nodes {
        let reply = wait_until(POLL_PERIOD, |waited| {
            let reply = command(server, &["NODES", "RESTORE", &shard.to_string()]);
            // The node may not have applied the removals yet.
            Ok((reply.is_ok() || waited >= LEADER_WAIT).then_some(reply))
        })?;
        let reply = match reply {
            Err(why) if RefusalKind::ShardNotLost.is_in(&why.root_cause().to_string()) => {
                return Ok(None);
            }
            reply => reply.with_context(|| format!("node {node}"))?,
        };
        let position = reply.trim().split_once(' ').context("unexpected reply to NODES RESTORE")?;
        (term, index) = (term.max(position.0.parse()?), index.max(position.1.parse()?));
    }
    Ok(Some((term, index)))
}

/// Writes an unencrypted checkpoint that holds all values. The node encrypts what it stores.
fn encode(
    identity: CheckpointIdentity,
    mut data: Box<Shard>,
    store: Option<Arc<ValueStore>>,
    file: &mut dyn Write,
) -> Result<()> {
    let mut packer = Packer::new(1, data.id());
    packer.add_shard(&mut data);
    drop(data);
    let (contents, blocks) = &mut packer.shards[0];
    let group = GroupMetadata { members: Members::of_voters([NodeId(identity.node)]), ended: None };
    let mut writer =
        CheckpointWriter::new(identity, Some(&group), &contents.encode(), &Keyring::default());
    let mut write = |writer: &mut CheckpointWriter, block: &[u8]| {
        if !block.is_empty() {
            writer.add_block(block);
        }
        while let Some(operation) = writer.poll_operation() {
            if let FileOperation::Write { buffer, .. } = operation {
                file.write_all(buffer.bytes()).context("cannot write to a temporary file")?;
            }
            writer.on_done(Ok(()));
        }
        anyhow::Ok(())
    };
    blocks.seal();
    // A size of 0 selects a single pass.
    let mut resolver = store.map(|store| Resolver::new(store, 0));
    while let Some(mut block) = blocks.take() {
        if let Some(resolver) = &mut resolver {
            resolver.add_block(&std::mem::take(&mut block), &mut block).map_err(Error::msg)?;
        }
        write(&mut writer, &block)?;
    }
    assert!(!resolver.as_mut().is_some_and(Resolver::end_pass), "there is a single pass");
    while let Some(resolver) = &mut resolver {
        let mut block = Vec::new();
        resolver.resolve_block(&mut block).map_err(Error::msg)?;
        if block.is_empty() {
            break;
        }
        write(&mut writer, &block)?;
    }
    writer.end_blocks();
    writer.on_released();
    write(&mut writer, &[])
}

fn upload(server: &Server, identity: CheckpointIdentity, file: &DataFile) -> Result<()> {
    let CheckpointIdentity { shard: ShardId(shard), term: Term(term), index: Index(index), .. } =
        identity;
    let mut link = Link::open(server)?;
    let mut next_offset = Some(0);
    let len = file.size_bytes()?;
    let (mut furthest, mut progressed_at) = (None, Instant::now());
    while progressed_at.elapsed() < STALL_MAX {
        let (offset, rest) = next_offset.map_or((0, 0), |at| (at, len.saturating_sub(at)));
        let head = format!("NODES RESTORE {shard} {term} {index} {len} {offset}");
        let mut piece = vec![0; TRANSFER_PIECE_BYTES.min(rest as usize)];
        file.read_exact_at(&mut piece, offset)?;
        let args: Vec<&[u8]> = head.split(' ').map(str::as_bytes).chain([&piece[..]]).collect();
        next_offset = match link.ask(&args)?.text()?.as_str() {
            "installed" => return Ok(()),
            other => other.parse().ok(),
        };
        if next_offset > furthest {
            furthest = next_offset;
            progressed_at = Instant::now();
        } else {
            std::thread::sleep((progressed_at.elapsed() / 2).min(POLL_PERIOD));
        }
    }
    bail!("node {} does not store shard {shard}: see its log", identity.node)
}
