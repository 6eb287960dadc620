//! The shards held by this core, and the path of their changes into the log.
//!
//! Invariant: a reply shows only released entries, which no crash or failover can undo.
//!
//! - `custody`: where each shard is. [`lent`]: state kept for shards that are on loan.
//! - [`keys`]: the shards of a command.
//! - [`entries`]: open entries and fences. [`transaction`]: entries that commit atomically.
//! - [`reserved`]: entries that stay open for a cross-core transaction.
//! - `scheduler`: whether records go to the own log or to the journal.
//! - [`gate`]: the waiters of each log write. [`shortage`]: a log that cannot grow.

pub(crate) mod custody;
pub mod entries;
pub mod gate;
pub mod keys;
pub(crate) mod lent;
pub mod reserved;
mod scheduler;
pub mod shortage;
pub mod transaction;

use std::sync::Arc;

use base::limits::FREED_PER_TURN_MAX;
use base::machine::io::ConnId;
use engine::keyspace::LeadHistory;
use engine::keyspace::{Shard, Shards};
use faults::Fault;
use gate::{Gate, Waiter};
use lent::{LentShards, ShardSummary};
use replication::buggify::{self, Point};
use replication::ids::Lsn;
use replication::log::LogWriter;
use replication::release::ReleaseTracker;
use transaction::Transactions;

use crate::context::Context;
use crate::mesh::spread::LocalLeadState;
use crate::metrics::counters::Counter;

pub struct Store {
    /// This core's shards that are not lent out, and any that it has borrowed.
    pub shards: Shards,
    /// Highest released index of each own shard. Duplicated here, since the shard may be lent out
    /// when its log write completes.
    pub released: Vec<u64>,
    /// State kept for shards that are lent to other cores.
    pub away: LentShards,
    pub(crate) custody: custody::Custody,
    /// Per shard: whether changes are forbidden now. Empty with a single leader.
    pub frozen: Vec<bool>,
    /// The newest export whose client is gone. Kept for shards that were lent out at the time.
    abandoned_export: Option<i64>,
    /// Discarded shards, to be freed incrementally.
    pub graves: Vec<Box<Shard>>,

    /// Local shards whose open entry has changes, in the order of their first change.
    pub touched: Vec<u16>,
    pub transactions: Transactions,
    /// `None` with `--durability none`.
    pub log: Option<LogWriter>,
    /// The last of the log records that had to be written first at startup.
    pub start_lsn: Lsn,
    pub(crate) scheduler: scheduler::LogScheduler,
    pub next_segment_retry_ns: u64,
    /// No majority of the cluster has room in its log, even for deletions.
    pub(crate) is_quorum_spent: bool,

    /// Tracks up to which index each local shard's entries are released.
    pub release: ReleaseTracker,
    pub gate: Gate,
    /// Waiters whose entries are released, and that are still to be notified.
    pub told: Vec<Waiter>,
    /// Clients with replies that this turn has released.
    pub released_clients: Vec<ConnId>,
}

impl Store {
    pub fn new(
        shards: Shards,
        log: Option<LogWriter>,
        transactions: Transactions,
        release: ReleaseTracker,
    ) -> Store {
        let released = |shard| shards.get(shard).map_or(0, Shard::released);
        Store {
            released: (0..shards.count()).map(released).collect(),
            custody: custody::Custody::new(shards.count()),
            shards,
            away: LentShards::default(),
            frozen: Vec::new(),
            abandoned_export: None,
            graves: Vec::new(),
            touched: Vec::new(),
            transactions,
            start_lsn: log.as_ref().map_or(Lsn(0), LogWriter::appended),
            log,
            scheduler: Default::default(),
            next_segment_retry_ns: 0,
            is_quorum_spent: false,
            release,
            gate: Gate::default(),
            told: Vec::new(),
            released_clients: Vec::new(),
        }
    }

