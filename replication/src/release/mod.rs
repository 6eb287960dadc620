//! Tracks each shard's release point, up to which replies may be sent: the committed prefix before
//! the first undecided cross-shard transaction. No I/O; each core tracks its own shards.
//!
//! - [`transaction`]: the participant list in each of a transaction's entries (its parts).
//! - [`resolve`]: decides open transactions after a crash, from all logs.
//! - [`takeover`]: decides them at a new leader, from all shards.
//!
//! Each participant reports to the others when its part is committed. A shard decides a transaction
//! once all parts are reported and all earlier transactions in its log are decided. Otherwise an
//! earlier failure could void a part whose transaction was released elsewhere. For the same reason,
//! while an undecided transaction precedes a part, the part is reported only to participants of
//! that earlier transaction, which wait for it themselves.
//!
//! That takes a report for each pair of participants. So those of a larger transaction report only
//! to one of them, the collector, which reports to all once it has decided the transaction. This
//! relies on transactions having the same order in all logs.
//!
//! In a cluster, each node decides this way from its own replicas. A node that has the other parts
//! only in checkpoints waits until the leader's entries mark the transaction decided.
//!
//! To void entries is to abort them by a later log entry. A marker is an entry that only records
//! the decided index.

pub mod resolve;
pub mod takeover;
#[cfg(test)]
mod tests;
pub mod transaction;

use faults::Fault;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

pub use transaction::{Participant, Transaction};

use crate::ids::{Index, ShardId, TransactionId};

/// A larger transaction has a collector. That costs the delay of one more message between cores.
const DIRECT_PARTICIPANTS_MAX: usize = 4;

/// Notifies another shard that the sender's part, and all entries before it, are committed. From a
/// collector it means that all parts are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CommitReport {
    pub transaction: TransactionId,
    pub from: ShardId,
    /// The receiver and its entry.
    pub to: ShardId,
    pub to_index: Index,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Undecided {
    index: Index,
    transaction: Arc<Transaction>,
    /// Participants that have not reported.
    awaited: Vec<ShardId>,
    /// Participants to which this part has not been reported yet.
    unreported: Vec<ShardId>,
    is_collector: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct ShardState {
    committed: Index,
    /// Everything up to here is committed and decided.
    released: Index,
    undecided: VecDeque<Undecided>,
    has_advanced: bool,
    /// The last entry that was part of a transaction.
    last_part: Index,
    /// The highest decided index recorded in the log.
    logged_decided: Index,
    /// The index from which this log has no valid transaction parts, until a leader serves
    /// ([`ReleaseTracker::note_ended`]). Other shards may still expect a part there.
    ended: Option<Index>,
}

/// A shard's release point on its way to the tracker of another core.
pub struct MovedPoint {
    state: ShardState,
    early_reports: Vec<CommitReport>,
}

/// The release points of a core's shards. A model of a cluster explores its states
/// (`tests/tests/models/takeover`).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReleaseTracker {
    shards: Vec<ShardState>,
    /// Reports that came before the entry they are for, by receiver.
    early_reports: BTreeMap<(ShardId, Index), Vec<CommitReport>>,
    early_count: usize,
    /// Further early reports are dropped; a lagging shard learns the decision from the leader.
    early_max: usize,
    direct_participants_max: usize,
    /// To be sent.
    outgoing_reports: VecDeque<CommitReport>,
    /// Shards whose point moved since they were last asked for.
    advanced_shards: Vec<ShardId>,
}

impl ReleaseTracker {
    /// `shards` counts all of the node's shards, not just this core's.
    pub fn new(shards: usize) -> ReleaseTracker {
        ReleaseTracker {
            shards: (0..shards).map(|_| ShardState::default()).collect(),
            early_reports: BTreeMap::new(),
            early_count: 0,
            early_max: usize::MAX,
            direct_participants_max: DIRECT_PARTICIPANTS_MAX,
            outgoing_reports: VecDeque::new(),
            advanced_shards: Vec::new(),
        }
    }

