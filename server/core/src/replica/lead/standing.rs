//! State transitions of a shard's replica as it gains and loses leadership.
//!
//! ```text
//! Following ─ elected → Elected ─ all shards elected, all entries applied → Serving
//! Elected   ─ deposed → Following
//! Serving   ─ deposed in any shard, all entries committed → Following
//!           ├ executed writes are in the log → Aside ─ they are decided → Following
//!           │                                        └ they will not be → Rebuilding
//!           ├ otherwise → Rebuilding ─ reloaded from disk → Following
//!           └ the shard is lent to another core → Away ─ returned → Following or Rebuilding
//! ```
//!
//! [`super::primary`] has the steps that all shards take together.

use base::directory::identity::Identity;
use base::directory::orders::{RebuildOrder, Rebuilt, StorageOperation};
use base::machine::io::Output;
use engine::keyspace::Shard;
use replication::fault::{Fault, is_planted};
use replication::group::{Base, Role};
use replication::ids::{Index, Lsn, ShardId, Term};

use super::aside::look_at_aside;
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::leadership::Mode;
use crate::replica::members::versions::follow_version;
use crate::replica::replicas::Replicas;
use crate::replica::shard::{Replica, Standing};
use crate::replica::work::note_end;
use crate::store::Store;

impl Replication {
    pub(crate) fn begin_serving(
        &mut self,
        context: &Context,
        store: &mut Store,
        shard: ShardId,
        replica: &mut Replica,
    ) {
        let term = replica.group.term();
        replica.standing = Standing::Serving { term };
        self.replicas.set_executing(shard.0, true);
        replica.refused = false;
        if self.leadership.mode() != Mode::PerShard {
            replica.dependencies.clear();
        }
        follow_index(store, shard, replica);
        follow_version(context, store, shard.0, replica);
        let (core, shard, node) = (context.id, shard.0, context.node.node);
        tracing::info!(core, shard, node, term = term.0, "became shard leader");
    }

    /// Discards executed but uncommitted changes. Committed but undecided entries are processed as
    /// on a follower, after all shards have stopped serving.
    pub(crate) fn stop_serving(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: ShardId,
        replica: &mut Replica,
    ) {
        let point = store.release.point(shard);
        replica.applied = point;
        replica.dependencies.truncate(Index(point.0 + 1));
        // A refused entry is in memory but not in the log.
        let has_all = !std::mem::take(&mut replica.refused);
        let served = match replica.standing {
            Standing::Serving { term } if has_all => Some(term),
            _ => None,
        };
        self.replicas.set_executing(shard.0, false);
        store.touched.retain(|touched| *touched != shard.0);
        store.release.reset(shard, point);
        match store.shards.holds(usize::from(shard.0)) {
            true => self.check_memory(context, store, checkpoints, shard, replica, served),
            false => replica.standing = Standing::Away,
        }
    }

    /// Keeps a formerly served shard if it matches the applied index; otherwise sets it aside or
    /// reloads it. `served`: the term in which it was served, if the log has all its changes.
    fn check_memory(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: ShardId,
        replica: &mut Replica,
        served: Option<Term>,
    ) {
        let point = replica.applied;
        let held = store.shards.get(usize::from(shard.0));
        let dirty =
            held.is_none_or(|held| held.open_index() > point.0 + 1 || !held.effects.is_empty());
        let (core, term) = (context.id, replica.group.term().0);
        tracing::info!(core, shard = shard.0, term, dirty, "lost shard leadership");
        if !dirty || is_planted(Fault::EffectsKept) {
            replica.standing = Standing::Following;
            return;
        }
        if served.is_some_and(|served| {
            self.put_aside(context, store, checkpoints, shard, replica, served)
        }) {
            return;
        }
        self.replicas.throw_away(context, store, checkpoints, shard, point);
        let after = store.log.as_ref().map_or(Lsn(0), |log| log.appended());
        replica.standing = Standing::Rebuilding { after, ordered: false };
    }

    /// Takes back a lent shard for which [`Replicas::is_of_this_period`] is false.
    pub(crate) fn receive_shard(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: Box<Shard>,
    ) {
        let id = shard.id();
        if self.replicas.lacks_memory(id) {
            // A checkpoint from the leader has replaced the shard.
            return store.bury(context, shard);
        }
        store.shards.put(shard);
        self.with_replica(id, |this, replica| {
            this.check_memory(context, store, checkpoints, ShardId(id), replica, None)
        });
    }

    /// Installs a received checkpoint. The shard is reloaded once the log record of that is
    /// durable.
    pub(crate) fn install(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: ShardId,
        replica: &mut Replica,
        base: &Base,
    ) {
        let (index, term) = (Index(base.index), Term(base.term));
        let Some(log) = &mut store.log else { return };
        log.append_members(shard, (term, index), &base.members, true);
        let after = log.appended();
        replica.pending.clear();
        replica.pending_bytes = 0;
        replica.applied = index;
        store.release.reset(shard, index);
        if let Some(held) = replica.aside.take() {
            store.bury(context, held.into_shard());
        }
        self.replicas.throw_away(context, store, checkpoints, shard, index);
        replica.standing = Standing::Rebuilding { after, ordered: false };
        tracing::info!(
            core = context.id,
            shard = shard.0,
            index = base.index,
            "received a checkpoint from the leader"
        );
    }
}

