//! Recovers a node's groups from the logs of all cores. Decided entries are applied; the rest are
//! left for Raft to resolve.
//!
//! Entries stream through in write order, and leave once decided, so little of a log is in memory.
//! An entry with an existing index comes from a later leader, and replaces that entry and all after
//! it.
//!
//! An entry is decided once it is committed and the outcome of its cross-shard transaction, if any,
//! is known. A void is an entry that aborts a range of earlier ones.

use faults::Fault;

use std::collections::VecDeque;
use std::ops::Deref;

use super::payload::{from_record, version_of_change};
use super::{Entry, GroupStart, Members, SnapshotMeta};
use crate::ids::{Index, ShardId, Term};
use crate::release::resolve::{Content, PositionedRecord};
use crate::version::{UnsupportedVersion, Version, Versions};

/// Bytes of decided entries kept in memory, so that lagging followers need no disk reads after a
/// restart. The shards divide it equally. It is also a running leader's default for one shard.
pub const KEPT_BYTES: usize = 64 << 20;

/// An inconsistency that prevents recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contradiction {
    /// An entry is missing.
    Gap { shard: ShardId, expected: Index, found: Index },
    /// A record would replace an entry that was decided, or follows one of a later term.
    Replaces { shard: ShardId, index: Index, term: Term },
    /// The log refers to an installed checkpoint that is missing.
    LacksBase { shard: ShardId, index: Index },
    /// This binary does not support the cluster's version.
    Version { shard: ShardId, index: Index, error: UnsupportedVersion },
}

impl std::fmt::Display for Contradiction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Contradiction::Gap { shard, expected, found } => write!(
                f,
                "entry {} of shard {} is in a log, but entry {} is in none and in no valid \
                 checkpoint; a file is missing, corrupt or from another time. Nothing was \
                 changed",
                found.0, shard.0, expected.0
            ),
            Contradiction::Replaces { shard, index, term } => write!(
                f,
                "a record of term {} would replace entry {} of shard {}, which had been decided, \
                 or follow one of a later term; the logs come from different directories. \
                 Nothing was changed",
                term.0, index.0, shard.0
            ),
            Contradiction::LacksBase { shard, index } => write!(
                f,
                "shard {} continues after a checkpoint at entry {} that came from another node, \
                 and no valid checkpoint reaches it. Nothing was changed",
                shard.0, index.0
            ),
            Contradiction::Version { shard, index, error } => write!(
                f,
                "entry {} of shard {} requires {error}. Nothing was changed",
                index.0, shard.0
            ),
        }
    }
}

impl std::error::Error for Contradiction {}

struct ShardRecovery<P> {
    /// The position of the shard's checkpoint.
    base: SnapshotMeta,
    /// Everything up to here took effect, or was voided.
    applied: (Index, Term),
    decided: Index,
    /// Entries after `applied`.
    pending: VecDeque<PositionedRecord<P>>,
    /// The latest applied entries, for lagging followers; the entry before them; their size.
    cached: VecDeque<Entry>,
    before_cached: (Index, Term),
    cached_bytes: usize,
    cached_bytes_max: usize,
    /// Logged memberships from the checkpoint's index on, ascending.
    members: Vec<(Index, Members)>,
    /// The index from which the log has no valid parts of cross-shard transactions. A void or a new
    /// leader's first entry sets it; a marker or a part, which show that a leader serves, clear it.
    ended: Option<Index>,
    /// Only the data is being rebuilt, so membership is ignored.
    is_data_only: bool,
}

/// Takes the records of all groups of a node, each group's in the order in which they were written.
pub struct Restart<P> {
    replicas: Vec<ShardRecovery<P>>,
    supported_versions: Versions,
}

impl<P: Deref<Target = [u8]>> Restart<P> {
    /// `bases`: each shard's checkpoint position. `supported`: the versions this binary supports.
    pub fn new(bases: Vec<SnapshotMeta>, supported: Versions) -> Restart<P> {
        let cached_bytes_max = KEPT_BYTES / bases.len().max(1);
        let replica = |base: SnapshotMeta| {
            let (position, ended) = ((Index(base.index), Term(base.term)), base.ended);
            ShardRecovery {
                base,
                applied: position,
                decided: position.0,
                pending: VecDeque::new(),
                cached: VecDeque::new(),
                before_cached: position,
                cached_bytes: 0,
                cached_bytes_max,
                members: Vec::new(),
                ended,
                is_data_only: false,
            }
        };
        Restart {
            replicas: bases.into_iter().map(replica).collect(),
            supported_versions: supported,
        }
    }

