//! Restores a few keys of one shard from the archive, with memory for those keys alone.
//!
//! The results are candidates, which the caller verifies. A key that was renamed since the last
//! base backup is missed.

use std::collections::BTreeSet;

use engine::checkpoint::values::Values;
use engine::effect::decode::{Change, Decoder};
use engine::hash::Hasher64;
use engine::image;
use engine::keyspace::{Shard, Shards, Space};
use engine::replay::apply::apply_effects;
use engine::settings::Settings;
use engine::slot::{shard_of_slot, slot_of};

use crate::Result;
use crate::catalogue::Catalogue;
use crate::object::{self, Kind, Record};
use crate::plan::{Plan, Target};
use crate::store::ObjectStore;

/// Keys, each with an image of its value.
pub type Copies = Vec<(Box<[u8]>, Vec<u8>)>;

pub fn find_values(
    store: &dyn ObjectStore,
    keys: &[Box<[u8]>],
    hasher: Hasher64,
) -> Result<Copies> {
    let Some(slot) = keys.first().map(|key| slot_of(key)) else { return Ok(Vec::new()) };
    let catalogue = Catalogue::fetch(store)?.ok_or("it is empty")?;
    let plan = Plan::find(store, &catalogue, &Target::Latest)?.ok_or("it has no base backup")?;
    let keys = BTreeSet::from_iter(keys.iter().map(|key| &**key));
    let settings = Settings::default();
    let mut shards = Shards::new(1, hasher.clone());
    let mut values = Values::new(hasher.clone());
    let mut applied = 0;
    shards.put(Box::new(Shard::new(0, hasher)));
    for name in plan.images[shard_of_slot(slot, plan.images.len())]
        .parts
        .iter()
        .cloned()
        .chain(plan.log_objects())
    {
        let mut body = &object::body(&name, &store.require(&name)?)?[..];
        while let Some(Record { kind, shard, index, bytes }) = Record::take(&mut body) {
            let shard_count = plan
                .splits
                .iter()
                .rfind(|it| it.index < index)
                .map_or(plan.images.len(), |it| it.shards.into());
            match kind {
                _ if usize::from(shard) != shard_of_slot(slot, shard_count) => continue,
                Kind::Block => {
                    _ = values.read(bytes, |head, value| {
                        if keys.contains(head.key) {
                            Space::new(&mut shards, &settings, head.db, 0).put(
                                head.key,
                                value.to_value(),
                                None,
                            );
                        }
                    })
                }
                Kind::Entry if index > applied => {
                    for effect in Decoder::new(bytes).map_while(|effect| effect.ok()) {
                        if keys.contains(effect.key)
                            || matches!(
                                effect.change,
                                Change::FlushDatabase | Change::SwapDatabases { .. }
                            )
                        {
                            // It fails if it depends on a key that is left out.
                            _ = apply_effects(&mut shards, 0, &settings, &[effect]);
                        }
                    }
                }
                _ => {}
            }
            applied = applied.max(index);
        }
    }
    let copies = shards.held().flat_map(Shard::entries).filter_map(|(_, entry)| {
        let mut bytes = Vec::new();
        image::write(entry.resident()?, &mut bytes);
        Some((entry.key().into(), bytes))
    });
    Ok(copies.collect())
}
