//! Compares the shards' memory accounting with the allocator's statistics. This is a separate
//! binary, so that it uses the server's allocator and nothing else allocates.

mod allocator;

use allocator::allocated_bytes;
use engine::args::OwnedArgs;
use engine::command::call::{self, Call, Run};
use engine::command::table;
use engine::hash::Hasher64;
use engine::keyspace::{Shard, Shards, Space};
use engine::reply::{Protocol, Reply};
use engine::rng::Rng;
use engine::settings::Settings;
use engine::types::{TYPES, ValueType};

const START_MS: i64 = 1_767_225_600_000;

struct Fixture {
    shards: Shards,
    settings: Settings,
    rng: Rng,
    now_ms: i64,
    /// The allocator's figure before there were shards.
    before_bytes: usize,
    replies: Vec<u8>,
}

impl Fixture {
    fn new(shard_count: usize) -> Fixture {
        let hasher = Hasher64::new([1, 2, 3, 4]);
        let before_bytes = allocated_bytes();
        let mut shards = Shards::new(shard_count, hasher.clone());
        (0..shard_count).for_each(|id| shards.put(Box::new(Shard::new(id as u16, hasher.clone()))));
        let (settings, rng) = (Settings::default(), Rng::new(7));
        Fixture { shards, settings, rng, now_ms: START_MS, before_bytes, replies: Vec::new() }
    }

    fn run(&mut self, words: &[&[u8]]) {
        let args = OwnedArgs::from_words(words.iter().copied());
        let spec = table::find_command(args.as_args()).expect("a command");
        let Run::Engine(handler) = spec.run else { panic!("not the engine's") };
        self.replies.clear();
        let mut call = Call {
            shared: None,
            args: args.as_args(),
            space: Space::new(&mut self.shards, &self.settings, 0, self.now_ms),
            reply: Reply::new(&mut self.replies, Protocol::Resp2),
            rng: &mut self.rng,
            block: None,
            bound: call::WorkBound::NONE,
        };
        // Samples repeat the command that creates their key.
        let may_fail = ValueType::of_group(spec.group).is_some();
        assert!(
            !call::run(handler, false, &mut call) || may_fail,
            "{}",
            self.replies.escape_ascii()
        );
        self.shards.held_mut().for_each(|shard| {
            shard.close_entry();
        });
    }

    fn line(&mut self, line: &str) {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        self.run(&words);
    }

    fn text(&mut self, len_max: u64) -> String {
        let len = 1 + self.rng.below(len_max) as usize;
        let letter = char::from(b'a' + self.rng.below(26) as u8);
        std::iter::repeat_n(letter, len).collect()
    }

    fn free_garbage(&mut self) {
        while self.shards.held_mut().any(|shard| shard.free_slice(1000) >= 1000) {}
        assert!(self.shards.held().all(|shard| shard.garbage_bytes() == 0));
    }

    /// Compares within 2 %, plus an allowance for the test's own buffers.
    #[track_caller]
    fn check(&mut self, what: &str) {
        self.replies = Vec::new();
        let effects: usize = self.shards.held().map(|shard| shard.effects.memory_bytes()).sum();
        let counted: usize = self.shards.held().map(Shard::memory_bytes).sum();
        let counted = counted + effects;
        let allocated = allocated_bytes() - self.before_bytes;
        let error = counted as f64 / allocated as f64 * 100.0 - 100.0;
        println!("{what}: counted {counted}, allocated {allocated}, {error:+.2} %");
        // The test harness keeps the output in a growing buffer.
        self.before_bytes = allocated_bytes() - allocated;
        let allowed = allocated / 50 + 4096;
        assert!(counted.abs_diff(allocated) <= allowed, "{what}: {counted} of {allocated}");
    }

    fn fill_strings(&mut self, name: &str, count: u64, len_max: u64) {
        for number in 0..count {
            let value = self.text(len_max);
            self.line(&format!("SET {name}:{number} {value}"));
        }
    }

    /// Creates `count` collections of each type, with `elements` each.
    fn fill_collections(&mut self, name: &str, count: u64, elements: u64, len_max: u64) {
        for number in 0..count {
            for element in 0..elements {
                let (value, score) = (self.text(len_max), self.rng.below(1000));
                self.line(&format!("RPUSH {name}:list:{number} {value}"));
                self.line(&format!("HSET {name}:hash:{number} field:{element} {value}"));
                self.line(&format!("SADD {name}:set:{number} {element}:{value}"));
                self.line(&format!("SADD {name}:numbers:{number} {}", element * score));
                self.line(&format!("ZADD {name}:zset:{number} {score} {element}:{value}"));
            }
        }
    }
}

