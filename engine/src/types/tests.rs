//! Checks every type, built in or not, against the same rules. The fixture verifies replay and
//! memory accounting after each command.

use std::collections::BTreeSet;

use super::TYPES;
use crate::checkpoint::{Loader, Progress};
use crate::command::scan::type_name;
use crate::command::spec::flag::WRITE;
use crate::command::testing::{Fixture, contents};
use crate::defrag::Defrag;
use crate::keyspace::{Shard, Shards, ValueRef};
use crate::{image, rdb};

const BUILT_IN: [Sample; 8] = [
    Sample("string", &["APPEND k #@@", "SETRANGE k # #"]),
    Sample("list", &["RPUSH k #@@ a", "LPOP k", "LSET k 0 #"]),
    Sample("set", &["SADD k #@@ #", "SREM k #"]),
    Sample("hash", &["HSET k # @@ a #", "HDEL k a"]),
    Sample("set", &["SADDEX k EX 9# MEMBERS 2 #@@ a", "SPERSIST k MEMBERS 1 a", "SREM k a"]),
    Sample("zset", &["ZADD k # #@@", "ZINCRBY k 1 a"]),
    Sample("hash", &["HSETEX k EX 9# FIELDS 2 # @@ a #", "HPERSIST k FIELDS 1 a"]),
    Sample(
        "stream",
        &["XADD k #-1 f @@", "XGROUP CREATE k g 0", "XREADGROUP GROUP g c STREAMS k >"],
    ),
];

/// Rounds of writes for a small and for a large value.
const SIZES: [usize; 2] = [1, 300];