    /// Consumes a shard's next record, and passes newly decided entries to `apply`.
    pub fn take<E: From<Contradiction>>(
        &mut self,
        record: PositionedRecord<P>,
        apply: &mut impl FnMut(ShardId, Index, P) -> Result<(), E>,
    ) -> Result<(), E> {
        let (shard, index) = (record.shard, record.index);
        UnsupportedVersion::check(self.supported_versions, declared_version(&record.content))
            .map_err(|error| Contradiction::Version { shard, index, error })?;
        let replica = &mut self.replicas[usize::from(shard.0)];
        replica.decided = replica.decided.max(record.decided);
        match record.content {
            Content::Members { installed: true, .. } if index.0 > replica.base.index => {
                return Err(Contradiction::LacksBase { shard, index }.into());
            }
            Content::Members { installed: true, .. } => {
                replica.pending.clear();
                replica.cached.clear();
                replica.before_cached = replica.applied;
                replica.cached_bytes = 0;
            }
            Content::Members { members, .. } => replica.record_members(index, members),
            // The checkpoint covers this entry. Writing it overwrote all entries with a higher
            // index, so the pending ones are obsolete.
            _ if index.0 <= replica.base.index => replica.pending.clear(),
            // Terms never decrease, so this entry was replaced before the checkpoint.
            _ if record.term.0 < replica.base.term => {}
            _ => replica.push_pending(record)?,
        }
        replica.apply_decided(shard, apply)
    }

    /// Treats a shard as decided up to `through`, regardless of the log. Returns the applied index.
    pub fn decide<E: From<Contradiction>>(
        &mut self,
        shard: ShardId,
        through: Index,
        apply: &mut impl FnMut(ShardId, Index, P) -> Result<(), E>,
    ) -> Result<Index, E> {
        let replica = &mut self.replicas[usize::from(shard.0)];
        replica.decided = replica.decided.max(through);
        replica.is_data_only = true;
        replica.apply_decided(shard, apply)?;
        Ok(replica.applied.0)
    }

    /// The index from which a shard's applied entries have no valid parts of cross-shard
    /// transactions, if no leader has served since. See [`crate::release::takeover`].
    pub fn ended(&self, shard: ShardId) -> Option<Index> {
        self.replicas[usize::from(shard.0)].ended
    }

    /// Call after all logs are read. Returns each group's initial state, except its vote.
    pub fn finish(self) -> Vec<GroupStart> {
        self.replicas.into_iter().map(ShardRecovery::finish).collect()
    }
}

/// The cluster version that a record sets, committed or not.
fn declared_version<P: Deref<Target = [u8]>>(content: &Content<P>) -> Version {
    match content {
        Content::Members { members, .. } => members.roster.version,
        Content::Change { payload } => version_of_change(payload),
        _ => Version(1),
    }
}

impl<P: Deref<Target = [u8]>> ShardRecovery<P> {
    fn push_pending(&mut self, record: PositionedRecord<P>) -> Result<(), Contradiction> {
        let shard = record.shard;
        let index = record.index;
        let term = record.term;
        // Regardless of term: a leader may overwrite an interim leader's entries with older ones.
        while self.pending.back().is_some_and(|last| last.index >= index) {
            self.pending.pop_back();
        }
        let (last, last_term) =
            self.pending.back().map_or(self.applied, |last| (last.index, last.term));
        if index.0 > last.0 + 1 {
            let expected = Index(last.0 + 1);
            return Err(Contradiction::Gap { shard, expected, found: index });
        }
        if index <= last || term < last_term {
            return Err(Contradiction::Replaces { shard, index, term });
        }
        self.pending.push_back(record);
        Ok(())
    }

