//! Releases entries, that is, makes them visible to clients once they are committed and their
//! cross-shard transactions are decided. Triggered by durable writes and other cores' reports.
//!
//! A transaction has one entry (part) in each of its shards, and each commits separately. It is
//! decided once all parts are known to be committed, or it is aborted. `store.gate` keeps the
//! replies that wait for a release.

use std::sync::Arc;

use faults::Fault;
use replication::group::payload::{encode_in_place, encode_parts};
use replication::ids::{Index, Lsn, ShardId};
use replication::release::{CommitReport, Transaction};

use super::Replication;
use super::replicas::Replicas;
use crate::context::Context;
use crate::store::Store;

impl Replication {
    /// Called once this event loop iteration's entries are complete. With `--durability interval`
    /// and `none`, they are released at once.
    pub(crate) fn on_entries_closed(&mut self, context: &mut Context, store: &mut Store) {
        if self.replicas.is_grouped() {
            // In a cluster, the Raft groups determine what is committed.
            let release = &mut store.release;
            store.gate.on_durable(Lsn(0), |shard, index| {
                if Fault::AnswersUncommitted.is_injected() {
                    release.commit(ShardId(shard), Index(index));
                }
            });
            if Fault::AnswersUncommitted.is_injected() {
                self.release_decided(context, store);
            }
            return;
        }
        if store.waits_for_log(context) {
            return;
        }
        if store.log.is_none() {
            return self.release_durable(context, store, Lsn(u64::MAX));
        }
        replication::invariant!(
            context.config.durability != base::config::Durability::Sync,
            "replies do not wait for the log, although durability is sync"
        );
        let (shards, released) = (&mut store.shards, &mut store.released);
        store.gate.tell_all(&mut store.told, |shard, index| {
            let last = &mut released[usize::from(shard)];
            *last = index.max(*last);
            if let Some(data) = shards.get_mut(usize::from(shard)) {
                data.release_up_to(index);
            }
        });
        store.notify_waiters(context);
    }

    /// Commits and releases the entries up to log position `durable`.
    pub(crate) fn release_durable(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        durable: Lsn,
    ) {
        store.commit_durable(durable);
        self.release_decided(context, store);
    }

    /// Other cores have committed their parts of transactions.
    pub(crate) fn on_commit_reports(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        reports: &[CommitReport],
    ) {
        for report in reports {
            store.release.on_report(*report);
        }
        self.release_decided(context, store);
    }

    /// Releases newly decided entries, and reports commits to the other participants' cores.
    pub(crate) fn release_decided(&mut self, context: &mut Context, store: &mut Store) {
        while let Some(report) = store.release.poll_report() {
            let owner = context.owner_of(report.to.0);
            if owner == context.id {
                store.release.on_report(report);
            } else {
                context.outbox.add_report(owner, report);
            }
        }
        while let Some((shard, Index(index))) = store.release.poll_advanced() {
            if !self.replicas.is_executing(shard.0) {
                // On a follower, entries become visible as they are applied.
                continue;
            }
            // A replica that is being driven is absent here, and updates the index itself.
            if let Some(replica) = self.replicas.get_mut(shard.0) {
                replica.check_committed(shard, Index(index));
                replica.applied = Index(index);
            }
            if !self.spread.are_replies_paused {
                release_through(store, shard.0, index);
            }
        }
        let released = &store.released;
        store.gate.tell_released(&mut store.told, |shard| released[usize::from(shard)]);
        store.notify_waiters(context);
    }

    /// Releases the entries held back during a cut (a consistent point for the archive).
    pub(crate) fn resume_replies(&mut self, context: &mut Context, store: &mut Store) {
        if std::mem::take(&mut self.spread.are_replies_paused) {
            for (shard, _) in
                self.replicas.iter_awake().filter(|(_, replica)| replica.is_executing())
            {
                release_through(store, shard, store.release.point(ShardId(shard)).0);
            }
            self.release_decided(context, store);
        }
    }
}

impl Replicas {
    /// Proposes a shard's entry to its Raft group, which decides what to log and when it commits.
    pub(crate) fn propose_entry(
        &mut self,
        context: &Context,
        store: &mut Store,
        shard: ShardId,
        index: Index,
        transaction: Option<Arc<Transaction>>,
    ) {
        let decided = store.release.point(shard);
        let Some(data) = store.shards.get_mut(usize::from(shard.0)) else { return };
        let Some(replica) = self.get_mut(shard.0) else { return };
        let (effects, indexes) = (data.effects.spliced(), (index, decided));
        let (payload, taken_effects) =
            if context.is_long_entry(effects.len()) && !effects.has_inserts() {
                let (length, effects) = (effects.len(), data.effects.take().buffer);
                let payload = encode_in_place(transaction.as_deref(), indexes, effects);
                (payload.clone(), Some(payload.slice(payload.len() - length..)))
            } else {
                (encode_parts(transaction.as_deref(), indexes, effects.parts()), None)
            };
        if replica.propose(index, payload) {
            data.close_entry();
            if let Some(transaction) = transaction {
                replica.dependencies.push(decided, index, Arc::clone(&transaction));
                store.release.begin(shard, index, transaction);
            }
            store.release.note_marked(shard, decided);
        } else if let Some(effects) = taken_effects {
            // Put the unlogged changes back: they show that the shard is ahead of its log.
            data.effects.put_back(effects.to_vec());
        }
        // Even if the proposal failed: waiting clients must get a reply or be disconnected.
        store.gate.add_entry(shard.0, index.0, Lsn(0));
    }
}

#[inline]
fn release_through(store: &mut Store, shard: u16, index: u64) {
    let position = usize::from(shard);
    store.released[position] = store.released[position].max(index);
    // With relaxed durability, later entries may already be released when this one is durable.
    if let Some(data) = store.shards.get_mut(position) {
        data.release_up_to(index);
    }
}
