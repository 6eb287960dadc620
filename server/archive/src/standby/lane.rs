//! Turns the source archive's entries into batches for one shard of a standby. A batch has whole
//! entries, and ends with the shard's new position in the source.
//!
//! A cut is a restore point. A token marks the same state in both archives of a planned switch.

use engine::effect::EffectLog;
use engine::effect::decode::{Change, Decoder};
use engine::keyspace::Shards;
use engine::replay::relay::{UPSTREAM, relay, relay_flush};
use engine::settings::Settings;
use engine::shared::SharedBytes;
use engine::system::{SYSTEM_SHARD, Section, databases};

use super::progress::{NOT_JOINED, Progress, Stage};
use super::role::{Mode, PASSWORD_RECORD, RECORD, Role, TIERING_RECORD, Token};
use crate::Result;
use crate::catalogue::Cut;
use crate::limits::BATCH_BYTES;
use crate::reader::Cursor;

/// The system records that a standby copies. It keeps its own settings and events.
pub(crate) const COPIED_SECTIONS: [Section; 3] =
    [Section::Users, Section::Libraries, Section::Indexes];

/// The settings that go with the data. A load needs the record of tiering earlier than these.
pub(super) const COPIED_SETTINGS: [&[u8]; 3] =
    [PASSWORD_RECORD, databases::RECORD, databases::CLOSED_RECORD];

fn is_copied(section: Section, name: &[u8]) -> bool {
    COPIED_SECTIONS.contains(&section)
        || section == Section::Settings
            && (name == TIERING_RECORD || COPIED_SETTINGS.contains(&name))
}

fn is_login(section: Section, name: &[u8]) -> bool {
    section == Section::Users || (section, name) == (Section::Settings, PASSWORD_RECORD)
}

pub(super) const SOURCE_IS_STANDBY: &str =
    "the source has become a standby. Give its primary's archive to quoring-ctl follow";
pub(super) const UPGRADE: &str = "Upgrade the standby before its primary";

/// Room for the position that ends a batch.
const PROGRESS_BYTES: usize = 1 << 10;

pub struct Batch {
    pub shard: u16,
    /// The stamp that the shard must have, or 0 for none.
    pub previous_stamp: u64,
    pub progress: Progress,
    pub payload: Vec<u8>,
    /// The source's key count, if the batch ends at a cut.
    keys: Option<u64>,
    /// The shard is emptied first. Only the shard knows which databases it has.
    is_first_of_load: bool,
}

impl Batch {
    /// A shard that turns out to differ from the source is emptied, and then loaded again.
    pub fn apply(&self, shards: &mut Shards, settings: &Settings) -> Result<()> {
        self.apply_payload(&self.payload, shards, settings)
    }

    /// As [`Batch::apply`], for a large batch. The log and a large string keep its payload.
    pub fn apply_sharing(&mut self, shards: &mut Shards, settings: &Settings) -> Result<()> {
        let payload = SharedBytes::from(std::mem::take(&mut self.payload));
        shards.received = Some(payload.clone());
        let result = self.apply_payload(&payload, shards, settings);
        shards.received = None;
        result
    }

    fn apply_payload(
        &self,
        payload: &[u8],
        shards: &mut Shards,
        settings: &Settings,
    ) -> Result<()> {
        let shard_id = usize::from(self.shard);
        if self.is_first_of_load {
            relay_flush(shards, shard_id, settings);
        }
        let applied = relay(shards, shard_id, settings, payload);
        let error = match (applied, self.keys.zip(shards.get(shard_id).map(|it| it.key_count()))) {
            (Err(error), _) => error.to_string(),
            (_, Some((expected, actual))) if expected != actual => {
                format!("{actual} keys instead of {expected}")
            }
            _ => return Ok(()),
        };
        let (mut reset, stamp) = (EffectLog::default(), !self.progress.stamp);
        relay_flush(shards, shard_id, settings);
        let progress = Progress { stage: Stage::Image, stamp, token: None, ..self.progress };
        reset.set_upstream(&progress.encode());
        relay(shards, shard_id, settings, &reset.payload()).expect("a position fits any data");
        Err(error.into())
    }
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "shard {} to {:?}", self.shard, self.progress)
    }
}

/// Builds one shard's batches during a follower step.
pub(super) struct Lane {
    pub shard: u16,
    pub progress: Progress,
    pub open_batch: EffectLog,
    pub batches: Vec<Batch>,
    pub bytes: usize,
    /// The position after the last batch.
    pub batched_progress: Progress,
    /// The shard has the users and the password of this cut already.
    pub logins_cut: u64,
    /// The open batch begins a load.
    pub begins_load: bool,
    nonce: u64,
}

impl Lane {
    pub(super) fn new(shard: u16, progress: Progress, nonce: u64) -> Lane {
        let (open, batches, bytes) = Default::default();
        Lane {
            shard,
            progress,
            open_batch: open,
            batches,
            bytes,
            batched_progress: progress,
            logins_cut: 0,
            begins_load: false,
            nonce,
        }
    }

