//! Tells from an archive's newest log objects whether a standby writes it. Each entry of a standby
//! ends with its position in its own source.

use engine::effect::decode::{Change, Decoder};
use engine::effect::relay::UPSTREAM;
use engine::system::{SYSTEM_SHARD, Section};

use super::role::{RECORD, Role};
use crate::Result;
use crate::catalogue::{Catalogue, log_name};
use crate::limits::ROLE_OBJECTS_MAX;
use crate::object::{self, Kind, Record};
use crate::store::ObjectStore;

/// False if the newest objects have no evidence.
pub fn is_standby(store: &dyn ObjectStore, catalogue: &Catalogue) -> Result<bool> {
    for name in (0..=catalogue.object).rev().take(ROLE_OBJECTS_MAX).map(log_name) {
        let Some(bytes) = store.get(&name, None)? else { break };
        if let Some(is_standby) = judge(&object::body(&name, &bytes)?) {
            return Ok(is_standby);
        }
    }
    Ok(false)
}

fn judge(mut body: &[u8]) -> Option<bool> {
    let (mut by_first_shard, mut has_own_writes) = (None, false);
    while let Some(Record { kind: Kind::Entry, shard, bytes, .. }) = Record::take(&mut body) {
        let (mut verdict, mut has_writes) = (None, false);
        for effect in Decoder::new(bytes).map_while(|effect| effect.ok()) {
            let is_role = effect.db == Section::Settings as u16 && effect.key == RECORD;
            match effect.change {
                Change::System(Some(_)) if effect.db == UPSTREAM => verdict = Some(true),
                Change::System(Some(role)) if is_role => {
                    verdict = Some(Role::decode(role).standby().is_some())
                }
                Change::System(_) | Change::Cut { .. } => {}
                _ => has_writes = true,
            }
        }
        has_own_writes |= has_writes && verdict.is_none();
        if shard == SYSTEM_SHARD {
            by_first_shard = verdict.or(by_first_shard);
        }
    }
    by_first_shard.or(has_own_writes.then_some(false))
}
