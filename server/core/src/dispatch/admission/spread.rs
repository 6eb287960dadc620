//! Admission with per-shard (spread) leaders: a command runs if this node serves its slot's shard,
//! waits while the shard has no leader, and gets MOVED otherwise (`docs/adr/0056`).
//!
//! A copy is a shard that this node only follows. Clients of the replica port may read it.

use std::sync::Arc;

use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand};
use engine::command::keys::{KeyPositions, key_of_patterns, key_positions, needs_all_shards};
use engine::command::place::Place;
use engine::command::property::Property;
use engine::command::series::compaction::dry_run_deletion;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{
    ADMIN, ALL_SHARDS, MAY_REPLICATE, READONLY, SHARD_CURSOR, SYSTEM, WRITE,
};
use engine::command::spread_scan::{self, ScanStep};
use engine::command::table::find_command;
use engine::slot::{shard_of_slot, slot_of};
use engine::system::SYSTEM_SHARD;
use faults::Fault;
use replication::group::NodeId;

use crate::clients::waiting_room::QueuedWork;
use crate::connection::Connection;
use crate::connection::tunnel::TunnelWait;
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::long_jobs::job::Job;
use crate::mesh::routing::forward::ForwardedHead;
use crate::mesh::spread::SpreadMessage;
use crate::replica::lead::Serving;
use crate::replica::lead::serving::READ_ONLY;
use crate::replica::spread::admission::RoutingDecision;
use crate::replica::spread::limits::LEADER_WAIT_NS_MAX;
use crate::routes::tunnel::follower::execution_site;
use crate::routes::tunnel::redirect::{SHARD_DOWN, moved_to};

pub(crate) const CROSSSLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";
const NOT_IN_TRANSACTIONS: &str =
    "ERR Command not allowed inside a transaction while leaders are spread";
const NEEDS_ALL_SHARDS: &str =
    "ERR This command needs all shards on one node, and leaders are spread";
const NO_SYSTEM_LEASE: &str = "CLUSTERDOWN This node cannot reach the leader of shard 0, so its \
                        users and functions may be outdated";
const SORT_PATTERN: &str = "ERR BY and GET options of SORT denied in Cluster mode when keys \
                            formed by the pattern may be in different slots.";
const SCAN_LOST: &str = "ERR This node no longer has a shard that the scan must cover, or the \
                         cursor is from another node. Scan all masters again from cursor 0";

/// Why a command does not run now.
enum NotAdmitted {
    Wait,
    Rejected(String),
}

impl From<&str> for NotAdmitted {
    fn from(text: &str) -> NotAdmitted {
        NotAdmitted::Rejected(text.into())
    }
}

#[inline(never)]
pub(super) fn admit_by_slot(
    core: &mut Core,
    connection: &mut Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
) {
    let Core { context, replication, waiting, tunnels, .. } = core;
    if let Serving::AsReplica(leader) = replication.leadership.serving()
        && is_for_system_leader(connection, spec, args, leader.is_some())
        && connection.transaction.is_none()
    {
        connection.closing |= connection.is_tunnelled();
        if !connection.closing {
            tunnels.proxy_command(context, waiting, connection, spec, args);
        }
        return;
    }
    if connection.is_tunnel_busy() {
        return waiting.enter(connection, Waiting::for_tunnel(args, TunnelWait::Empty));
    }
    let decision = match replication.spread.time_without_lease_ns(context) {
        None => check_routing(core, connection, spec, args),
        Some(unleased_ns) => check_without_lease(core, connection, spec, args, unleased_ns),
    };
    match decision {
        Ok(())
            if is_node_wide(spec)
                && connection.transaction.is_none()
                && engine::command::search::command_of(spec).is_none() =>
        {
            // Never forwarded, since the set of shards depends on this core's view.
            let needed = core.store.shards_needed(spec, args);
            match core.store.holds_all(&needed) {
                true => core.run_locally(connection, spec, args, &needed),
                false => core.queue_for_routing(connection, needed, args),
            }
        }
        Ok(()) if starts_cluster_scan(spec, args) && connection.transaction.is_none() => {
            core.run_locally(connection, spec, args, &[])
        }
        Ok(()) => core.admit(connection, spec, args),
        Err(NotAdmitted::Wait) => {
            core.waiting.enter(connection, Waiting::Lead { command: OwnedArgs::copy_of(args) });
        }
        Err(NotAdmitted::Rejected(text)) => {
            core.context.measures.calls.reject(spec);
            // As in Redis Cluster, EXEC gets this error itself, so that clients follow it.
            if is_exec(spec) {
                if connection.transaction.take().is_some() {
                    core.unwatch_all(connection);
                }
                return core.reply_with_error(connection, text.as_bytes());
            }
            core.reject_command(connection, args, text.into_bytes().into());
        }
    }
}

