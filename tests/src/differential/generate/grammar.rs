//! Templates of commands. Words stand between spaces:
//!
//! | form | becomes |
//! | --- | --- |
//! | `word` | itself, in some case |
//! | `<kind>` | a value, see [`values`](super::values) |
//! | `[ … ]` | itself or nothing |
//! | `( a \| b )` | one of them |
//! | `{ a \| b }` | some of them in any order, rarely one twice |
//! | `+( … )` | itself one to five times, at times many more |

use super::values;
use crate::differential::random::Random;
use crate::differential::step::{Words, lower, name};

enum Part<'a> {
    Word(&'a str),
    Value(&'a str),
    Maybe(Vec<Part<'a>>),
    OneOf(Vec<Vec<Part<'a>>>),
    SomeOf(Vec<Vec<Part<'a>>>),
    Repeat(Vec<Part<'a>>),
}

/// A command from a template; `letter` names the keys of its family.
pub(crate) fn expand(template: &str, letter: char, random: &mut Random) -> Words {
    let mut tokens = template.split_whitespace();
    let parts = parse(&mut tokens, "").remove(0);
    let mut out = Words::new();
    write(&parts, letter, random, &mut out);
    out
}

/// Reads alternatives up to `end`.
fn parse<'a>(tokens: &mut impl Iterator<Item = &'a str>, end: &str) -> Vec<Vec<Part<'a>>> {
    let mut alternatives = vec![Vec::new()];
    while let Some(token) = tokens.next() {
        let part = match token {
            token if token == end => return alternatives,
            "|" => {
                alternatives.push(Vec::new());
                continue;
            }
            "[" => Part::Maybe(parse(tokens, "]").remove(0)),
            "(" => Part::OneOf(parse(tokens, ")")),
            "{" => Part::SomeOf(parse(tokens, "}")),
            "+(" => Part::Repeat(parse(tokens, ")").remove(0)),
            token => match token.strip_prefix('<').and_then(|rest| rest.strip_suffix('>')) {
                Some(kind) => Part::Value(kind),
                None => Part::Word(token),
            },
        };
        if let Some(last) = alternatives.last_mut() {
            last.push(part);
        }
    }
    assert!(end.is_empty(), "a template lacks {end}");
    alternatives
}

fn write(parts: &[Part<'_>], letter: char, random: &mut Random, out: &mut Words) {
    for part in parts {
        match part {
            Part::Word(word) => out.push(with_random_case(word, random)),
            Part::Value(kind) => values::push(kind, letter, random, out),
            Part::Maybe(inner) => {
                if random.percent(50) {
                    write(inner, letter, random, out);
                }
            }
            Part::OneOf(alternatives) => {
                let chosen = &alternatives[random.below(alternatives.len())];
                write(chosen, letter, random, out);
            }
            Part::SomeOf(alternatives) => {
                let chance = if random.percent(50) { 15 } else { 40 };
                let mut chosen: Vec<_> =
                    alternatives.iter().filter(|_| random.percent(chance)).collect();
                if random.percent(2) {
                    chosen.push(&alternatives[random.below(alternatives.len())]);
                }
                random.shuffle(&mut chosen);
                chosen.iter().for_each(|parts| write(parts, letter, random, out));
            }
            Part::Repeat(inner) => {
                let times = match random.below(100) {
                    0..=1 => random.between(100, 600),
                    2..=5 => random.between(6, 140),
                    _ => random.between(1, 5),
                };
                (0..times).for_each(|_| write(inner, letter, random, out));
            }
        }
    }
}

fn with_random_case(word: &str, random: &mut Random) -> Vec<u8> {
    match random.below(10) {
        0 => word.to_ascii_uppercase().into_bytes(),
        1 => word
            .bytes()
            .map(|b| if random.percent(50) { b.to_ascii_uppercase() } else { b })
            .collect(),
        _ => word.as_bytes().to_vec(),
    }
}

/// Occasionally makes a command invalid: drops, adds, repeats or replaces a word.
pub(crate) fn spoil(args: &mut Words, random: &mut Random) {
    // Keep numbers that control a wait, a reply's or value's size, or a TTL in milliseconds, and
    // those that Redis versions parse differently.
    let name = name(args);
    let keeps_numbers = name.starts_with(['b', 'p', 'x'])
        || [
            "sort",
            "rand",
            "scan",
            "setrange",
            "setbit",
            "restore",
            "lset",
            "lrem",
            "rank",
            "zrangestore",
            "zremrange",
            "zadd",
            "vadd",
            "vsim",
        ]
        .iter()
        .any(|part| name.contains(part))
        || args.iter().any(|word| matches!(lower(word).as_str(), "px" | "fields"));
    if args.len() < 2 || !random.percent(4) {
        return;
    }
    let at = 1 + random.below(args.len() - 1);
    match random.below(4) {
        0 => args.truncate(args.len() - 1),
        _ if keeps_numbers => {}
        1 => args.push(values::edge(random)),
        2 => args.insert(at, args[at].clone()),
        _ => args[at] = values::edge(random),
    }
}
