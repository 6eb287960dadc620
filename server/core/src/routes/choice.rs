//! Chooses how an operation reaches the shards of other cores (ADR 69).
//!
//! | operation | route |
//! | --- | --- |
//! | it can be split by key | `scatter`: the owners run their parts |
//! | a script or transaction on one shard | `delegation`: the owner runs it |
//! | any other | `trip`: it borrows the shards; under load, `delegation` pools trips |
//!
//! The choice is made at the end of the event loop iteration, when the client's pipeline is known.

use base::limits::{
    COMMANDS_AHEAD_MAX, CONCURRENT_CLIENTS_MIN, POOLING_NS, SCATTER_BYTES_MAX,
    SCATTER_COMMANDS_MAX, SCATTER_PARTS_MAX, SCATTERS_SENT_MAX, TRIP_SHARERS_MIN,
};
use base::placement::{ShardSet, add_shard};
use engine::args::{Args, OwnedArgs};
use engine::classes::Classes;
use engine::command::call::{Run, ServerCommand};
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{ADMIN, BLOCKING};
use engine::command::table::find_command;
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};

use crate::admin::permissions::needs_user;
use crate::clients::read_ahead::ReadAhead;
use crate::connection::listener::client_at;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, ReplyMode};
use crate::core::Core;
use crate::dispatch::admission::checks::{Operation, check};
use crate::metrics::counters::Counter;
use crate::routes::delegation;
use crate::routes::scatter;
use crate::routes::scatter::batch::{BatchPlan, scatter_bytes_max};
use crate::routes::scatter::rounds;
use crate::routes::scatter::split::Batch;
use crate::routes::scatter::state::Resumption;

/// A long pipeline of which a round would take fewer further commands is faster in a trip.
const ROUND_SHARERS_MIN: usize = 4;

impl Core {
    /// Suspends a client until its operation has run on the `needed` shards.
    pub(crate) fn queue_for_routing(
        &mut self,
        connection: &mut Connection,
        needed: ShardSet,
        args: Args<'_>,
    ) {
        let owners = [needed.first(), needed.last()].map(|it| Some(self.context.owner_of(*it?)));
        let owner = owners[0].filter(|owner| owners[1] == owners[0] && *owner != self.context.id);
        let count = connection.transaction.as_ref().map_or(1, |it| it.commands().len() + 2);
        connection.replies.affinity.record_routed(owner, count as u64, connection.commands_total);
        connection.waiting = Waiting::Trip { command: OwnedArgs::copy_of(args), needed };
        self.waiting.unrouted.push(connection.id);
        self.scatters.is_active = true;
        self.context.counters.add(Counter::Gathered, 1);
    }

    /// Routes this turn's operations, and advances scatters and rounds.
    #[inline(never)]
    pub(crate) fn route_operations(&mut self) {
        let mut unrouted = std::mem::take(&mut self.waiting.unrouted);
        let mut ahead = std::mem::take(&mut self.clients.ahead);
        let concurrent = (unrouted.len() + self.waiting.for_trip.len()).saturating_sub(1)
            + self.delegations.sent;
        let is_contended = concurrent * self.context.active_cores().count()
            >= CONCURRENT_CLIENTS_MIN
            || !unrouted.is_empty() && takes_rare_path(Point::NodeCrowded);
        if is_contended {
            self.delegations.pools_until_ns = self.context.now.mono_ns + POOLING_NS;
        }
        for conn in unrouted.drain(..) {
            let Some(mut connection) = self.clients.connections.take(conn) else { continue };
            if matches!(connection.waiting, Waiting::Trip { .. })
                && let Waiting::Trip { command, needed } = self.waiting.leave(&mut connection)
            {
                let reason = choose_route(
                    self,
                    &mut connection,
                    (command, needed),
                    &mut ahead,
                    is_contended,
                );
                self.waiting.enter(&mut connection, reason);
            }
            self.clients.connections.put_back(connection);
        }
        self.waiting.unrouted = unrouted;
        self.clients.ahead = ahead;
        scatter::send_pending(
            &mut self.context,
            &mut self.scatters,
            self.replication.leadership.epoch(),
        );
        rounds::drive(self);
        delegation::pool::start_trip(self);
        self.scatters.is_active = !self.scatters.is_idle() || !self.delegations.is_idle();
    }
}

