//! Logs deletions of missing keys for a while after a flush, so that undoing the flush from the
//! archive does not revive those keys (ADR 62).
//!
//! A tombstone is a string that has expired long ago, followed by its deletion. It changes no data,
//! and every release can replay it. [`crate::system::tombstones`] sets the period.

use super::shard::Shard;
use super::space::Space;
use crate::effect::Kind;
use crate::effect::decode::Change;

/// The earliest expiry time that Redis accepts. A mirror sends tombstones to Redis.
const EXPIRY_MS: i64 = 1;

/// Whether this is the first effect of a tombstone.
pub fn is_tombstone(change: &Change<'_>) -> bool {
    matches!(change, Change::SetStringExpiring { at_ms: EXPIRY_MS, value: [] })
}

impl Space<'_> {
    /// Logs a tombstone if one is needed. Call this when a command deletes a key that is missing.
    pub(crate) fn note_missed_deletion(&mut self, key: &[u8]) {
        if !self.settings.has_archive {
            return;
        }
        let db = self.db();
        let now_ms = self.now_ms();
        let until_ms = self.settings.tombstones_until_ms;
        let (shard, _) = self.shards.of_key(key);
        if now_ms <= until_ms.max(shard.tombstones_until_ms) && !shard.effects.muted() {
            shard.log_tombstone(db, key);
        }
    }
}

impl Shard {
    #[cold]
    fn log_tombstone(&mut self, db: u16, key: &[u8]) {
        self.effects.begin(Kind::SetStringExpiring, db, key).i64(EXPIRY_MS).bytes(b"");
        self.effects.begin_same_key(Kind::Delete);
        self.stats.changes += 1;
    }
}
