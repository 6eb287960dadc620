//! Partial replays of random histories, against the engine that has run the commands.

use std::collections::BTreeMap;

use engine::checkpoint::Progress;
use engine::command::testing::Fixture;
use engine::hash::Hasher64;
use engine::keyspace::Shard;
use engine::rng::Rng;
use engine::settings::Settings;

use super::*;
use crate::catalogue::{Base, Cut, Image, Point, log_name};
use crate::object;
use crate::online_split::ArchivedSplit;
use crate::replay::Replay;
use crate::store::{MemoryStore, ObjectStore};

/// Keys with one tag share a shard, so their renames are logged without the value.
const KEYS: [&str; 8] = ["{a}1", "{a}2", "{a}3", "{a}4", "{a}5", "{b}1", "{b}2", "c"];

/// `K` stands for a key, `D` for a database, and `N` for a new number.
const COMMANDS: [&str; 14] = [
    "SET K N",
    "APPEND K N",
    "RPUSH K N N",
    "LPOP K",
    "DEL K",
    "PEXPIRE K 9N",
    "RENAME K K",
    "RENAME K K",
    "RENAME K K",
    "COPY K K DB D REPLACE",
    "MOVE K D",
    "MSET K N K N",
    "LMOVE K K LEFT RIGHT",
    "SWAPDB D D",
];

type Data = BTreeMap<(u16, Vec<u8>), (Vec<u8>, Option<i64>)>;

struct History {
    engine: Fixture,
    rng: Rng,
    /// The last entry. All shards share the numbers, which need only ascend.
    index: u64,
    store: MemoryStore,
}

impl History {
    /// Returns the records of some random commands. Commands share entries, as in one turn.
    fn write(&mut self, count: usize) -> Vec<u8> {
        let mut body = Vec::new();
        for _ in 0..count {
            let mut payloads = BTreeMap::new();
            for _ in 0..=self.rng.below(3) {
                let command = self.draw_command();
                for (shard, payload) in self.engine.entries_of(&command) {
                    let version = || payload[..1].to_vec();
                    payloads.entry(shard as u16).or_insert_with(version).extend(&payload[1..]);
                }
            }
            self.index += 1;
            for (shard, bytes) in payloads {
                Record { kind: Kind::Entry, shard, index: self.index, bytes: &bytes }
                    .put(&mut body);
            }
        }
        body
    }

    fn draw_command(&mut self) -> String {
        let rng = &mut self.rng;
        self.engine.db = rng.below(4).saturating_sub(2) as u16;
        let form = match rng.below(200) {
            0 => "FLUSHDB",
            1 => "FLUSHALL",
            2 => "SETRANGE K 300000 N",
            _ => COMMANDS[rng.below(COMMANDS.len() as u64) as usize],
        };
        let words = form.split(' ').map(|word| match word {
            "K" => KEYS[rng.below(KEYS.len() as u64) as usize].into(),
            "D" => rng.below(3).to_string(),
            "N" | "9N" => word.replace('N', &rng.below(1 << 30).to_string()),
            _ => word.into(),
        });
        Vec::from_iter(words).join(" ")
    }

    fn checkpoint(&mut self, shard: u16) -> Vec<u8> {
        let (limits, index, mut body) = (self.engine.settings.encoding, self.index, Vec::new());
        let source = self.engine.shards_mut().get_mut(shard.into()).unwrap();
        let contents = source.begin_checkpoint().1.encode();
        Record { kind: Kind::Contents, shard, index, bytes: &contents }.put(&mut body);
        let mut is_done = false;
        while !is_done {
            is_done = matches!(source.walk_checkpoint(&limits, 1 << 16), Progress::Done);
            while let Some(block) = source.take_checkpoint_block() {
                Record { kind: Kind::Block, shard, index, bytes: &block }.put(&mut body);
            }
        }
        assert!(source.finish_checkpoint(&limits));
        body
    }

    fn store(&self, name: String, body: &[u8]) -> String {
        self.store.create(&name, &object::seal(&name, &(), body)).unwrap();
        name
    }