    /// Limits the reports kept for entries that have not arrived. Safe only if a leader eventually
    /// supplies the decision.
    pub fn limit_early(&mut self, count_max: usize) {
        self.early_max = count_max;
    }

    /// Gives each transaction with more participants a collector, for models with few shards. All
    /// trackers of a node must agree on it.
    pub fn collect_above(&mut self, participants: usize) {
        self.direct_participants_max = participants;
    }

    /// Drops the early reports, whose transactions must all be decided, and lifts their limit: from
    /// now on no report may be lost.
    pub fn begin_deciding(&mut self) {
        self.early_reports.clear();
        self.early_count = 0;
        self.early_max = usize::MAX;
    }

    /// Drops a shard's early reports whose index satisfies `predicate`.
    fn drop_early(&mut self, shard: ShardId, predicate: impl Fn(Index) -> bool) {
        self.early_reports.retain(|(receiver, index), _| *receiver != shard || !predicate(*index));
        self.early_count = self.early_reports.values().map(Vec::len).sum();
    }

    /// Resumes a shard whose log is decided up to `index`.
    pub fn resume(&mut self, shard: ShardId, index: Index) {
        let state = &mut self.shards[usize::from(shard.0)];
        assert!(state.undecided.is_empty(), "a shard resumes before it has entries");
        state.committed = index;
        state.released = index;
    }

    /// Takes all that is known about a shard which passes to another core.
    pub fn take(&mut self, shard: ShardId) -> MovedPoint {
        let early = self.early_reports.extract_if(.., |(receiver, _), _| *receiver == shard);
        let early_reports: Vec<_> = early.flat_map(|(_, reports)| reports).collect();
        self.early_count -= early_reports.len();
        self.advanced_shards.retain(|other| *other != shard);
        MovedPoint { state: std::mem::take(&mut self.shards[usize::from(shard.0)]), early_reports }
    }

    /// Continues where another core's tracker has left a shard.
    pub fn put(&mut self, shard: ShardId, MovedPoint { state, early_reports }: MovedPoint) {
        self.advanced_shards.extend(state.has_advanced.then_some(shard));
        self.shards[usize::from(shard.0)] = state;
        self.early_count += early_reports.len();
        for report in early_reports {
            self.early_reports.entry((shard, report.to_index)).or_default().push(report);
        }
    }

    /// Restores the recovered value of [`ReleaseTracker::note_ended`].
    pub fn resume_ended(&mut self, shard: ShardId, ended: Option<Index>) {
        if self.shards.len() > 1 {
            self.shards[usize::from(shard.0)].ended = ended;
        }
    }

    /// Forgets the unreleased entries after `index`, where another leader's entries will follow.
    pub fn reset(&mut self, shard: ShardId, index: Index) {
        self.drop_early(shard, |_| true);
        let state = &mut self.shards[usize::from(shard.0)];
        assert!(index >= state.released, "released entries cannot be dropped");
        state.undecided.clear();
        state.committed = index;
        state.released = index;
    }

    /// Everything of the shard up to here is committed and decided.
    #[inline]
    pub fn point(&self, shard: ShardId) -> Index {
        self.shards[usize::from(shard.0)].released
    }

    /// Whether no shard has an undecided transaction.
    pub fn is_idle(&self) -> bool {
        self.shards.iter().all(|shard| shard.undecided.is_empty())
    }

