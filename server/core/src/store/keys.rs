//! Determines the shards that a command needs, and whether a blocked command can be served.

use base::placement::{ShardSet, add_shard};
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServedBy, ServerCommand};
use engine::command::keys::{key_positions, needs_all_shards};
use engine::command::scan;
use engine::command::spec::flag::{PUBSUB, SHARD_CURSOR, SYSTEM};
use engine::command::spec::{Begin, CommandSpec, Find, KeySpec};
use engine::keyspace::{Shard, ValueRef};
use engine::system::SYSTEM_SHARD;

use super::Store;
use crate::connection::Connection;
use crate::connection::waiting::{BlockedCommand, Waiting};
use crate::context::Context;
use engine::keyspace::waiters::Cause;
use replication::fault::{Fault, is_planted};

impl Store {
    /// The shard of a command that has one key.
    #[inline(always)]
    pub(crate) fn only_shard(&self, spec: &CommandSpec, args: Args<'_>) -> Option<u16> {
        let at = single_key_at(spec).filter(|at| *at < args.len())?;
        (!needs_all_shards(spec, args)).then(|| self.shards.shard_of(args.at(at)) as u16)
    }

    pub(crate) fn shards_needed(&self, spec: &CommandSpec, args: Args<'_>) -> ShardSet {
        let mut needed = ShardSet::new();
        if let Some(shard) = self.only_shard(spec, args) {
            needed.push(shard);
            return needed;
        }
        if needs_all_shards(spec, args) {
            return self.all_shards();
        }
        if spec.has(SYSTEM) {
            return ShardSet::from_slice(&[SYSTEM_SHARD]);
        }
        if spec.has(SHARD_CURSOR) {
            let cursor = scan::parse_cursor(args.at(1)).unwrap_or(0);
            let first = scan::shard_of_cursor(cursor, self.shards.count());
            needed.extend((!self.shards.is_hidden(first)).then_some(first as u16));
            let further = scan::further_shards(&self.shards, first, args);
            needed.extend(further.map(|shard| shard as u16));
            return needed;
        }
        for position in key_positions(spec, args).unwrap_or_default() {
            add_shard(&mut needed, self.shards.shard_of(args.at(position as usize)) as u16);
        }
        needed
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
            _ => needed.iter().all(|shard| self.is_free(*shard)),
        }
    }

    /// The held shards of an already routed command. A scan continues into further held shards.
    pub(crate) fn shards_in_hand(&self, spec: &CommandSpec, args: Args<'_>) -> ShardSet {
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
            for key in args.iter_from(1) {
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
        for key in blocked.keys.iter().map(|at| blocked.command.as_args().at(*at)) {
            if let Some(held) = self.shards.get_mut(self.shards.shard_of(key)) {
                held.waiters.resume(db, key);
                add_shard(&mut signalled, held.id());
            }
        }
        signalled
    }

    /// The shard of a key if it is free, and the key's value.
    fn look_at(
        &self,
        context: &Context,
        db: u16,
        key: &[u8],
    ) -> Option<(&Shard, Option<ValueRef<'_>>)> {
        let held =
            self.shards.get(self.shards.shard_of(key)).filter(|it| !self.is_reserved(it.id()))?;
        Some((held, held.live_value(db, self.shards.hash(key), key, context.now.unix_ms)))
    }

    /// Another key of a blocked command that would have served it before `key` was filled, had the
    /// waiters run on one thread.
    pub(crate) fn earlier_key<'a>(
        &self,
        context: &Context,
        db: u16,
        blocked: &'a BlockedCommand,
        key: &[u8],
    ) -> Option<&'a [u8]> {
        if blocked.keys.len() < 2 || is_planted(Fault::ChainOvertakes) {
            return None;
        }
        let cause_of = |key| {
            let (held, value) = self.look_at(context, db, key)?;
            blocked
                .awaited
                .is_served(None, value, context.now.unix_ms)
                .then(|| held.cause_of(db, key))?
        };
        let late = cause_of(key).filter(|cause| cause.is_late())?;
        let mut keys = blocked.keys.iter().map(|at| blocked.command.as_args().at(*at));
        keys.find(|other| cause_of(other).is_some_and(|cause| cause.precedes(late)))
    }

    /// For a woken move that will create its destination: that key, and what woke the move.
    pub(crate) fn chained_move<'a>(
        &self,
        context: &Context,
        db: u16,
        spec: &CommandSpec,
        args: Args<'a>,
    ) -> Option<(&'a [u8], Cause)> {
        let destination = matches!(spec.name, "blmove" | "brpoplpush").then(|| args.at(2))?;
        self.look_at(context, db, destination)
            .filter(|(held, value)| value.is_none() && !held.waiters.is_empty())?;
        let (source, _) = self.look_at(context, db, args.at(1))?;
        Some((destination, source.cause_of(db, args.at(1))?))
    }

    /// Rewrites a command that blocks on any of several keys to name only the keys held by this
    /// core. `None` if the command needs other shards.
    pub(super) fn command_in_hand(
        &self,
        context: &Context,
        db: u16,
        blocked: &BlockedCommand,
    ) -> Option<OwnedArgs> {
        let ServedBy::AnyKey { count_at } = blocked.served_by else { return None };
        let args = blocked.command.as_args();
        let is_here = |at: &usize| {
            self.is_free(self.shards.shard_of(args.at(*at)) as u16)
                && self.earlier_key(context, db, blocked, args.at(*at)).is_none()
        };
        let here = blocked.keys.iter().filter(|at| is_here(at)).count();
        let count = here.to_string();
        let words = (0..args.len()).filter_map(|at| match blocked.keys.contains(&at) {
            true => is_here(&at).then(|| args.at(at)),
            false if count_at == Some(at) => Some(count.as_bytes()),
            false => Some(args.at(at)),
        });
        (here > 0).then(|| OwnedArgs::from_words(words))
    }

    /// The command of a blocked client, unless another client was served since it was woken.
    pub(crate) fn command_to_retry(
        &self,
        context: &Context,
        connection: &Connection,
    ) -> Option<OwnedArgs> {
        let Waiting::Key(blocked) = &connection.waiting else { return None };
        let keys = blocked.keys.iter().map(|at| blocked.command.as_args().at(*at));
        let serves = |(nth, key)| {
            self.look_at(context, connection.db, key).is_some_and(|(_, value)| {
                blocked.awaited.is_served(blocked.readings.get(nth), value, context.now.unix_ms)
            })
        };
        keys.enumerate().any(serves).then(|| {
            self.command_in_hand(context, connection.db, blocked)
                .unwrap_or_else(|| blocked.command.clone())
        })
    }

    /// Whether the shards held here suffice for a blocked command. A pop takes from its first
    /// non-empty key, so no earlier key may be on another core.
    pub(crate) fn suffices(&self, context: &Context, db: u16, blocked: &BlockedCommand) -> bool {
        let serves = |at: &usize| {
            let key = blocked.command.as_args().at(*at);
            let (held, value) = self.look_at(context, db, key)?;
            if value.is_some() && held.cause_of(db, key).is_some_and(Cause::is_late) {
                // One of its other keys may be due first.
                return None;
            }
            Some(blocked.awaited.is_served(None, value, context.now.unix_ms))
        };
        let mut before_served =
            blocked.keys.iter().map(serves).take_while(|seen| *seen != Some(true));
        blocked.served_by != ServedBy::Everything
            && (!blocked.readings.is_empty() || before_served.all(|seen| seen.is_some()))
    }

    /// Whether blocked clients of other cores must be served first, once these shards are returned.
    pub(crate) fn owes_waiters(&self, shards: &[u16]) -> bool {
        let held = shards.iter().filter_map(|shard| self.shards.get(usize::from(*shard)));
        held.into_iter().any(|held| held.waiters.has_ready())
    }
}

/// The key's position, for the usual command that always has exactly one key.
pub(crate) fn single_key_at(spec: &CommandSpec) -> Option<usize> {
    match spec.keys {
        [KeySpec { begin: Begin::Index(at), find: Find::Range { last: 0, .. }, .. }]
            if !spec.has(PUBSUB) =>
        {
            Some(*at)
        }
        _ => None,
    }
}
