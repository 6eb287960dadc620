//! Fuzzes sketches, time series, arrays and vector sets with odd arguments, dumps and edits.
//!
//! Reads and failed commands change nothing. Every value replays from its logged effects, and
//! survives a dump. Decoders allocate little, whatever sizes their input claims.

use engine::command::spec::flag::WRITE;
use engine::command::table;
use engine::command::testing::Fixture;
use engine::keyspace::ValueRef;
use engine::rdb;
use engine::types::sketch::{count_min, cuckoo, t_digest, top_k};
use engine::types::{Extension, ValueType, array, series, vector_set};

use super::memory::within;
use super::rdb::damage;
use crate::differential::random::Random;
use crate::differential::step::Words;

const WORDS: &str = "k k 1 1 2 0 -1 0.5 300 4294967295 9223372036854775807 -9223372036854775808 \
                     1e308 -1e308 5e-324 inf nan  ITEMS CAPACITY EXPANSION WEIGHTS COMPRESSION";
const SERIES_WORDS: &str = "d - + 0 1 7 300 300 9223372036854775807 -1 1e308 nan  LATEST COUNT \
                            RETENTION LABELS TIMESTAMP IGNORE BLOCK FILTER a=b FILTER_BY_TS";
const ARRAY_WORDS: &str = "0 0 1 7 300 18446744073709551614 18446744073709551615 -1 - +  1e4932 \
                           SUM MIN XOR MATCH GLOB LIMIT REV FULL";
const REGEX_BYTES: &[u8] = b"()(())[[]]{}{},,|*+?^$.-:\\\\\\0129aQExbi#\0\xff";
const VECTOR_WORDS: &str = "VALUES VALUES FP32 ELE 1 1 3 0 -1 1e39 1e-45 abcd abcdefghijkl e1 moved \
                            - + [e  RAW REDUCE COUNT 9223372036854775807 TRUTH WITHSCORES";
const FILTER_PARTS: &str = r#".n .n . 1 -1 1e 9 "a" ' \ [ ] , ( ) ! - ** % == in or null  "#;
const JSON_PARTS: &str = r#""n": "n": "m": " \ [ [ ] ] { } , , 1 -e true null  "#;
const MEMORY_BYTES_MAX: usize = 8 << 20;

pub(crate) fn case(seed: u64) {
    let random = &mut Random::new(seed);
    let kind = *random.pick(&[&cuckoo::TYPE, &count_min::TYPE, &top_k::TYPE, &t_digest::TYPE]);
    fuzz(&mut Fixture::new(1), kind, random);
}

/// The series has sealed chunks of either encoding, and a rule.
pub(crate) fn series_case(seed: u64) {
    let (random, fixture) = (&mut Random::new(seed), &mut Fixture::new(1));
    let function = random.pick(&["twa", "avg", "std.s", "first", "range", "countnan"]);
    let exponent = random.pick(&["", "e-30"]);
    let samples = (1..500).map(|time| format!(" k {time} {}.7{exponent}", random.below(9999)));
    let samples = String::from_iter(samples);
    for line in [
        "TS.CREATE k",
        "TS.CREATE d",
        &format!("TS.CREATERULE k d AGGREGATION {function} 50"),
        &format!("TS.MADD{samples}"),
    ] {
        fixture.run(line);
    }
    fuzz(fixture, &series::TYPE, random);
}

/// Also tries random regular expressions.
pub(crate) fn array_case(seed: u64) {
    let (random, fixture) = (&mut Random::new(seed), &mut Fixture::new(1));
    fuzz(fixture, &array::TYPE, random);
    for _ in 0..50 {
        let pattern = Vec::from_iter((0..random.below(12)).map(|_| *random.pick(REGEX_BYTES)));
        run(fixture, &[b"ARGREP", b"k", b"-", b"+", b"RE", &pattern]);
    }
}

/// Also tries random filters on random attributes.
pub(crate) fn vector_set_case(seed: u64) {
    let (random, fixture) = (&mut Random::new(seed), &mut Fixture::new(1));
    fuzz(fixture, &vector_set::TYPE, random);
    let mut text = |parts: &str| {
        let parts = Vec::from_iter(parts.split(' '));
        String::from_iter((0..random.below(8)).map(|_| *random.pick(&parts)))
    };
    fixture.run("FLUSHALL");
    fixture.run("VADD k VALUES 1 1 e");
    for _ in 0..50 {
        run(fixture, &[b"VSETATTR", b"k", b"e", format!("{{{}", text(JSON_PARTS)).as_bytes()]);
        for filter in [&text(FILTER_PARTS), "1 in .n"] {
            run(fixture, &[b"VSIM", b"k", b"ELE", b"e", b"FILTER", filter.as_bytes()]);
        }
    }
}