    /// Registers a transaction part that was appended to its shard's log. Other entries need no
    /// call.
    pub fn begin(&mut self, shard: ShardId, index: Index, transaction: Arc<Transaction>) {
        assert_eq!(transaction.index_in(shard), Some(index), "entry is not in its transaction");
        let participants = &transaction.participants;
        // Consecutive transactions have different collectors, so that no core does all the work.
        let collector = (participants.len() > self.direct_participants_max).then(|| {
            participants[(transaction.id.counter % participants.len() as u64) as usize].shard
        });
        let mut awaited: Vec<ShardId> = match collector {
            Some(collector) if collector != shard => vec![collector],
            _ => participants.iter().map(|part| part.shard).filter(|it| *it != shard).collect(),
        };
        let unreported = awaited.clone();
        let early = self.early_reports.remove(&(shard, index)).unwrap_or_default();
        self.early_count -= early.len();
        for report in early {
            if report.transaction == transaction.id {
                awaited.retain(|other| *other != report.from);
            }
        }
        let state = &mut self.shards[usize::from(shard.0)];
        state.last_part = index;
        assert!(index > state.committed, "a part must be registered before it commits");
        let is_collector = collector == Some(shard);
        state.undecided.push_back(Undecided {
            index,
            transaction,
            awaited,
            unreported,
            is_collector,
        });
    }

    /// Everything of the shard up to this entry is committed.
    pub fn commit(&mut self, shard: ShardId, index: Index) {
        let state = &mut self.shards[usize::from(shard.0)];
        state.committed = state.committed.max(index);
        if !state.undecided.is_empty() {
            self.report_committed(shard);
        }
        self.decide(shard);
    }

    /// Marks the committed entries up to `index` as decided, on the leader's authority.
    pub fn decide_through(&mut self, shard: ShardId, index: Index) {
        let state = &mut self.shards[usize::from(shard.0)];
        let through = index.min(state.committed);
        while let Some(pending) = state.undecided.front_mut()
            && pending.index <= through
        {
            pending.send_reports(shard, None, &mut self.outgoing_reports);
            state.undecided.pop_front();
        }
        if !state.undecided.is_empty() {
            self.report_committed(shard);
        }
        self.decide(shard);
    }

    /// Entries of a shard are voided from `from` on, by its entry `at`.
    pub fn void(&mut self, shard: ShardId, from: Index, at: Index) {
        self.drop_early(shard, |index| index <= at);
        let state = &mut self.shards[usize::from(shard.0)];
        assert!(from > state.released, "released entries cannot be dropped");
        while state.undecided.back().is_some_and(|pending| pending.index >= from) {
            state.undecided.pop_back();
        }
    }

    /// Records that entries from `index` on are not transaction parts, until a leader serves: they
    /// are voided, or come from leaders that have not served yet.
    pub fn note_ended(&mut self, shard: ShardId, index: Index) {
        if self.shards.len() > 1 {
            let ended = &mut self.shards[usize::from(shard.0)].ended;
            *ended = Some(ended.map_or(index, |ended| ended.min(index)));
        }
    }

    /// A leader serves, so all earlier transactions are resolved in all shards.
    pub fn note_served(&mut self, shard: ShardId) {
        self.shards[usize::from(shard.0)].ended = None;
    }

    /// The index from which the shard's log has no valid transaction parts, if no leader has served
    /// since. A checkpoint must store it, for [`takeover`].
    pub fn ended(&self, shard: ShardId) -> Option<Index> {
        self.shards[usize::from(shard.0)].ended
    }

    /// An entry that records this decided index was appended.
    pub fn note_marked(&mut self, shard: ShardId, decided: Index) {
        let state = &mut self.shards[usize::from(shard.0)];
        state.logged_decided = state.logged_decided.max(decided);
    }

    /// Whether the shard's last transaction is decided, but the log does not record that.
    pub fn lacks_marker(&self, shard: ShardId) -> bool {
        let state = &self.shards[usize::from(shard.0)];
        state.logged_decided < state.last_part && state.last_part <= state.released
    }

    /// Whether [`ReleaseTracker::lacks_marker`] is so, or may be once more is decided.
    pub fn may_lack_marker(&self, shard: ShardId) -> bool {
        let state = &self.shards[usize::from(shard.0)];
        state.logged_decided < state.last_part
    }

