//! Finds the operations in a client's pipeline that can be scattered together: split by key and
//! sent to the owning cores. The batch starts with the operation that is waiting. Later operations
//! must pass the checks of admission, which are made here without side effects.

use base::limits::{COMMANDS_AHEAD_MAX, DEEP_ANSWERS_MAX, SCATTER_BYTES_MAX, SCATTER_PARTS_MAX};
use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::events::streams;
use engine::command::keys::needs_all_shards;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::spec::category::{LIST, SORTEDSET, STREAM};
use engine::command::spec::flag::{ADMIN, BLOCKING, DENYOOM, PROTECTED, WRITE};
use engine::command::table::find_command;
use engine::effect::bytes_of_words;
use faults::Fault;

use super::split::Merge;
use super::state::KeyLayout;
use crate::admin::permissions::is_permitted;
use crate::clients::read_ahead::ReadAhead;
use crate::connection::{Connection, CostClass};
use crate::context::Context;
use crate::core::Core;
use crate::store::keys::single_key_position;

/// A transaction that writes is not scattered if it has more replies of unknown size than this,
/// because it may need a rollback.
const UNSIZED_REPLIES_MAX: usize = 64;

/// Running totals over the commands of a batch.
#[derive(Clone, Copy, Default)]
pub(crate) struct Totals {
    pub commands: usize,
    /// The commands that are still in the client's input.
    pub input_commands: usize,
    pub parts: usize,
    pub bytes: usize,
    pub writes: bool,
    /// Parts whose reply may have any size.
    pub unsized_replies: usize,
    /// Whether a command may prove too expensive and force a retry. Only reads can be retried.
    may_be_large: bool,
}

pub(crate) struct BatchPlan<'a> {
    connection: &'a Connection,
    pub commands: Vec<(KeyLayout, Args<'a>)>,
    pub totals: Totals,
    /// The number of replies of unknown size that the client has room for.
    pub unsized_max: usize,
    orders_writes: bool,
    may_be_cold: bool,
    /// Whether time series have compaction rules, through which a command may reach other shards.
    has_links: bool,
    /// Whether the client's next commands may run while it holds messages.
    may_publish: bool,
    /// Keys that may wake blocked clients. Blocked clients are served only after the batch has run,
    /// so later operations on these keys cannot join it. The first `earlier_waking_keys` keys
    /// belong to operations before the current one.
    waking_keys: Vec<&'a [u8]>,
    earlier_waking_keys: usize,
}

