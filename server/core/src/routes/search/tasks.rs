//! A task runs one search query on one shard, on the core that owns the shard.
//!
//! Invariant: a result is sent only after the log entries that it has read are released (committed
//! with their whole transactions), under the leadership in which they were written.

use std::sync::{Arc, Mutex, PoisonError};

use engine::search::{BACKFILL_OOM, ShardQuery};
use faults::Fault;
use search::Budget;
use search::limits::MEMORY_CHECK_BYTES;
use search::rows::Partial;
use search::scan::Cutoff;

use super::remote;
use super::state::{Requester, Task};
use crate::core::Core;
use crate::mesh::routing::search::{Failure, Query, SearchMessage};
use crate::replica::spread::admission::RoutingDecision;
use crate::routes::tunnel::redirect::SHARD_DOWN;

/// Advances the tasks round-robin. Waiting ones cost no budget.
pub(super) fn run(core: &mut Core, budget: &mut Budget) {
    core.searches.has_more = false;
    for _ in 0..core.searches.tasks.len() {
        if budget.is_spent() {
            return;
        }
        let Some(mut task) = core.searches.tasks.pop_front() else { return };
        // The client's core reports the timeout.
        if core.context.now.mono_ns >= task.query.deadline_ns {
            continue;
        }
        match task.advance(core, budget).transpose() {
            None => core.searches.tasks.push_back(task),
            Some(result) => task.send_result(core, result),
        }
    }
}

impl Task {
    pub(crate) fn new(
        requester: Requester,
        id: u64,
        shard: u16,
        query: Arc<Query>,
        cutoff: Arc<Mutex<Cutoff>>,
    ) -> Task {
        Task {
            requester,
            id,
            shard,
            query,
            remote_call: None,
            replica_state: None,
            scan: ShardQuery::default(),
            cutoff,
            held_result: None,
        }
    }

    pub(crate) fn send_result(self, core: &mut Core, result: Result<Partial, Failure>) {
        remote::cancel(&mut core.replication, &self);
        match self.requester {
            Requester::Core(origin) => core.searches.send(
                &mut core.context,
                origin,
                SearchMessage::Result { id: self.id, result },
            ),
            Requester::Node(node) => remote::send_result(core, (node, self.shard), self.id, result),
        }
    }

    fn advance(
        &mut self,
        core: &mut Core,
        budget: &mut Budget,
    ) -> Result<Option<Partial>, Failure> {
        let replica_state = core.replication.replicas.get(self.shard).map(|it| it.state);
        let decision = self.routing_decision(core).ok_or(Failure::Retry)?;
        if std::mem::replace(&mut self.replica_state, replica_state) != replica_state
            || matches!(decision, RoutingDecision::Moved(_))
        {
            // Other shards may have pruned rows against this result, so the whole query restarts.
            if self.held_result.is_some() {
                return Err(Failure::Retry);
            }
            self.scan = ShardQuery::default();
        }
        match (decision, self.requester) {
            (RoutingDecision::Run, _) if self.held_result.is_none() => {
                self.scan_slice(core, budget)?
            }
            (RoutingDecision::Run | RoutingDecision::Wait, _) => {}
            (_, Requester::Node(_)) => return Err(Failure::Retry),
            (RoutingDecision::Moved(node), _) => remote::ask(core, node, self),
            (RoutingDecision::Down, _) => return Err(SHARD_DOWN.into()),
        }
        let released = core.store.released[usize::from(self.shard)];
        Ok(self
            .held_result
            .take_if(|it| it.1 <= released || Fault::SearchUnfenced.is_injected())
            .map(|it| it.0))
    }

    /// `None` if the query was admitted under another leader or definition.
    fn routing_decision(
        &self,
        Core { context, replication, .. }: &Core,
    ) -> Option<RoutingDecision> {
        let (leadership, query) = (&replication.leadership, &self.query);
        match () {
            () if query.epoch != leadership.epoch()
                || query.request.command != search::request::Command::Labels
                    && !context.settings.catalog.contains(&query.request.schema) =>
            {
                None
            }
            () if leadership.routes_by_slot() => {
                Some(replication.routing_decision(self.shard, true))
            }
            () if leadership.has_lost_leadership() => {
                query.reads_replica.then_some(RoutingDecision::Run)
            }
            () if replication.holds_lease(context, self.shard) => Some(RoutingDecision::Run),
            () => Some(RoutingDecision::Wait),
        }
    }

    fn scan_slice(
        &mut self,
        Core { context, store, memory, searches, .. }: &mut Core,
        budget: &mut Budget,
    ) -> Result<(), Failure> {
        let is_available = store.is_available(self.shard);
        let shard_count = store.shards.count();
        let settings = &mut context.settings;
        let Some(shard) = store.shards.get_mut(self.shard.into()).filter(|_| is_available) else {
            return Ok(());
        };
        if context.system.is_loading(shard) {
            return Err(crate::admin::bars::LOADING_ERROR.into());
        }
        let bytes_before = self.scan.memory_bytes();
        // The lock is never contended. It lets the core move between threads.
        let mut cutoff = self.cutoff.lock().unwrap_or_else(PoisonError::into_inner);
        let query = (&*self.query.request, &self.query.statistics[..], &mut *cutoff);
        let limits = (&mut *budget, &mut settings.backfill_spare_bytes);
        shard.begin_observing();
        let result = self.scan.run(
            (shard, shard_count),
            &settings.catalog,
            query,
            context.now.unix_ms,
            limits,
        )?;
        if result.is_none() && !budget.is_spent() {
            // Indexing the existing keys ran out of memory. Waiting for room costs no budget.
            let account = &memory.account;
            let will_evict = account.any_can_evict()
                && (settings.tiering.mode == engine::tier::Mode::No || account.excess_bytes() > 0);
            return if will_evict || account.can_offload() {
                Ok(())
            } else {
                Err(BACKFILL_OOM.into())
            };
        }
        self.held_result = result.map(|partial| (partial, shard.observed()));
        budget.spend(2000);
        // Many small queries together can take as much as a large one. After a refusal the count
        // stays due, so that every growing query is checked until memory is free again.
        let bytes = self.held_result.as_ref().map_or(self.scan.memory_bytes(), |it| it.0.bytes());
        searches.unchecked_bytes += bytes.saturating_sub(bytes_before);
        if searches.unchecked_bytes >= MEMORY_CHECK_BYTES && bytes > bytes_before {
            self.query.request.check_memory(bytes)?;
            searches.unchecked_bytes = 0;
        }
        Ok(())
    }
}
