//! Tests records, cleaning, scrubbing and repairs. `checkpoint::tests` has random schedules.

use super::memory::MemoryVolume;
use super::*;
use crate::command::testing::{Fixture, contents};
use crate::keyspace::Shard;
use crate::rng::Rng;

const VALUES: [&str; 9] = [
    "SET integer 12",
    "APPEND text 12",
    "SETRANGE long 5000 x",
    "RPUSH list a 1 b",
    "SADD numbers 3 1 2",
    "SADD set 2 c a 1",
    "HSET hash b 1 a 2",
    "ZADD zset 2 a 1.5 b",
    r#"JSON.SET json $ {"b":[1,2.5],"a":null}"#,
];

fn cold_fixture() -> (Fixture, MemoryVolume) {
    let (mut fixture, volume) = (Fixture::new(1), MemoryVolume::default());
    VALUES.iter().for_each(|line| _ = fixture.run(line));
    fixture.settings.tiering = Tiering::in_memory(&volume);
    run_turns(&mut fixture, 0);
    assert_eq!(usage(&mut fixture).cold_count, VALUES.len() as u64);
    (fixture, volume)
}

fn shard(fixture: &mut Fixture) -> &mut Shard {
    fixture.shards_mut().get_mut(0).unwrap()
}

fn run_turns(fixture: &mut Fixture, now_ms: i64) {
    let settings = fixture.settings.clone();
    shard(fixture).run_tiering(&settings, now_ms, 40);
    shard(fixture).free_slice(usize::MAX);
}

fn usage(fixture: &mut Fixture) -> Usage {
    shard(fixture).tier.as_ref().map(|tier| tier.usage()).unwrap_or_default()
}

/// Runs a command without comparing all values with a follower's, which would read them.
fn call(fixture: &mut Fixture, line: &str) -> String {
    let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
    String::from_utf8(fixture.call(&words).unwrap()).unwrap()
}

fn keys() -> impl Iterator<Item = &'static str> {
    VALUES.iter().filter_map(|line| line.split(' ').nth(1))
}

fn image_of(fixture: &Fixture, key: &str) -> Vec<u8> {
    let (entry, mut image) = (fixture.shards().entry(0, key.as_bytes()).unwrap(), Vec::new());
    entry.with_value(|value| crate::image::write(value, &mut image)).unwrap();
    image
}

#[test]
fn cold_values_keep_type_encoding_and_order() {
    let (mut cold, mut hot) = (cold_fixture().0, Fixture::new(1));
    VALUES.iter().for_each(|line| _ = hot.run(line));
    for line in
        keys().flat_map(|key| ["TYPE", "OBJECT ENCODING", "DUMP"].map(|it| format!("{it} {key}")))
    {
        assert_eq!(cold.run(&line), hot.run(&line), "{line}");
    }
}

#[test]
fn hash_moves_to_disk_once_its_deadlines_have_ended() {
    let long_field = format!("HSET h {} 1", "f".repeat(100));
    for (growth, encoding) in [("HLEN h", "listpackex"), (&*long_field, "hashtable")] {
        for ending in ["HPERSIST h FIELDS 1 a", "HDEL h a", "HSET h a 3"] {
            let (mut fixture, volume) = (Fixture::new(1), MemoryVolume::default());
            fixture.settings.tiering = Tiering::in_memory(&volume);
            for line in ["HSET h a 1 b 2", growth, "HEXPIRE h 9 FIELDS 1 a"] {
                fixture.run(line);
            }
            run_turns(&mut fixture, 0);
            assert_eq!(usage(&mut fixture).cold_count, 0);
            fixture.run(ending);
            let image = image_of(&fixture, "h");
            run_turns(&mut fixture, 0);
            assert_eq!(usage(&mut fixture).cold_count, 1, "{ending}");
            // The timer of the former deadline is still listed.
            shard(&mut fixture).expire_parts(0, i64::MAX, 9);
            volume.state().files.values_mut().for_each(|file| file.fill(0));
            (1..=2).for_each(|days| run_turns(&mut fixture, days * 86_400_000));
            assert!(call(&mut fixture, "HGET h b").starts_with("-IOERR"), "{ending}");
            let limits = fixture.settings.encoding;
            assert!(shard(&mut fixture).repair_value(b"h", &image, &limits), "{image:?}");
            run_turns(&mut fixture, 3 * 86_400_000);
            assert_eq!(usage(&mut fixture).cold_count, 1);
            assert!(call(&mut fixture, "OBJECT ENCODING h").contains(encoding));
            assert_eq!(call(&mut fixture, "HGET h b"), "$1\r\n2\r\n");
        }
    }
}