fn fuzz(fixture: &mut Fixture, kind: &ValueType, random: &mut Random) {
    fixture.settings.maxmemory_bytes = 1 << 16;
    exercise(fixture, kind, random);
    let value = stored(fixture).expect("the samples create the key");
    apply_damaged_edits(&value, random);
    let mut commands: Vec<Words> = Vec::new();
    if let Some(load_commands) = kind.load_commands.filter(|_| random.below(2) == 0) {
        load_commands(&value, b"k", &mut |it| {
            commands.push(it.iter().map(|it| it.to_vec()).collect())
        });
        let at = random.below(commands.len());
        let word = 3.min(commands[at].len() - 1);
        damage(&mut commands[at][word], random);
    } else {
        let dump = rdb::dump(ValueRef::Extension(&value));
        let (encoding, content) = rdb::unseal(&dump).expect("it was just dumped");
        let mut payload = [&[encoding.kind], content].concat();
        damage(&mut payload, random);
        rdb::seal(&mut payload, encoding.version);
        commands.push(vec![b"RESTORE".into(), b"k".into(), b"0".into(), payload]);
    }
    fixture.run("DEL k");
    for words in commands {
        run(fixture, &words.iter().map(Vec::as_slice).collect::<Vec<_>>());
    }
    exercise(fixture, kind, random);
}

/// Runs random commands and the samples, and restores the result from its dump.
fn exercise(fixture: &mut Fixture, kind: &ValueType, random: &mut Random) {
    let words = match kind.category {
        "timeseries" => SERIES_WORDS,
        "array" => ARRAY_WORDS,
        "vectorset" => VECTOR_WORDS,
        _ => WORDS,
    };
    let choices = Vec::from_iter(words.split(' ').map(str::as_bytes));
    let commands = Vec::from_iter(engine::command::table::of_group(kind.group));
    for _ in 0..=random.below(8) {
        for _ in 0..8 {
            let mut words = vec![random.pick(&commands).name.as_bytes(), b"k"];
            words.extend((0..random.below(5)).map(|_| *random.pick(&choices)));
            run(fixture, &words);
        }
        for sample in kind.samples {
            let line = sample.replace('#', &random.below(99).to_string());
            let line = line.replace("@@", &"x".repeat(random.below(300)));
            run(fixture, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        }
    }
    let Some(value) = stored(fixture) else { return };
    let (digest, dump) = (fixture.run("DEBUG DIGEST"), rdb::dump(ValueRef::Extension(&value)));
    assert_eq!(fixture.run_words(&[b"RESTORE", b"k", b"0", &dump, b"REPLACE"]), b"+OK\r\n");
    assert_eq!(fixture.run("DEBUG DIGEST"), digest);
}

fn apply_damaged_edits(value: &Extension, random: &mut Random) {
    let (kind, mut copy) = (value.kind(), Extension::default());
    let mut edits: Vec<_> = (kind.edits)(value).collect();
    let at = random.below(edits.len());
    damage(&mut edits[at], random);
    within(MEMORY_BYTES_MAX, || {
        if edits.iter().all(|edit| (kind.apply)(&mut copy, edit, &mut Vec::new()).is_some()) {
            drop(rdb::dump(ValueRef::Extension(&copy)));
        }
    });
}

fn run(fixture: &mut Fixture, words: &[&[u8]]) {
    let ran = within(MEMORY_BYTES_MAX, || fixture.try_words(words)).expect("effects replay");
    let is_write = table::find(words[0]).is_some_and(|spec| spec.has(WRITE));
    assert!(ran.is_none_or(|ran| !ran.changed || is_write && ran.reply[0] != b'-'));
}

fn stored(fixture: &Fixture) -> Option<Extension> {
    let entry = fixture.shards().entry(0, b"k")?;
    let Ok(ValueRef::Extension(value)) = entry.try_value() else { return None };
    Some(value.snapshot())
}

#[test]
fn first_seeds_pass() {
    (0..60).for_each(case);
    (0..30).for_each(series_case);
    (0..30).for_each(array_case);
    (0..30).for_each(vector_set_case);
}
