//! Tracks one shard's checkpoint files. The two newest are kept, so that the older plus the log can
//! replace a damaged newer one. When disk space is short only the newest is kept, once it has been
//! verified by a full read.

use replication::checkpoint::catalogue::file_name;
use replication::ids::{Index, ShardId};

/// Checkpoints of a shard that are kept.
const KEPT: usize = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// Index and size of each, ascending.
    checkpoints: Vec<(Index, u64)>,
    /// Checkpoints that may be damaged.
    distrusted: Vec<Index>,
    /// Those of them that are known to be damaged or missing.
    damaged: Vec<Index>,
    /// The checkpoint last verified by a full read.
    verified: Option<Index>,
}

impl Files {
    /// From the checkpoints found at startup, in any order.
    pub fn found(mut checkpoints: Vec<(Index, u64)>) -> Files {
        checkpoints.sort_unstable();
        Files { checkpoints, ..Files::default() }
    }

    pub fn add(&mut self, index: Index, bytes: u64) {
        self.checkpoints.retain(|(other, _)| *other != index);
        self.distrusted.retain(|other| *other != index);
        self.damaged.retain(|other| *other != index);
        self.verified.take_if(|verified| *verified == index);
        self.checkpoints.push((index, bytes));
        self.checkpoints.sort_unstable();
    }

    /// A checkpoint may be damaged: it stays until there are enough others.
    pub fn distrust(&mut self, index: Index) {
        if self.has(index) && !self.distrusted.contains(&index) {
            self.distrusted.push(index);
        }
    }

    /// A checkpoint is of no use: it stays only until there is a newer one.
    pub fn note_damaged(&mut self, index: Index) {
        self.distrust(index);
        self.damaged.push(index);
    }

    /// Whether a damaged checkpoint has not been replaced yet.
    pub fn has_damage(&self) -> bool {
        self.damaged.iter().any(|index| *index >= self.newest_trusted())
    }

    /// The checkpoints that are believed to be sound, ascending.
    pub fn trusted(&self) -> impl DoubleEndedIterator<Item = Index> {
        self.checkpoints.iter().map(|(index, _)| *index).filter(|index| self.is_trusted(*index))
    }

    pub fn newest_trusted(&self) -> Index {
        self.trusted().next_back().unwrap_or(Index(0))
    }

    /// Marks a checkpoint as verified.
    pub fn note_sound(&mut self, index: Index) {
        self.verified = Some(index);
    }

    /// The newest checkpoint, if verifying it could free older ones or the log.
    pub fn to_read(&self) -> Option<Index> {
        let (newest, _) = self.checkpoints.last()?;
        let is_checked = self.verified == Some(*newest) || !self.is_trusted(*newest);
        (!is_checked).then_some(*newest)
    }

    /// The newest checkpoint, if it is safe to keep no other.
    fn verified_newest(&self) -> Option<Index> {
        let newest = self.checkpoints.last().map(|(index, _)| *index);
        newest.filter(|index| self.verified == Some(*index) && self.is_trusted(*index))
    }

    pub fn has(&self, index: Index) -> bool {
        self.checkpoints.iter().any(|(other, _)| *other == index)
    }

    /// The index up to which the log is obsolete. `is_disk_low`: no space for two checkpoints.
    pub fn covered(&self, is_disk_low: bool) -> Index {
        if let Some(newest) = self.verified_newest().filter(|_| is_disk_low) {
            return newest;
        }
        self.trusted().nth_back(KEPT - 1).unwrap_or(Index(0))
    }

    fn is_trusted(&self, index: Index) -> bool {
        !self.distrusted.contains(&index)
    }

    /// The index of the newest checkpoint.
    pub fn newest(&self) -> Index {
        self.checkpoints.last().map_or(Index(0), |(index, _)| *index)
    }

    pub fn newest_bytes(&self) -> u64 {
        self.checkpoints.last().map_or(0, |(_, bytes)| *bytes)
    }

