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
//! [`super::single_leader`] has the steps that all shards take together.
//!
//! An entry is decided once it is committed and its cross-shard transaction, if any, is known to be
//! complete.

use base::directory::identity::Identity;
use base::directory::orders::{RebuildOrder, Rebuilt, StorageOperation};
use base::machine::io::Output;
use engine::keyspace::Shard;
use faults::Fault;
use replication::group::{Role, SnapshotMeta};
use replication::ids::{Index, Lsn, ShardId, Term};
use replication::invariant;

use super::aside::try_restore_aside;
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::replica::Replication;
use crate::replica::leadership::Mode;
use crate::replica::members::versions::apply_cluster_version;
use crate::replica::replicas::Replicas;
use crate::replica::shard::{Replica, ReplicaState};
use crate::replica::work::track_epoch_boundary;
use crate::store::Store;
use crate::store::custody::Loan;

impl Replication {
    pub(crate) fn begin_serving(
        &mut self,
        context: &Context,
        store: &mut Store,
        shard: ShardId,
        replica: &mut Replica,
    ) {
        let term = replica.group.term();
        let applied = replica.applied;
        let last = replica.group.last();
        invariant!(applied == last, "{shard:?} begins to serve at {applied:?}, before {last:?}");
        replica.enter(ReplicaState::Serving { term });
        self.replicas.set_executing(shard.0, true);
        replica.append_failed = false;
        replica.last_proposed = last;
        if self.leadership.mode() != Mode::PerShard {
            replica.dependencies.clear();
        }
        sync_next_index(store, shard, replica);
        apply_cluster_version(store, shard.0, replica);
        let core = context.id;
        let shard = shard.0;
        let node = context.node.node;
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
        let applied = store.release.point(shard);
        replica.applied = applied;
        replica.dependencies.truncate(Index(applied.0 + 1));
        // If Raft refused a proposal, its changes are in the shard but not in the log.
        let is_fully_logged = !std::mem::take(&mut replica.append_failed);
        let served_term = match replica.state {
            ReplicaState::Serving { term } if is_fully_logged => Some(term),
            _ => None,
        };
        self.replicas.set_executing(shard.0, false);
        store.touched.retain(|touched| *touched != shard.0);
        store.release.reset(shard, applied);
        match store.shards.holds(usize::from(shard.0)) {
            true => {
                self.keep_or_reload_shard(context, store, checkpoints, shard, replica, served_term)
            }
            false => replica.enter(ReplicaState::Away),
        }
    }

    /// Keeps a formerly served shard if it matches the applied index; otherwise sets it aside or
    /// reloads it. `served_term` is set if the log has all its changes.
    fn keep_or_reload_shard(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: ShardId,
        replica: &mut Replica,
        served_term: Option<Term>,
    ) {
        let applied = replica.applied;
        let data = store.shards.get(usize::from(shard.0));
        let is_dirty =
            data.is_none_or(|data| data.open_index() > applied.0 + 1 || !data.effects.is_empty());
        let (core, term) = (context.id, replica.group.term().0);
        tracing::info!(
            core,
            shard = shard.0,
            term,
            uncommitted_writes = is_dirty,
            "lost shard leadership"
        );
        if !is_dirty || Fault::EffectsKept.is_injected() {
            replica.enter(ReplicaState::Following);
            return;
        }
        if served_term.is_some_and(|served_term| {
            self.set_aside(context, store, checkpoints, shard, replica, served_term)
        }) {
            return;
        }
        self.replicas.discard_shard(context, store, checkpoints, shard, applied);
        let after = store.log.as_ref().map_or(Lsn(0), |log| log.appended());
        replica.enter(ReplicaState::Rebuilding { after, ordered: false });
    }

    /// Takes back lent shards for which [`Replicas::is_from_current_epoch`] is false.
    pub(crate) fn receive_stale_shards(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        mut loan: Loan,
    ) {
        loan.iter().for_each(|shard| self.replicas.wake(shard.id()));
        // A checkpoint from the leader has replaced these.
        let replaced = loan.split_off(|shard| self.replicas.is_unloaded(shard.id()));
        store.discard_loan(context, replaced);
        let shards = loan.ids();
        store.end_loan(context, loan);
        for id in shards {
            self.with_replica(id, |this, replica| {
                this.keep_or_reload_shard(context, store, checkpoints, ShardId(id), replica, None)
            });
        }
    }