/// Whether a command is forwarded to the leader of shard 0.
fn is_for_system_leader(
    connection: &Connection,
    spec: &CommandSpec,
    args: Args<'_>,
    has_leader: bool,
) -> bool {
    let is_subcommand = |names: &[&str]| args.len() > 1 && names.iter().any(|it| args.is(1, it));
    spec.has(SYSTEM)
        || match spec.run {
            Run::Server(ServerCommand::Archive) => {
                execution_site(connection, spec) == Place::Primary
            }
            // Without a leader, queries are answered from local state.
            Run::Server(ServerCommand::Nodes)
                if args.len() == 1 || is_subcommand(&["list", "shards", "settings", "events"]) =>
            {
                has_leader
            }
            Run::Server(ServerCommand::Nodes) if args.len() == 2 && is_subcommand(&["split"]) => {
                !connection.reads_replica
            }
            Run::Server(ServerCommand::Nodes) => !is_subcommand(&["restore"]),
            _ => false,
        }
}

/// Admission without a lease from shard 0's leader, when this node's users and functions may be
/// outdated. READONLY clients may still read, as on a follower.
#[cold]
fn check_without_lease(
    core: &Core,
    connection: &Connection,
    spec: &CommandSpec,
    args: Args<'_>,
    unleased_ns: u64,
) -> Result<(), NotAdmitted> {
    if execution_site(connection, spec) != Place::Session
        && let Some(text) = core.replication.stale_data_error(&core.context, spec)
    {
        return Err(text.into());
    }
    check_routing(core, connection, spec, args)?;
    // A plain read on a server without logins depends on neither users nor functions.
    let users = &core.context.auth.users;
    let is_anonymous = users.is_open()
        && !connection.login.is_limited()
        && Arc::ptr_eq(connection.login.user(), users.default_user());
    let requires_lease = |spec: &CommandSpec| {
        let reads = spec.has(READONLY) && (!is_anonymous || spec.is(Property::CallsFunction));
        reads && !connection.reads_replica
            || spec.has(WRITE | MAY_REPLICATE | SYSTEM)
            || spec.is_script() && !spec.has(READONLY)
    };
    let needs_lease = match &connection.transaction {
        Some(transaction) => {
            is_exec(spec) && transaction.specs.iter().any(|spec| requires_lease(spec))
        }
        None => requires_lease(spec),
    };
    let wait_ns_max = LEADER_WAIT_NS_MAX.max(3 * core.context.config.election_timeout_ns());
    match needs_lease && !Fault::WritesUnleased.is_injected() {
        false
            if connection.reads_replica && (connection.transaction.is_none() || is_exec(spec)) =>
        {
            let error = core.replication.unleased_read_error(&core.context, spec);
            error.map_or(Ok(()), |text| Err(text.into()))
        }
        false => Ok(()),
        true if unleased_ns < wait_ns_max => Err(NotAdmitted::Wait),
        true => Err(NO_SYSTEM_LEASE.into()),
    }
}