    /// Applies the decided entries.
    fn apply_decided<E>(
        &mut self,
        shard: ShardId,
        apply: &mut impl FnMut(ShardId, Index, P) -> Result<(), E>,
    ) -> Result<(), E> {
        let decided = self.decided;
        let voids: Vec<(Index, Index)> = self
            .pending
            .iter()
            .take_while(|pending| pending.index <= decided)
            .filter_map(|pending| match pending.content {
                Content::Void { from } => Some((from, pending.index)),
                _ => None,
            })
            .collect();
        while let Some(front) = self.pending.front().filter(|front| front.index <= decided) {
            // A change may be marked decided before this node logged the resulting membership. The
            // group must then apply it again.
            let is_change = matches!(front.content, Content::Change { .. });
            let is_logged = self.members.iter().any(|(as_of, _)| *as_of >= front.index);
            if is_change && !is_logged && !self.is_data_only {
                break;
            }
            let Some(front) = self.pending.pop_front() else { break };
            self.applied = (front.index, front.term);
            self.cache_entry(&front);
            let is_aborted = voids.iter().any(|(from, to)| (*from..*to).contains(&front.index));
            match front.content {
                Content::Void { from } => self.record_ended(from),
                _ if front.content.shows_serving_leader() => self.ended = None,
                _ if front.content.begins_term() && !Fault::FirstEntryIgnored.is_injected() => {
                    self.record_ended(front.index);
                }
                _ => {}
            }
            if let Content::Entry { payload, .. } = front.content
                && !is_aborted
            {
                apply(shard, front.index, payload)?;
            }
        }
        Ok(())
    }

    fn record_ended(&mut self, index: Index) {
        self.ended = Some(self.ended.map_or(index, |ended| ended.min(index)));
    }

    /// Caches an applied entry, and no more of them than its share of [`KEPT_BYTES`].
    fn cache_entry(&mut self, record: &PositionedRecord<P>) {
        if record.content.payload().is_some_and(|it| it.len() > self.cached_bytes_max) {
            self.cached.clear();
            self.before_cached = (record.index, record.term);
            self.cached_bytes = 0;
            return;
        }
        let Some(entry) = from_record(record) else { return };
        self.cached_bytes += entry.payload.len() + size_of::<Entry>();
        self.cached.push_back(entry);
        while self.cached_bytes > self.cached_bytes_max
            && let Some(first) = self.cached.pop_front()
        {
            self.cached_bytes -= first.payload.len() + size_of::<Entry>();
            self.before_cached = (first.index, first.term);
        }
    }

    fn record_members(&mut self, index: Index, members: Members) {
        // Ignore memberships older than the checkpoint. If that was written when this replica left
        // the group and dropped its data (is vacant), a record at the same index is older too.
        if index.0 >= self.base.index + u64::from(self.base.members.is_vacant) {
            self.members.retain(|(as_of, _)| *as_of < index);
            self.members.push((index, members));
        }
    }

