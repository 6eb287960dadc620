//! Fuzzes the records of value files: damaged pages, and damaged contents with a valid tag.
//!
//! A damaged page gives the original value or an error. Any accepted content is a value that can be
//! stored again. No record allocates much more than it can hold.

use std::sync::{Arc, Mutex};

use engine::command::testing::Fixture;
use engine::image;
use engine::keyspace::Shard;
use engine::tier::memory::MemoryVolume;
use engine::tier::{Ciphers, Read, RecordCipher, Tiering, ValueStore};

use super::damage::damaged;
use super::memory::within;
use crate::differential::random::Random;

/// Each is run with several numbers in place of `#`.
const WRITES: [&str; 12] = [
    "SET k #",
    "APPEND k text#",
    "SETRANGE k #0 x",
    "RPUSH k # element",
    "SADD k #",
    "SADD k # member#",
    "HSET k field# #",
    "ZADD k #.5 member#",
    r#"JSON.SET k $ {"a":[#,2.5,"text"],"b":null}"#,
    "BF.ADD k #",
    "CF.ADD k #",
    "TS.ADD k #000 #.5",
];
const READS_PER_CASE: usize = 50;
const MEMORY_BYTES_MAX: usize = 16 << 20;

/// Accepts any record. Once it has a generator, it damages the contents.
#[derive(Clone, Default)]
struct Forger(Arc<Mutex<Option<Random>>>);

pub fn case(seed: u64) {
    let (mut random, mut fixture) = (Random::new(seed), Fixture::new(1));
    let write = random.pick(&WRITES);
    for number in 1..=1 << random.below(9) {
        fixture.run(&write.replace('#', &number.to_string()));
    }
    let (volume, forger) = (MemoryVolume::default(), Forger::default());
    let is_forged = random.below(4) > 0;
    fixture.settings.tiering = Tiering::in_memory(&volume);
    if is_forged {
        let store = ValueStore::open(Box::new(volume.clone()), Box::new(forger.clone()), 1);
        fixture.settings.tiering.store = store.ok();
    }
    // The fixture moves its values to disk around each command.
    fixture.run("EXISTS k");
    let mut entries = fixture.shards().held().flat_map(Shard::entries);
    let mut read = entries.find_map(|(_, entry)| entry.begin_read()).expect("the value is cold");
    let (_, pages) = volume.state().files.pop_first().expect("it has a file");
    let original = decode(&mut read, &pages, &fixture).expect("an intact record is readable");
    let record_len = pages.iter().rposition(|byte| *byte != 0).expect("there is a record") + 1;
    *forger.0.lock().expect("there is one thread") = Some(Random::new(!seed));
    for _ in 0..READS_PER_CASE {
        if !is_forged {
            let pages =
                [&damaged(&pages[..record_len], &mut random), &pages[record_len..]].concat();
            assert!(decode(&mut read, &pages, &fixture).is_none_or(|it| it == original));
        } else if let Some(bytes) = decode(&mut read, &pages, &fixture) {
            let hasher = fixture.shards().hasher();
            assert!(image::read(&bytes, &fixture.settings.encoding, &hasher).is_ok());
        }
    }
}

/// The image of the value.
fn decode(read: &mut Read, pages: &[u8], fixture: &Fixture) -> Option<Vec<u8>> {
    let (limits, hasher) = (&fixture.settings.encoding, fixture.shards().hasher());
    within(MEMORY_BYTES_MAX, || read.complete(Ok(pages), limits, &hasher));
    let mut bytes = Vec::new();
    image::write(read.result.as_ref().ok()?.resident()?, &mut bytes);
    Some(bytes)
}

impl Ciphers for Forger {
    fn new_label(&self) -> Option<String> {
        None
    }

    fn cipher(&self, _: u64, _: Option<&str>) -> Result<Option<Box<dyn RecordCipher>>, String> {
        Ok(Some(Box::new(self.clone())))
    }
}

impl RecordCipher for Forger {
    fn encrypt(&self, _: u32, _: &mut [u8]) -> [u8; 16] {
        [0; 16]
    }

    fn decrypt(&self, _: u32, stored: &[u8]) -> Option<Vec<u8>> {
        let (content, _) = stored.split_last_chunk::<16>()?;
        let mut random = self.0.lock().expect("there is one thread");
        Some(random.as_mut().map_or_else(|| content.to_vec(), |it| damaged(content, it)))
    }
}

#[test]
fn first_seeds_pass() {
    (0..50).for_each(case);
}