fn check_routing(
    core: &Core,
    connection: &Connection,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Result<(), NotAdmitted> {
    let in_multi = connection.transaction.is_some();
    if core.replication.membership.is_excluded() {
        let uses_channels = spec.is(Property::Subscribes)
            || matches!(spec.run, Run::Server(ServerCommand::Publish));
        if is_node_wide(spec) || uses_channels && !spec.is(Property::ShardChannels) {
            return Err(core.replication.membership.exclusion_error().into());
        }
    } else if is_slot_map(spec) && !in_multi && core.replication.spread.has_unknown_leaders() {
        return Err(NotAdmitted::Wait);
    }
    if in_multi && leaves_slot(spec, args) || !in_multi && is_node_wide(spec) || spec.has(SYSTEM) {
        return match () {
            () if in_multi => Err(NOT_IN_TRANSACTIONS.into()),
            () if connection.is_at_replica_port(&core.context.config)
                && spec.has(WRITE)
                && !spec.has(SYSTEM) =>
            {
                Err(READ_ONLY.into())
            }
            () if spec.has(SYSTEM) => check_shard_leader(core, connection, SYSTEM_SHARD, None),
            () if spec.has(ADMIN) && !spec.is(Property::ExportsShards) => {
                Err(NEEDS_ALL_SHARDS.into())
            }
            // Clients sum all nodes' replies, and would miss a shard that has no leader.
            () if spec.has(ALL_SHARDS) && any_shard_awaits_leader(core) => Err(NotAdmitted::Wait),
            () if let Some(step) = moved_step(core, spec, args) => check_moved_step(core, step),
            () => {
                let needed = core.store.shards_needed(spec, args);
                needed
                    .iter()
                    .try_for_each(|shard| check_shard_leader(core, connection, *shard, None))
            }
        };
    }
    let mut key = None;
    match connection.transaction.as_ref().filter(|it| is_exec(spec) && !it.failed) {
        None if starts_cluster_scan(spec, args) && !in_multi => {}
        None => check_key_slots(&mut key, spec, args)?,
        Some(transaction) => {
            for args in transaction.commands().iter().map(OwnedArgs::as_args) {
                let Ok(spec) = find_command(args) else { continue };
                if leaves_slot(spec, args) || spec.has(SYSTEM) {
                    return Err(NOT_IN_TRANSACTIONS.into());
                }
                check_key_slots(&mut key, spec, args)?;
            }
            connection.watched.keys().try_for_each(|watched| check_same_slot(&mut key, watched))?;
        }
    }
    let Some(shard) = key.map(|key| core.store.shards.shard_of(key) as u16) else { return Ok(()) };
    if is_replica_read(connection, spec) && is_served(core, shard, true) {
        return Ok(());
    }
    check_shard_leader(core, connection, shard, key)
}

/// `first` is the first key so far. All others must have its slot.
fn check_key_slots<'a>(
    first: &mut Option<&'a [u8]>,
    spec: &CommandSpec,
    args: Args<'a>,
) -> Result<(), NotAdmitted> {
    if needs_all_shards(spec, args) || is_node_wide(spec) {
        check_same_slot(first, key_of_patterns(spec, args).ok_or(SORT_PATTERN)?)?;
    }
    let (spec, args) = dry_run_deletion(spec, args).unwrap_or((spec, args));
    let positions: KeyPositions = match spec.properties {
        properties if properties.has(Property::RoutedByFirstKey) => [1].into_iter().collect(),
        _ if spec.names_keys() => key_positions(spec, args).unwrap_or_default(),
        properties
            if properties.has(Property::ShardChannels) && properties.has(Property::Subscribes) =>
        {
            (1..args.len() as u32).collect()
        }
        _ if spec.is_subscribe() => KeyPositions::new(),
        properties
            if properties.has(Property::ShardChannels)
                || properties.has(Property::RoutedByCursor) =>
        {
            [1].into_iter().collect()
        }
        _ => KeyPositions::new(),
    };
    positions
        .into_iter()
        .try_for_each(|position| check_same_slot(first, args.at(position as usize)))
}

/// The next step of a SCAN, if this node has ceased to lead its shard since the scan began.
fn moved_step(core: &Core, spec: &CommandSpec, args: Args<'_>) -> Option<ScanStep> {
    let is_scan = spec.has(SHARD_CURSOR) && spec.is(Property::MatchesKeys);
    let step = is_scan.then(|| spread_scan::next_step(&core.store.shards, args))??;
    core.store.shards.is_hidden(step.shard).then_some(step)
}

/// A scan continues in this node's copy, or fails. It never skips the shard.
fn check_moved_step(core: &Core, step: ScanStep) -> Result<(), NotAdmitted> {
    let shard = step.shard as u16;
    match routing_decision(core, shard) {
        _ if step.accepts_copy && core.replication.has_readable_copy(&core.context, shard) => {
            Ok(())
        }
        RoutingDecision::Wait => Err(NotAdmitted::Wait),
        _ => Err(SCAN_LOST.into()),
    }
}