/// Starts a scatter or a delegation if possible. Returns what the client waits for.
fn choose_route(
    core: &mut Core,
    connection: &mut Connection,
    (command, needed): (OwnedArgs, ShardSet),
    ahead: &mut ReadAhead,
    is_contended: bool,
) -> Waiting {
    let args = command.as_args();
    let Some(spec) =
        find_command(args).ok().filter(|it| may_run_remotely(core, connection, it, &needed))
    else {
        return Waiting::Trip { command, needed };
    };
    let can_scatter = !spec.is_script() && may_scatter(core, connection);
    let commands_max = match () {
        () if core.has_core_backpressure() || core.context.lifecycle.is_draining() => 0,
        () if can_scatter => SCATTER_COMMANDS_MAX,
        () if is_contended && needed.len() == 1 => 0,
        () => COMMANDS_AHEAD_MAX,
    };
    // A batch is booked after it has run, so it may hold at most one second of the user's rate.
    let commands_max = commands_max.min(connection.meter.limits.rate_max.wrapping_sub(1) as usize);
    let input = ahead.peek(&core.context, connection, (commands_max, SCATTER_BYTES_MAX));
    let plan = can_scatter.then(|| BatchPlan::new(core, connection, (spec, args), (ahead, input)));
    let plan = plan.flatten().filter(|plan| needed.len() > 1 || plan.totals.input_commands > 0);
    // Reads alone may be retried. The invalidations of their first run would precede their replies.
    let plan = plan.filter(|plan| plan.totals.writes || !connection.listening.tracks_reads);
    let planned = plan.as_ref().map_or(0, |plan| plan.totals.input_commands);
    let is_short =
        plan.as_ref().is_some_and(|plan| plan.is_ordered() && planned < ROUND_SHARERS_MIN);
    let sharers_min = match is_contended {
        // A lone pipeline would wait for another core after each operation. A trip serves all of
        // it.
        false => (planned < COMMANDS_AHEAD_MAX).then_some(TRIP_SHARERS_MIN),
        true if is_short => Some(
            ROUND_SHARERS_MIN.max(core.context.active_cores().count().min(COMMANDS_AHEAD_MAX / 2)),
        ),
        // A pooled trip serves all cores, but only one operation of each client.
        true => (plan.is_none() && needed.len() > 1)
            .then(|| core.context.active_cores().count().min(COMMANDS_AHEAD_MAX)),
    };
    let shares_trip = has_inline_writes(core, connection)
        || sharers_min.is_some_and(|min_count| {
            pipelined_operations(core, connection, ahead, input, planned)
                .filter(|(starts_operation, _)| *starts_operation)
                .nth(min_count - 1)
                .is_some()
        });
    let plan = plan.filter(|plan| {
        !shares_trip && check(core, Operation::Departure { writes: plan.totals.writes }).is_ok()
    });
    let input_bytes = planned.checked_sub(1).map_or(0, |last| ahead.get(last, input).1);
    let added = plan.map(|plan| add_batch(core, connection, &plan, input_bytes));
    if let Some((ticket, has_several_shards)) = added {
        connection.replies.expect_batch(ticket, 1 + planned);
        connection.replies.order.expects_scatter =
            has_several_shards && planned >= ROUND_SHARERS_MIN && core.orders_commands();
        if planned > 0 {
            connection.parser.reset();
        }
        return Waiting::Scatter { command, needed };
    }
    // A delegated operation would not record who has read its keys.
    if !shares_trip
        && connection.listening.listener.is_none()
        && let Some(way) = delegation::choose_way(core, connection, spec, args, &needed)
    {
        delegation::send(core, connection, (spec, command), (way, needed));
        return Waiting::Delegation;
    }
    Waiting::Trip { command, needed }
}

/// Whether an operation can run on another core, without its connection. If not, it needs a trip.
fn may_run_remotely(
    core: &mut Core,
    connection: &Connection,
    spec: &CommandSpec,
    needed: &[u16],
) -> bool {
    let is_plain = match &connection.transaction {
        None => spec.is_script() || matches!(spec.run, Run::Engine(_)) && !spec.has(BLOCKING),
        Some(transaction) => {
            matches!(spec.run, Run::Server(ServerCommand::Exec))
                && !transaction.failed
                && connection.watched.is_empty()
                && !connection.watch_lost
        }
    };
    is_plain
        && !needs_user(connection, spec)
        && !core.context.owns_all_shards()
        && connection.reply_mode == ReplyMode::On
        && connection.listening.tracks_all_commands_alike()
        && connection.scope.is_none()
        && !connection.session_flags.reads_follower_shards
        && !(connection.closing || connection.is_tunnel_busy() || connection.replays_own())
        && !core.pubsub.has_monitors()
        && check(core, Operation::Departure { writes: false }).is_ok()
        && !(core.jobs.blocks_node() || core.jobs.is_occupied(needed))
        && !takes_rare_path(Point::TripPreferred)
}

fn may_scatter(core: &Core, connection: &Connection) -> bool {
    !core.replication.leadership.routes_by_slot()
        // A read-only standby might refuse only some of a command's parts.
        && !core.context.pause.is_read_only()
        && core.context.now.mono_ns >= connection.no_scatter_until_ns
        && core.scatters.sent.len() < SCATTERS_SENT_MAX
        // A scattered read may be retried, which would emit its key-miss events twice.
        && !(core.pubsub.observes_keys && core.pubsub.wanted_classes().has(Classes::MISS))
}

