//! Fuzzes archives with corrupt objects, and with altered headers and bodies that are resealed.
//!
//! Nothing may panic, hang, or allocate from an untrusted length. Corruption without resealing is
//! rejected or harmless. A sweep keeps the newest log object.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use archive::catalogue::{Base, Catalogue, Cut, End, Head, Image, Point, Range, log_name};
use archive::expiry::{Swept, hold, sweep};
use archive::object::{Kind, Record, seal};
use archive::plan::{Plan, Target};
use archive::replay::Replay;
use archive::standby::follower::{Follower, Input, ShardState};
use archive::standby::progress::Progress;
use archive::standby::role::{Source, Standby};
use archive::store::MemoryStore;
use engine::checkpoint::packer::Packer;
use engine::command::testing::Fixture;
use engine::hash::Hasher64;
use engine::keyspace::digest::{Digest, digest_of_database};
use engine::keyspace::{Shard, Shards};
use engine::replay::apply::apply;
use engine::settings::Settings;
use serde_json::{Value, json};

use crate::differential::random::Random;

const SHARDS: u16 = 2;
const COMMANDS_PER_OBJECT: usize = 16;

/// One valid effect may make a string of 512 MiB, and the next one may copy it.
const RESIDENT_KIB_MAX: u64 = 1536 << 10;

#[derive(Clone, Default)]
struct Object {
    head: Value,
    records: Vec<(Kind, u16, u64, Vec<u8>)>,
}

type Objects = BTreeMap<String, Object>;

/// An archive with all types, and the digests of its shards at each cut (restore point).
static SAMPLE: LazyLock<(Objects, Vec<Vec<Digest>>)> = LazyLock::new(sample);

pub fn case(seed: u64) {
    let (mut random, mut objects) = (Random::new(seed), SAMPLE.0.clone());
    let (names, is_resealed) = (Vec::from_iter(SAMPLE.0.keys()), random.percent(85));
    for _ in 0..if is_resealed { random.between(1, 6) } else { 0 } {
        objects.entry(random.pick(&names).to_string()).or_default().mutate(&mut random);
    }
    let store = MemoryStore::default();
    store.objects().extend(objects.iter().map(|(name, it)| (name.clone(), it.seal(name))));
    if !is_resealed {
        let (name, other) = (*random.pick(&names), store.objects()[*random.pick(&names)].clone());
        match random.below(6) {
            0 => drop(store.objects().remove(name)),
            1 => drop(store.objects().insert(name.clone(), other)),
            _ => damage(store.objects().entry(name.clone()).or_default(), &mut random),
        }
    }
    let Ok(Some(mut catalogue)) = Catalogue::fetch(&store) else { return };
    let (time, mark) = (Target::TimeMs(random.between(0, 4000)), Target::Mark("1".into()));
    for target in [Target::Latest, time, mark] {
        let Ok(Some(plan)) = Plan::find(&store, &catalogue, &target) else { continue };
        assert!(plan.log_objects().nth(names.len()).is_none(), "a plan has too many objects");
        if let (Ok(digests), false) = (restore(&store, &plan), is_resealed) {
            assert_eq!(digests, SAMPLE.1[plan.cut.point.number as usize]);
        }
        if random.percent(10) {
            hold(&store, &plan.base, 0, seed).expect("memory takes all");
        }
    }
    if let (Some(digests), false) = (run_standby(&store, &mut random), is_resealed) {
        assert!(SAMPLE.1.contains(&digests), "a standby has the data of no cut");
    }
    let newest = || store.objects().keys().find(|name| name.starts_with("log/")).cloned();
    let (before, now_ms) = (newest(), random.between(0, 1 << 23));
    catalogue.expire(random.below(4000) as u64);
    assert!((0..4).any(|_| sweep(&store, &catalogue, now_ms) != Ok(Swept::Some)), "endless sweep");
    assert_eq!(newest(), before, "a sweep has deleted its own catalogue");
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux has it");
    let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
    assert!(peak.and_then(|kib| kib.parse().ok()) < Some(RESIDENT_KIB_MAX), "{peak:?} KiB");
}

