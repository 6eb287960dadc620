//! State of an archive cut (a consistent point across all shards) with per-shard leaders. Each core
//! briefly withholds replies and sends a note of each shard's log position to the leader of shard
//! 0. See `backup/cuts.rs`.

use std::collections::VecDeque;

use archive::archiver::Archiver;
use archive::limits::CUTS_MISSED_MAX;
use archive::node::CoreView;
use archive::spread::MadeCut;
use replication::group::NodeId;

use crate::context::Context;
use crate::mesh::cuts::ShardCutPoint;
use crate::mesh::routing::fan_out::Requester;

#[derive(Default)]
pub struct CutState {
    /// This core's part in the newest cut that it knows of.
    pub part: Option<CutParticipation>,
    /// On the coordinator of the first shard's leader.
    pub attempt: Option<CutAttempt>,
    /// The doublings of the next attempt's hold: one more after each attempt with a late core.
    pub late_count: u32,
    /// When this node last learned of a cut, and the wall clock time of the last cut kept.
    pub made_ns: u64,
    pub kept_ms: Option<i64>,
}

pub struct CutParticipation {
    pub id: u64,
    /// The node that requested the cut.
    pub asker: NodeId,
    /// When this core stops withholding replies at the latest. `None` once they have resumed.
    pub held_until_ns: Option<u64>,
    pub notes: Vec<ShardCutPoint>,
}

pub struct CutAttempt {
    pub id: u64,
    pub until_ns: u64,
    /// The attempt began after the oldest pending ARCHIVE MARK was requested.
    pub has_mark: bool,
    /// Per shard: the first note (position report), its sender, and whether it is confirmed.
    pub notes: Vec<Option<(ShardCutPoint, NodeId, bool)>>,
    /// The wall clock time at which the last note arrived.
    pub time_ms: Option<i64>,
}

impl CutState {
    #[inline]
    pub fn is_active(&self) -> bool {
        self.part.is_some() || self.attempt.is_some()
    }

    #[inline]
    pub fn wake_ns(&self) -> u64 {
        let pause_deadline_ns = self.part.as_ref().and_then(|part| part.held_until_ns);
        pause_deadline_ns
            .unwrap_or(u64::MAX)
            .min(self.attempt.as_ref().map_or(u64::MAX, |it| it.until_ns))
    }
}

impl CutAttempt {
    /// Records the first note received for each shard.
    pub(crate) fn take_notes(&mut self, from: NodeId, notes: &[ShardCutPoint]) {
        for note in notes {
            let recorded = self.notes.get_mut(usize::from(note.shard));
            if let Some(recorded) = recorded {
                _ = recorded.get_or_insert((*note, from, false));
            }
        }
    }

    /// Marks notes as confirmed: their sender withheld replies until all notes had arrived, and has
    /// committed those entries. Only a note that matches the recorded one counts.
    pub(crate) fn confirm(&mut self, from: NodeId, notes: &[ShardCutPoint]) {
        for note in notes.iter().filter(|_| self.time_ms.is_some()) {
            if let Some(Some((recorded, node, is_confirmed))) =
                self.notes.get_mut(usize::from(note.shard))
            {
                *is_confirmed |= (*recorded, *node) == (*note, from);
            }
        }
    }

    /// The shards without a note; once all have one, those without a confirmation.
    pub fn awaited(&self) -> Vec<u16> {
        let is_done = |note: &Option<(ShardCutPoint, NodeId, bool)>| {
            note.is_some_and(|(.., is_confirmed)| is_confirmed || self.time_ms.is_none())
        };
        (0..).zip(&self.notes).filter(|(_, note)| !is_done(note)).map(|it| it.0).collect()
    }

    pub fn is_confirmed(&self) -> bool {
        self.notes.iter().all(|note| matches!(note, Some((_, _, true))))
    }
}

/// At the leader of shard 0: confirmed cuts on their way into that shard's log, which keeps them
/// through a crash of all nodes. A client that has asked for a mark waits until it is committed.
#[derive(Default)]
pub(crate) struct UnloggedCuts {
    pub queue: VecDeque<(MadeCut, Option<Requester>)>,
    /// Logged marks, by the index of their entry.
    pub marks: VecDeque<(u64, Requester)>,
    /// The changes of shard 0 when its position was last noted. Its index also counts the cuts.
    pub noted_changes: u64,
}

impl UnloggedCuts {
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        !self.queue.is_empty() || !self.marks.is_empty()
    }
}

/// Notices when cuts have stopped. A shard's leader takes part in every cut, so it can tell.
#[derive(Default)]
pub(super) struct CutWatch {
    /// Since when this node has led a shard, as far as the archiver's steps have seen.
    leads_since_ns: Option<u64>,
}

impl CutWatch {
    /// Tells the archiver whether cuts are overdue. Call for each of its steps.
    pub(crate) fn inform(
        &mut self,
        context: &Context,
        cores: &[CoreView],
        state: &CutState,
        archiver: &mut Archiver,
    ) {
        let (now_ns, gap_ns) = (context.now.mono_ns, max_cut_gap_ns(context));
        let leads = cores.iter().any(|view| !view.points.is_empty());
        self.leads_since_ns = leads.then(|| self.leads_since_ns.unwrap_or(now_ns));
        let is_overdue =
            self.leads_since_ns.is_some_and(|it| now_ns > it.max(state.made_ns) + gap_ns);
        // Half of the time allows for the clock of the node that made the last cut.
        archiver.cuts_overdue_at_ms =
            is_overdue.then(|| context.now.unix_ms - (gap_ns / 2_000_000) as i64);
    }
}

/// A longer time without a cut is listed as a gap.
pub(crate) fn max_cut_gap_ns(context: &Context) -> u64 {
    CUTS_MISSED_MAX * context.config.archive.cut_ms * 1_000_000
}
