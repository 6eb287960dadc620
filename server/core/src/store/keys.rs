//! Determines the shards that a command needs, and whether a blocked command can be served.
//!
//! A core holds the shards that it owns or has borrowed, except those lent out. A held shard is
//! available unless it is reserved for a cross-core transaction.

use base::placement::{ShardSet, add_shard};
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServedBy, ServerCommand};
use engine::command::keys::{key_of_patterns, key_positions, needs_all_shards};
use engine::command::property::Property;
use engine::command::series::compaction::dry_run_deletion;
use engine::command::spec::flag::{
    ALL_SHARDS, LINKED_KEYS, PATTERN_KEYS, PUBSUB, SHARD_CURSOR, SYSTEM,
};
use engine::command::spec::{Begin, CommandSpec, Find, KeySpec};
use engine::command::{scan, spread_scan};
use engine::keyspace::waiters::{Cause, Reading};
use engine::keyspace::{Shard, ValueRef};
use engine::system::SYSTEM_SHARD;
use faults::Fault;

use super::Store;
use crate::connection::Connection;
use crate::connection::waiting::{BlockedCommand, Waiting};
use crate::context::Context;

impl Store {
    /// The shard of a command that has one key.
    #[inline(always)]
    pub(crate) fn single_key_shard(&self, spec: &CommandSpec, args: Args<'_>) -> Option<u16> {
        let position = single_key_position(spec).filter(|position| *position < args.len())?;
        let needs_more = spec.has(ALL_SHARDS | PATTERN_KEYS | LINKED_KEYS)
            && (needs_all_shards(spec, args)
                || self
                    .shards
                    .links()
                    .is_some_and(|it| it.leaves_shard((spec, args), self.shards.count())));
        (!needs_more).then(|| self.shards.shard_of(args.at(position)) as u16)
    }

    pub(crate) fn shards_needed(&self, spec: &CommandSpec, args: Args<'_>) -> ShardSet {
        let mut needed = ShardSet::new();
        if let Some(shard) = self.single_key_shard(spec, args) {
            needed.push(shard);
            return needed;
        }
        if needs_all_shards(spec, args) {
            match self.shards.are_spread().then(|| key_of_patterns(spec, args)).flatten() {
                None => return self.all_shards(),
                // The keys of SORT are in the slot of its patterns.
                Some(_) if spec.names_keys() => {}
                Some(key) => {
                    let shard = self.shards.shard_of(key);
                    needed.extend((!self.shards.is_hidden(shard)).then_some(shard as u16));
                    return needed;
                }
            }
        }
        if spec.has(SYSTEM) {
            return ShardSet::from([SYSTEM_SHARD]);
        }
        let (spec, args) = dry_run_deletion(spec, args).unwrap_or((spec, args));
        if spec.has(SHARD_CURSOR) {
            return self.shards_of_cursor(spec, args, None);
        }
        for position in key_positions(spec, args).unwrap_or_default() {
            add_shard(&mut needed, self.shards.shard_of(args.at(position as usize)) as u16);
        }
        if !spec.has(LINKED_KEYS) {
            return needed;
        }
        if self.shards.are_spread() && spec.is(Property::RoutedByFirstKey) {
            return ShardSet::from([self.shards.shard_of(args.at(1)) as u16]);
        }
        if let Some(links) = self.shards.links() {
            links
                .for_each_shard((spec, args), self.shards.count(), |it| add_shard(&mut needed, it));
        }
        needed
    }

    /// The shards of a command with a cursor. The keys of `db`, or of all, decide how far it goes.
    #[inline(never)]
    pub(crate) fn shards_of_cursor(
        &self,
        spec: &CommandSpec,
        args: Args<'_>,
        db: Option<u16>,
    ) -> ShardSet {
        if self.shards.are_spread() && spec.is(Property::MatchesKeys) {
            let step = spread_scan::next_step(&self.shards, args);
            return step.into_iter().map(|step| step.shard as u16).collect();
        }
        let cursor = scan::parse_cursor(args.at(1)).unwrap_or(0);
        let first = scan::shard_of_cursor(cursor, self.shards.count());
        let further = scan::further_shards_in(&self.shards, db, first, args);
        let first = (!self.shards.is_hidden(first)).then_some(first);
        first.into_iter().chain(further).map(|shard| shard as u16).collect()
    }

