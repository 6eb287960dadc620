//! Replaces an unreadable value with a copy from another node or from the archive.
//!
//! A copy counts only if it has the digest in the reference. So its source may be at any position
//! of the log, and a repair is no change that the log must carry.
//!
//! No node has such a copy once the log has edited the value. A follower then skips the edits, and
//! asks its leader to log the whole value again. Invariant: a shard with such a *stale* value is
//! neither checkpointed nor led, so no skipped edit is lost or spreads.

use std::ops::Bound;

use super::read::Read;
use super::reference::{Flag, Slot};
use super::{Residency, record};
use crate::effect::decode::{Change, Effect};
use crate::effect::{EFFECT_BYTES, Kind};
use crate::image;
use crate::keyspace::{Entry, Shard};
use crate::settings::Settings;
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
            let mut reads = Vec::new();
            let mut gone = Vec::new();
            let mut bytes = 0;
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
    pub(crate) fn abandon_value(&mut self, effect: &Effect<'_>, is_stale: bool) -> Option<()> {
        let (db, old) = (effect.db, self.edited_entry(effect)?);
        let (mut reference, expires_at_ms) = (old.slot()?.reference()?, old.expires_at_ms());
        // A read of the record may still be in progress, and must not find the key.
        reference.offset += u32::from(is_stale && reference.len > 1);
        reference.len = 1;
        reference.summary.digest = 0;
        let key = if let Change::Rename { to } = effect.change { to } else { effect.key };
        let [old_hash, hash] = [effect.key, key].map(|it| self.database(db).table.hash(it));
        self.remove_entry(db, old_hash, effect.key);
        self.remove_entry(db, hash, key);
        for it in [effect.key, key] {
            self.reindex(db, it);
        }
        self.with_tier(|shard, tier| {
            let slot = tier.slot(reference, true);
            slot.set(Flag::Unreadable, true);
            slot.set(Flag::Stale, is_stale);
            tier.stale.extend(is_stale.then(|| key.into()));
            shard.insert_entry(db, hash, Entry::cold(key, slot, expires_at_ms));
            tier.unreadable.insert(key.into());
            if !is_stale {
                tier.require_checkpoints();
            }
        })
    }

    pub fn has_stale_values(&self) -> bool {
        let mut keys = self.tier.iter().flat_map(|tier| &tier.stale);
        keys.any(|key| self.find_slot(key, |slot| slot.has(Flag::Stale)).is_some())
    }

    /// The database and key of some stale values.
    pub fn stale_keys(&mut self, count_max: usize) -> Vec<(u16, Box<[u8]>)> {
        let mut found = Vec::new();
        self.with_tier(|shard, tier| {
            for key in Vec::from_iter(tier.stale.iter().take(count_max).cloned()) {
                match shard.find_slot(&key, |slot| slot.has(Flag::Stale)) {
                    Some((db, ..)) => found.push((db, key)),
                    None => _ = tier.stale.remove(&key),
                }
            }
        });
        found
    }

    /// Logs the present state of a key, and changes nothing. Returns false if that must wait for a
    /// read, which has been requested. Skips a value that is unreadable, or too large for the log.
    pub fn log_again(&mut self, db: u16, key: &[u8], settings: &Settings) -> bool {
        let table = &self.databases[db].table;
        let Some(entry) = table.get(table.hash(key), key) else {
            // Replay refuses to delete a missing key.
            self.effects.begin(Kind::SetString, db, key).bytes(b"");
            self.effects.begin(Kind::Delete, db, key);
            return true;
        };
        let Some(value) = entry.resident() else {
            let residency = entry.residency();
            if residency == Residency::Cold {
                self.want(Vec::from_iter(entry.begin_load()));
            }
            return residency == Residency::Unreadable;
        };
        let bytes = key.len() + image::bytes_max(value, settings.entry.copied_bytes_max / 2);
        if settings.entry.check_copied(self.effects.len(), bytes + 2 * EFFECT_BYTES).is_ok() {
            self.effects.put(db, key, entry.expires_at_ms(), value);
        }
        true
    }

    /// Returns whether `image` has replaced an unreadable value of this key. It may be corrupt.
    pub fn repair_value(&mut self, key: &[u8], image: &[u8], limits: &EncodingLimits) -> bool {
        let content = record::content_of_copy(image);
        let repair = |shard: &mut Shard, tier: &mut super::Tier| {
            let is_match = |slot: &Slot| {
                slot.has(Flag::Unreadable)
                    && slot.reference().map(|it| it.summary.digest) == record::digest(&content[1..])
            };
            let (db, ..) = shard.find_slot(key, is_match)?;
            let loaded =
                record::entry_of(key, &content, limits, shard.database(db).table.hasher())?;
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