fn check_same_slot<'a>(first: &mut Option<&'a [u8]>, key: &'a [u8]) -> Result<(), NotAdmitted> {
    let first = *first.get_or_insert(key);
    if first == key || slot_of(first) == slot_of(key) { Ok(()) } else { Err(CROSSSLOT.into()) }
}

fn check_shard_leader(
    core: &Core,
    connection: &Connection,
    shard: u16,
    key: Option<&[u8]>,
) -> Result<(), NotAdmitted> {
    let decision = match routing_decision(core, shard) {
        RoutingDecision::Run
            if connection.is_at_replica_port(&core.context.config) && key.is_some() =>
        {
            RoutingDecision::Moved(NodeId(core.context.node.node))
        }
        other => other,
    };
    match (decision, key) {
        (RoutingDecision::Run, _) => Ok(()),
        (RoutingDecision::Moved(node), Some(key)) => Err(NotAdmitted::Rejected(moved_to(
            &core.context,
            &core.replication,
            connection,
            slot_of(key),
            node,
        ))),
        (RoutingDecision::Wait | RoutingDecision::Moved(_), _) => Err(NotAdmitted::Wait),
        (RoutingDecision::Down, _) => Err(SHARD_DOWN.into()),
    }
}

/// Always `Run` unless the shard has its own leader: admission has decided for the whole node.
#[inline]
pub(crate) fn routing_decision(core: &Core, shard: u16) -> RoutingDecision {
    if !core.replication.leadership.routes_by_slot() {
        return RoutingDecision::Run;
    }
    let is_on_this_core =
        core.context.owns_shard(shard.into()) || core.store.shards.holds(shard.into());
    core.replication.routing_decision(shard, is_on_this_core)
}

fn any_shard_awaits_leader(core: &Core) -> bool {
    (0..core.store.shards.count() as u16)
        .any(|shard| routing_decision(core, shard) == RoutingDecision::Wait)
}

/// Whether this node leads the shard, or has a copy for an operation that `accepts_copy`.
#[inline]
pub(crate) fn is_served(core: &Core, shard: u16, accepts_copy: bool) -> bool {
    routing_decision(core, shard) == RoutingDecision::Run
        || accepts_copy && core.replication.has_readable_copy(&core.context, shard)
}

/// Whether these shards are held and served here.
#[inline]
pub(crate) fn serves_all(core: &Core, shards: &[u16], accepts_copies: bool) -> bool {
    core.store.holds_all(shards)
        && shards.iter().all(|shard| is_served(core, *shard, accepts_copies))
}

/// Whether a command can run with the gathered shards. If not, it is readmitted afterwards.
pub(crate) fn admit_in_trip(core: &mut Core, connection: &mut Connection) -> bool {
    let Waiting::Trip { command, needed } = &connection.waiting else { return true };
    let args = command.as_args();
    let is_served = match find_command(args) {
        Ok(spec) if is_node_wide(spec) => {
            // A shard that has moved away since the command was queued is not in this trip.
            let accepts_copy = moved_step(core, spec, args).is_some_and(|step| step.accepts_copy);
            core.store.holds_all(needed)
                && serves_all(core, &core.store.shards_needed(spec, args), accepts_copy)
        }
        spec => serves_all(core, needed, spec.is_ok_and(|it| is_replica_read(connection, it))),
    };
    if !is_served && let Waiting::Trip { command, .. } = core.waiting.leave(connection) {
        core.waiting.enter(connection, Waiting::Lead { command });
        core.waiting.wake(connection.id);
    }
    is_served
}

/// Queues or redirects a forwarded command that cannot run now.
#[cold]
pub(crate) fn queue_or_redirect(
    core: &mut Core,
    from: u16,
    header: &ForwardedHead,
    args: Args<'_>,
) {
    if core.replication.leadership.routes_by_slot() {
        core.waiting.park(header.shard, QueuedWork::forwarded(from, *header, args));
        return core.waiting.wake_line(header.shard);
    }
    // The cluster has returned to a single leader since the command was sent.
    let leader =
        core.replication.leadership.leader(&core.context).unwrap_or(NodeId(core.context.node.node));
    reject_forwarded(core, from, header, args, Some(leader));
}