    pub fn bytes(&self) -> u64 {
        self.checkpoints.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Removes and returns the name of a file before `index`, at which a split began the shard.
    pub fn take_before(&mut self, shard: ShardId, index: Index) -> Option<String> {
        self.checkpoints.first().filter(|(first, _)| *first < index)?;
        Some(file_name(shard, self.checkpoints.remove(0).0))
    }

    /// Removes and returns the name of an obsolete file, if any.
    #[inline]
    #[cfg(test)]
    pub(crate) fn take_outdated(&mut self, shard: ShardId, is_disk_low: bool) -> Option<String> {
        self.take_outdated_after(shard, None, is_disk_low)
    }

    /// The same, but the oldest file stays if it has the index `spared`.
    #[inline]
    pub fn take_outdated_after(
        &mut self,
        shard: ShardId,
        spared: Option<Index>,
        is_disk_low: bool,
    ) -> Option<String> {
        let newest = self.newest_trusted();
        if let Some(at) = self.damaged.iter().position(|index| *index < newest) {
            let index = self.damaged.swap_remove(at);
            self.checkpoints.retain(|(other, _)| *other != index);
            self.distrusted.retain(|other| *other != index);
            return Some(file_name(shard, index));
        }
        let at = usize::from(Some(self.checkpoints.first()?.0) == spared);
        let newer = self.checkpoints.get(at + 1..)?;
        let kept = if is_disk_low && self.verified_newest().is_some() { 1 } else { KEPT };
        if newer.iter().filter(|(index, _)| self.is_trusted(*index)).count() < kept {
            return None;
        }
        let (index, _) = self.checkpoints.remove(at);
        self.distrusted.retain(|other| *other != index);
        Some(file_name(shard, index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_are_kept_and_log_is_trimmed_to_the_older() {
        let mut files = Files::found(vec![(Index(7), 70), (Index(3), 30)]);
        assert_eq!((files.covered(false), files.newest_bytes()), (Index(3), 70));
        assert_eq!(files.take_outdated(ShardId(1), false), None);
        files.add(Index(9), 90);
        assert_eq!((files.covered(false), files.newest_bytes()), (Index(7), 90));
        assert_eq!(files.take_outdated(ShardId(1), false), Some(file_name(ShardId(1), Index(3))));
        assert_eq!(files.take_outdated(ShardId(1), false), None);
        assert_eq!(Files::found(vec![(Index(5), 1)]).covered(false), Index(0));
    }

    #[test]
    fn distrusted_checkpoint_stays_until_two_newer_exist() {
        let mut files = Files::found(vec![(Index(3), 30), (Index(7), 70)]);
        files.distrust(Index(7));
        assert_eq!(files.covered(false), Index(0));
        files.add(Index(9), 90);
        assert_eq!(
            (files.covered(false), files.take_outdated(ShardId(0), false)),
            (Index(3), None)
        );
        files.add(Index(11), 110);
        assert_eq!(files.covered(false), Index(9));
        assert_eq!(files.take_outdated(ShardId(0), false), Some(file_name(ShardId(0), Index(3))));
        assert_eq!(files.take_outdated(ShardId(0), false), Some(file_name(ShardId(0), Index(7))));
        assert_eq!(files.take_outdated(ShardId(0), false), None);
    }

    #[test]
    fn rewritten_checkpoint_is_trusted() {
        let mut files = Files::found(vec![(Index(3), 30), (Index(7), 70)]);
        files.distrust(Index(7));
        files.add(Index(7), 71);
        assert_eq!(files.covered(false), Index(3));
    }

    #[test]
    fn low_disk_keeps_one_verified_checkpoint() {
        let mut files = Files::found(vec![(Index(3), 30), (Index(7), 70)]);
        assert_eq!((files.covered(true), files.to_read()), (Index(3), Some(Index(7))));
        assert_eq!(files.take_outdated(ShardId(0), true), None);
        files.note_sound(Index(7));
        assert_eq!((files.covered(true), files.to_read()), (Index(7), None));
        assert_eq!(files.covered(false), Index(3));
        assert_eq!(files.take_outdated(ShardId(0), false), None);
        assert_eq!(files.take_outdated(ShardId(0), true), Some(file_name(ShardId(0), Index(3))));
        assert_eq!(files.take_outdated(ShardId(0), true), None);
        files.add(Index(9), 90);
        assert_eq!((files.covered(true), files.to_read()), (Index(7), Some(Index(9))));
        // A rewritten checkpoint must be verified again.
        files.note_sound(Index(9));
        files.add(Index(9), 91);
        assert_eq!(files.covered(true), Index(7));
    }

    /// A sole checkpoint may be found at startup, or rewritten at the same index.
    #[test]
    fn sole_checkpoint_is_verified_too() {
        let mut files = Files::found(vec![(Index(7), 70)]);
        for _ in 0..2 {
            assert_eq!((files.covered(true), files.to_read()), (Index(0), Some(Index(7))));
            files.note_sound(Index(7));
            assert_eq!((files.covered(true), files.to_read()), (Index(7), None));
            files.add(Index(7), 70);
        }
    }
}
