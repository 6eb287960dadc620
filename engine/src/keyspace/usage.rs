//! A key's LRU/LFU data. Like reads, this is not logged.

use super::access::Usage;
use super::shard::Shard;
use super::space::Space;

impl Shard {
    /// Call periodically. `is_leader` says whether this node runs the shard's commands.
    pub fn record_role(&mut self, is_leader: bool, now_ms: i64) {
        let (_, last_ms) = self.unobserved_ms.get_or_insert((now_ms, now_ms));
        if !is_leader {
            *last_ms = now_ms;
        }
    }

    /// The time since which this replica has seen all key accesses.
    pub(super) fn observed_since_ms(&self, now_ms: i64) -> i64 {
        self.unobserved_ms.map_or(now_ms, |(_, last_ms)| last_ms)
    }
}

impl Space<'_> {
    /// A key's access field for clients. Time under another leader never counts as idle.
    pub(crate) fn access_of(&mut self, key: &[u8]) -> Option<u32> {
        let db = self.db();
        let clock = self.access_clock();
        let now_ms = self.now_ms();
        let (shard, hash) = self.shard_of(key);
        let (first_ms, last_ms) = shard.unobserved_ms.unwrap_or((now_ms, now_ms));
        let access = clock.or_since(shard.database(db).table.get(hash, key)?.access(), last_ms);
        let (now_s, last_s) = (now_ms / 1000, last_ms / 1000);
        // An access time from when this node was not the leader is stale. One before `first_ms` was
        // set by RESTORE IDLETIME, and is kept.
        let is_stale = clock.frequency(access).is_none()
            && (first_ms / 1000..last_s).contains(&(now_s - i64::from(clock.idle_s(access))));
        let since_last = Usage::IdleSeconds((now_s - last_s).max(0).unsigned_abs());
        Some(if is_stale { clock.restored(since_last) } else { access })
    }

    pub fn set_usage(&mut self, key: &[u8], usage: Usage) {
        let (db, access) = (self.db(), self.access_clock().restored(usage));
        let (shard, hash) = self.shard_of(key);
        if let Some(entry) = shard.databases[db].table.get_mut(hash, key) {
            entry.set_access(access);
        }
    }
}
