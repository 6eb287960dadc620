//! Decides when a core has drained at the pause barrier, and resumes its clients afterwards.

use crate::core::Core;
use crate::replica::lead::barrier::Reason;

impl Core {
    /// Whether no operation is queued, running, waiting to commit, or delivering its messages. A
    /// hand-over, growth and a split each wait for this on all cores.
    pub(crate) fn is_drained(&self) -> bool {
        let Core { context, store, waiting, trips, jobs, pubsub, .. } = self;
        store.touched.is_empty()
            && store.gate.is_idle()
            && store.custody.is_idle()
            && !context.local_shards().any(|shard| store.custody.is_lent(shard))
            && trips.is_idle()
            && jobs.is_idle()
            && self.scatters.is_idle()
            && self.delegations.is_idle()
            && self.client_moves.is_idle()
            && self.cold.is_idle()
            && waiting.forwards.has_run_all()
            && !waiting.awaits_shards()
            && pubsub.has_delivered_all()
    }

    /// Whether the core has drained, and no other work in memory refers to one of its shards.
    pub(crate) fn has_no_shard_work(&self) -> bool {
        let Core { replication, clients, read_points, searches, .. } = self;
        self.is_drained()
            && !replication.catch_up.is_receiving()
            && !replication.replicas.has_large_entries()
            && !read_points.is_limited
            && searches.pending.is_empty()
            && searches.tasks.is_empty()
            && clients.migrations.by_client.is_empty()
    }

    /// Pauses writes for the archive's final cut until `until_ns`. A later call replaces that time.
    pub(crate) fn hold_for_final_cut(&mut self, until_ns: u64) {
        let barrier = &mut self.replication.handover.barrier;
        barrier.final_cut_until_ns = Some(until_ns);
        barrier.hold(Reason::FinalCut);
        barrier.apply_to(&mut self.context.pause);
    }

    /// Ends the pause of a final cut if its deadline has passed.
    #[inline]
    pub(crate) fn expire_final_cut(&mut self, now_ns: u64) {
        let deadline_ns = &mut self.replication.handover.barrier.final_cut_until_ns;
        if deadline_ns.take_if(|until_ns| now_ns >= *until_ns).is_some() {
            self.release_barrier(Reason::FinalCut);
        }
    }

    /// The earliest time at which CLIENT PAUSE or the pause of a final cut ends.
    pub(crate) fn pause_wake_ns(&self) -> Option<u64> {
        let final_cut_ns = self.replication.handover.barrier.final_cut_until_ns;
        self.context.pause.ends_ns().into_iter().chain(final_cut_ns).min()
    }

    /// Removes one reason for the pause. Clients resume unless another reason still applies.
    #[cold]
    pub(crate) fn release_barrier(&mut self, reason: Reason) {
        let barrier = &mut self.replication.handover.barrier;
        barrier.release(reason);
        barrier.apply_to(&mut self.context.pause);
        self.context.backpressure.mark_stalled();
        self.readmit_waiting();
    }
}
