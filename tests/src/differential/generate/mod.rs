//! Random commands from a seed.
//!
//! # Layout
//! - [`grammar`]: templates of commands, and how one becomes words.
//! - [`values`]: values for placeholders.
//! - `generic`, `strings`, `hashes`, `lists`, `sets`, `zsets`: the templates, family by family.
//! - [`transactions`]: MULTI, WATCH and related commands.

mod arrays;
mod bitmaps;
mod generic;
mod geo;
pub(crate) mod grammar;
mod hash_expiry;
mod hashes;
mod hyperloglogs;
mod lists;
mod sets;
mod streams;
mod strings;
mod transactions;
mod values;
mod vectors;
mod zsets;

use super::random::Random;
use super::step::{Kind, Step, Words, lower, name};
use crate::words;

/// A family's templates, with weights, and the letter of its keys.
pub struct Family {
    pub name: &'static str,
    pub letter: char,
    pub templates: &'static [(u32, &'static str)],
}

static FAMILIES: &[&Family] = &[
    &generic::FAMILY,
    &strings::FAMILY,
    &strings::COMPARE,
    &strings::DELIFEQ,
    &bitmaps::FAMILY,
    &bitmaps::NEWER,
    &hyperloglogs::FAMILY,
    &geo::FAMILY,
    &hashes::FAMILY,
    &lists::FAMILY,
    &sets::FAMILY,
    &zsets::FAMILY,
    &streams::FAMILY,
    &streams::NEWER,
    &streams::IDEMPOTENT,
    &streams::RELEASED,
    &hash_expiry::FAMILY,
    &hash_expiry::SETS,
    &arrays::FAMILY,
    &vectors::FAMILY,
];

/// The families that need more than Redis 7.0, with the first version to compare them with.
const MIN_VERSIONS: &[(&str, (u32, u32))] = &[
    ("arrays", (8, 8)),
    ("bitmaps-8.2", (8, 2)),
    ("compare", (8, 8)),
    ("delifeq", (9, 0)),
    ("hash-expiry", (8, 8)),
    ("set-expiry", (8, 12)),
    ("streams-8.2", (8, 2)),
    ("streams-8.6", (8, 6)),
    ("streams-8.8", (8, 8)),
    ("vectors", (8, 8)),
];

/// The names of the families that a version of Redis has.
pub fn families_of(version: (u32, u32)) -> Vec<String> {
    let includes = |family: &&str| {
        MIN_VERSIONS.iter().all(|(name, since)| name != family || version >= *since)
    };
    families().into_iter().filter(includes).map(str::to_owned).collect()
}

/// The families' names.
pub fn families() -> Vec<&'static str> {
    FAMILIES.iter().map(|family| family.name).collect()
}

/// Generates at least `count` commands for a seed. `only` restricts the families.
pub fn seed_steps(seed: u64, count: usize, only: &[String]) -> Vec<Step> {
    let mut random = Random::new(seed);
    let chosen: Vec<&Family> = FAMILIES
        .iter()
        .copied()
        .filter(|family| only.is_empty() || only.iter().any(|name| name == family.name))
        .collect();
    // Each seed favours few families, so that their values grow.
    let favourite = *random.pick(&chosen);
    let mut steps = Vec::new();
    let mut sum = 0;
    while sum < count {
        let family = if random.percent(50) { favourite } else { *random.pick(&chosen) };
        let step = match random.below(100) {
            0..=2 => transactions::step(&mut random, family, &chosen),
            3 => short_ttl_step(&mut random, family),
            _ => family_step(&mut random, family),
        };
        sum += step.commands.len();
        steps.push(step);
    }
    steps
}

/// One command of a family, with its prerequisites.
pub(crate) fn family_step(random: &mut Random, family: &Family) -> Step {
    let template = *random.weighted(family.templates);
    let mut args = grammar::expand(template, family.letter, random);
    grammar::spoil(&mut args, random);
    // This word was drawn as an invalid one, but Redis 8.8 accepts it. A transcript tests that.
    if let Some(at) =
        args.windows(2).position(|it| lower(&it[0]) == "aggregate" && it[1] == b"COUNT")
    {
        args[at + 1] = b"MEAN".into();
    }
    let kind = match name(&args).as_str() {
        "spop" => Kind::Pop,
        "scan" | "hscan" | "sscan" | "zscan" => Kind::Scan,
        _ => Kind::Plain,
    };
    let mut commands: Vec<Words> = candidates_query(&args).into_iter().collect();
    let follow_up = expiry_trigger(&args).or_else(|| compensating_write(&args));
    commands.push(args);
    commands.extend(follow_up);
    Step { kind, commands }
}

/// A write that cancels a known difference in a command's side effects.
fn compensating_write(args: &Words) -> Option<Words> {
    let includes = |option| args.iter().any(|arg| lower(arg) == option);
    match (name(args).as_str(), &args[1..]) {
        // Redis stores the count in the value. This makes it stale in both servers.
        ("pfcount", [key]) => {
            Some(words!["SETRANGE", key.clone(), "8", i64::MIN.to_le_bytes().to_vec()])
        }
        // Redis makes these changes without failing a WATCH.
        ("pfdebug", [_, key]) => Some(words!["PFMERGE", key.clone()]),
        ("bitfield", [key, ..]) if includes("fail") => Some(words!["APPEND", key.clone(), ""]),
        // These fail a WATCH in Redis even if they change nothing.
        ("vadd" | "vrem" | "vsetattr", _) => Some(words!["UNWATCH"]),
        _ => None,
    }
}

/// Accesses a key that may expire as soon as it is set: Redis counts it until then.
fn expiry_trigger(args: &Words) -> Option<Words> {
    let absolute = |arg: &Vec<u8>| matches!(lower(arg).as_str(), "exat" | "pxat");
    let key = args.get(1).filter(|_| name(args) == "set" && args.iter().any(absolute))?;
    Some(words!["EXISTS", key.clone()])
}

/// The query that lists all candidates of a random command.
fn candidates_query(args: &Words) -> Option<Words> {
    let key = args.get(1).cloned();
    match (name(args).as_str(), key) {
        ("randomkey", _) => Some(words!["KEYS", "*"]),
        ("pfcount", Some(key)) if args.len() == 2 => Some(words!["PFADD", key]),
        ("srandmember", Some(key)) => Some(words!["SMEMBERS", key]),
        ("vrandmember", Some(key)) => Some(words!["VRANGE", key, "-", "+"]),
        ("hrandfield", Some(key)) => Some(words!["HGETALL", key]),
        ("zrandmember", Some(key)) => Some(words!["ZRANGE", key, "0", "-1", "WITHSCORES"]),
        _ => None,
    }
}

/// Gives a key a short TTL, then reads it.
fn short_ttl_step(random: &mut Random, family: &Family) -> Step {
    let key = values::key(family.letter, random);
    let set = match random.below(4) {
        0 => words!["SET", key.clone(), "x", "PX", "1"],
        1 => words!["PSETEX", key.clone(), "2", "x"],
        2 => words!["GETEX", key.clone(), "PX", "1"],
        _ => words!["PEXPIRE", key.clone(), "1"],
    };
    Step { kind: Kind::Wait, commands: vec![set, words!["EXISTS", key]] }
}
