//! Replaces an unreadable value with a copy from another node or from the archive.
//!
//! A copy counts only if it has the digest in the reference. So its source may be at any position
//! of the log, and a repair is no change that the log must carry.

use std::ops::Bound;

use super::read::Read;
use super::record;
use super::reference::{Flag, Slot};
use crate::effect::decode::{Change, Effect};
use crate::keyspace::{Entry, Shard};
use crate::value::limits::EncodingLimits;

impl Shard {
    /// An upper bound, which [`Shard::unreadable_values`] corrects.
    pub fn unreadable_count(&self) -> usize {
        self.tier.as_ref().map_or(0, |tier| tier.unreadable.len())
    }

    /// The database and a new read of some unreadable values, going round from after `previous`.
    pub fn unreadable_values(
        &mut self,
        previous: Option<&[u8]>,
        (count_max, bytes_max): (usize, usize),
    ) -> Vec<(u16, Read)> {
        let collect = |shard: &mut Shard, tier: &mut super::Tier| {
            let later = tier.unreadable.range::<[u8], _>((
                previous.map_or(Bound::Unbounded, Bound::Excluded),
                Bound::Unbounded,
            ));
            let (mut reads, mut gone, mut bytes) = (Vec::new(), Vec::new(), 0);
            for key in later.chain(&tier.unreadable).take(count_max.min(tier.unreadable.len())) {
                match shard.find_slot(key, |slot| slot.has(Flag::Unreadable)) {
                    Some(_) if bytes >= bytes_max => break,
                    Some((db, entry, _)) => reads.extend(
                        entry
                            .begin_read()
                            .inspect(|it| bytes += key.len() + it.reference.value_bytes())
                            .map(|read| (db, read)),
                    ),
                    None => gone.push(key.clone()),
                }
            }
            for key in gone {
                tier.unreadable.remove(&key);
                tier.require_checkpoints();
            }
            reads
        };
        self.with_tier(collect).unwrap_or_default()
    }

    /// Skips an edit of an unreadable value. Its record is outdated then, so the key gets a
    /// reference that neither a read nor a copy can satisfy.
    pub(crate) fn abandon_value(&mut self, effect: &Effect<'_>) -> Option<()> {
        let (db, old) = (effect.db, self.edited_entry(effect)?);
        let (mut reference, expires_at_ms) = (old.slot()?.reference()?, old.expires_at_ms());
        (reference.len, reference.summary.digest) = (1, 0);
        let key = if let Change::Rename { to } = effect.change { to } else { effect.key };
        let [old_hash, hash] = [effect.key, key].map(|it| self.database(db).table.hash(it));
        self.remove_entry(db, old_hash, effect.key);
        self.remove_entry(db, hash, key);
        self.with_tier(|shard, tier| {
            let slot = tier.slot(reference, true);
            slot.set(Flag::Unreadable, true);
            shard.insert_entry(db, hash, Entry::cold(key, slot, expires_at_ms));
            tier.unreadable.insert(key.into());
            tier.require_checkpoints();
        })
    }

    /// Returns whether `image` has replaced an unreadable value of this key. It may be corrupt.
    pub fn repair_value(&mut self, key: &[u8], image: &[u8], limits: &EncodingLimits) -> bool {
        let repair = |shard: &mut Shard, tier: &mut super::Tier| {
            let is_match = |slot: &Slot| {
                slot.has(Flag::Unreadable)
                    && slot.reference().map(|it| it.summary.digest) == record::digest(image)
            };
            let (db, ..) = shard.find_slot(key, is_match)?;
            let loaded = record::entry_of(
                key,
                &[&[0], image].concat(),
                limits,
                shard.database(db).table.hasher(),
            )?;
            shard.make_resident(tier, db, loaded, None);
            shard.reindex(db, key);
            if shard.find_slot(key, |slot| slot.has(Flag::Unreadable)).is_none() {
                tier.unreadable.remove(key);
            }
            tier.require_checkpoints();
            Some(())
        };
        self.with_tier(repair).flatten().is_some()
    }
}
