//! Compares shards that are being divided with one that is not.

use std::collections::BTreeSet;

use crate::command::testing::{Fixture, contents};
use crate::rng::Rng;

const COMMANDS: &[&str] = &[
    "SET K v",
    "SET K 1 PX T",
    "APPEND K some-text-that-outgrows-the-entry-at-once",
    "GET K",
    "DEL K",
    "INCR K",
    "PEXPIRE K T",
    "PERSIST K",
    "RENAME K O",
    "COPY K O REPLACE",
    "HSET K O v",
    "HSETEX K PX T FIELDS 1 O v",
    "HLEN K",
    "RPUSH K a b",
    "LMOVE K O LEFT LEFT",
    "DBSIZE",
];

fn divide(fixture: &mut Fixture, count: Option<usize>) {
    let counts = count.map(|count| (fixture.shards().count(), count));
    fixture.shards_mut().held_mut().for_each(|shard| _ = shard.divide_slice(counts, &mut 1));
}

fn fill(fixture: &mut Fixture, count: usize) {
    fixture.run(&format!("MSET{}", String::from_iter((0..count).map(|n| format!(" still{n} 1")))));
}

#[test]
fn commands_and_expiry_are_unaffected_by_dividing_merging_and_splitting() {
    for seed in 0..6 {
        let (mut rng, mut pair) = (Rng::new(seed), [Fixture::new(1), Fixture::new(1)]);
        pair.iter_mut().for_each(|it| fill(it, if seed == 0 { 2500 } else { 10 }));
        for step in 1..=400 {
            let count = pair[0].shards().count();
            if step % 150 == 0 {
                pair[0].split(3 * count);
            } else if rng.below(10) == 0 {
                divide(
                    &mut pair[0],
                    [Some(3 * count), None, Some(2 * count), Some(3 * count)][step % 150 / 38],
                );
            }
            let words = COMMANDS[rng.below(COMMANDS.len() as u64) as usize].split(' ');
            let line = String::from_iter(words.map(|word| match word {
                "K" | "O" => format!("k{} ", rng.below(40)),
                "T" => format!("{} ", 1 + rng.below(200)),
                _ => format!("{word} "),
            }));
            assert_eq!(pair[0].run(&line), pair[1].run(&line), "seed {seed}: {line}");
            if step % 20 == 0 {
                pair.iter_mut().for_each(|it| it.advance_ms(20));
                // A call stops after a few segments without due keys.
                (0..12).for_each(|_| pair.iter_mut().for_each(Fixture::expire));
                assert!(contents(pair[0].shards()) == contents(pair[1].shards()), "seed {seed}");
            }
        }
    }
}

#[test]
fn scan_returns_every_key_across_a_split() {
    for split_step in [0, 3, 9] {
        let mut fixture = Fixture::new(2);
        fill(&mut fixture, 5000);
        let (mut cursor, mut keys) = ("0".to_owned(), BTreeSet::new());
        let last_step = (0..1000).find(|step| {
            let reply = fixture.run_flat(&format!("SCAN {cursor} COUNT 300"));
            let mut words = reply.split(' ').map(String::from);
            cursor = words.next().unwrap();
            keys.extend(words);
            divide(&mut fixture, (*step <= split_step).then_some(6));
            if *step == split_step {
                fixture.split(6);
            }
            cursor == "0"
        });
        assert!(last_step > Some(split_step));
        assert_eq!(keys.len(), 5000);
    }
}