    /// Another participant has committed its part.
    pub fn on_report(&mut self, report: CommitReport) {
        let state = &mut self.shards[usize::from(report.to.0)];
        let position =
            state.undecided.binary_search_by_key(&report.to_index, |pending| pending.index);
        match position {
            Ok(position) => {
                let pending = &mut state.undecided[position];
                if pending.transaction.id == report.transaction {
                    pending.awaited.retain(|shard| *shard != report.from);
                }
            }
            // Decided already: a report that came twice.
            Err(_) if report.to_index <= state.released => return,
            Err(_) if self.early_count >= self.early_max => return,
            Err(_) => {
                self.early_count += 1;
                let early = self.early_reports.entry((report.to, report.to_index)).or_default();
                return early.push(report);
            }
        }
        self.decide(report.to);
    }

    /// The next report to be sent to its receiver's owner.
    pub fn poll_report(&mut self) -> Option<CommitReport> {
        self.outgoing_reports.pop_front()
    }

    /// Takes a shard whose release point has advanced, with the new point.
    pub fn poll_advanced(&mut self) -> Option<(ShardId, Index)> {
        let shard = self.advanced_shards.pop()?;
        let state = &mut self.shards[usize::from(shard.0)];
        state.has_advanced = false;
        Some((shard, state.released))
    }

    /// Sends the reports of committed parts that are allowed now.
    fn report_committed(&mut self, shard: ShardId) {
        let state = &mut self.shards[usize::from(shard.0)];
        let mut predecessor: Option<&Transaction> = None;
        for pending in &mut state.undecided {
            if pending.index > state.committed {
                break;
            }
            if !pending.is_collector || Fault::CollectorReportsEarly.is_injected() {
                pending.send_reports(shard, predecessor, &mut self.outgoing_reports);
            }
            predecessor = Some(&pending.transaction);
        }
    }

    /// Decides transactions in log order, and advances the release point.
    fn decide(&mut self, shard: ShardId) {
        let state = &mut self.shards[usize::from(shard.0)];
        let mut decided = false;
        while let Some(pending) = state.undecided.front_mut() {
            if pending.index > state.committed {
                break;
            }
            let is_complete = pending.awaited.is_empty() || Fault::DecidedEarly.is_injected();
            // A part may be reported to all once its predecessor is decided.
            let may_report = if pending.is_collector { is_complete } else { decided };
            if may_report {
                pending.send_reports(shard, None, &mut self.outgoing_reports);
            }
            if !is_complete {
                break;
            }
            crate::invariant!(
                pending.awaited.is_empty(),
                "the transaction of entry {:?} of {shard:?} is decided, but lacks a part",
                pending.index
            );
            state.undecided.pop_front();
            decided = true;
        }
        let point = match state.undecided.front() {
            Some(pending) => Index(state.committed.0.min(pending.index.0 - 1)),
            None => state.committed,
        };
        if point > state.released {
            state.released = point;
            if !std::mem::replace(&mut state.has_advanced, true) {
                self.advanced_shards.push(shard);
            }
        }
    }
}

impl Undecided {
    /// Reports this part as committed. With an undecided `predecessor`, reports only to the
    /// participants of that transaction.
    fn send_reports(
        &mut self,
        shard: ShardId,
        predecessor: Option<&Transaction>,
        reports: &mut VecDeque<CommitReport>,
    ) {
        let Undecided { transaction, unreported, .. } = self;
        unreported.retain(|to| {
            let must_wait = predecessor
                .is_some_and(|predecessor| predecessor.index_in(*to).is_none())
                && !Fault::PredecessorIgnored.is_injected();
            if !must_wait && let Some(to_index) = transaction.index_in(*to) {
                let transaction = transaction.id;
                reports.push_back(CommitReport { transaction, from: shard, to: *to, to_index });
            }
            must_wait
        });
    }
}