fn restore(store: &MemoryStore, plan: &Plan) -> archive::Result<Vec<Digest>> {
    let settings = Settings::default();
    let restore_shard =
        |shard| Replay::new(plan, shard, &settings, Hasher64::new([1; 4])).run(store);
    (0..plan.images.len() as u16)
        .map(|shard| restore_shard(shard).map(|shard| digest(&shard)))
        .collect()
}

/// Runs a standby from an early cut on. Returns its data, if it catches up.
fn run_standby(store: &MemoryStore, random: &mut Random) -> Option<Vec<Digest>> {
    let (mut shards, mut follower) = (new_shards(), Follower::default());
    for nonce in (1..=8).map(|step| step << 32) {
        let state = |it: &Shard| ShardState {
            shard: it.id(),
            progress: it.upstream.as_deref().and_then(Progress::decode).unwrap_or_default(),
            has_keys: it.key_count() > 0,
            cluster_version: it.cluster_version,
        };
        let states: Vec<_> = shards.held().map(state).collect();
        let is_loading = states.iter().any(|it| it.progress.is_loading());
        let input = Input {
            role: Standby::new(Source::default(), 1),
            shards: states,
            shard_count: SHARDS.into(),
            system: Default::default(),
            until_ms: if is_loading { random.between(1000, 3000) } else { i64::MAX },
            entry: Default::default(),
            local_history: u64::MAX,
            nonce,
        };
        let output = follower.step(Ok(store), &input);
        let settings = Settings::default();
        output.batches.iter().try_for_each(|it| it.apply(&mut shards, &settings)).ok()?;
        if output.is_caught_up && !is_loading {
            return Some(shards.held().map(digest).collect());
        }
    }
    None
}

fn new_shards() -> Shards {
    let hasher = Hasher64::new([2; 4]);
    let mut shards = Shards::new(SHARDS.into(), hasher.clone());
    (0..SHARDS).for_each(|id| shards.put(Box::new(Shard::new(id, hasher.clone()))));
    shards
}

fn digest(shard: &Shard) -> Digest {
    let mut sum = Digest::default();
    (0..3).for_each(|db| sum ^= digest_of_database(shard, db));
    sum
}

impl Object {
    fn seal(&self, name: &str) -> Vec<u8> {
        let mut body = Vec::new();
        for &(kind, shard, index, ref bytes) in &self.records {
            Record { kind, shard, index, bytes }.put(&mut body);
        }
        seal(name, &self.head, &body)
    }

    fn mutate(&mut self, random: &mut Random) {
        if self.records.is_empty() || !self.head.is_null() && random.percent(60) {
            return mutate_json(&mut self.head, random);
        }
        let (at, other) = (random.below(self.records.len()), random.pick(&self.records).clone());
        match random.below(12) {
            0 => drop(self.records.remove(at)),
            1 => self.records.insert(at, other),
            2 => self.records[at].0 = *random.pick(&[Kind::Entry, Kind::Contents, Kind::Block]),
            3 => self.records[at].1 = number(random) as u16,
            4 => self.records[at].2 = number(random),
            5 => self.records[at].3 = other.3,
            _ => damage(&mut self.records[at].3, random),
        }
    }
}

/// Most changes keep the type, or the parser would refuse them all.
fn mutate_json(value: &mut Value, random: &mut Random) {
    match value {
        _ if random.percent(1) => *value = Value::Null,
        Value::Object(fields) => {
            let at = random.below(fields.len());
            mutate_json(fields.values_mut().nth(at).expect("it has so many"), random);
        }
        Value::Array(items) if !items.is_empty() => {
            match (random.below(12), random.below(items.len())) {
                (0, at) => items.truncate(at),
                (1, at) => items.push(items[at].clone()),
                (2, _) => random.shuffle(items),
                (_, at) => mutate_json(&mut items[at], random),
            }
        }
        Value::String(_) => *value = json!(random.pick(&["", "gap", "..", log_name(1).as_str()])),
        _ if random.percent(10) => *value = json!(i64::MIN >> random.below(64)),
        _ => *value = json!(number(random)),
    }
}

fn number(random: &mut Random) -> u64 {
    let numbers = [random.below(6) as u64, u64::MAX >> random.below(64), u64::MAX];
    *random.pick(&numbers)
}