#[test]
fn shards_know_what_they_take_within_two_per_cent_of_the_allocator() {
    let mut fixture = Fixture::new(3);
    fixture.check("empty shards");
    fixture.fill_strings("short", 50_000, 40);
    fixture.check("short strings");
    fixture.fill_strings("medium", 5_000, 2_000);
    fixture.fill_strings("long", 200, 200_000);
    fixture.check("strings of all lengths");
    for number in 0..50_000 {
        fixture.line(&format!("SET number:{number} {number}"));
        if number % 3 == 0 {
            fixture.line(&format!("EXPIRE number:{number} {}", 100 + number % 50));
        }
        fixture.line(&format!("APPEND short:{number} tail"));
    }
    fixture.check("numbers, times, appended strings");
    fixture.fill_collections("small", 2_000, 6, 20);
    fixture.check("small collections");
    fixture.fill_collections("medium", 40, 400, 30);
    fixture.check("medium collections");
    fixture.fill_collections("large", 2, 60_000, 40);
    fixture.check("large collections");
    fixture.fill_collections("large", 1, 2_000, 2_000);
    fixture.check("large elements");
    // Update scores and values in place, and remove elements.
    for number in 0..60_000 {
        let (value, score) = (fixture.text(60), fixture.rng.below(1000));
        fixture.line(&format!("ZADD large:zset:1 {score} {number}:x"));
        fixture.line(&format!("HSET large:hash:1 field:{number} {value}"));
        if number % 2 == 0 {
            fixture.line(&format!("SREM large:numbers:1 {number}"));
            fixture.line("LPOP large:list:1");
            fixture.line("ZPOPMIN large:zset:1");
            fixture.line(&format!("HDEL large:hash:1 field:{number}"));
        }
    }
    fixture.check("changed collections");
    fixture.now_ms += 200_000;
    for shard in fixture.shards.held_mut() {
        while shard.expire_slice(0, START_MS + 200_000, 1000) == 1000 {}
        shard.close_entry();
    }
    fixture.check("after expiry");
    for number in 0..40_000 {
        fixture.line(&format!("DEL short:{number} medium:{number} small:set:{number}"));
    }
    fixture.check("after deletions");
    fixture.line("DEL large:zset:0 large:hash:0 large:set:0 large:list:0 large:numbers:0");
    fixture.check("large values not yet freed");
    fixture.free_garbage();
    fixture.check("large values freed");
    fixture.line("FLUSHALL");
    fixture.check("flushed, not yet freed");
    let mut slices = 0;
    while fixture.shards.held_mut().any(|shard| shard.free_slice(4096) >= 4096) {
        slices += 1;
        if slices % 5 == 0 {
            fixture.check("while it is freed");
        }
    }
    fixture.free_garbage();
    fixture.check("flushed");
    check_streams(&mut fixture);
    check_extensions(&mut fixture);
    check_deadlines(&mut fixture);
}

fn check_deadlines(fixture: &mut Fixture) {
    for number in 1..=20_000 {
        for key in [0, number % 4_000] {
            fixture.line(&format!("HSETEX hash:{key} PX {number} FIELDS 1 field:{number} value"));
        }
    }
    fixture.check("fields with deadlines");
    for shard in fixture.shards.held_mut() {
        while shard.expire_slice(0, fixture.now_ms + 10_000, 1000) == 1000 {}
        shard.close_entry();
    }
    fixture.check("half of the fields expired");
    fixture.line("FLUSHALL");
    fixture.free_garbage();
    fixture.check("fields with deadlines freed");
}

fn check_streams(fixture: &mut Fixture) {
    for number in 1..=30_000 {
        let value = fixture.text(100);
        fixture.line(&format!("XADD small:{} * field {value}", number % 5_000));
        fixture.line(&format!("XADD large {number} field {value} count {number}"));
    }
    fixture.check("streams");
    fixture.line("XGROUP CREATE large group 0");
    for number in 0..10_000 {
        fixture.line(&format!("XREADGROUP GROUP group {} COUNT 3 STREAMS large >", number % 300));
        fixture.line(&format!("XADD small:{} IDMP {} {number} * f v", number % 50, number % 7));
    }
    fixture.check("pending entries and idempotent ids");
    fixture.line("XREADGROUP GROUP group 0 COUNT 9 CLAIM 0 STREAMS large >");
    for number in 1..=5_000 {
        fixture.line(&format!("XNACK large group FAIL IDS 1 {number}"));
    }
    fixture.check("released entries and the index by time");
    for number in (1..=30_000).filter(|number| number % 9 != 0) {
        fixture.line(&format!("XACKDEL large group IDS 1 {number}"));
    }
    fixture.line("COPY large copy");
    fixture.check("sparse streams");
    fixture.line("FLUSHALL");
    fixture.free_garbage();
    fixture.check("streams freed");
}

fn check_extensions(fixture: &mut Fixture) {
    for kind in TYPES {
        for (keys, rounds) in [(3_000, 1), (50, 100), (1, 5_000)] {
            for (key, round) in (0..keys * rounds).map(|nth| (nth % keys, nth / keys)) {
                for sample in kind.samples {
                    let line = sample.replace(" k ", &format!(" k{key} "));
                    let line = line.replace("{k}", &format!("{{k{key}}}"));
                    fixture.line(
                        &line.replace('#', &round.to_string()).replace("@@", &"x".repeat(100)),
                    );
                }
            }
            fixture.free_garbage();
            fixture.check(&format!("{keys} of {}", kind.name));
            fixture.line("FLUSHALL");
            fixture.free_garbage();
            fixture.check("extension values freed");
        }
    }
}