    /// Installs a received checkpoint. The shard is reloaded once the log record of that is
    /// durable.
    pub(crate) fn install_checkpoint(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: ShardId,
        replica: &mut Replica,
        base: &SnapshotMeta,
    ) {
        let (index, term) = (Index(base.index), Term(base.term));
        let Some(log) = &mut store.log else { return };
        log.append_members(shard, (term, index), &base.members, true);
        let after = log.appended();
        replica.pending.clear();
        replica.pending_bytes = 0;
        self.replicas.has_skipped_entries = true;
        replica.doubt = None;
        replica.applied = index;
        store.release.reset(shard, index);
        if let Some(aside) = replica.aside.take() {
            store.discard_shard(context, aside.into_shard());
        }
        self.replicas.discard_shard(context, store, checkpoints, shard, index);
        replica.enter(ReplicaState::Rebuilding { after, ordered: false });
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
    pub(crate) fn is_from_current_epoch(&self, shard: &Shard) -> bool {
        let state = self.get(shard.id()).map(|replica| replica.state);
        !matches!(
            state,
            Some(ReplicaState::Away | ReplicaState::Aside | ReplicaState::Rebuilding { .. })
        )
    }

    /// Removes a shard from memory, and frees it incrementally.
    pub(crate) fn discard_shard(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: ShardId,
        applied: Index,
    ) {
        if let Some(data) = self.detach_shard(store, checkpoints, shard, applied) {
            store.discard_shard(context, data);
        }
    }

    /// Takes a shard out of the store, and aborts the work that depends on it.
    pub(crate) fn detach_shard(
        &mut self,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: ShardId,
        applied: Index,
    ) -> Option<Box<Shard>> {
        if let Some(active) = &mut checkpoints.active
            && active.shard() == shard.0
        {
            active.lose_shard();
        }
        store.released[usize::from(shard.0)] = applied.0;
        self.discarded.push(shard.0);
        store.unload_shard(shard.0)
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
        let is_awaited = matches!(replica.state, ReplicaState::Rebuilding { ordered: true, .. });
        if !is_awaited || replica.applied != through {
            // A checkpoint arrived meanwhile, and is being loaded instead.
            return;
        }
        let Rebuilt { shard: data, ended } = match result {
            Ok(rebuilt) => rebuilt,
            Err(message) => return context.fail_replica(ShardId(shard), &message),
        };
        replica.enter(ReplicaState::Following);
        // `ended` (the index from which the log has no valid transaction parts) is as of `through`.
        // Update it with the entries that were committed during the reload.
        store.release.resume_ended(ShardId(shard), ended);
        for entry in &replica.pending {
            track_epoch_boundary(&mut store.release, ShardId(shard), entry);
        }
        store.load_shard(data);
        tracing::info!(core = context.id, shard, "reloaded the shard from disk");
    }
}

/// Advances the replica's state machine. Returns whether the state changed.
pub(crate) fn advance_replica_state(
    context: &mut Context,
    store: &mut Store,
    shard: ShardId,
    replica: &mut Replica,
) -> bool {
    let (role, term) = (replica.group.role(), replica.group.term());
    let is_leader = role == Role::Leader;
    match replica.state {
        ReplicaState::Following if is_leader => {
            replica.enter(ReplicaState::Elected { term });
            true
        }
        ReplicaState::Elected { term: elected_term } if !is_leader || term != elected_term => {
            replica.enter(ReplicaState::Following);
            true
        }
        // The old leader can win again once this node has passed its own entries on.
        ReplicaState::Elected { .. }
            if replica.group.committed() == replica.group.last()
                && store.shards.get(shard.0.into()).is_some_and(|it| !can_be_led(it)) =>
        {
            tracing::error!(
                shard = shard.0,
                "stepping down: damaged values must first be repaired by another leader"
            );
            replica.group.stand_aside();
            true
        }
        // Check the term: entries appended by another leader were not executed here.
        ReplicaState::Serving { term: served_term } if is_leader && term == served_term => {
            sync_next_index(store, shard, replica);
            apply_cluster_version(store, shard.0, replica);
            false
        }
        ReplicaState::Rebuilding { after, ordered: false }
            if (!store.custody.is_lent(shard.0) || Fault::OutIgnored.is_injected())
                && store.poll_written(after) =>
        {
            replica.enter(ReplicaState::Rebuilding { after, ordered: true });
            let through = replica.applied;
            let request = Box::new(rebuild_request(context, store, shard, through));
            context.outputs.push(Output::Log(StorageOperation::Rebuild(request)));
            false
        }
        ReplicaState::Aside => try_restore_aside(context, store, shard, replica),
        ReplicaState::Following
        | ReplicaState::Elected { .. }
        | ReplicaState::Serving { .. }
        | ReplicaState::Away
        | ReplicaState::Rebuilding { .. } => false,
    }
}

/// A replica that has skipped edits of a damaged value would spread the loss.
pub(crate) fn can_be_led(shard: &Shard) -> bool {
    !shard.has_stale_values() || faults::Fault::StaleValueLed.is_injected()
}

/// Moves the shard's next index past the entries that the Raft group appended itself.
pub(crate) fn sync_next_index(store: &mut Store, shard: ShardId, replica: &Replica) {
    if let Some(data) = store.shards.get_mut(usize::from(shard.0))
        && data.effects.is_empty()
        && !Fault::OwnEntryUncounted.is_injected()
    {
        data.continue_at(replica.group.last().0 + 1);
    }
}

pub(crate) fn rebuild_request(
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
        online_splits: context.splits.clone(),
        keyring: context.config.encryption.keyring.clone(),
        ..Identity::default()
    };
    let mut settings =
        context.settings.clone().with_blocking(engine::tier::Blocking::ToReadAndWrite);
    settings.tiering.skips_unreadable = true;
    let hasher = store.shards.hasher();
    let directory = context.config.dir.clone();
    let supported_versions = context.config.applied;
    RebuildOrder {
        shard,
        through,
        directory,
        identity,
        settings,
        hasher,
        applied: supported_versions,
    }
}