fn damage(bytes: &mut Vec<u8>, random: &mut Random) {
    let at = random.below(bytes.len() + 1);
    match random.below(6) {
        _ if at == bytes.len() => bytes.push(0),
        0 => bytes.truncate(at),
        1 => {
            let varint = std::iter::repeat_n(0xff, *random.pick(&[2, 5, 9])).chain([1]);
            bytes.splice(at..=at, varint);
        }
        2 => bytes[at] = random.below(60) as u8,
        _ => bytes[at] ^= 1 << random.below(8),
    }
}

/// Each log object has one cut. The first and the last have a base.
fn sample() -> (Objects, Vec<Vec<Digest>>) {
    let (mut fixture, mut shards) = (Fixture::new(SHARDS.into()), new_shards());
    let mut objects = Objects::new();
    let mut digests = Vec::new();
    let mut index = 0;
    let mut catalogue =
        Catalogue { shards: vec![Default::default(); SHARDS.into()], ..Catalogue::default() };
    let lines = Vec::from_iter(include_str!("../../formats/commands.txt").lines());
    for (number, chunk) in (0u64..).zip(lines.chunks(COMMANDS_PER_OBJECT)) {
        let (mut records, age_ms) = (Vec::new(), number * 1000);
        let point = Point { number, object: number, time_ms: age_ms as i64, age_ms };
        let has_base = number == 0 || number as usize == (lines.len() - 1) / COMMANDS_PER_OBJECT;
        if has_base {
            catalogue.bases.push(add_base(&mut objects, &mut shards, point, index));
        }
        for (shard, payload) in chunk.iter().flat_map(|line| fixture.entries_of(line)) {
            apply(&mut shards, shard, &Settings::default(), &payload).expect("a command made it");
            index += 1;
            records.push((Kind::Entry, shard as u16, index, payload));
        }
        digests.push(shards.held().map(digest).collect::<Vec<_>>());
        let keys = shards.held().map(Shard::key_count).collect();
        let cut = Cut {
            point,
            indexes: vec![index; SHARDS.into()],
            keys,
            mark: number.to_string(),
            is_spread: false,
        };
        catalogue.marks.push((cut.mark.clone(), point));
        catalogue.ranges = vec![Range { first: Point::default(), last: point, end: End::Open }];
        catalogue.object = number;
        catalogue.last_cut = Some(cut.clone());
        let head = Head { cuts: vec![cut], catalogue: catalogue.clone() };
        objects.insert(log_name(number), Object { head: json!(head), records });
    }
    let store = MemoryStore::default();
    store.objects().extend(objects.iter().map(|(name, it)| (name.clone(), it.seal(name))));
    for (number, expected) in (0..).zip(&digests) {
        let plan = Plan::find(&store, &catalogue, &Target::Cut(number)).expect("it is sound");
        assert_eq!(plan.map(|plan| restore(&store, &plan)), Some(Ok(expected.clone())));
    }
    assert_eq!(run_standby(&store, &mut Random::new(0)).as_ref(), digests.last());
    (objects, digests)
}

fn add_base(objects: &mut Objects, shards: &mut Shards, from: Point, index: u64) -> Base {
    let name = format!("base/{:016x}-0", from.object);
    let (mut packer, mut images) = (Packer::new(SHARDS.into(), 0), Vec::new());
    shards.held_mut().for_each(|shard| packer.add_shard(shard));
    for (shard, (contents, mut output)) in (0..).zip(packer.shards) {
        output.seal();
        let (part, payload_bytes) = (format!("{name}/{shard}"), output.waiting_bytes() as u64);
        let mut records = vec![(Kind::Contents, shard, index, contents.encode())];
        records.extend(std::iter::from_fn(|| Some((Kind::Block, shard, index, output.take()?))));
        objects.insert(part.clone(), Object { head: Value::Null, records });
        images.push(Image { parts: vec![part], payload_bytes, increment_bytes: 0, index });
    }
    let base = Base { name, first_object: from.object, bytes: 0, from };
    objects.insert(base.manifest_name(), Object { head: json!(images), records: Vec::new() });
    base
}
