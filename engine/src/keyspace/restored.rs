//! Offline operations on a restored shard: iterating over keys and adjusting TTLs.

use super::{Entry, Shard, Shards, Space, ValueRef};
use crate::settings::Settings;
use crate::value::expiring_hash::DEADLINE_MS_MAX;

impl Shard {
    /// All keys with their databases, expired ones too.
    pub fn entries(&self) -> impl Iterator<Item = (u16, &Entry)> {
        self.databases
            .iter()
            .zip(0..)
            .flat_map(|(database, db)| database.table.iter().map(move |entry| (db, entry)))
    }

    /// Moves the expiry times of keys and fields by `shift_ms`, or with `None` removes them. Data
    /// already expired at `now_ms` stays expired.
    pub fn retime(
        mut self: Box<Shard>,
        shard_count: usize,
        now_ms: i64,
        shift_ms: Option<i64>,
    ) -> Box<Shard> {
        let (mut keys, mut fields) = (Vec::new(), Vec::new());
        for (db, entry) in self.entries() {
            keys.extend(entry.expires_at_ms().map(|at_ms| (db, entry.key().to_vec(), at_ms)));
            if let Some(ValueRef::ExpiringHash(hash)) = entry.resident() {
                let deadlines = hash.deadlines().iter();
                fields.extend(deadlines.map(|(field, at_ms)| {
                    (db, entry.key().to_vec(), field.to_vec(), at_ms as i64)
                }));
            }
        }
        self.effects.set_muted(true);
        let (shard_index, settings) = (usize::from(self.id()), Settings::default());
        let mut shards = Shards::new(shard_count, self.databases[0].table.hasher().clone());
        shards.put(self);
        for (db, key, field, at_ms) in fields.into_iter().filter(|field| field.3 > now_ms) {
            let mut space = Space::for_replay(&mut shards, &settings, db);
            match shift_ms {
                Some(ms) => {
                    _ = space.expire_fields(&key, &[&field], (at_ms + ms).min(DEADLINE_MS_MAX))
                }
                None => _ = space.update_expiring(&key, |hash| hash.persist(&field)),
            }
        }
        for (db, key, at_ms) in keys.into_iter().filter(|key| key.2 >= now_ms) {
            let mut space = Space::for_replay(&mut shards, &settings, db);
            match shift_ms {
                Some(ms) => space.expire(&key, at_ms.saturating_add(ms)),
                None => space.persist(&key),
            };
        }
        shards.take(shard_index).expect("it was put there")
    }
}