    /// Continues at the token, in the archive that it names.
    pub(super) fn seek(&mut self, token: Token, epoch: u64, joined: u64) {
        let cursor = Cursor { cut: 0, cut_object: token.object, entry_object: token.object };
        let stage = Stage::Seek;
        let history = token.history;
        let token = Some(token);
        let position = Progress { cursor, index: 0, joined, reach: joined, ..self.progress };
        self.progress = Progress { stage, epoch, history, token, ..position };
        self.close_batch(None);
    }

    /// After an error the open batch must be discarded.
    pub(super) fn add_entry(&mut self, index: u64, payload: &[u8], cut: u64) -> Result<()> {
        let payload = &*engine::effect::outcome::without_outcomes(payload);
        if self.open_batch.len() + payload.len() > BATCH_BYTES {
            self.close_batch(None);
        }
        if payload.len() > BATCH_BYTES {
            self.open_batch.reserve_exact(payload.len() + PROGRESS_BYTES);
        }
        let mut effects = Decoder::new(payload);
        let mut start = 1;
        let progress = &mut self.progress;
        let mut had_token = false;
        while let Some(effect) = effects.next() {
            had_token |= progress.token.is_some();
            let effect = effect.map_err(|error| format!("{error}. {UPGRADE}"))?;
            let bytes = &payload[std::mem::replace(&mut start, effects.offset())..effects.offset()];
            match (effect.change, Section::from_number(effect.db)) {
                (Change::System(value), _) if effect.db == UPSTREAM => {
                    match (progress.stage, value.and_then(Progress::decode).and_then(|it| it.token))
                    {
                        (Stage::Seek, token) if token == progress.token => {
                            progress.stage = Stage::Follow
                        }
                        (Stage::Seek, _) => {}
                        // The source was demoted. Stop at the token, from where this standby can
                        // follow the new primary without reloading its data.
                        (_, None) if had_token && cut > progress.joined => {
                            return Err(SOURCE_IS_STANDBY.into());
                        }
                        // The source is itself a standby, whose cuts may split its primary's
                        // transactions. So stay loading until it is promoted.
                        (Stage::Replay | Stage::Follow, None) if self.shard == SYSTEM_SHARD => {
                            progress.stage = Stage::Replay;
                            progress.joined = NOT_JOINED;
                            progress.token = None;
                        }
                        (_, token) => progress.token = token,
                    }
                }
                (Change::System(Some(value)), Some(Section::Settings))
                    if progress.joined == NOT_JOINED
                        && effect.key == RECORD
                        && Role::decode(value).mode == Mode::Primary =>
                {
                    progress.joined = progress.reach.max(cut);
                }
                // The source has resumed, so its switch to another standby was undone.
                (Change::System(Some(value)), Some(Section::Settings))
                    if progress.is_source_replaced(progress.history)
                        && effect.key == RECORD
                        && Role::decode(value).mode == Mode::Primary =>
                {
                    progress.token = None;
                }
                (Change::System(_), None) => {
                    return Err(format!("unknown record. {UPGRADE}").into());
                }
                (Change::System(_), Some(section)) if !is_copied(section, effect.key) => {}
                (Change::System(_), Some(section))
                    if is_login(section, effect.key) && (1..=self.logins_cut).contains(&cut) => {}
                (Change::Cut { .. }, _) => {}
                _ if progress.stage == Stage::Seek => {}
                _ => {
                    progress.token = None;
                    self.open_batch.append(bytes);
                }
            }
        }
        progress.index = index;
        progress.reach = progress.reach.max(cut);
        Ok(())
    }

    pub(crate) fn end_cut(&mut self, cut: &Cut, cursor: Cursor) {
        let progress = &mut self.progress;
        progress.cursor = cursor;
        progress.time_ms = cut.point.time_ms;
        progress.reach = progress.reach.max(cursor.cut);
        if progress.stage == Stage::Replay && cursor.cut >= progress.joined {
            progress.stage = Stage::Follow;
        }
        let keys = (progress.stage != Stage::Seek).then(|| cut.keys[usize::from(self.shard)]);
        self.close_batch(keys);
    }

    /// Makes a batch of what has changed.
    pub(crate) fn close_batch(&mut self, keys: Option<u64>) {
        if self.open_batch.is_empty() && !self.begins_load && self.progress == self.batched_progress
        {
            return;
        }
        self.progress.stamp = self.nonce.wrapping_add(self.batches.len() as u64);
        self.open_batch.set_upstream(&self.progress.encode());
        let payload = self.open_batch.take().buffer;
        let previous_stamp = self.batched_progress.stamp;
        self.batched_progress = self.progress;
        self.bytes += payload.len();
        self.batches.push(Batch {
            shard: self.shard,
            previous_stamp,
            progress: self.batched_progress,
            payload,
            keys,
            is_first_of_load: std::mem::take(&mut self.begins_load),
        });
    }
}
