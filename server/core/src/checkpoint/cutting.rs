//! State of an archive cut (a consistent point) with per-shard leaders. See `core/cuts.rs`.

use replication::group::NodeId;

use crate::mesh::cuts::Note;

#[derive(Default)]
pub struct Cutting {
    /// This core's part in the newest cut that it knows of.
    pub part: Option<Part>,
    /// On the coordinator of the first shard's leader.
    pub attempt: Option<Attempt>,
    /// Attempts in a row in which a core was late.
    pub late_count: u32,
    /// When this node last learned of a cut, and the wall clock time of the last cut kept.
    pub made_ns: u64,
    pub kept_ms: Option<i64>,
}

pub struct Part {
    pub id: u64,
    pub asker: NodeId,
    /// The deadline for holding replies. `None` after the hold is released.
    pub held_until_ns: Option<u64>,
    pub notes: Vec<Note>,
}

pub struct Attempt {
    pub id: u64,
    pub until_ns: u64,
    /// The attempt began after the oldest pending ARCHIVE MARK was requested.
    pub has_mark: bool,
    /// Per shard: the first note (position report), its sender, and whether it is confirmed.
    pub notes: Vec<Option<(Note, NodeId, bool)>>,
    /// The wall clock time at which the last note arrived.
    pub time_ms: Option<i64>,
}

impl Cutting {
    #[inline]
    pub fn is_active(&self) -> bool {
        self.part.is_some() || self.attempt.is_some()
    }

    #[inline]
    pub fn wake_ns(&self) -> u64 {
        let held = self.part.as_ref().and_then(|part| part.held_until_ns);
        held.unwrap_or(u64::MAX).min(self.attempt.as_ref().map_or(u64::MAX, |it| it.until_ns))
    }
}

impl Attempt {
    pub fn take_notes(&mut self, from: NodeId, notes: &[Note]) {
        for note in notes {
            let known = self.notes.get_mut(usize::from(note.shard));
            known.into_iter().for_each(|known| _ = known.get_or_insert((*note, from, false)));
        }
    }

    /// Only a note that arrived before the hold was released can be confirmed.
    pub fn confirm(&mut self, from: NodeId, notes: &[Note]) {
        for note in notes.iter().filter(|_| self.time_ms.is_some()) {
            if let Some(Some((known, node, is_confirmed))) =
                self.notes.get_mut(usize::from(note.shard))
            {
                *is_confirmed |= (*known, *node) == (*note, from);
            }
        }
    }

    /// The shards without a note; after the release, those without a confirmation.
    pub fn awaited(&self) -> Vec<u16> {
        let is_done = |note: &Option<(Note, NodeId, bool)>| {
            note.is_some_and(|(.., is_confirmed)| is_confirmed || self.time_ms.is_none())
        };
        (0..).zip(&self.notes).filter(|(_, note)| !is_done(note)).map(|it| it.0).collect()
    }

    pub fn is_confirmed(&self) -> bool {
        self.notes.iter().all(|note| matches!(note, Some((_, _, true))))
    }
}
