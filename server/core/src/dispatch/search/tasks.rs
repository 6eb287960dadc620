//! A query's part on one shard, at the shard's core.
//!
//! Invariant: a result leaves only after the entries that it has seen are released, under the
//! leadership that they were written in.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use engine::search::{NO_ROOM, ShardQuery};
use replication::fault::{Fault, is_planted};
use search::Budget;
use search::rows::Partial;
use search::scan::Cutoff;

use super::remote;
use crate::core::Core;
use crate::mesh::search::{Failure, Query, SearchMessage};
use crate::replica::spread::verdict::Verdict;
use crate::searches::{Requester, Task};
use crate::tunnel::redirect::SHARD_DOWN;

/// Advances the tasks in turn. Waiting ones cost no budget.
pub fn run(core: &mut Core, budget: &mut Budget) {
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
            Some(result) => task.answer(core, result),
        }
    }
}

impl Task {
    pub fn new(
        requester: Requester,
        id: u64,
        shard: u16,
        query: Arc<Query>,
        cutoff: Rc<RefCell<Cutoff>>,
    ) -> Task {
        Task {
            requester,
            id,
            shard,
            query,
            call: None,
            standing: None,
            scan: ShardQuery::default(),
            cutoff,
            held: None,
        }
    }

    pub fn answer(self, core: &mut Core, result: Result<Partial, Failure>) {
        remote::cancel(&mut core.replication, &self);
        match self.requester {
            Requester::Core(origin) => core.searches.send(
                &mut core.context,
                origin,
                SearchMessage::Result { id: self.id, result },
            ),
            Requester::Node(node) => remote::answer(core, (node, self.shard), self.id, result),
        }
    }

    fn advance(
        &mut self,
        core: &mut Core,
        budget: &mut Budget,
    ) -> Result<Option<Partial>, Failure> {
        let standing = core.replication.replicas.get(self.shard).map(|it| it.standing);
        let verdict = self.verdict(core).ok_or(Failure::Retry)?;
        if std::mem::replace(&mut self.standing, standing) != standing
            || matches!(verdict, Verdict::Moved(_))
        {
            // Other shards may have left out rows in favor of the held ones.
            if self.held.is_some() {
                return Err(Failure::Retry);
            }
            self.scan = ShardQuery::default();
        }
        match (verdict, self.requester) {
            (Verdict::Run, _) if self.held.is_none() => self.read(core, budget)?,
            (Verdict::Run | Verdict::Wait, _) => {}
            (_, Requester::Node(_)) => return Err(Failure::Retry),
            (Verdict::Moved(node), _) => remote::ask(core, node, self),
            (Verdict::Down, _) => return Err(SHARD_DOWN.into()),
        }
        let released = core.store.released[usize::from(self.shard)];
        Ok(self
            .held
            .take_if(|it| it.1 <= released || is_planted(Fault::SearchUnfenced))
            .map(|it| it.0))
    }

    /// `None` if the query was admitted under another leader or definition.
    fn verdict(&self, Core { context, replication, .. }: &Core) -> Option<Verdict> {
        let (leadership, query) = (&replication.leadership, &self.query);
        match () {
            () if query.period != leadership.period()
                || !context.settings.catalog.contains(&query.request.schema) =>
            {
                None
            }
            () if leadership.routes_by_slot() => Some(replication.verdict(self.shard, true)),
            () if leadership.has_left_lead() => query.reads_replica.then_some(Verdict::Run),
            () if replication.holds_lease(context, self.shard) => Some(Verdict::Run),
            () => Some(Verdict::Wait),
        }
    }

    fn read(
        &mut self,
        Core { context, store, memory, .. }: &mut Core,
        budget: &mut Budget,
    ) -> Result<(), Failure> {
        let (is_free, count, settings) =
            (store.is_free(self.shard), store.shards.count(), &mut context.settings);
        let Some(shard) = store.shards.get_mut(self.shard.into()).filter(|_| is_free) else {
            return Ok(());
        };
        if context.system.is_loading(shard) {
            return Err(crate::core::role::LOADING.into());
        }
        let (before, mut cutoff) = (self.scan.memory_bytes(), self.cutoff.borrow_mut());
        let query = (&*self.query.request, &self.query.statistics[..], &mut *cutoff);
        let limits = (&mut *budget, &mut settings.backfill_room_bytes);
        shard.begin_observing();
        let result =
            self.scan.run((shard, count), &settings.catalog, query, context.now.unix_ms, limits)?;
        if result.is_none() && !budget.is_spent() {
            // The backfill has no room. Waiting for eviction costs no budget.
            return if memory.account.any_can_evict() { Ok(()) } else { Err(NO_ROOM.into()) };
        }
        self.held = result.map(|partial| (partial, shard.observed()));
        budget.spend(2000);
        settings
            .check_growth(before, self.scan.memory_bytes())
            .map_err(|error| String::from_utf8_lossy(&error.0).into())
    }
}