    fn finish(self) -> GroupStart {
        let (index, _) = self.applied;
        let latest = self.members.iter().rev().find(|(as_of, _)| *as_of <= index);
        let members = latest.map_or(self.base.members, |(_, members)| members.clone());
        // A logged membership proves that its change is committed. After a removal, a majority of
        // the old voters may never again be there to confirm that.
        let removal = self.members.iter().rev().find(|(as_of, later)| {
            let entry = self.pending.iter().find(|entry| entry.index == *as_of);
            entry.is_some_and(|entry| matches!(entry.content, Content::Change { .. }))
                && !later.is_vacant
                && members.voters.iter().any(|voter| !later.voters.contains(voter))
        });
        let pending = self.pending.iter().filter_map(from_record);
        let entries: Vec<Entry> = self.cached.into_iter().chain(pending).collect();
        let (base_index, term) = self.before_cached;
        let base = SnapshotMeta { index: base_index.0, term: term.0, members, ended: self.ended };
        let (vote, checkpoint) = (Default::default(), None);
        let (committed, applied) = (removal.map_or(index, |(as_of, _)| *as_of), index);
        GroupStart { base, applied, checkpoint, vote, committed, entries, ..GroupStart::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::NodeId;
    use crate::ids::{CoreId, Incarnation, TransactionId};
    use crate::release::Transaction;

    const SHARD: ShardId = ShardId(0);

    fn record(
        index: u64,
        term: u64,
        decided: u64,
        content: Content<Vec<u8>>,
    ) -> PositionedRecord<Vec<u8>> {
        let index = Index(index);
        let decided = Index(decided);
        let term = Term(term);
        PositionedRecord {
            incarnation: Incarnation(1),
            shard: SHARD,
            index,
            term,
            decided,
            content,
        }
    }

    fn entry(index: u64, term: u64, decided: u64) -> PositionedRecord<Vec<u8>> {
        let payload = vec![index as u8, term as u8];
        record(index, term, decided, Content::Entry { transaction: None, payload })
    }

    fn members(index: u64, node: u64, installed: bool) -> PositionedRecord<Vec<u8>> {
        let members = Members::of_voters([NodeId(node)]);
        record(index, 1, 0, Content::Members { members, installed })
    }

    /// The applied entries (index and term), and the group's initial state.
    type Ended = (Vec<(u64, u64)>, GroupStart);

    fn restart(base: u64, records: Vec<PositionedRecord<Vec<u8>>>) -> Result<Ended, Contradiction> {
        restart_behind(base, u64::from(base > 0), records)
    }

    fn restart_behind(
        index: u64,
        term: u64,
        records: Vec<PositionedRecord<Vec<u8>>>,
    ) -> Result<Ended, Contradiction> {
        let base =
            SnapshotMeta { index, term, members: Members::of_voters([NodeId(9)]), ended: None };
        let mut restart = Restart::new(vec![base], Versions::OWN);
        let mut applied = Vec::new();
        for record in records {
            restart.take(record, &mut |_, index, payload: Vec<u8>| {
                applied.push((index.0, payload.get(1).map_or(0, |term| u64::from(*term))));
                Ok::<(), Contradiction>(())
            })?;
        }
        Ok((applied, restart.finish().remove(0)))
    }

    #[test]
    fn only_what_is_decided_takes_effect() {
        let (applied, start) =
            restart(0, vec![entry(1, 1, 0), entry(2, 1, 0), entry(3, 2, 2)]).unwrap();
        assert_eq!(applied, [(1, 1), (2, 1)]);
        assert_eq!((start.base.index, start.base.term, start.committed), (0, 0, Index(2)));
        assert_eq!(start.applied, Index(2));
        let entries: Vec<_> = start.entries.iter().map(|e| (e.index.0, e.term.0)).collect();
        assert_eq!(entries, [(1, 1), (2, 1), (3, 2)]);
    }

    #[test]
    fn a_later_leader_replaces_what_was_not_decided() {
        let records =
            vec![entry(1, 1, 0), entry(2, 1, 1), entry(3, 1, 1), entry(2, 2, 1), entry(3, 2, 2)];
        let (applied, start) = restart(0, records).unwrap();
        assert_eq!(applied, [(1, 1), (2, 2)]);
        assert_eq!(start.entries.len(), 3);
        // The third leader never received the second leader's entry.
        let older = vec![entry(1, 1, 0), entry(2, 2, 0), entry(2, 1, 0), entry(3, 3, 0)];
        let (_, start) = restart(0, older).unwrap();
        let terms: Vec<_> = start.entries.iter().map(|entry| entry.term.0).collect();
        assert_eq!(terms, [1, 1, 3]);
        let decided = restart(0, vec![entry(1, 1, 0), entry(2, 1, 1), entry(1, 2, 1)]);
        assert!(matches!(decided, Err(Contradiction::Replaces { .. })));
        let backwards = restart(0, vec![entry(1, 2, 0), entry(2, 1, 0)]);
        assert!(matches!(backwards, Err(Contradiction::Replaces { .. })));
        // The missing file may be a checkpoint, so the error must say so.
        let gap = restart(0, vec![entry(2, 1, 0)]).err().unwrap();
        assert!(matches!(gap, Contradiction::Gap { .. }), "{gap}");
        assert!(gap.to_string().contains("entry 1 is in none and in no valid checkpoint"), "{gap}");
    }

    /// Entries 3 and 4 of the first leader were replaced; the checkpoint is as of the second one's.
    #[test]
    fn entries_overwritten_before_the_checkpoint_are_ignored() {
        let records = vec![
            entry(1, 1, 0),
            entry(2, 1, 1),
            entry(3, 1, 1),
            entry(4, 1, 1),
            entry(2, 2, 1),
            entry(3, 2, 2),
            entry(4, 2, 3),
        ];
        let (applied, start) = restart_behind(2, 2, records).unwrap();
        assert_eq!(applied, [(3, 2)]);
        assert_eq!((start.applied, start.entries.len()), (Index(3), 2));
    }

    /// Leader 3 restores leader 1's entry 2, which removes leader 2's entries 2 and 3. The
    /// checkpoint is at the restored entry.
    #[test]
    fn an_entry_covered_by_the_checkpoint_drops_pending_entries() {
        let records = vec![entry(1, 1, 0), entry(2, 2, 1), entry(3, 2, 1), entry(2, 1, 1)];
        let (_, start) = restart_behind(2, 1, records).unwrap();
        assert_eq!((start.applied, start.entries.len()), (Index(2), 0));
    }

    #[test]
    fn only_a_decided_void_aborts_entries() {
        let void = |decided| record(4, 2, decided, Content::Void { from: Index(2) });
        let front = || vec![entry(1, 1, 0), entry(2, 1, 1), entry(3, 1, 1)];
        let mut records = front();
        records.extend([void(1), entry(5, 2, 4)]);
        let (applied, start) = restart(0, records).unwrap();
        assert_eq!(applied, [(1, 1)]);
        assert_eq!((start.applied.0, start.entries.len()), (4, 5));
        let mut records = front();
        records.push(void(1));
        let (applied, start) = restart(0, records).unwrap();
        assert_eq!((applied.as_slice(), start.entries.len()), (&[(1, 1)][..], 4));
    }

    /// `ended` is the first voided entry, or the first of a term that never served. A marker clears
    /// it.
    #[test]
    fn recovery_restores_the_ended_index() {
        let none = || Content::Entry { transaction: None, payload: Vec::new() };
        let first = |index, term| record(index, term, index - 1, none());
        let ended = |records| restart(0, records).unwrap().1.base.ended;
        let served = || vec![first(1, 1), record(2, 1, 1, Content::Marker), entry(3, 1, 2)];
        assert_eq!(ended(served()), None);
        let mut records = served();
        records.extend([first(4, 2), first(5, 3), entry(6, 3, 5)]);
        assert_eq!(ended(records), Some(Index(4)));
        let mut records = served();
        let void = record(5, 2, 2, Content::Void { from: Index(3) });
        records.extend([record(4, 2, 2, none()), void, entry(6, 2, 5)]);
        assert_eq!(ended(records), Some(Index(3)));
        // So does a transaction, which may follow the empty entry of an idle shard.
        let id =
            TransactionId { node: 1, incarnation: Incarnation(1), core: CoreId(0), counter: 1 };
        let transaction = Some(Transaction { id, participants: Box::default() });
        let part = record(5, 1, 4, Content::Entry { transaction, payload: vec![1] });
        let mut records = served();
        records.extend([first(4, 1), part, entry(6, 1, 5)]);
        assert_eq!(ended(records), None);
    }

    #[test]
    fn members_are_those_of_the_last_decided_entry() {
        let voters = |start: &GroupStart| start.base.members.voters.clone();
        let (_, start) = restart(1, vec![members(2, 7, false)]).unwrap();
        assert_eq!(voters(&start), [NodeId(9)], "entry 2 is not known to be decided");
        let front = || vec![entry(2, 1, 0), members(2, 7, false)];
        let mut records = front();
        records.extend([entry(3, 1, 2), members(3, 8, false)]);
        let (_, start) = restart(1, records).unwrap();
        assert_eq!(voters(&start), [NodeId(7)]);
        // The replaced change never took effect, but its replacement did.
        let mut records = front();
        records.extend([members(2, 6, false), entry(3, 1, 2)]);
        assert_eq!(voters(&restart(1, records).unwrap().1), [NodeId(6)]);
    }

    #[test]
    fn an_installed_checkpoint_drops_earlier_records() {
        let records = || vec![entry(1, 1, 0), entry(2, 1, 0), entry(9, 1, 0), members(5, 3, true)];
        assert!(matches!(restart(0, records()), Err(Contradiction::Gap { .. })));
        let lacking = vec![entry(1, 1, 0), members(5, 3, true)];
        assert!(matches!(restart(0, lacking), Err(Contradiction::LacksBase { .. })));
        let (applied, start) = restart(5, vec![entry(6, 1, 0), members(5, 3, true)]).unwrap();
        assert!(applied.is_empty() && start.entries.is_empty());
        let records = vec![entry(6, 1, 0), members(5, 3, true), entry(6, 1, 0), entry(7, 2, 6)];
        let (applied, start) = restart(5, records).unwrap();
        assert_eq!((applied.as_slice(), start.entries.len()), (&[(6, 1)][..], 2));
        assert_eq!((start.base.index, start.applied.0), (5, 6));
    }

    #[test]
    fn the_last_decided_entries_are_kept_within_a_bound() {
        let large = |index: u64| {
            let payload = vec![1; KEPT_BYTES / 4];
            record(index, 1, index - 1, Content::Entry { transaction: None, payload })
        };
        let (_, start) = restart(0, (1..=9).map(large).collect()).unwrap();
        assert_eq!((start.base.index, start.base.term, start.applied.0), (5, 1, 8));
        assert_eq!(start.entries.len(), 4);
    }
}
