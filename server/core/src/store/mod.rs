//! The shards held by this core, and the path of their changes into the log.
//!
//! Invariant: a reply shows only released entries, which no crash or failover can undo.
//!
//! - [`keys`]: the shards of a command. [`away`]: shards lent to other cores.
//! - [`entries`]: open entries and fences. [`transaction`]: entries that commit atomically.
//! - [`reserved`]: entries that stay open for a round. `pacing`: pauses between log writes.
//! - [`gate`]: the waiters of each log write. [`lack`]: a log that cannot grow.

pub mod away;
pub mod entries;
pub mod gate;
pub mod keys;
pub mod lack;
mod pacing;
pub mod reserved;
pub mod transaction;

use away::{Away, Figures};
use base::limits::FREED_PER_TURN_MAX;
use base::machine::io::ConnId;
use engine::keyspace::{Shard, Shards};
use gate::{Gate, Waiter};
use replication::buggify::{self, Point};
use replication::ids::Lsn;
use replication::log::LogWriter;
use replication::release::Release;
use transaction::Transactions;

use crate::context::Context;
use crate::mesh::spread::LocalLeadState;

pub struct Store {
    /// This core's shards that are not lent out, and any that it has borrowed.
    pub shards: Shards,
    /// Highest released index of each own shard. Duplicated here, since the shard may be lent out
    /// when its log write completes.
    pub released: Vec<u64>,
    pub away: Away,
    pub reserved: reserved::Reserved,
    /// Per shard: whether changes are forbidden now. Empty with a single leader.
    pub frozen: Vec<bool>,
    /// The newest export whose client is gone. Kept for shards that were lent out at the time.
    abandoned_export: Option<i64>,
    /// Discarded shards, to be freed incrementally.
    pub graves: Vec<Box<Shard>>,

    /// Own shards whose entry has effects, in the order in which they were first touched.
    pub touched: Vec<u16>,
    pub transactions: Transactions,
    /// `None` with `--durability none`.
    pub log: Option<LogWriter>,
    /// The last of the log records that had to be written first at startup.
    pub start_lsn: Lsn,
    pub(crate) pacing: pacing::Pacing,
    pub next_segment_retry_ns: u64,

    /// The release point of each own shard.
    pub release: Release,
    pub gate: Gate,
    /// Waiters that the gate has let through, until they are notified.
    pub told: Vec<Waiter>,
    /// Clients with replies that this turn has released.
    pub released_clients: Vec<ConnId>,
}

impl Store {
    pub fn new(
        shards: Shards,
        log: Option<LogWriter>,
        transactions: Transactions,
        release: Release,
    ) -> Store {
        let released = |shard| shards.get(shard).map_or(0, Shard::released);
        Store {
            released: (0..shards.count()).map(released).collect(),
            shards,
            away: Away::default(),
            reserved: Default::default(),
            frozen: Vec::new(),
            abandoned_export: None,
            graves: Vec::new(),
            touched: Vec::new(),
            transactions,
            start_lsn: log.as_ref().map_or(Lsn(0), LogWriter::appended),
            log,
            pacing: Default::default(),
            next_segment_retry_ns: 0,
            release,
            gate: Gate::default(),
            told: Vec::new(),
            released_clients: Vec::new(),
        }
    }

    /// Statistics of this core's own shards, including lent-out ones.
    pub(crate) fn figures(&self, context: &Context) -> impl Iterator<Item = Figures> {
        let own = (0..self.shards.count()).filter(|shard| context.is_home(*shard));
        own.filter_map(|shard| {
            let away = || self.away.figures.get(shard).cloned();
            let mut figures = self.shards.get(shard).map(Figures::of).or_else(away)?;
            if self.shards.is_hidden(shard) {
                // The shard's leader counts these keys.
                figures.databases.iter_mut().for_each(|db| (db.0, db.1) = (0, 0));
            }
            Some(figures)
        })
    }

    pub(crate) fn set_spread(&mut self, is_spread: bool) {
        let count = if is_spread { self.shards.count() } else { 0 };
        (self.frozen, self.shards.hidden) = (vec![true; count], vec![true; count]);
    }

    /// Used only with per-shard leaders.
    pub(crate) fn set_access(&mut self, shard: u16, here: LocalLeadState) {
        self.frozen[usize::from(shard)] = here != LocalLeadState::Serves;
        self.shards.hidden[usize::from(shard)] = here == LocalLeadState::No;
    }

    pub(crate) fn is_frozen(&self, shard: u16) -> bool {
        self.frozen.get(usize::from(shard)) == Some(&true)
    }

    /// Schedules an expiry pass for when this shard returns.
    pub(super) fn note_unexpired(&mut self, shard: u16) {
        if !self.away.unexpired.contains(&shard) {
            self.away.unexpired.push(shard);
        }
    }

    /// As `Waiters::key_counts`, over the shards of this core.
    pub(crate) fn blocking_keys(&self, context: &Context) -> [usize; 2] {
        [0, 1].map(|at| self.figures(context).map(|shard| shard.blocking_keys[at]).sum())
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

    pub(super) fn bury(&mut self, context: &Context, mut shard: Box<Shard>) {
        shard.bury(&context.settings.encoding);
        self.graves.push(shard);
    }

    /// Frees a bounded amount of deleted data. Returns whether more remains.
    pub(crate) fn free_slice(&mut self, context: &mut Context) -> bool {
        let mut budget = buggify::limit(Point::FreesLittle, FREED_PER_TURN_MAX, 1);
        let mut free = |shard: &mut Shard| {
            let freed = shard.free_slice(budget).min(budget);
            context.stats.freed += freed as u64;
            budget -= freed;
        };
        self.shards.for_each_in_use(&mut free);
        self.graves.iter_mut().for_each(|shard| free(shard));
        self.graves.retain(|shard| shard.unfreed() > 0);
        budget == 0
    }
}
