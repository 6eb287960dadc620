//! Loads one shard from a base (full backup), a part at a time. The keys become effects (logged
//! changes), so that the standby's log carries them to its followers.

use std::collections::VecDeque;

use engine::checkpoint::values::Values;
use engine::effect::EffectLog;
use engine::hash::Hasher64;
use engine::system::Section;

use super::follower::Input;
use super::lane::{COPIED_SECTIONS, Lane};
use super::progress::{Progress, Stage};
use super::role::TIERING_RECORD;
use crate::Result;
use crate::failure::Loss;
use crate::limits::BATCH_BYTES;
use crate::object::{self, Kind, Record};
use crate::plan::Plan;
use crate::reader::Cursor;

pub struct Load {
    pub shard: u16,
    pub parts: VecDeque<String>,
    /// Decodes the checkpoint's blocks. `None` once the checkpoint has ended.
    values: Option<Values>,
}

impl Load {
    /// Empties the shard.
    pub fn begin(lane: &mut Lane, plan: &Plan, history: u64, input: &Input) -> Load {
        lane.open_batch.flush_all();
        lane.progress = Progress {
            epoch: input.role.epoch,
            history,
            cursor: Cursor::from_base(&plan.base),
            time_ms: plan.base.from.time_ms,
            joined: plan.cut.point.number,
            reach: plan.cut.point.number,
            ..Progress::default()
        };
        let hasher = Hasher64::new([0, 16, 32, 48].map(|bits| input.nonce.rotate_left(bits)));
        let parts = plan.images[usize::from(lane.shard)].parts.clone().into();
        Load { shard: lane.shard, parts, values: Some(Values::new(hasher)) }
    }

    /// Loads `bytes`, the content of the first of `parts`. After an error the load must start
    /// again.
    pub fn load_part(&mut self, lane: &mut Lane, bytes: Vec<u8>, input: &Input) -> Result<()> {
        let name = self.parts.pop_front().unwrap_or_default();
        let damage = || Loss::Corrupt.of_object(&name) + ", or of a newer format";
        let body = object::body(&name, &bytes)?;
        drop(bytes);
        let mut rest = &body[..];
        while !rest.is_empty() {
            let Record { kind, index, bytes, .. } = Record::take(&mut rest).ok_or_else(damage)?;
            match kind {
                Kind::Contents => lane.progress.index = index,
                Kind::Block => self.load_block(lane, bytes, input).ok_or_else(damage)?,
                Kind::Entry if index <= lane.progress.index => {}
                Kind::Entry => {
                    self.end_checkpoint(lane, input);
                    lane.add_entry(index, bytes, 0)?;
                }
            }
        }
        if self.parts.is_empty() {
            self.end_checkpoint(lane, input);
            lane.progress.stage = Stage::Replay;
        }
        lane.close_batch(None);
        Ok(())
    }

    fn load_block(&mut self, lane: &mut Lane, block: &[u8], input: &Input) -> Option<()> {
        let mut batch = std::mem::take(&mut lane.open_batch);
        let mut close_if_full = |batch: &mut EffectLog| {
            if batch.len() >= BATCH_BYTES {
                lane.open_batch = std::mem::take(batch);
                lane.close_batch(None);
            }
        };
        let values = self.values.as_mut()?;
        let had_tiering = values.system.get(Section::Settings, TIERING_RECORD).is_some();
        values.read(block, |head, value| {
            batch.create(head, value, input.entry.closed_bytes, &mut close_if_full)
        })?;
        // It cannot wait for the other records, since the shard may not fit into memory.
        if !had_tiering && let Some(record) = values.system.get(Section::Settings, TIERING_RECORD) {
            batch.edit_system(Section::Settings, TIERING_RECORD, Some(record));
        }
        lane.open_batch = batch;
        Some(())
    }

    /// Replaces the users, libraries and indexes in one batch.
    fn end_checkpoint(&mut self, lane: &mut Lane, input: &Input) {
        let Some(Values { system, .. }) = self.values.take().filter(|_| self.shard == 0) else {
            return;
        };
        for section in COPIED_SECTIONS {
            let local = input.system.table(section).iter();
            let removed = local.filter(|(name, _)| system.get(section, name).is_none());
            removed.for_each(|(name, _)| lane.open_batch.edit_system(section, name, None));
            for (name, value) in system.table(section).iter() {
                lane.open_batch.edit_system(section, name, Some(value));
            }
        }
    }
}