impl Replicas {
    /// Whether the changes that another core made to a borrowed shard are still valid.
    pub(crate) fn is_of_this_period(&self, shard: &Shard) -> bool {
        let standing = self.get(shard.id()).map(|replica| replica.standing);
        !matches!(standing, Some(Standing::Away | Standing::Aside | Standing::Rebuilding { .. }))
    }

    /// Removes a shard from memory, and frees it incrementally.
    pub(crate) fn throw_away(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: ShardId,
        point: Index,
    ) {
        if let Some(held) = self.take_memory(store, checkpoints, shard, point) {
            store.bury(context, held);
        }
    }

    /// Takes a shard out of the store, and aborts the work that depends on it.
    pub(crate) fn take_memory(
        &mut self,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: ShardId,
        point: Index,
    ) -> Option<Box<Shard>> {
        if let Some(round) = &mut checkpoints.round
            && round.shard() == shard.0
        {
            round.lose_shard();
        }
        let place = usize::from(shard.0);
        store.released[place] = point.0;
        self.thrown_away.push(shard.0);
        store.shards.take(place)
    }

    /// Handles a shard that was reloaded from disk up to entry `through`.
    pub(crate) fn on_rebuilt(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        shard: u16,
        through: Index,
        result: Result<Rebuilt, String>,
    ) {
        let Some(replica) = self.get_mut(shard) else { return };
        let awaited = matches!(replica.standing, Standing::Rebuilding { ordered: true, .. });
        if !awaited || replica.applied != through {
            // A checkpoint arrived meanwhile, and is being loaded instead.
            return;
        }
        let Rebuilt { shard: held, ended } = match result {
            Ok(rebuilt) => rebuilt,
            Err(message) => return context.fail_replica(ShardId(shard), &message),
        };
        replica.standing = Standing::Following;
        // Entries committed during the reload were noted without this state, so replay them.
        store.release.resume_ended(ShardId(shard), ended);
        for entry in &replica.pending {
            note_end(&mut store.release, ShardId(shard), entry);
        }
        store.shards.put(held);
        tracing::info!(core = context.id, shard, "reloaded the shard from disk");
    }
}

/// Advances the replica's state machine. Returns whether the state changed.
pub(crate) fn change_standing(
    context: &mut Context,
    store: &mut Store,
    shard: ShardId,
    replica: &mut Replica,
) -> bool {
    let (role, term) = (replica.group.role(), replica.group.term());
    let leads = role == Role::Leader;
    match replica.standing {
        Standing::Following if leads => {
            replica.standing = Standing::Elected { term };
            true
        }
        Standing::Elected { term: elected } if !leads || term != elected => {
            replica.standing = Standing::Following;
            true
        }
        // Check the term: entries appended by another leader were not executed here.
        Standing::Serving { term: served } if leads && term == served => {
            follow_index(store, shard, replica);
            follow_version(context, store, shard.0, replica);
            false
        }
        Standing::Rebuilding { after, ordered: false }
            if (!replica.is_out || is_planted(Fault::OutIgnored)) && store.is_durable(after) =>
        {
            replica.standing = Standing::Rebuilding { after, ordered: true };
            let through = replica.applied;
            let order = Box::new(rebuild_order(context, store, shard, through));
            context.outputs.push(Output::Log(StorageOperation::Rebuild(order)));
            false
        }
        Standing::Aside => look_at_aside(context, store, shard, replica),
        Standing::Following
        | Standing::Elected { .. }
        | Standing::Serving { .. }
        | Standing::Away
        | Standing::Rebuilding { .. } => false,
    }
}

/// Moves the shard's next index past the entries that the Raft group appended itself.
pub(crate) fn follow_index(store: &mut Store, shard: ShardId, replica: &Replica) {
    if let Some(held) = store.shards.get_mut(usize::from(shard.0))
        && held.effects.is_empty()
        && !is_planted(Fault::OwnEntryUncounted)
    {
        held.continue_at(replica.group.last().0 + 1);
    }
}

pub(crate) fn rebuild_order(
    context: &Context,
    store: &Store,
    shard: ShardId,
    through: Index,
) -> RebuildOrder {
    let identity = Identity {
        cluster: context.node.cluster,
        node: context.node.node,
        shards: store.shards.count(),
        voters: vec![context.node.node],
        keyring: context.config.encryption.keyring.clone(),
        ..Identity::default()
    };
    let (settings, hasher) = (context.settings.clone(), store.shards.hasher());
    let directory = context.config.dir.clone();
    let applied = context.config.applied;
    RebuildOrder { shard, through, directory, identity, settings, hasher, applied }
}
