//! Restores a few keys of one shard from the archive, with memory for those keys alone.
//!
//! The results are candidates, which the caller verifies.

use engine::hash::Hasher64;
use engine::image;
use engine::settings::Settings;
use engine::slot::{shard_of_slot, slot_of};

use crate::catalogue::Catalogue;
use crate::plan::{Plan, Target};
use crate::replay::Replay;
use crate::selection::Selection;
use crate::store::ObjectStore;
use crate::{ErrorKind, Result, object};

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
    let (shard, settings) = (shard_of_slot(slot, plan.images.len()) as u16, Settings::default());
    let replay = |selection: &Selection| {
        let replay = Replay::new(&plan, shard, &settings, hasher.clone());
        replay.only(Some(selection)).run_split(store)
    };
    let mut selection = Selection::of_keys(keys.iter().map(|key| &**key));
    let shards = match replay(&selection) {
        Err(error) if error.kind() == ErrorKind::Untraced => {
            for name in selection.objects_to_trace(&plan) {
                selection.trace(&object::body(&name, &store.require(&name)?)?)?;
            }
            replay(&selection)?
        }
        result => result?,
    };
    let entries = shards.iter().flat_map(|shard| shard.entries()).map(|(_, entry)| entry);
    let copies = entries.filter(|entry| selection.wants(entry.key())).filter_map(|entry| {
        let mut bytes = Vec::new();
        image::write(entry.resident()?, &mut bytes);
        Some((entry.key().into(), bytes))
    });
    Ok(copies.collect())
}
