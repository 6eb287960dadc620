//! The array against a sorted map, its memory, and limits. `tests/transcripts/arrays.txt` has
//! Redis's replies.

use std::collections::BTreeMap;
use std::iter::once;

use super::Array;
use super::data::INDEX_MAX;
use crate::command::testing::Fixture;
use crate::replay::relay::required_version;
use crate::rng::Rng;
use crate::types::Object;

fn contents(array: &Array, range: (u64, u64)) -> Vec<(u64, Vec<u8>)> {
    let mut all = Vec::new();
    array.scan(range, |index, element| {
        all.push((index, element.with_text(<[u8]>::to_vec)));
        true
    });
    all
}

fn random_text(rng: &mut Rng) -> Vec<u8> {
    match rng.below(12) {
        0..4 => (rng.next_u64() as i64 >> rng.below(64)).to_string().into(),
        4 => format!("{:?}", (rng.below(2000) as f64 - 1000.0) / 8.0).into(),
        5 => f64::from_bits(rng.next_u64() >> 12 | 1 << 62).to_string().into(),
        6 if rng.below(10) == 0 => vec![b'x'; rng.below(20_000) as usize],
        7 => vec![b'y'; rng.below(200) as usize],
        _ => vec![b'z'; rng.below(6) as usize],
    }
}

#[test]
fn array_equals_a_sorted_map_at_every_density() {
    for (seed, spread) in [40, 300, 3000, 1 << 40, INDEX_MAX - 9].into_iter().enumerate() {
        let (mut array, mut model) = (Array::default(), BTreeMap::new());
        let rng = &mut Rng::new(seed as u64);
        for step in 0..1500 {
            let first = rng.below(spread);
            let last = first.saturating_add(rng.below(spread) >> rng.below(12)).min(INDEX_MAX);
            let snapshot = (step % 50 == 0).then(|| (array.clone(), model.clone()));
            if rng.below(5) == 0 {
                array.remove(first, last);
                model.retain(|index, _| !(first..=last).contains(index));
            } else {
                let values = Vec::from_iter((0..=rng.below(8)).map(|_| random_text(rng)));
                array.set(first, values.iter().map(Vec::as_slice));
                model.extend((first..).zip(values));
            }
            let mut expected =
                Vec::from_iter(model.range(first..=last).map(|it| (*it.0, it.1.clone())));
            assert_eq!(contents(&array, (first, last)), expected);
            expected.reverse();
            assert_eq!(contents(&array, (last, first)), expected);
            assert_eq!(array.get(last).is_some(), model.contains_key(&last));
            assert_eq!(array.count(), model.len() as u64);
            assert_eq!(array.len(), model.keys().next_back().map_or(0, |index| index + 1));
            if let Some((array, model)) = snapshot {
                assert_eq!(contents(&array, (0, INDEX_MAX)), Vec::from_iter(model));
            }
        }
        array.remove(0, INDEX_MAX);
        assert_eq!((array.count(), array.memory_bytes()), (0, 0));
    }
}

#[test]
fn memory_does_not_depend_much_on_the_order_of_writes() {
    const LEN: u64 = 4096;
    let orders: [fn(u64) -> u64; 3] = [|at| at, |at| LEN - 1 - at, |at| at * 2731 % LEN];
    let sizes = orders.map(|order| {
        let mut array = Array::default();
        (0..LEN).for_each(|at| array.set(order(at), once(&b"1234"[..])));
        assert_eq!(array.count(), LEN);
        array.memory_bytes()
    });
    assert!(sizes.iter().all(|bytes| *bytes < 3 * sizes[0]), "{sizes:?}");
}

#[test]
fn aggregates_of_integers_equal_plain_arithmetic() {
    for spread in [300, 3000, 1 << 40] {
        let (mut fixture, mut model, rng) = (Fixture::new(1), BTreeMap::new(), &mut Rng::new(1));
        for _ in 0..400 {
            let (index, value) = (rng.below(spread), rng.next_u64() as i64 >> (16 + rng.below(48)));
            fixture.run(&format!("ARSET k {index} {value}"));
            model.insert(index, value);
            let other = rng.below(spread);
            let values = || model.range(index.min(other)..=index.max(other)).map(|it| *it.1);
            for (operation, result) in [
                ("SUM", values().sum::<i64>().to_string()),
                ("MIN", values().min().unwrap().to_string()),
                ("MAX", values().max().unwrap().to_string()),
                ("AND", format!(":{}", values().fold(-1, |a, b| a & b))),
                ("XOR", format!(":{}", values().fold(0, |a, b| a ^ b))),
            ] {
                fixture.check_flat(&[(&format!("AROP k {index} {other} {operation}"), &result)]);
            }
        }
    }
}

