//! Finds the best suggestions for a prefix, with the scores of Redis.
//!
//! A score falls with the square root of the length that remains to be typed. A fuzzy search also
//! takes the prefixes that are one edit away, at a lower score.

use std::collections::{BTreeMap, BTreeSet};

use search::fold_characters;

use super::tree::{Suggestion, Tree, character_count};

/// The score of a suggestion that equals the prefix, before its length counts.
const EXACT_SCORE: f32 = i32::MAX as f32;

/// The work of a lookup, in visited suggestions.
const LOOKUP_WORK: usize = 8;

struct Search<'a> {
    folded: Vec<u8>,
    typed_bytes: usize,
    count: usize,
    /// The search has reached the prefixes that differ from the typed one.
    is_misspelled: bool,
    /// The best so far, by descending score and then in the order of their discovery.
    best: BTreeMap<(u32, usize), (&'a Suggestion, f32)>,
    work: usize,
    work_max: usize,
}

/// The best `count` suggestions with their scores. `None` if that needs more than `work_max`.
pub fn complete<'a>(
    tree: &'a Tree,
    prefix: &[u8],
    (count, is_fuzzy): (usize, bool),
    work_max: usize,
) -> Option<Vec<(&'a Suggestion, f32)>> {
    let (folded, best) = (fold_characters(prefix), BTreeMap::new());
    let typed_bytes = prefix.len();
    let mut search = Search {
        folded: folded.to_vec(),
        typed_bytes,
        count,
        is_misspelled: false,
        best,
        work: 0,
        work_max,
    };
    tree.visit(&folded, &mut search, Search::wants, Search::offer);
    if is_fuzzy {
        search.is_misspelled = true;
        for prefix in search.similar_prefixes(tree) {
            search.work += LOOKUP_WORK;
            tree.visit(&prefix, &mut search, Search::wants, Search::offer);
        }
    }
    (search.work <= work_max).then(|| search.best.into_values().collect())
}

impl<'a> Search<'a> {
    /// Whether a branch with this best score can improve the result. Suggestions that equal the
    /// prefix come first of all, so none is skipped for a worse one.
    fn wants(&mut self, top_score: f32) -> bool {
        self.work += 1;
        let worst = self.best.last_key_value().filter(|_| self.best.len() == self.count);
        self.work <= self.work_max
            && worst.is_none_or(|(_, (_, worst))| self.lowered(top_score.max(0.0)) > *worst)
    }

    fn offer(&mut self, suggestion: &'a Suggestion) {
        self.work += 1;
        if self.is_misspelled && suggestion.folded().starts_with(&self.folded) {
            return;
        }
        let own = if suggestion.folded() == self.folded { EXACT_SCORE } else { suggestion.score() };
        // Redis counts the suggestion in characters, and the prefix in bytes.
        let remaining = character_count(suggestion.text()).abs_diff(self.typed_bytes);
        let score = (f64::from(self.lowered(own)) / (1.0 + remaining as f64).sqrt()) as f32;
        let bits = (score + 0.0).to_bits();
        let rank = if score < 0.0 { bits } else { !bits << 1 >> 1 };
        let is_full = self.best.len() == self.count;
        if !is_full || self.best.last_key_value().is_some_and(|(worst, _)| rank < worst.0) {
            self.best.insert((rank, self.work), (suggestion, score));
        }
        if self.best.len() > self.count {
            self.best.pop_last();
        }
    }

    fn lowered(&self, score: f32) -> f32 {
        if self.is_misspelled { (f64::from(score) * (-2.0_f64).exp()) as f32 } else { score }
    }

    /// The prefixes that are one edit away. None is a prefix of another.
    fn similar_prefixes(&mut self, tree: &Tree) -> Vec<Vec<u8>> {
        let (mut all, mut at) = (BTreeSet::new(), 0);
        while at < self.folded.len() && self.work <= self.work_max {
            let (start, rest) = self.folded.split_at(at);
            let after = &rest[first_character(rest).len()..];
            all.insert([start, after].concat());
            let mut from = Some([start, &[0]].concat());
            while let Some(next) =
                from.and_then(|it| tree.first_from(&it)?.folded().strip_prefix(start))
            {
                let (other, last) = (first_character(next), first_character(next).len() - 1);
                all.extend([[start, other, rest].concat(), [start, other, after].concat()]);
                self.work += LOOKUP_WORK;
                let successor = other[last].checked_add(1).filter(|_| self.work <= self.work_max);
                from = successor.map(|byte| [start, &other[..last], &[byte]].concat());
            }
            at = self.folded.len() - after.len();
        }
        let mut all = Vec::from_iter(all);
        all.dedup_by(|next, kept| next.starts_with(kept));
        all
    }
}

/// The text must not be empty.
fn first_character(text: &[u8]) -> &[u8] {
    &text[..=text[1..].iter().take_while(|byte| **byte >> 6 == 2).count()]
}
