//! A standby follows an online split of its source (ADR 95).
//!
//! At the split's cut, each shard takes the position from which its children go on, and the
//! source's new history. The standby splits once all its shards have that history.

use super::follower::Input;
use super::lane::Lane;
use super::progress::{Progress, Stage};
use super::role::history;
use crate::catalogue::Catalogue;
use crate::online_split::ArchivedSplit;

/// The source's number of shards in a history. `None` for the history of other data.
pub(super) fn followed_count(source: &Catalogue, id: u64) -> Option<u16> {
    u16::try_from(id ^ history(&source.cluster, 0)).ok()
}

/// The source's split that the standby has yet to make.
pub(super) fn next_split(source: &Catalogue, input: &Input) -> Option<ArchivedSplit> {
    source.splits.iter().find(|split| usize::from(split.from) == input.shard_count).copied()
}

/// Whether a shard has nothing to read before the standby splits. Logs its arrival there.
pub(super) fn awaits_split(lane: &mut Lane, source: &Catalogue, input: &Input) -> bool {
    let Some(split) = next_split(source, input) else { return false };
    let Progress { stage, cursor, history, epoch, .. } = lane.progress;
    let count = followed_count(source, history).filter(|_| epoch >= input.role.since);
    let has_arrived = count == Some(split.from) && cursor.cut == split.cut && stage != Stage::Image;
    if has_arrived {
        lane.progress.token.take_if(|_| stage != Stage::Seek);
        log_position(lane, source, split);
    }
    has_arrived || count == Some(split.shards)
}

/// Lets a shard that needs a base of the new shards wait for the split. False if there is none.
pub(super) fn skip_to_split(lane: &mut Lane, source: &Catalogue, input: &Input) -> bool {
    let Some(split) = next_split(source, input) else { return false };
    lane.progress = Progress { epoch: input.role.epoch, ..Progress::default() };
    log_position(lane, source, split);
    true
}

fn log_position(lane: &mut Lane, source: &Catalogue, split: ArchivedSplit) {
    let history = history(&source.cluster, split.shards.into());
    lane.progress =
        Progress { history, cursor: split.cursor(), index: split.index, ..lane.progress };
    lane.close_batch(None);
}