#[test]
fn overwritten_values_are_not_read() {
    for line in [
        "MSETEX 2 list x long y EX 9",
        "RENAME new list",
        "RENAMENX new list",
        "COPY new list REPLACE",
        "BITOP NOT list new",
        "SUNIONSTORE list missing",
        "ZDIFFSTORE list 1 missing",
        "ZRANGESTORE list missing 0 1",
    ] {
        let (mut cold, volume) = cold_fixture();
        let mut hot = Fixture::new(1);
        VALUES.iter().for_each(|line| _ = hot.run(line));
        volume.state().files.values_mut().for_each(|file| file.fill(0));
        for line in ["SET new 1", line, "TYPE list"] {
            assert_eq!(call(&mut cold, line), hot.run(line), "{line}");
        }
    }
}

#[test]
fn every_length_of_key_and_string_survives_changes_of_the_expiry() {
    let mut fixture = cold_fixture().0;
    for len in 1..300 {
        let (key, value) = ("k".repeat(1 + len % 17), "v".repeat(len));
        for line in [
            format!("SET {key} {value}"),
            format!("EXPIRE {key} 9"),
            format!("GETEX {key} PERSIST"),
        ] {
            fixture.run(&line);
        }
        assert_eq!(fixture.run_flat(&format!("GETDEL {key}")), value);
    }
}

#[test]
fn cleaning_bounds_the_garbage_and_switching_off_frees_all_files() {
    let (mut fixture, mut rng) = (cold_fixture().0, Rng::new(1));
    for _ in 0..2000 {
        let value = Vec::from_iter((0..4000).map(|_| rng.next_u64() as u8));
        fixture.call(&[b"SET", &[rng.below(200) as u8], &value]);
        run_turns(&mut fixture, 0);
    }
    let (found, before) = (usage(&mut fixture), contents(fixture.shards()));
    assert!((800_000..found.live_bytes * 17 / 10).contains(&found.file_bytes), "{found:?}");
    fixture.settings.tiering.mode = Mode::No;
    (0..3).for_each(|_| run_turns(&mut fixture, 0));
    let store = fixture.settings.tiering.store.clone().unwrap();
    for id in store.unheld_files() {
        store.remove(id).unwrap();
    }
    assert_eq!((store.usage().files, store.may_have_cold_values()), (0, false));
    assert_eq!(contents(fixture.shards()), before);
}

#[test]
fn scrub_finds_any_flipped_bit_and_only_the_right_copy_repairs_it() {
    for at in 0..usage(&mut cold_fixture().0).live_bytes as usize {
        let (mut fixture, volume) = cold_fixture();
        let (before, limits) = (contents(fixture.shards()), fixture.settings.encoding);
        let images = Vec::from_iter(keys().map(|key| (key, image_of(&fixture, key))));
        volume.state().files.values_mut().for_each(|file| file[at] ^= 1 << (at % 8));
        run_turns(&mut fixture, 86_400_000);
        let [(_, read)] = &shard(&mut fixture).unreadable_values(None, (9, 1 << 20))[..] else {
            panic!("byte {at} belongs to one value")
        };
        assert!(fixture.call(&[b"DUMP", &read.key]).unwrap().starts_with(b"-IOERR"));
        assert!(!shard(&mut fixture).repair_value(
            &read.key,
            &[crate::image::STRING, b'x'],
            &limits
        ));
        let (_, image) = images.iter().find(|it| it.0.as_bytes() == &*read.key).unwrap();
        assert!(shard(&mut fixture).repair_value(&read.key, image, &limits));
        assert_eq!(contents(fixture.shards()), before);
    }
}

#[test]
fn decoders_bear_changed_content() {
    let fixture = cold_fixture().0;
    let mut rng = Rng::new(2);
    let mut accepted = 0;
    for key in (0..1000).flat_map(|_| keys()) {
        let mut content = Vec::new();
        record::put_content(0, &image_of(&fixture, key), true, &mut content);
        let at = rng.below(content.len() as u64) as usize;
        content[at] = rng.next_u64() as u8;
        content.truncate(rng.below(4 * content.len() as u64) as usize);
        let digest = record::image_of(&content).and_then(|image| record::digest(&image));
        if record::entry_of(b"k", &content, &fixture.settings.encoding, &fixture.shards().hasher())
            .is_some()
        {
            assert!(digest.is_some(), "{content:?}");
            accepted += 1;
        }
    }
    assert!((100..8000).contains(&accepted), "{accepted}");
}

#[test]
fn a_sweep_ends_while_a_checkpoint_has_values_in_an_unsubmitted_batch() {
    let mut fixture = Fixture::new(1);
    VALUES.iter().for_each(|line| _ = fixture.run(line));
    fixture.settings.tiering = Tiering::in_memory(&MemoryVolume::default());
    let (settings, mut wanted_bytes) = (fixture.settings.clone(), usize::MAX);
    let data = shard(&mut fixture);
    data.enable_value_files(&settings.tiering);
    assert!(!data.flush_values());
    data.flush_slice(&settings.tiering);
    assert!((0..9).any(|_| !data.offload_slice(&settings, 0, &mut wanted_bytes, true)));
    run_turns(&mut fixture, 0);
    assert_eq!(usage(&mut fixture).cold_count, VALUES.len() as u64);
}