    /// A base with increments, a log that repeats entries, a split, and entries behind the cut.
    fn archive(&mut self) -> (Plan, Data) {
        self.write(30);
        let checkpoints = [0, 1].map(|shard| self.checkpoint(shard));
        let increment = self.write(8);
        let images = Vec::from_iter((0..).zip(checkpoints).map(|(shard, body): (u16, _)| {
            let parts = [("first", &body), ("second", &increment)];
            let parts = parts.map(|(name, body)| self.store(format!("{name}-{shard}"), body));
            Image { parts: parts.into(), ..Image::default() }
        }));
        let first = [increment, self.write(8)].concat();
        self.store(log_name(0), &first);
        let split = ArchivedSplit { cut: 0, object: 0, from: 2, shards: 4, index: self.index };
        self.engine.split(4);
        let last = self.write(8);
        let (data, indexes) = (data_of(self.engine.shards().held()), vec![self.index; 4]);
        let last = [last, self.write(4)].concat();
        self.store(log_name(1), &last);
        let point = Point { object: 1, ..Point::default() };
        let cut = Cut { point, indexes, keys: vec![0; 4], mark: String::new(), is_spread: false };
        let base = Base { name: String::new(), first_object: 0, bytes: 0, from: point };
        (Plan { cut, base, images, splits: vec![split] }, data)
    }
}

fn data_of<'s>(shards: impl Iterator<Item = &'s Shard>) -> Data {
    let entries = shards.flat_map(Shard::entries).map(|(db, entry)| {
        let mut image = Vec::new();
        engine::image::write(entry.resident().unwrap(), &mut image);
        ((db, entry.key().to_vec()), (image, entry.expires_at_ms()))
    });
    entries.collect()
}

fn replay(store: &MemoryStore, plan: &Plan, selection: &Selection) -> Result<Data> {
    let (settings, mut shards) = (Settings::default(), Vec::new());
    for shard in (0..2).filter(|shard| selection.needs_shard(plan, *shard)) {
        let replay = Replay::new(plan, shard, &settings, Hasher64::new([1; 4]));
        shards.extend(replay.only(Some(selection)).run_split(store)?);
    }
    Ok(data_of(shards.iter().map(|shard| &**shard)))
}

#[test]
fn selected_keys_have_their_values_whatever_their_origin() {
    let mut traced_counts = [0; 2];
    for seed in 0..60 {
        let (engine, store) = (Fixture::new(2), MemoryStore::default());
        let mut history = History { engine, rng: Rng::new(seed), index: 0, store };
        let (plan, all) = history.archive();
        for (pattern, db) in [("{a}1", None), ("c", None), ("*[12]", None), ("*", Some(1))] {
            let mut selection = Selection::of_patterns([pattern.as_bytes()].into_iter(), db);
            let is_wanted = |(key_db, key): &(u16, Vec<u8>)| {
                db.is_none_or(|db| db == *key_db) && matches(pattern.as_bytes(), key)
            };
            let first = replay(&history.store, &plan, &selection);
            traced_counts[usize::from(first.is_err())] += 1;
            assert!(first.iter().flat_map(Data::keys).all(is_wanted), "seed {seed}, {pattern}");
            let mut restored = first.unwrap_or_else(|error| {
                assert_eq!(error.kind(), ErrorKind::Untraced, "seed {seed}, {pattern}: {error}");
                for name in selection.objects_to_trace(&plan) {
                    let body = object::body(&name, &history.store.require(&name).unwrap());
                    selection.trace(&body.unwrap()).unwrap();
                }
                let second = replay(&history.store, &plan, &selection);
                second.unwrap_or_else(|error| panic!("seed {seed}, {pattern}: {error}"))
            });
            let mut expected = all.clone();
            expected.retain(|key, _| is_wanted(key));
            restored.retain(|key, _| is_wanted(key));
            assert!(restored == expected, "seed {seed}, {pattern}");
        }
    }
    assert!(traced_counts.iter().all(|count| *count > 20), "{traced_counts:?}");
}
