//! The batches of one shard. A batch has whole entries of the source, and ends with the position.

use engine::effect::EffectLog;
use engine::effect::decode::{Change, Decoder};
use engine::effect::relay::{UPSTREAM, relay};
use engine::keyspace::Shards;
use engine::settings::Settings;
use engine::system::{SYSTEM_SHARD, Section};

use super::progress::{NOT_JOINED, Progress, Stage};
use super::role::{Mode, RECORD, Role, Token};
use crate::Result;
use crate::catalogue::Cut;
use crate::limits::BATCH_BYTES;
use crate::reader::Cursor;

/// Settings and events belong to each database.
pub const COPIED_SECTIONS: [Section; 3] = [Section::Users, Section::Libraries, Section::Indexes];

const SOURCE_IS_STANDBY: &str =
    "the source has become a standby. Give its primary's archive to quoring-ctl follow";
const UPGRADE: &str = "Upgrade the standby before its primary";

pub struct Batch {
    pub shard: u16,
    /// The stamp that the shard must have, or 0 for none.
    pub follows: u64,
    pub progress: Progress,
    pub payload: Vec<u8>,
    /// The source's key count, if the batch ends at a cut.
    keys: Option<u64>,
}

impl Batch {
    /// A shard that turns out to differ from the source is emptied, and then loaded again.
    pub fn apply(&self, shards: &mut Shards, settings: &Settings) -> Result<()> {
        let place = usize::from(self.shard);
        let applied = relay(shards, place, settings, &self.payload);
        let error = match (applied, self.keys.zip(shards.get(place).map(|it| it.key_count()))) {
            (Err(error), _) => error.to_string(),
            (_, Some((wanted, has))) if wanted != has => format!("{has} keys instead of {wanted}"),
            _ => return Ok(()),
        };
        let (mut reset, stamp) = (EffectLog::default(), !self.progress.stamp);
        reset.flush_all();
        let progress = Progress { stage: Stage::Image, stamp, token: None, ..self.progress };
        reset.set_upstream(&progress.encode());
        relay(shards, place, settings, &reset.payload()).expect("a flush fits any data");
        Err(error)
    }
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "shard {} to {:?}", self.shard, self.progress)
    }
}

pub struct Lane {
    pub shard: u16,
    pub progress: Progress,
    pub open: EffectLog,
    pub batches: Vec<Batch>,
    pub bytes: usize,
    /// The position after the last batch.
    pub closed: Progress,
    nonce: u64,
}

impl Lane {
    pub fn new(shard: u16, progress: Progress, nonce: u64) -> Lane {
        let (open, batches, bytes) = Default::default();
        Lane { shard, progress, open, batches, bytes, closed: progress, nonce }
    }

    /// Continues at the token, in the archive that it names.
    pub fn seek(&mut self, token: Token, epoch: u64, joined: u64) {
        let cursor = Cursor { cut: 0, cut_object: token.object, entry_object: token.object };
        let (stage, history, token) = (Stage::Seek, token.history, Some(token));
        let place = Progress { cursor, index: 0, joined, reach: joined, ..self.progress };
        self.progress = Progress { stage, epoch, history, token, ..place };
        self.close(None);
    }

    /// After an error the open batch must be discarded.
    pub fn add_entry(&mut self, index: u64, payload: &[u8], cut: u64) -> Result<()> {
        if self.open.len() + payload.len() > BATCH_BYTES {
            self.close(None);
        }
        let (mut effects, mut start, own) = (Decoder::new(payload), 1, &mut self.progress);
        let mut had_token = false;
        while let Some(effect) = effects.next() {
            had_token |= own.token.is_some();
            let effect = effect.map_err(|error| format!("{error}. {UPGRADE}"))?;
            let bytes = &payload[std::mem::replace(&mut start, effects.offset())..effects.offset()];
            match (effect.change, Section::from_number(effect.db)) {
                (Change::System(value), _) if effect.db == UPSTREAM => {
                    match (own.stage, value.and_then(Progress::decode).and_then(|it| it.token)) {
                        (Stage::Seek, token) if token == own.token => own.stage = Stage::Follow,
                        (Stage::Seek, _) => {}
                        // From the token, it can move to the new primary without a copy.
                        (_, None) if had_token && cut > own.joined => {
                            return Err(SOURCE_IS_STANDBY.into());
                        }
                        // The cuts of a standby split the transactions of its primary.
                        (Stage::Replay | Stage::Follow, None) if self.shard == SYSTEM_SHARD => {
                            (own.stage, own.joined, own.token) = (Stage::Replay, NOT_JOINED, None);
                        }
                        (_, token) => own.token = token,
                    }
                }
                (Change::System(Some(value)), Some(Section::Settings))
                    if own.joined == NOT_JOINED
                        && effect.key == RECORD
                        && Role::decode(value).mode == Mode::Primary =>
                {
                    own.joined = own.reach.max(cut);
                }
                (Change::System(_), None) => return Err(format!("unknown record. {UPGRADE}")),
                (Change::System(_), Some(section)) if !COPIED_SECTIONS.contains(&section) => {}
                (Change::Cut { .. }, _) => {}
                _ if own.stage == Stage::Seek => {}
                _ => {
                    own.token = None;
                    self.open.append(bytes);
                }
            }
        }
        (own.index, own.reach) = (index, own.reach.max(cut));
        Ok(())
    }

    pub fn end_cut(&mut self, cut: &Cut, cursor: Cursor) {
        let own = &mut self.progress;
        (own.cursor, own.time_ms) = (cursor, cut.point.time_ms);
        own.reach = own.reach.max(cursor.cut);
        if own.stage == Stage::Replay && cursor.cut >= own.joined {
            own.stage = Stage::Follow;
        }
        let keys = (own.stage != Stage::Seek).then(|| cut.keys[usize::from(self.shard)]);
        self.close(keys);
    }

    /// Makes a batch of what has changed.
    pub fn close(&mut self, keys: Option<u64>) {
        if self.open.is_empty() && self.progress == self.closed {
            return;
        }
        self.progress.stamp = self.nonce.wrapping_add(self.batches.len() as u64);
        self.open.set_upstream(&self.progress.encode());
        let (payload, follows) = (self.open.take().buffer, self.closed.stamp);
        (self.closed, self.bytes) = (self.progress, self.bytes + payload.len());
        self.batches.push(Batch {
            shard: self.shard,
            follows,
            progress: self.closed,
            payload,
            keys,
        });
    }
}
