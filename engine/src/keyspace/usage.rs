//! Sets a key's LRU/LFU data. Like reads, this is not logged.

use super::access::Usage;
use super::space::Space;

impl Space<'_> {
    pub fn set_usage(&mut self, key: &[u8], usage: Usage) {
        let (db, access) = (usize::from(self.db()), self.access_clock().restored(usage));
        let (shard, hash) = self.shard_of(key);
        if let Some(entry) = shard.databases[db].table.get_mut(hash, key) {
            entry.set_access(access);
        }
    }
}
