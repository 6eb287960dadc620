//! Finds a client's next operations that can be scattered together: the one that it waits with, and
//! those that follow in its input. They are checked as admission would, but without any effect.

use base::limits::{COMMANDS_AHEAD_MAX, SCATTER_BYTES_MAX, SCATTER_PARTS_MAX};
use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::keys::needs_all_shards;
use engine::command::spec::CommandSpec;
use engine::command::spec::category::{LIST, SORTEDSET, STREAM};
use engine::command::spec::flag::{ADMIN, BLOCKING, DENYOOM, PROTECTED, WRITE};
use engine::command::table::find_command;
use engine::effect::bytes_of_words;
use smallvec::SmallVec;

use crate::admin::rights::may_run;
use crate::clients::ahead::Ahead;
use crate::connection::{Connection, Extent};
use crate::context::Context;
use crate::crossing::scatters::Shape;
use crate::crossing::split::Merge;
use crate::store::keys::single_key_at;

/// A transaction that writes and has more replies of unknown size runs where it can be rolled back.
const UNSIZED_REPLIES_MAX: usize = 64;

/// Sums over the first commands of a batch.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    pub commands: usize,
    /// Those that are still in the client's input.
    pub input_commands: usize,
    pub parts: usize,
    pub bytes: usize,
    pub writes: bool,
    /// Parts whose reply may have any size.
    pub unsized_replies: usize,
    /// A read may turn out to be much work. Only a batch without writes can be repeated.
    may_be_large: bool,
}

pub(super) struct Plan<'a> {
    connection: &'a Connection,
    pub commands: SmallVec<[(Shape, Args<'a>); 12]>,
    pub totals: Totals,
    /// Keys that may wake blocked clients. Those are served only after the round, so later
    /// operations on these keys must wait. The first `earlier_fills` are of earlier operations.
    fills: Vec<&'a [u8]>,
    earlier_fills: usize,
}

impl<'a> Plan<'a> {
    /// `None` if the first operation cannot be scattered. `ahead` has the commands of `input`.
    pub fn new(
        context: &Context,
        connection: &'a Connection,
        (spec, args): (&'static CommandSpec, Args<'a>),
        (ahead, input): (&'a Ahead, &'a [u8]),
    ) -> Option<Plan<'a>> {
        let (commands, totals, fills) = Default::default();
        let mut plan = Plan { connection, commands, totals, fills, earlier_fills: 0 };
        match &connection.transaction {
            None => plan.add(context, spec, args)?,
            Some(queued) => {
                plan.push(Shape::without_keys(spec, Merge::Exec(queued.commands().len())), args);
                for args in queued.commands().iter().map(|command| command.as_args()) {
                    plan.add(context, find_command(args).ok()?, args)?;
                }
            }
        }
        // Owners cannot refuse a batch that writes, however large its replies are.
        if plan.totals.writes && plan.totals.unsized_replies > UNSIZED_REPLIES_MAX {
            return None;
        }
        let unsized_max = connection.replies.unsized_answers_max();
        // Commands on one key are cheaper to forward, so the batch does not end with them.
        let mut kept = plan.totals;
        while plan.totals.input_commands < kept.input_commands + COMMANDS_AHEAD_MAX
            && let Some(is_worth) = plan.add_next(context, ahead, input)
            && (!plan.totals.writes || plan.totals.unsized_replies <= unsized_max)
        {
            kept = if is_worth { plan.totals } else { kept };
        }
        plan.commands.truncate(kept.commands);
        plan.totals = kept;
        (kept.parts > 0).then_some(plan)
    }

    /// Adds the next operation of the input. Returns whether it is more than a command on one key.
    fn add_next(&mut self, context: &Context, ahead: &'a Ahead, input: &'a [u8]) -> Option<bool> {
        let connection = self.connection;
        let next = |totals: &mut Totals| {
            let place = Some(totals.input_commands).filter(|place| *place < ahead.count())?;
            totals.input_commands += 1;
            let (args, _) = ahead.get(place, input);
            let spec = find_command(args).ok().filter(|spec| spec.arity_fits(args.len()))?;
            let is_engine = matches!(spec.run, Run::Engine(_));
            (is_engine || may_run(connection, spec, args, connection.db)).then_some((spec, args))
        };
        self.earlier_fills = self.fills.len();
        let (first, parts) = (self.commands.len(), self.totals.parts);
        let (spec, args) = next(&mut self.totals)?;
        if !matches!(spec.run, Run::Server(ServerCommand::Multi)) {
            self.add(context, spec, args)?;
            return Some(self.totals.parts > parts + 1);
        }
        if !connection.watched.is_empty() || connection.watch_lost {
            return None;
        }
        (0..2).for_each(|_| self.push(Shape::without_keys(spec, Merge::Multi(0)), args));
        loop {
            let (spec, args) = next(&mut self.totals)?;
            if matches!(spec.run, Run::Server(ServerCommand::Exec)) {
                let queued = self.commands.len() - first - 2;
                self.commands[first].0.merge = Merge::Multi(queued);
                self.commands[first + 1] = (Shape::without_keys(spec, Merge::Exec(queued)), args);
                return Some(true);
            }
            self.add(context, spec, args)?;
        }
    }

    fn push(&mut self, shape: Shape, args: Args<'a>) {
        self.commands.push((shape, args));
        self.totals.commands += 1;
    }

    fn add(&mut self, context: &Context, spec: &'static CommandSpec, args: Args<'a>) -> Option<()> {
        let shape = shape_of(spec, args)?;
        let totals = &mut self.totals;
        totals.parts += shape.key_count;
        totals.bytes += bytes_of_words(args);
        totals.writes |= spec.has(WRITE);
        let is_brief = matches!(shape.merge, Merge::Sum | Merge::Ok) || spec.answers_briefly(args);
        totals.unsized_replies += if is_brief { 0 } else { shape.key_count };
        totals.may_be_large |=
            shape.merge == Merge::Whole && Extent::of(spec, args) > Extent::Small;
        let earlier = &self.fills[..self.earlier_fills];
        if totals.parts > SCATTER_PARTS_MAX
            || totals.bytes > bytes_max(context)
            || totals.writes && totals.may_be_large
            || context.config.entry.check_words(totals.bytes).is_err()
            || !earlier.is_empty() && shape.key_positions().any(|at| earlier.contains(&args.at(at)))
            || !may_run(self.connection, spec, args, self.connection.db)
        {
            return None;
        }
        if spec.has(DENYOOM) && spec.categories & (LIST | SORTEDSET | STREAM) != 0 {
            self.fills.push(args.at(shape.first_key));
        }
        self.push(shape, args);
        Some(())
    }
}

/// The size of a scatter's arguments.
pub(super) fn bytes_max(context: &Context) -> usize {
    SCATTER_BYTES_MAX.min(context.config.entry.closed_bytes)
}

fn shape_of(spec: &'static CommandSpec, args: Args<'_>) -> Option<Shape> {
    if let Some((merge, share_words)) = Merge::of_separable(spec, args) {
        let key_count = (args.len() - 1) / share_words;
        return Some(Shape { spec, merge, first_key: 1, key_count, share_words });
    }
    let is_plain = matches!(spec.run, Run::Engine(_))
        && spec.names_keys()
        && !spec.has(BLOCKING | ADMIN | PROTECTED)
        && !needs_all_shards(spec, args);
    let first_key = single_key_at(spec).filter(|at| is_plain && *at < args.len())?;
    Some(Shape { spec, merge: Merge::Whole, first_key, key_count: 1, share_words: 0 })
}