#[test]
fn sums_that_a_double_would_round_keep_the_bits_of_a_long_double() {
    Fixture::new(1).check_flat(&[
        ("ARSET k 0 0.25 3 -1.5 4503599627370496.0 -4503599627370496.0", ":5"),
        ("AROP k 0 2 SUM", "1.75"),
        ("AROP k 0 4 SUM", "1.75"),
        ("AROP k 4 0 SUM", "1.75"),
        ("AROP k 0 2 MIN", "-1.5"),
    ]);
}

#[test]
fn resize_of_a_ring_keeps_the_ttl_although_it_keeps_no_element() {
    let mut fixture = Fixture::new(1);
    fixture.check_flat(&[
        ("ARSET k 7 a b", ":2"),
        ("ARSEEK k 3", ":1"),
        ("EXPIRE k 100", ":1"),
        ("ARRING k 2 c", ":0"),
        ("ARSCAN k 0 99", ":0 c"),
        ("TTL k", ":100"),
    ]);
}

#[test]
fn large_removal_is_logged_in_parts_or_refused_whole() {
    let mut fixture = Fixture::new(1);
    fixture.run(&format!("ARSET k 0{}", " value".repeat(2000)));
    fixture.settings.entry.copied_bytes_max = 1000;
    for line in ["ARDELRANGE k 0 1999", "ARRING k 1999 a"] {
        assert!(fixture.run(line).starts_with("-ERR too much to change at once"), "{line}");
    }
    assert_eq!(fixture.run("ARCOUNT k"), ":2000\r\n");
    fixture.settings.entry.copied_bytes_max = 1 << 20;
    assert!(fixture.logged_bytes("ARDELRANGE k 0 1999") > 500);
    assert_eq!(fixture.run("EXISTS k"), ":0\r\n");
}

#[test]
fn large_commands_ask_for_a_thread_before_they_change_anything() {
    let mut fixture = Fixture::new(1);
    fixture.run(&format!("ARSET k 0{}", " 1.25".repeat(2000)));
    fixture.run(&format!("ARSET long 0 {}", "x".repeat(100_000)));
    fixture.bound.elements_max = 100;
    for line in [
        "ARGET long 0",
        "ARGETRANGE missing 0 1999",
        "ARSCAN k 0 1999",
        "ARLASTITEMS k 2000",
        "AROP k 0 1999 SUM",
        "ARGREP k - + EXACT a",
        "ARGREP missing - + RE (a{200}){200}",
        "ARDELRANGE k 0 1999",
        "ARRING k 1999 a",
    ] {
        assert_eq!(fixture.run(line), "-ERR the command is large\r\n", "{line}");
    }
    fixture.check_flat(&[
        ("ARSCAN k 0 1999 LIMIT 1", ":0 1.25"),
        ("ARGREP k + - MATCH 2 LIMIT 1", ":1999"),
        ("ARDELRANGE k 0 9", ":10"),
        ("ARCOUNT k", ":1990"),
    ]);
}

#[test]
fn regular_expressions_beyond_the_limits_are_refused() {
    let mut fixture = Fixture::new(1);
    let nested = "(".repeat(1000) + &")".repeat(1000);
    for pattern in ["((a{255}){255}){255}", &nested, &format!("a{}", "{2,}".repeat(500))] {
        let reply = fixture.run(&format!("ARGREP k - + RE {pattern}"));
        assert_eq!(reply, "-ERR invalid regular expression: Out of memory\r\n");
    }
}

#[test]
fn shard_that_awaits_the_version_gets_no_array() {
    let mut fixture = Fixture::new(4);
    assert_ne!(fixture.shards().shard_of(b"k"), fixture.shards().shard_of(b"b"));
    assert_eq!(required_version(&fixture.entries_of("ARSET k 0 a")[0].1), 12);
    assert_eq!(required_version(&fixture.entries_of("COPY k copy")[0].1), 12);
    assert_eq!(required_version(&fixture.entries_of("BF.ADD filter a")[0].1), 1);
    let payload = fixture.run_words(&[b"DUMP", b"k"]);
    let payload = &payload[5..payload.len() - 2];
    fixture.shards_mut().of_key(b"b").0.cluster_version = 11;
    for line in ["ARSET b 0 a", "ARINSERT b a", "ARRING b 1 a", "COPY k b", "RENAME k b"] {
        assert!(fixture.run(line).contains("raise-version"), "{line}");
    }
    let reply = fixture.run_words(&[b"RESTORE", b"b", b"0", payload]);
    assert!(reply.ends_with(b"raise-version\r\n"));
    fixture.check_flat(&[("EXISTS b", ":0"), ("ARGET k 0", "a")]);
}
