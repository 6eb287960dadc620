//! Fuzzes BF.LOADCHUNK and RESTORE with the dumps of random filters, intact and damaged.
//!
//! An intact dump gives an equal filter. A rejected one changes nothing. An accepted one replays
//! from its logged effects, survives another dump, and never loses an item.

use engine::command::testing::Fixture;
use engine::keyspace::{Shard, ValueRef};
use engine::rdb;

use super::rdb::damage;
use crate::differential::random::Random;
use crate::differential::step::Words;

pub fn case(seed: u64) {
    let (mut random, mut fixture) = (Random::new(seed), Fixture::new(1));
    fixture.settings.maxmemory_bytes = 1 << 16;
    let items: String = (0..=random.below(40)).map(|item| format!(" {item}")).collect();
    let (capacity, expansion) = (1 + random.below(30), random.below(4));
    let rate = random.pick(&["0.9", "0.01", "1e-9", "1e-300"]);
    fixture.run(&format!(
        "BF.INSERT k CAPACITY {capacity} ERROR {rate} EXPANSION {expansion} ITEMS{items}"
    ));
    let [mut restore, mut chunks] = round_trip(&mut fixture);
    let payload = &mut restore[0][3];
    let (encoding, value) = rdb::unseal(payload).expect("it was just dumped");
    *payload = [&[encoding.kind], value].concat();
    damage(payload, &mut random);
    rdb::seal(payload, encoding.version);
    let at = random.below(chunks.len()) * random.below(2);
    match random.below(4) {
        0 => chunks[at][2] = (random.next_u64() as i64 >> random.below(64)).to_string().into(),
        _ => damage(&mut chunks[at][3], &mut random),
    }
    for commands in [restore, chunks] {
        load(&mut fixture, &commands);
        for item in ["a", "b", "c"] {
            let is_added = fixture.run(&format!("BF.ADD k {item}")).starts_with(':');
            assert_eq!(fixture.run_flat(&format!("BF.EXISTS k {item}")) == ":1", is_added);
        }
        fixture.run("BF.INFO k");
        fixture.run("BF.DEBUG k");
        if fixture.run_flat("TYPE k") == "+MBbloom--" {
            round_trip(&mut fixture);
        }
    }
}

/// Recreates the filter with RESTORE and with BF.LOADCHUNK, and returns these commands.
fn round_trip(fixture: &mut Fixture) -> [Vec<Words>; 2] {
    let stored = fixture
        .shards()
        .held()
        .flat_map(Shard::entries)
        .next()
        .map(|it| it.1.resident().expect("nothing is cold here"));
    let Some(value @ ValueRef::Extension(filter)) = stored else { panic!("there is no filter") };
    let restore = vec![b"RESTORE".into(), b"k".into(), b"0".into(), rdb::dump(value)];
    let (mut chunks, load_commands) = (Vec::new(), filter.kind().load_commands);
    load_commands.expect("filters have chunks")(filter, b"k", &mut |args| {
        chunks.push(args.iter().map(|arg| arg.to_vec()).collect());
    });
    let (command_lists, digest) = ([vec![restore], chunks], fixture.run("DEBUG DIGEST"));
    for commands in &command_lists {
        load(fixture, commands);
        assert_eq!(fixture.run("DEBUG DIGEST"), digest);
    }
    command_lists
}

fn load(fixture: &mut Fixture, commands: &[Words]) {
    fixture.run("DEL k");
    for args in commands {
        let args: Vec<_> = args.iter().map(Vec::as_slice).collect();
        let ran = fixture.try_words(&args).expect("effects replay").expect("the engine runs it");
        assert_eq!(ran.changed, ran.reply == b"+OK\r\n");
    }
}

#[test]
fn first_seeds_pass() {
    (0..200).for_each(case);
}