    /// Marks the shards that a compaction rule may write to while an operation runs.
    #[inline(never)]
    pub(crate) fn mark_operation(&mut self, shards: &[u16]) {
        let usable: ShardSet = shards.iter().copied().filter(|it| !self.is_reserved(*it)).collect();
        self.shards.mark_operation(&usable);
    }

    /// With per-shard leaders, only the shards that this node leads.
    pub(crate) fn all_shards(&self) -> ShardSet {
        (0..self.shards.count() as u16).filter(|it| !self.shards.is_hidden((*it).into())).collect()
    }

    /// Whether an operation on these shards can run here now.
    #[inline]
    pub(crate) fn holds_all(&self, needed: &[u16]) -> bool {
        match needed {
            [shard] => self.shards.holds(usize::from(*shard)),
            _ => needed.iter().all(|shard| self.is_available(*shard)),
        }
    }

    /// The held shards of an already routed command. A scan continues into further held shards.
    pub(crate) fn held_shards_needed(&self, spec: &CommandSpec, args: Args<'_>) -> ShardSet {
        let mut needed = self.shards_needed(spec, args);
        needed.retain(|shard| self.shards.holds(usize::from(*shard)));
        needed
    }

    /// The shards that EXEC or WATCH needs, which no key specification describes.
    pub(crate) fn shards_of_session_command(
        &self,
        connection: &Connection,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> ShardSet {
        let mut needed = ShardSet::new();
        if matches!(spec.run, Run::Server(ServerCommand::Watch)) {
            // Inside MULTI it only fails.
            for key in args.iter_from(1).filter(|_| connection.transaction.is_none()) {
                add_shard(&mut needed, self.shards.shard_of(key) as u16);
            }
            return needed;
        }
        for key in connection.watched.keys() {
            add_shard(&mut needed, self.shards.shard_of(key) as u16);
        }
        for shard in connection.transaction.iter().flat_map(|transaction| &transaction.shards) {
            add_shard(&mut needed, *shard);
        }
        needed
    }

    /// A woken reader found nothing, so the next waiters on its keys are resumed.
    pub(crate) fn signal_keys(&mut self, db: u16, blocked: &BlockedCommand) -> ShardSet {
        let mut signalled = ShardSet::new();
        for key in blocked.keys.iter().map(|position| blocked.command.as_args().at(*position)) {
            if let Some(shard_data) = self.shards.get_mut(self.shards.shard_of(key)) {
                shard_data.waiters.resume(db, key);
                add_shard(&mut signalled, shard_data.id());
            }
        }
        signalled
    }

    /// A key's shard and value. `None` if the shard is not available.
    fn peek_value(
        &self,
        context: &Context,
        db: u16,
        key: &[u8],
    ) -> Option<(&Shard, Option<ValueRef<'_>>)> {
        let shard_data =
            self.shards.get(self.shards.shard_of(key)).filter(|it| !self.is_reserved(it.id()))?;
        Some((
            shard_data,
            shard_data.live_value(db, self.shards.hash(key), key, context.now.unix_ms),
        ))
    }

    /// Another key of a blocked command that would have served it before `key` was filled, had the
    /// waiters run on one thread.
    pub(crate) fn earlier_ready_key<'a>(
        &self,
        context: &Context,
        db: u16,
        blocked: &'a BlockedCommand,
        key: &[u8],
    ) -> Option<&'a [u8]> {
        if blocked.keys.len() < 2 || Fault::ChainOvertakes.is_injected() {
            return None;
        }
        let cause_of = |key| {
            let (shard_data, value) = self.peek_value(context, db, key)?;
            blocked
                .awaited
                .is_served(None, value, context.now.unix_ms)
                .then(|| shard_data.cause_of(db, key))?
        };
        let late_cause = cause_of(key).filter(|cause| cause.may_be_preceded())?;
        let mut keys = blocked.keys.iter().map(|position| blocked.command.as_args().at(*position));
        keys.find(|other| cause_of(other).is_some_and(|cause| cause.precedes(late_cause)))
    }

    /// For a woken BLMOVE or BRPOPLPUSH that will create its destination, and so may wake further
    /// clients: that key, and the write that woke this command.
    pub(crate) fn chained_move<'a>(
        &self,
        context: &Context,
        db: u16,
        spec: &CommandSpec,
        args: Args<'a>,
    ) -> Option<(&'a [u8], Cause)> {
        let destination = spec.is(Property::MovesWhenWoken).then(|| args.at(2))?;
        self.peek_value(context, db, destination)
            .filter(|(shard_data, value)| value.is_none() && !shard_data.waiters.is_empty())?;
        let (source, _) = self.peek_value(context, db, args.at(1))?;
        Some((destination, source.cause_of(db, args.at(1))?))
    }

    /// Rewrites a command that blocks on any of several keys to name only the keys held by this
    /// core. `None` if the command needs other shards.
    pub(super) fn narrow_to_held_keys(
        &self,
        context: &Context,
        db: u16,
        blocked: &BlockedCommand,
    ) -> Option<OwnedArgs> {
        let ServedBy::AnyKey { count_at } = blocked.served_by else { return None };
        let args = blocked.command.as_args();
        let is_local = |position: &usize| {
            self.is_available(self.shards.shard_of(args.at(*position)) as u16)
                && self.earlier_ready_key(context, db, blocked, args.at(*position)).is_none()
        };
        let local_keys = blocked.keys.iter().filter(|position| is_local(position)).count();
        let count = local_keys.to_string();
        let kept_args =
            (0..args.len()).filter_map(|position| match blocked.keys.contains(&position) {
                true => is_local(&position).then(|| args.at(position)),
                false if count_at == Some(position) => Some(count.as_bytes()),
                false => Some(args.at(position)),
            });
        (local_keys > 0).then(|| OwnedArgs::from_words(kept_args))
    }

    /// The command of a blocked client, unless another client was served since it was woken.
    pub(crate) fn command_to_retry(
        &self,
        context: &Context,
        connection: &Connection,
    ) -> Option<OwnedArgs> {
        let Waiting::Key(blocked) = &connection.waiting else { return None };
        let keys = blocked.keys.iter().map(|position| blocked.command.as_args().at(*position));
        let can_serve = |(nth, key)| {
            self.peek_value(context, connection.db, key).is_some_and(|(_, value)| {
                blocked.awaited.is_served(blocked.readings.get(nth), value, context.now.unix_ms)
            })
        };
        if let [Reading::Samples { count: 1.., .. }] = blocked.readings[..]
            && let Some((_, None)) = self.peek_value(context, connection.db, keys.clone().next()?)
        {
            return engine::command::series::read::without_block(blocked.command.as_args());
        }
        keys.enumerate().any(can_serve).then(|| {
            self.narrow_to_held_keys(context, connection.db, blocked)
                .unwrap_or_else(|| blocked.command.clone())
        })
    }

    /// Whether the shards held here suffice for a blocked command. A pop takes from its first
    /// non-empty key, so no earlier key may be on another core.
    pub(crate) fn can_serve_locally(
        &self,
        context: &Context,
        db: u16,
        blocked: &BlockedCommand,
    ) -> bool {
        let can_serve = |position: &usize| {
            let key = blocked.command.as_args().at(*position);
            let (shard_data, value) = self.peek_value(context, db, key)?;
            if value.is_some() && shard_data.cause_of(db, key).is_some_and(Cause::may_be_preceded) {
                // Another of the command's keys may have been filled earlier.
                return None;
            }
            Some(blocked.awaited.is_served(None, value, context.now.unix_ms))
        };
        let mut earlier_keys =
            blocked.keys.iter().map(can_serve).take_while(|is_ready| *is_ready != Some(true));
        blocked.served_by != ServedBy::Everything
            && (!blocked.readings.is_empty() || earlier_keys.all(|is_ready| is_ready.is_some()))
    }

    /// Whether blocked clients of other cores must be served first, once these shards are returned.
    pub(crate) fn has_ready_waiters(&self, shards: &[u16]) -> bool {
        let shard_data = shards.iter().filter_map(|shard| self.shards.get(usize::from(*shard)));
        shard_data.into_iter().any(|shard_data| shard_data.waiters.has_ready())
    }
}

/// The key's position, for the usual command that always has exactly one key.
pub(crate) fn single_key_position(spec: &CommandSpec) -> Option<usize> {
    match spec.keys {
        [KeySpec { begin: Begin::Index(position), find: Find::Range { last: 0, .. }, .. }]
            if !spec.has(PUBSUB) =>
        {
            Some(*position)
        }
        _ => None,
    }
}