/// The name of a type, its cluster version, and its writes.
#[derive(Clone, Copy, Debug)]
struct Sample(&'static str, &'static [&'static str]);

impl Sample {
    fn round(self, number: usize) -> Vec<String> {
        let fill = |it: &&str| it.replace('#', &number.to_string()).replace("@@", &"x".repeat(100));
        self.1.iter().map(fill).collect()
    }

    fn run(self, fixture: &mut Fixture, number: usize) {
        self.round(number).iter().for_each(|line| drop(fixture.run(line)));
    }
}

/// Calls `check` with a value of each type and size under `k`, and the number of the next round.
fn for_each_value(check: impl Fn(&mut Fixture, Sample, usize)) {
    let extensions = TYPES.iter().map(|kind| Sample(kind.name, kind.samples));
    for sample in BUILT_IN.into_iter().chain(extensions) {
        for rounds in SIZES {
            println!("{rounds} rounds of {sample:?}");
            let mut fixture = Fixture::new(2);
            for line in (0..rounds).flat_map(|number| sample.round(number)) {
                fixture.call(&words(&line)).unwrap();
            }
            fixture.run("EXPIRE k 999");
            assert_eq!(type_name(value(&fixture)), sample.0);
            check(&mut fixture, sample, rounds);
        }
    }
}

fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

fn shard(fixture: &mut Fixture) -> &mut Shard {
    fixture.shards_mut().of_key(b"k").0
}

fn value(fixture: &Fixture) -> ValueRef<'_> {
    let mut entries = fixture.shards().held().flat_map(Shard::entries);
    entries.find(|(_, entry)| entry.key() == b"k").unwrap().1.try_value().unwrap()
}

#[test]
fn rows_are_distinct_and_their_samples_cover_every_write() {
    assert_eq!(TYPES.iter().map(|kind| kind.id).collect::<BTreeSet<_>>().len(), TYPES.len());
    for kind in TYPES {
        let (mut fixture, sample) = (Fixture::new(1), Sample(kind.name, kind.samples));
        let mut lines: Vec<_> = (0..9).flat_map(|number| sample.round(number)).collect();
        lines.retain(|line| fixture.logged_bytes(line) > 0);
        assert!(kind.module.is_none() || kind.name.len() == 9);
        for spec in crate::command::table::of_group(kind.group) {
            let is_used = |line: &String| words(line)[0].eq_ignore_ascii_case(spec.name.as_bytes());
            assert_eq!(lines.iter().any(is_used), spec.has(WRITE), "{spec:?}");
        }
    }
}

#[test]
fn undo_restores_every_type() {
    for_each_value(|fixture, sample, next| {
        for between in ["PERSIST k", "DEL k", "SET k v", "RENAME k {k}2", "MOVE k 1", "FLUSHALL"] {
            let lines = [sample.round(next), vec![between.into()], sample.round(next + 1)].concat();
            let script: Vec<_> = lines.iter().map(|line| words(line)).collect();
            assert_eq!(fixture.try_undone(&script, 512), Ok(()), "{between}");
        }
    });
}

#[test]
fn checkpoint_has_the_value_of_its_start_despite_writes() {
    for change in ["PERSIST k", "DEL k", "SET k v", "RENAME k {k}2", "MOVE k 1", "FLUSHALL"] {
        for_each_value(|fixture, sample, next| {
            let (before, limits) = (contents(fixture.shards()), fixture.settings.encoding);
            let (id, hasher) = (shard(fixture).id(), fixture.shards().hasher());
            let (index, counts) = shard(fixture).begin_checkpoint();
            let mut loader = Loader::new(id, 2, hasher.clone(), limits, counts, 1 << 20);
            for step in 0.. {
                match step {
                    ..3 | 4 => sample.run(fixture, next + step),
                    3 => drop(fixture.run(change)),
                    _ => _ = shard(fixture).free_slice(9),
                }
                let forced_bytes = shard(fixture).take_checkpoint_forced_bytes();
                assert!(step > 0 || forced_bytes < 1000, "a large value is written in pieces");
                let progress = shard(fixture).walk_checkpoint(&limits, 1);
                while let Some(block) = shard(fixture).take_checkpoint_block() {
                    loader.load(&block).unwrap();
                }
                if progress == Progress::Done {
                    break;
                }
            }
            assert!(shard(fixture).finish_checkpoint(&limits));
            let mut loaded = Shards::new(2, hasher);
            loaded.put(loader.finish(index).unwrap());
            assert!(contents(&loaded) == before, "{change}");
        });
    }
}

#[test]
fn copies_have_the_digest_of_the_original_and_are_independent() {
    for_each_value(|fixture, sample, next| {
        let (digest, payload) = (fixture.run("DEBUG DIGEST-VALUE k"), rdb::dump(value(fixture)));
        fixture.run_words(&[b"RESTORE", b"restored", b"0", &payload]);
        for line in ["COPY k {k}1", "RENAME {k}1 {k}2", "RENAME {k}2 x", "COPY x copy"] {
            fixture.run(line);
        }
        sample.run(fixture, next);
        assert_ne!(fixture.run("DEBUG DIGEST-VALUE k"), digest);
        fixture.check_flat(&[("TTL k", ":999"), ("DEL k", ":1")]);
        for key in ["restored", "x", "copy"] {
            assert_eq!(fixture.run(&format!("DEBUG DIGEST-VALUE {key}")), digest, "{key}");
        }
    });
}

#[test]
fn defragmentation_reaches_the_counted_memory_and_deletion_returns_it() {
    for_each_value(|fixture, _, _| {
        let (before, bytes) = (contents(fixture.shards()), value(fixture).memory_bytes() as u64);
        let mut defrag = Defrag::new(|_, _| true);
        assert!(defrag.step(shard(fixture), usize::MAX));
        assert!(defrag.counts.moved_bytes >= bytes / 2, "{:?} of {bytes}", defrag.counts);
        assert!((0..100_000).any(|_| defrag.step(shard(fixture), 20)));
        assert!(before == contents(fixture.shards()));
        fixture.run("DEL k");
        assert!((0..100_000).any(|_| shard(fixture).free_slice(9) < 9));
        assert_eq!(
            (shard(fixture).garbage_bytes(), shard(fixture).database(0).entry_bytes),
            (0, 0)
        );
    });
}

#[test]
fn damaged_image_is_refused_or_usable() {
    for_each_value(|fixture, _, next| {
        let (mut whole, mut rng) = (Vec::new(), crate::rng::Rng::new(next as u64));
        image::write(value(fixture), &mut whole);
        assert!(whole.len() <= image::bytes_max(value(fixture), 0));
        for _ in 0..100 + 3000 / next {
            let mut bytes = whole.clone();
            bytes[rng.below(whole.len() as u64) as usize] ^= 1 << rng.below(8);
            let read = image::read(&bytes, &fixture.settings.encoding, &fixture.shards().hasher());
            read.iter().for_each(|value| drop(rdb::dump(value.view())));
        }
    });
}
