//! Tests that applying a command's logged effects to a copy gives the same state as running it.
//! Commands come from the differential tester, and the fixture checks after each one.

use std::collections::BTreeSet;

use engine::command::call::Run;
use engine::command::spec::flag::WRITE;
use engine::command::table;
use engine::command::testing::Fixture;
use engine::tier::{COLD, Tiering};
use engine::types::ValueType;
use tests::differential::generate::{families, seed_steps};
use tests::differential::step::{Kind, Words, name, show};
use tests::words;

/// Seeds per family, and commands per seed.
const SEEDS: u64 = 6;
const COMMANDS: usize = 1000;

/// Duration of the tester's wait step.
const WAIT_MS: i64 = 6;

/// The generator has only commands that a peer can answer.
const NEWER_THAN_PEERS: [&str; 9] = [
    "rpush from:list a b c",
    "lmovem from:list to:list left right count 2 bulk",
    "blmovem from:list to:list left left 0",
    "zadd from:zset 1 a 2 b",
    "zmove from:zset to:zset min",
    "zmovemember from:zset to:zset members 1 b",
    "bzmove to:zset from:zset max 0",
    "xadd marked:stream 1-1 f v",
    "xidmprecord marked:stream producer name 1-1",
];

#[test]
fn generated_commands_obey_the_law_of_effects() {
    let mut changed = BTreeSet::new();
    for (place, family) in families().into_iter().enumerate() {
        for seed in 0..SEEDS {
            let seed = place as u64 * SEEDS + seed;
            let steps = seed_steps(seed, COMMANDS, &[family.to_owned(), "generic".to_owned()]);
            let mut fixture = Fixture::new(1 + (seed % 3) as usize);
            for step in &steps {
                for words in &step.commands {
                    if run(&mut fixture, words, seed) {
                        changed.insert(name(words));
                    }
                }
                if step.kind == Kind::Wait {
                    fixture.advance_ms(WAIT_MS);
                }
            }
            run(&mut fixture, &words!["ft.create", "i", "schema", "f", "tag"], seed);
            if run(&mut fixture, &words!["ft.drop", "i"], seed) {
                changed.insert("ft.drop".to_owned());
            }
            for line in NEWER_THAN_PEERS {
                let words: Vec<_> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
                if run(&mut fixture, &words, seed) {
                    changed.insert(name(&words));
                }
            }
            // The tester begins each seed with FLUSHALL.
            if run(&mut fixture, &words!["flushall"], seed) {
                changed.insert("flushall".to_owned());
            }
        }
    }
    // The generator has no commands of modules. `engine::types` checks theirs in the same way.
    let writes = table::all()
        .filter(|spec| ValueType::of_group(spec.group).is_none())
        .filter(|spec| spec.has(WRITE) && matches!(spec.run, Run::Engine(_)))
        .map(|spec| spec.name.to_owned());
    let never: Vec<String> = writes.filter(|name| !changed.contains(name)).collect();
    assert!(never.is_empty(), "no seed has these change anything: {never:?}");
}

#[test]
fn undone_commands_leave_nothing() {
    for (place, family) in families().into_iter().enumerate() {
        for seed in (0..4).map(|nth| place as u64 * 4 + nth) {
            let steps = seed_steps(seed, COMMANDS / 2, &[family.to_owned(), "generic".to_owned()]);
            let commands: Vec<&Words> = steps.iter().flat_map(|step| &step.commands).collect();
            let mut fixture = Fixture::new(1 + (seed % 3) as usize);
            // Every value is large, except with one seed in four.
            let small = if seed % 4 == 0 { 128 } else { 0 };
            let limits = &mut fixture.settings.encoding;
            limits.hash_max_listpack_entries = small;
            limits.set_max_listpack_entries = small;
            for script in commands.chunks([20, 1, 5, 40][seed as usize % 4]) {
                let words: Vec<Vec<&[u8]>> =
                    script.iter().map(|words| words.iter().map(Vec::as_slice).collect()).collect();
                if let Err(error) = fixture.try_undone(&words, small) {
                    let shown: Vec<String> = script.iter().map(|words| show(words)).collect();
                    panic!("seed {seed}, {shown:#?}: {error}");
                }
                script.iter().for_each(|words| _ = run(&mut fixture, words, seed));
                fixture.advance_ms(1);
            }
        }
    }
}

/// A command that uses a value which its row does not declare would get `COLD`.
#[test]
fn commands_and_their_undoing_work_on_cold_values() {
    for (seed, family) in (0..).zip(families()) {
        let steps = seed_steps(seed, COMMANDS / 2, &[family.to_owned(), "generic".to_owned()]);
        let mut fixture = Fixture::new(1 + (seed % 3) as usize);
        fixture.settings.tiering = Tiering::in_memory(&Default::default());
        for command in steps.iter().flat_map(|step| &step.commands) {
            let words = [Vec::from_iter(command.iter().map(Vec::as_slice))];
            let ran = fixture.try_undone(&words, 0).and_then(|()| fixture.try_words(&words[0]));
            let ran = ran.unwrap_or_else(|error| panic!("seed {seed}, {}: {error}", show(command)));
            assert!(
                ran.is_none_or(|it| !String::from_utf8_lossy(&it.reply).contains(COLD)),
                "{}",
                show(command)
            );
        }
        assert!(fixture.settings.tiering.store.is_some_and(|it| it.usage().file_bytes > 0));
    }
}

/// Whether the command had effects.
fn run(fixture: &mut Fixture, words: &Words, seed: u64) -> bool {
    if name(words) == "select" {
        let database = words.get(1).and_then(|word| std::str::from_utf8(word).ok()?.parse().ok());
        fixture.db = database.filter(|database| *database < 16).unwrap_or(fixture.db);
        return false;
    }
    let words_run: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    match fixture.try_words(&words_run) {
        Ok(ran) => ran.is_some_and(|ran| ran.changed),
        Err(error) => panic!("seed {seed}, {}: {error}", show(words)),
    }
}