/// Rejects a shard's queued commands that cannot run here. False if they must keep waiting.
pub(crate) fn reject_unservable(core: &mut Core, shard: u16) -> bool {
    let leader = match routing_decision(core, shard) {
        RoutingDecision::Run => return true,
        RoutingDecision::Wait => {
            core.reject_queued_claims(shard);
            return false;
        }
        RoutingDecision::Moved(node) => Some(node),
        RoutingDecision::Down => None,
    };
    // Reads wait for a busy copy: after MOVED, clients would choose a replica again.
    let has_copy = core.replication.has_readable_copy(&core.context, shard);
    if !has_copy {
        core.reject_queued_claims(shard);
    }
    for work in std::mem::take(core.waiting.line(shard)) {
        match work {
            QueuedWork::Forwarded { from, head: header, command }
                if !(has_copy && header.is_replica_read()) =>
            {
                reject_forwarded(core, from, &header, command.as_args(), leader);
            }
            QueuedWork::Client(conn) => core.run_waiting_command(conn),
            other => core.waiting.park(shard, other),
        }
    }
    true
}

fn reject_forwarded(
    core: &mut Core,
    from: u16,
    header: &ForwardedHead,
    args: Args<'_>,
    leader: Option<NodeId>,
) {
    let (context, shard_count) = (&mut core.context, core.store.shards.count());
    context.measures.calls.reject(header.spec);
    let mut key = None;
    let _ = check_key_slots(&mut key, header.spec, args);
    let slot = key
        .map(slot_of)
        .filter(|slot| shard_of_slot(*slot, shard_count) == usize::from(header.shard));
    if let Some((slot, leader)) = slot.zip(leader) {
        return context.send_spread_update(
            from,
            SpreadMessage::Moved { conn: header.conn, ticket: header.ticket, slot, to: leader },
        );
    }
    core.refuse_forwarded(from, header, SHARD_DOWN.as_bytes());
}

/// The error for a script's call that would leave the shard of its first one.
pub(crate) fn script_call_error(
    core: &Core,
    job: &Job,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Option<&'static str> {
    const NOT_LOCAL: &str =
        "ERR Script attempted to access a non local key in a cluster node script";
    if spec.has(SYSTEM) || is_node_wide(spec) || needs_all_shards(spec, args) {
        let Some(key) = key_of_patterns(spec, args) else {
            return Some(
                "ERR This Redis command is not allowed from script while leaders are spread",
            );
        };
        if is_node_wide(spec) && core.store.shards.is_hidden(core.store.shards.shard_of(key)) {
            return Some(NOT_LOCAL);
        }
    }
    match core.store.shards_needed(spec, args)[..] {
        [] => None,
        [shard]
            if core.store.shards.is_hidden(shard.into())
                && !is_served(core, shard, job.accepts_copies) =>
        {
            Some(NOT_LOCAL)
        }
        [shard] if job.touched.iter().all(|touched| *touched == shard) => None,
        _ => Some("ERR Script attempted to access keys that do not hash to the same slot"),
    }
}

/// Whether a command covers all shards that this node leads.
fn is_node_wide(spec: &CommandSpec) -> bool {
    spec.has(ALL_SHARDS | SHARD_CURSOR)
}

/// Whether a node-wide command has no pattern that confines it to one slot.
fn leaves_slot(spec: &CommandSpec, args: Args<'_>) -> bool {
    is_node_wide(spec) && key_of_patterns(spec, args).is_none()
}

fn is_slot_map(spec: &CommandSpec) -> bool {
    spec.is_subcommand() && spec.is(Property::MapsSlots)
}

fn is_exec(spec: &CommandSpec) -> bool {
    matches!(spec.run, Run::Server(ServerCommand::Exec))
}

fn starts_cluster_scan(spec: &CommandSpec, args: Args<'_>) -> bool {
    !spec.names_keys() && spec.is(Property::RoutedByCursor) && args.at(1) == b"0"
}

/// Whether a command or transaction may run on a follower copy.
#[inline]
pub(crate) fn is_replica_read(connection: &Connection, spec: &CommandSpec) -> bool {
    let only_reads = |spec: &CommandSpec| {
        spec.is_read() && !is_node_wide(spec) || spec.is_script() && spec.has(READONLY)
    };
    connection.session_flags.reads_follower_shards
        && match &connection.transaction {
            Some(transaction) if is_exec(spec) => {
                connection.watched.is_empty()
                    && transaction.specs.iter().all(|it| only_reads(it) || !it.needs_primary())
            }
            _ => only_reads(spec),
        }
}
