use std::collections::BTreeMap;

use super::completion::complete;
use super::tree::{Suggestion, Tree};
use crate::command::testing::Fixture;
use crate::rng::Rng;
use crate::types::Object;

fn random_text(rng: &mut Rng, len_max: u64) -> String {
    (0..=rng.below(len_max)).map(|_| ['a', 'b', 'B', 'é', 'z'][rng.below(5) as usize]).collect()
}

/// The fewest edits that turn `typed` into a prefix of `text`, up to 2.
fn distance(typed: &[char], text: &[char]) -> i32 {
    let same = typed.iter().zip(text).take_while(|(a, b)| a == b).count();
    let (typed, text) = (&typed[same..], &text[same..]);
    let Some(rest) = typed.get(1..) else { return 0 };
    let later = text.get(1..).unwrap_or_default();
    2 - i32::from(text.starts_with(rest) || later.starts_with(rest) || later.starts_with(typed))
}

#[test]
fn completions_equal_a_scan_through_random_edits() {
    let mut tree = Tree::default();
    let mut model = BTreeMap::new();
    let mut rng = Rng::new(1);
    for round in 0..12_000 {
        let (text, score) = (random_text(&mut rng, 5), rng.below(1000) as f32 - 100.0);
        // The first rounds have only negative scores, and the next ones many ties.
        let score = match round {
            ..1000 => -1.0 - score.abs(),
            1000..3000 => score.signum(),
            _ => score,
        };
        let is_added = rng.below(12_000) >= round;
        tree.set(
            text.as_bytes(),
            Suggestion::new(text.as_bytes(), score, b"").filter(|_| is_added),
        );
        _ = if is_added { model.insert(text, score) } else { model.remove(&text) };
        assert_eq!(tree.len(), model.len());
        if round % 30 != 0 {
            continue;
        }
        let (typed, is_fuzzy) = (random_text(&mut rng, 4), rng.below(2) == 0);
        let folded = |text: &str| Vec::from_iter(text.to_lowercase().chars());
        let score_of = |(text, score): (&String, &f32)| {
            let edits = Some(distance(&folded(&typed), &folded(text)))
                .filter(|it| *it <= is_fuzzy.into())?;
            let own = if folded(text) == folded(&typed) { i32::MAX as f32 } else { *score };
            let lowered = (f64::from(own) * f64::from(-2 * edits).exp()) as f32;
            let remaining = text.chars().count().abs_diff(typed.len());
            let score = (f64::from(lowered) / (1.0 + remaining as f64).sqrt()) as f32;
            Some((score, (edits, text.to_lowercase(), text.clone())))
        };
        let mut wanted = Vec::from_iter(model.iter().filter_map(score_of));
        wanted.sort_by(|a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
        let wanted = wanted.iter().take(7).map(|(score, (_, _, text))| (text.as_bytes(), *score));
        let found = complete(&tree, typed.as_bytes(), (7, is_fuzzy), usize::MAX).unwrap();
        let found = found.iter().map(|(it, score)| (it.text(), *score));
        assert_eq!(Vec::from_iter(found), Vec::from_iter(wanted), "{typed} {is_fuzzy}");
    }
    model.keys().for_each(|text| tree.set(text.as_bytes(), None));
    assert_eq!(tree.memory_bytes(), Tree::default().memory_bytes());
}

#[test]
fn a_search_skips_branches_with_low_scores_and_stops_at_its_bound() {
    let mut tree = Tree::default();
    for number in 0..20_000 {
        let text = format!("a{number:05}");
        let score = if number % 4000 == 0 { 100.0 } else { 1.0 / (1 + number) as f32 };
        tree.set(text.as_bytes(), Suggestion::new(text.as_bytes(), score, b""));
    }
    assert_eq!(complete(&tree, b"a", (5, false), 1000).unwrap()[4].0.text(), b"a16000");
    assert!(complete(&tree, b"a", (5000, false), 1000).is_none());
}

#[test]
fn a_search_skips_most_suggestions_with_equal_negative_or_rising_scores() {
    // With rising scores, a branch's best and shortest texts differ, which loosens its bound.
    for (step, work_max, wanted) in [
        (0.0, 400, ["word0", "word1"]),
        (-1.0, 400, ["word0", "word1"]),
        (1.0, 4000, ["word19999", "word19998"]),
    ] {
        let mut tree = Tree::default();
        for number in 0..20_000 {
            let (text, score) = (format!("word{number}"), f32::signum(step) + step * number as f32);
            tree.set(text.as_bytes(), Suggestion::new(text.as_bytes(), score, b""));
        }
        for (typed, is_fuzzy) in [("wo", false), ("wo", true), ("wrd", true)] {
            let found = complete(&tree, typed.as_bytes(), (2, is_fuzzy), work_max).unwrap();
            assert_eq!([found[0].0.text(), found[1].0.text()], wanted.map(str::as_bytes));
        }
    }
}

/// The payload is Redis 7.4's.
#[test]
fn dumps_of_redis_are_restored() {
    let payload =
        b"\x07\x81\xb6\xb8\x9e\xb7*^\xd0\x01\x02\x03\x05\x06hello\0\x04\0\0\0\0\0\0\0@\x05\x01\0\
        \x05\x05help\0\x04\0\0\0\0\0\0\x04@\x05\x01\0\x05\x0cHello World\0\x04\0\0\0\0\0\0\xf0?\
        \x05\x02p\0\0\x0c\0\x94,\xf3\x0fb\xed\xb0\x90";
    let mut fixture = Fixture::new(1);
    assert_eq!(fixture.run_words(&[b"RESTORE", b"k", b"0", payload]), b"+OK\r\n");
    fixture.check_flat(&[
        ("FT.SUGLEN k", ":3"),
        ("FT.SUGGET k HEL MAX 2 WITHSCORES", "help 1.7677669525146484 hello 1.154700517654419"),
        ("FT.SUGADD k help inf", ":3"),
        ("FT.SUGADD k help -inf INCR", "-ERR invalid score"),
    ]);
}
