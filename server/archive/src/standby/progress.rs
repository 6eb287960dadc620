//! A standby shard's position in the archive that it follows. `FORMAT.md` has the encoding.
//!
//! A cut is a restore point, and a base is a full backup with one image per shard. A token marks
//! the same state in both archives of a planned switch.

use serde::{Deserialize, Serialize};

use super::role::Token;
use crate::reader::Cursor;

/// As `joined`: the source is itself a standby, so the shard stays loading.
pub(crate) const NOT_JOINED: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub stage: Stage,
    /// Differs after each batch. A batch applies only to the position that it was made for.
    pub stamp: u64,
    /// The role's epoch, and the archive's data set.
    pub epoch: u64,
    pub history: u64,
    pub cursor: Cursor,
    /// The time of the cursor's cut.
    pub time_ms: i64,
    /// The source's last entry that was applied.
    pub index: u64,
    /// The newest cut when the shard began to read this archive.
    pub joined: u64,
    /// The earliest cut at which the shard can stop.
    pub reach: u64,
    /// No data has changed since this token.
    pub token: Option<Token>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// Has part of a base's image. A new leader starts again.
    #[default]
    Image,
    /// Replays the log from the base up to `joined`.
    Replay,
    /// Has the data already, and skips entries up to the token.
    Seek,
    Follow,
}

impl Progress {
    pub fn is_loading(&self) -> bool {
        matches!(self.stage, Stage::Image | Stage::Replay)
    }

    /// Like `is_loading`, for an encoded position.
    pub fn encodes_loading(bytes: &[u8]) -> bool {
        bytes.first().is_none_or(|stage| *stage <= Stage::Replay as u8)
    }

    /// Whether the source has handed over to a database other than `local_history`.
    pub(super) fn is_source_replaced(&self, local_history: u64) -> bool {
        self.stage == Stage::Follow
            && self.token.is_some_and(|it| ![self.history, local_history].contains(&it.history))
    }

    pub(crate) fn is_at(&self, cut: u64) -> bool {
        !self.is_loading() && (self.cursor.cut, self.reach) == (cut, cut)
    }

    pub fn encode(&self) -> Vec<u8> {
        let Progress { stage, stamp, epoch, history, time_ms, index, joined, reach, .. } = *self;
        let Cursor { cut, cut_object, entry_object } = self.cursor;
        let token = self.token.iter().flat_map(|it| [it.id, it.history, it.object, it.shard_count]);
        let position = [stamp, epoch, history, cut, cut_object, entry_object];
        let numbers =
            position.into_iter().chain([time_ms as u64, index, joined, reach]).chain(token);
        [stage as u8].into_iter().chain(numbers.flat_map(u64::to_le_bytes)).collect()
    }

    pub fn decode(bytes: &[u8]) -> Option<Progress> {
        let (stage, rest) = bytes.split_first()?;
        let stages = [Stage::Image, Stage::Replay, Stage::Seek, Stage::Follow];
        let mut numbers = rest.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        let mut next = || numbers.next();
        Some(Progress {
            stage: *stages.get(usize::from(*stage))?,
            stamp: next()?,
            epoch: next()?,
            history: next()?,
            cursor: Cursor { cut: next()?, cut_object: next()?, entry_object: next()? },
            time_ms: next()? as i64,
            index: next()?,
            joined: next()?,
            reach: next()?,
            token: next().and_then(|id| {
                Some(Token { id, history: next()?, object: next()?, shard_count: next()? })
            }),
        })
    }
}
