//! Offline operations on a restored shard: iterating over keys and adjusting TTLs.

use super::{Entry, Shard, Shards, Space, ValueRef};
use crate::settings::Settings;
use crate::value::expiring::DEADLINE_MS_MAX;
use crate::value::{Hash, Set};

impl Shard {
    /// All keys with their databases, expired ones too.
    pub fn entries(&self) -> impl Iterator<Item = (u16, &Entry)> {
        self.databases().flat_map(|(db, it)| it.entries().map(move |entry| (db, entry)))
    }

    /// Moves the expiry times of keys and parts by `shift_ms`, or with `None` removes them. Data
    /// already expired at `now_ms` stays expired.
    pub fn retime(
        mut self: Box<Shard>,
        shard_count: usize,
        now_ms: i64,
        shift_ms: Option<i64>,
    ) -> Box<Shard> {
        let (mut keys, mut parts) = (Vec::new(), Vec::new());
        for (db, entry) in self.entries() {
            keys.extend(entry.expires_at_ms().map(|at_ms| (db, entry.key().to_vec(), at_ms)));
            let is_set = entry.type_name() == "set";
            let deadlines = entry.resident().and_then(ValueRef::deadlines);
            parts.extend(deadlines.iter().flat_map(|it| it.iter()).map(|(name, at_ms)| {
                (db, entry.key().to_vec(), is_set, name.to_vec(), at_ms as i64)
            }));
        }
        self.effects.set_muted(true);
        let (shard_index, settings) = (usize::from(self.id()), Settings::default());
        let mut shards = Shards::new(shard_count, self.databases[0].table.hasher().clone());
        shards.put(self);
        for (db, key, is_set, name, at_ms) in parts.into_iter().filter(|part| part.4 > now_ms) {
            let (mut space, names) = (Space::for_replay(&mut shards, &settings, db), &[&name[..]]);
            match (shift_ms.map(|ms| (at_ms + ms).min(DEADLINE_MS_MAX)), is_set) {
                (Some(at_ms), false) => space.expire_parts::<Hash>(&key, names, at_ms),
                (Some(at_ms), true) => space.expire_parts::<Set>(&key, names, at_ms),
                (None, false) => space.persist_parts::<Hash>(&key, names),
                (None, true) => space.persist_parts::<Set>(&key, names),
            };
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
