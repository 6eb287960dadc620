//! Loads one shard from a base (full backup), a part at a time. The keys become effects (logged
//! changes), so that the standby's log carries them to its followers.

use std::collections::VecDeque;

use engine::checkpoint::values::Values;
use engine::effect::EffectLog;
use engine::hash::Hasher64;
use engine::system::Section;

use super::follower::Input;
use super::lane::{COPIED_SECTIONS, COPIED_SETTINGS, Lane};
use super::progress::{Progress, Stage};
use super::role::TIERING_RECORD;
use crate::limits::BATCH_BYTES;
use crate::object::{self, Kind, Record};
use crate::plan::Plan;
use crate::reader::Cursor;
use crate::{Error, Result};

pub(super) struct Load {
    pub shard: u16,
    pub parts: VecDeque<String>,
    /// Decodes the checkpoint's blocks. `None` once the checkpoint has ended.
    values: Option<Values>,
}

impl Load {
    /// Empties the shard.
    pub(super) fn begin(lane: &mut Lane, plan: &Plan, history: u64, input: &Input) -> Load {
        if !lane.open_batch.is_empty() {
            lane.close_batch(None);
        }
        lane.begins_load = true;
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
    pub(crate) fn load_part(
        &mut self,
        lane: &mut Lane,
        bytes: Vec<u8>,
        input: &Input,
    ) -> Result<()> {
        let name = self.parts.pop_front().unwrap_or_default();
        let damage = || Error::corrupt(&name).suffixed(", or of a newer format");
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

    /// Adopts a demoted source's token. Replaces the users, libraries and indexes in one batch.
    fn end_checkpoint(&mut self, lane: &mut Lane, input: &Input) {
        let Some(Values { system, upstream, .. }) = self.values.take() else { return };
        // A gap may have taken the entry with the token that a switch awaits. The token of any
        // other switch may be older than the checkpoint's data.
        let awaited_id = input.role.awaited_switch();
        let token = upstream.and_then(|position| Progress::decode(&position)?.token);
        lane.progress.token = token.filter(|token| Some(token.id) == awaited_id);
        if self.shard != 0 {
            return;
        }
        for name in COPIED_SETTINGS {
            if let Some(record) = system.get(Section::Settings, name) {
                lane.open_batch.edit_system(Section::Settings, name, Some(record));
            }
        }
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

#[cfg(test)]
mod tests {
    use super::super::role::{Standby, Switch, Token};
    use super::*;

    const TOKEN: Token = Token { id: 7, history: 1, object: 3, shard_count: 2 };

    /// Loads the checkpoint of a shard that has logged `TOKEN`.
    fn token_after_load(shard: u16, switch: Option<Switch>) -> Option<Token> {
        let position = Progress { stage: Stage::Seek, token: Some(TOKEN), ..Progress::default() };
        let (mut block, mut body) = (Vec::new(), Vec::new());
        engine::checkpoint::record::put_upstream(&mut block, &position.encode());
        Record { kind: Kind::Block, shard, index: 0, bytes: &block }.put(&mut body);
        let input = Input {
            role: Standby { switch, ..Standby::default() },
            shards: Vec::new(),
            shard_count: 2,
            system: Default::default(),
            until_ms: i64::MAX,
            entry: Default::default(),
            local_history: 1,
            nonce: 1,
        };
        let values = Some(Values::new(Hasher64::new([1; 4])));
        let mut load = Load { shard, parts: ["part".into()].into(), values };
        let mut lane = Lane::new(shard, Progress::default(), 1);
        load.load_part(&mut lane, object::seal("part", &(), &body), &input).unwrap();
        lane.batched_progress.token
    }

    #[test]
    fn a_base_supplies_only_the_token_that_a_switch_awaits() {
        for shard in [0, 1] {
            let token =
                |id, is_cancelled| token_after_load(shard, Some(Switch { id, is_cancelled }));
            assert_eq!(
                [token(7, false), token(7, true), token(8, false)],
                [Some(TOKEN), None, None]
            );
            assert_eq!(token_after_load(shard, None), None);
        }
    }
}