    /// Statistics of this core's own shards, including lent-out ones.
    pub(crate) fn shard_summaries(&self, context: &Context) -> impl Iterator<Item = ShardSummary> {
        let local_shards = (0..self.shards.count()).filter(|shard| context.owns_shard(*shard));
        local_shards.filter_map(|shard| {
            let cached = || self.away.summaries.get(shard).cloned();
            let mut summary = self.shards.get(shard).map(ShardSummary::of).or_else(cached)?;
            if self.shards.is_hidden(shard) {
                // The shard's leader counts these keys.
                summary.databases.iter_mut().for_each(|db| (db.1, db.2) = (0, 0));
            }
            Some(summary)
        })
    }

    /// `start` is the number of this start of the process.
    pub(crate) fn set_per_shard_leaders(
        &mut self,
        context: &Context,
        start: u64,
        is_per_shard: bool,
    ) {
        let history = || {
            let new = || Arc::new(LeadHistory::new(context.node.node, start));
            Arc::clone(context.shared.lead_history.get_or_init(new))
        };
        self.shards.lead_history = is_per_shard.then(history);
        let count = if is_per_shard { self.shards.count() } else { 0 };
        self.frozen = vec![true; count];
        self.shards.hidden = vec![true; count];
    }

    /// Used only with per-shard leaders.
    pub(crate) fn set_access(&mut self, shard: u16, state: LocalLeadState) {
        if let Some(history) = &self.shards.lead_history {
            let is_led = state != LocalLeadState::No && !Fault::ScanSkipsMovedShards.is_injected();
            history.record(shard.into(), self.shards.count(), is_led);
        }
        self.frozen[usize::from(shard)] = state != LocalLeadState::Serves;
        self.shards.hidden[usize::from(shard)] = state == LocalLeadState::No;
    }

    pub(crate) fn is_frozen(&self, shard: u16) -> bool {
        self.frozen.get(usize::from(shard)) == Some(&true)
    }

    /// Schedules an expiry pass for when this shard returns.
    pub(super) fn defer_expiry(&mut self, shard: u16) {
        if !self.away.missed_expiry.contains(&shard) {
            self.away.missed_expiry.push(shard);
        }
    }

    /// As `Waiters::key_counts`, over the shards of this core.
    pub(crate) fn blocking_keys(&self, context: &Context) -> [usize; 2] {
        [0, 1]
            .map(|kind| self.shard_summaries(context).map(|shard| shard.blocking_keys[kind]).sum())
    }

    pub(crate) fn abandon_export(&mut self, context: &Context, id: i64) {
        self.abandoned_export = Some(id);
        self.end_stalled_exports(context);
    }

    pub(crate) fn end_stalled_exports(&mut self, context: &Context) {
        self.shards.for_each_in_use(|shard| {
            if shard.export_id().is_some_and(|id| self.abandoned_export == Some(id)) {
                shard.end_export(&context.settings.encoding);
            }
            shard.end_stalled_export(context.now.unix_ms, &context.settings.encoding);
        });
    }

    /// Queues a shard to be freed incrementally.
    pub(crate) fn discard_shard(&mut self, context: &Context, mut shard: Box<Shard>) {
        shard.bury(&context.settings.encoding);
        self.graves.push(shard);
    }

    /// Frees a bounded amount of deleted data. Returns whether more remains. `on_freed` sees each
    /// shard in use that had some.
    pub(crate) fn free_slice(
        &mut self,
        context: &mut Context,
        mut on_freed: impl FnMut(&Context, &mut Shard),
    ) -> bool {
        let mut budget = buggify::limit(Point::FreesLittle, FREED_PER_TURN_MAX, 1);
        let mut free = |context: &mut Context, shard: &mut Shard| {
            let freed = shard.free_slice(budget).min(budget);
            context.counters.add(Counter::LazilyFreed, freed as u64);
            budget -= freed;
            freed > 0
        };
        self.shards.for_each_in_use(|shard| {
            if free(context, shard) {
                on_freed(context, shard);
            }
        });
        self.graves.iter_mut().for_each(|shard| _ = free(context, shard));
        self.graves.retain(|shard| shard.unfreed() > 0);
        budget == 0
    }
}