/// Returns the ticket of the batch's replies, and whether it has keys in several shards.
fn add_batch(
    core: &mut Core,
    connection: &Connection,
    plan: &BatchPlan<'_>,
    input_bytes: usize,
) -> (u64, bool) {
    let (totals, builder_index) = (plan.totals, usize::from(plan.totals.writes));
    let current = &core.scatters.builders[builder_index].scatter;
    if current.parts.len() + totals.parts > SCATTER_PARTS_MAX
        || current.args.bytes() + totals.bytes > scatter_bytes_max(&core.context)
    {
        let epoch = core.replication.leadership.epoch();
        scatter::send(&mut core.context, &mut core.scatters, epoch, totals.writes);
    }
    let (is_ordered, earlier) = (plan.is_ordered(), core.earlier_writes(connection));
    let builder = &mut core.scatters.builders[builder_index];
    let ticket = core.context.next_ticket();
    let first = builder.layout.steps.len();
    if first == 0 {
        builder.scatter.acl_revision = core.context.system.released.revision();
    }
    builder.scatter.parts.reserve(totals.parts);
    for (key_layout, args) in &plan.commands {
        builder.add(&core.store.shards, connection, *key_layout, *args);
    }
    if connection.listening.listener.is_some() {
        let reader = (client_at(core.context.id, connection.id), connection.listening.tracks_reads);
        let steps = builder.layout.steps[first..].iter();
        builder.scatter.trackers.extend(steps.map(|step| (step.arg_range.0, reader)));
    }
    if totals.writes && connection.replies.origin.binding.is_some() {
        builder.label_steps(first, connection);
    }
    let parts = &builder.scatter.parts[builder.scatter.parts.len() - totals.parts..];
    let has_several_shards =
        parts.iter().any(|it| it.key_location.shard != parts[0].key_location.shard);
    builder.scatter.follows_commands |= connection.replies.awaited_of_cores() > 0;
    if is_ordered && !Fault::RoundUnordered.is_injected() {
        for shard in earlier {
            add_shard(&mut builder.scatter.shards, *shard);
        }
    }
    // Without room for further replies of unknown size, the next command waits for these.
    let has_room = is_ordered && totals.unsized_replies < plan.unsized_max;
    builder.layout.resumptions.push(Resumption {
        is_early: totals.writes && (totals.unsized_replies == 0 || has_room),
        written_shard: builder
            .scatter
            .parts
            .last()
            .filter(|_| is_ordered)
            .map(|it| it.key_location.shard),
        last_number: connection.replies.origin.count + totals.input_commands as u64,
    });
    builder.layout.batches.push(Batch {
        conn: connection.id,
        ticket,
        steps: first..builder.layout.steps.len(),
        input_bytes,
        input_commands: totals.input_commands,
        unsized_replies: totals.unsized_replies,
    });
    core.scatters.unsized_replies += totals.unsized_replies;
    core.context.spend_commands(totals.input_commands);
    (ticket, has_several_shards)
}

/// The next commands in a client's input that could share a trip, from command `first` on: whether
/// each begins an operation, and its shards. Commands that can be forwarded are left out.
pub(super) fn pipelined_operations<'a>(
    core: &'a Core,
    connection: &'a Connection,
    ahead: &'a ReadAhead,
    input: &'a [u8],
    first: usize,
) -> impl Iterator<Item = (bool, ShardSet)> {
    let commands = (first..ahead.count()).take(COMMANDS_AHEAD_MAX).map_while(move |index| {
        let (args, _) = ahead.get(index, input);
        Some((find_command(args).ok().filter(|spec| may_share_trip(core, spec, args))?, args))
    });
    let mut in_multi = false;
    commands.filter_map(move |(spec, args)| match spec.run {
        _ if !spec.arity_fits(args.len()) => None,
        Run::Server(ServerCommand::Eval) => {
            Some((!in_multi, core.initial_job_shards(connection, spec, args)))
        }
        Run::Server(command @ (ServerCommand::Multi | ServerCommand::Exec)) => {
            in_multi = matches!(command, ServerCommand::Multi);
            Some((in_multi, ShardSet::new()))
        }
        Run::Server(_) => None,
        _ => Some((!in_multi, core.store.shards_needed(spec, args))).filter(|(_, shards)| {
            in_multi || shards.len() > 1 || !shards.is_empty() && core.orders_commands()
        }),
    })
}

/// Whether a writing client goes on with inline commands, as from a text file. Those cannot be read
/// ahead, so only a trip with all shards runs many of them at once.
pub(super) fn has_inline_writes(core: &Core, connection: &Connection) -> bool {
    connection.query.as_slice().first().is_some_and(u8::is_ascii_alphabetic)
        && !core.earlier_writes(connection).is_empty()
}

pub(super) fn may_share_trip(core: &Core, spec: &CommandSpec, args: Args<'_>) -> bool {
    use ServerCommand::{
        Discard, Echo, Eval, Exec, Multi, Ping, Publish, Select, Time, Unwatch, Watch,
    };
    let is_valid = spec.arity_fits(args.len());
    if is_valid && matches!(spec.run, Run::Engine(_) | Run::Server(Eval | Exec | Multi)) {
        return !spec.has(BLOCKING | ADMIN);
    }
    // The command after each of these would otherwise need a trip of its own.
    core.orders_commands()
        && (!is_valid
            || matches!(
                spec.run,
                Run::Server(Discard | Echo | Ping | Publish | Select | Time | Unwatch | Watch)
            )
            || spec.is(Property::SharesTrip))
}