impl<'a> BatchPlan<'a> {
    /// Returns `None` if the first operation cannot be scattered. `ahead` has `input` parsed.
    pub(crate) fn new(
        core: &Core,
        connection: &'a Connection,
        (spec, args): (&'static CommandSpec, Args<'a>),
        (ahead, input): (&'a ReadAhead, &'a [u8]),
    ) -> Option<BatchPlan<'a>> {
        // Only a round logs the replies of reads, which a follower needs if a later write survives.
        let writes =
            connection.replies.origin.keeps_replies && !Fault::ScatteredReadUnlogged.is_injected();
        let (totals, waking_keys) = (Totals { writes, ..Totals::default() }, Vec::new());
        let commands = Vec::with_capacity(1 + ahead.count());
        let (context, orders_writes) = (&core.context, core.orders_writes());
        let orders_commands = core.orders_commands();
        let may_grow = orders_commands && core.scatters.unsized_replies < DEEP_ANSWERS_MAX;
        let unsized_max = connection.replies.room_for_scattered(may_grow);
        let mut plan = BatchPlan {
            connection,
            commands,
            totals,
            unsized_max,
            orders_writes,
            waking_keys,
            earlier_waking_keys: 0,
            has_links: core.store.shards.links().is_some(),
            may_publish: core.pubsub.lets_publisher_continue(connection),
            may_be_cold: core.store.shards.may_have_cold_values,
        };
        match &connection.transaction {
            None => plan.add(context, spec, args)?,
            Some(queued) if queued.rolls_back => return None,
            Some(queued) => {
                plan.push(
                    KeyLayout::without_keys(spec, Merge::Exec(queued.commands().len())),
                    args,
                );
                for args in queued.commands().iter().map(|command| command.as_args()) {
                    plan.add_queued(context, find_command(args).ok()?, args)?;
                }
            }
        }
        // Owners cannot refuse a batch that writes, however large its replies are.
        if plan.totals.writes && plan.totals.unsized_replies > UNSIZED_REPLIES_MAX {
            return None;
        }
        // Single-key commands are cheaper to forward, unless they must run in order.
        let mut accepted = plan.totals;
        while plan.totals.input_commands < accepted.input_commands + COMMANDS_AHEAD_MAX
            && let Some(is_multi_key) = plan.add_next_operation(context, ahead, input)
            && (!plan.totals.writes || plan.totals.unsized_replies <= unsized_max)
        {
            if is_multi_key || orders_commands && plan.totals.unsized_replies <= unsized_max {
                accepted = plan.totals;
            }
        }
        plan.commands.truncate(accepted.commands);
        plan.totals = accepted;
        (accepted.parts > 0).then_some(plan)
    }

    /// Whether the batch must follow its client's earlier writes (ADR 90).
    pub(crate) fn is_ordered(&self) -> bool {
        self.orders_writes && self.totals.writes
    }

    /// Adds the input's next operation. Returns whether it is a transaction or has several keys.
    fn add_next_operation(
        &mut self,
        context: &Context,
        ahead: &'a ReadAhead,
        input: &'a [u8],
    ) -> Option<bool> {
        let connection = self.connection;
        let next_command = |totals: &mut Totals| {
            let index = Some(totals.input_commands).filter(|index| *index < ahead.count())?;
            totals.input_commands += 1;
            let (args, _) = ahead.get(index, input);
            let spec = find_command(args).ok().filter(|spec| spec.arity_fits(args.len()))?;
            let is_engine = matches!(spec.run, Run::Engine(_));
            (is_engine || is_permitted(connection, spec, args, connection.db))
                .then_some((spec, args))
        };
        self.earlier_waking_keys = self.waking_keys.len();
        let (first, parts) = (self.commands.len(), self.totals.parts);
        let (spec, args) = next_command(&mut self.totals)?;
        if !matches!(spec.run, Run::Server(ServerCommand::Multi)) {
            self.add(context, spec, args)?;
            return Some(self.totals.parts > parts + 1);
        }
        if !connection.watched.is_empty()
            || connection.watch_lost
            || connection.session_flags.rolls_back
        {
            return None;
        }
        (0..2).for_each(|_| self.push(KeyLayout::without_keys(spec, Merge::Multi(0)), args));
        loop {
            let (spec, args) = next_command(&mut self.totals)?;
            if matches!(spec.run, Run::Server(ServerCommand::Exec)) {
                let queued = self.commands.len() - first - 2;
                self.commands[first].0.merge = Merge::Multi(queued);
                self.commands[first + 1] =
                    (KeyLayout::without_keys(spec, Merge::Exec(queued)), args);
                return Some(true);
            }
            self.add_queued(context, spec, args)?;
        }
    }

    fn push(&mut self, key_layout: KeyLayout, args: Args<'a>) {
        self.commands.push((key_layout, args));
        self.totals.commands += 1;
    }

    /// Adds a command of a transaction.
    fn add_queued(
        &mut self,
        context: &Context,
        spec: &'static CommandSpec,
        args: Args<'a>,
    ) -> Option<()> {
        // After a failover, a follower rebuilds the reply to EXEC from what the parts have logged.
        // Only a job logs messages together with its writes.
        if is_publish(spec)
            && (self.connection.replies.origin.binding.is_some() || context.has_seamless_failover())
        {
            return None;
        }
        self.add(context, spec, args)
    }

    fn add(&mut self, context: &Context, spec: &'static CommandSpec, args: Args<'a>) -> Option<()> {
        let key_layout = match is_publish(spec) && self.may_publish && self.totals.writes {
            true => KeyLayout::without_keys(spec, Merge::Publish),
            false => key_layout_of(spec, args)?,
        };
        if self.has_links
            && context.shared.series_links.leaves_shard((spec, args), context.shard_count())
        {
            return None;
        }
        let totals = &mut self.totals;
        totals.parts += key_layout.key_count;
        totals.bytes += bytes_of_words(args);
        if context.config.event_streams.are_on() {
            // Only the stream's shard would refuse the command, and the other parts would run.
            if key_layout.key_count > 1 && streams::names_stream(spec, args) {
                return None;
            }
            totals.bytes += streams::log_bytes(spec, args);
        }
        totals.writes |= spec.has(WRITE);
        let is_brief =
            matches!(key_layout.merge, Merge::Sum | Merge::Ok) || spec.answers_briefly(args);
        totals.unsized_replies += if is_brief { 0 } else { key_layout.key_count };
        totals.may_be_large |=
            key_layout.merge == Merge::Unsplit && CostClass::of(spec, args) > CostClass::Small;
        totals.may_be_large |= self.may_be_cold && engine::command::needs::needs_values(spec, args);
        let earlier = &self.waking_keys[..self.earlier_waking_keys];
        if totals.parts > SCATTER_PARTS_MAX
            || totals.bytes > scatter_bytes_max(context)
            || totals.writes && totals.may_be_large
            || context.settings.entry.check_words(totals.bytes).is_err()
            || !earlier.is_empty()
                && key_layout.key_positions().any(|at| earlier.contains(&args.at(at)))
            || !is_permitted(self.connection, spec, args, self.connection.db)
        {
            return None;
        }
        if context.has_blocking_clients
            && spec.has(DENYOOM)
            && spec.categories & (LIST | SORTEDSET | STREAM) != 0
        {
            self.waking_keys.push(args.at(key_layout.first_key));
        }
        self.push(key_layout, args);
        Some(())
    }
}

/// The limit on the size of a scatter's arguments.
pub(crate) fn scatter_bytes_max(context: &Context) -> usize {
    SCATTER_BYTES_MAX.min(context.config.entry.closed_bytes)
}

fn is_publish(spec: &CommandSpec) -> bool {
    matches!(spec.run, Run::Server(ServerCommand::Publish)) && !spec.is(Property::ShardChannels)
}

fn key_layout_of(spec: &'static CommandSpec, args: Args<'_>) -> Option<KeyLayout> {
    if let Some((merge, args_per_key)) = Merge::for_splittable(spec, args) {
        let key_count = (args.len() - 1) / args_per_key;
        return Some(KeyLayout { spec, merge, first_key: 1, key_count, args_per_key });
    }
    let is_plain = matches!(spec.run, Run::Engine(_))
        && spec.names_keys()
        && !spec.has(BLOCKING | ADMIN | PROTECTED)
        && !needs_all_shards(spec, args);
    let first_key = single_key_position(spec).filter(|at| is_plain && *at < args.len())?;
    Some(KeyLayout { spec, merge: Merge::Unsplit, first_key, key_count: 1, args_per_key: 0 })
}
