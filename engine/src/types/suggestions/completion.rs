//! Finds the best suggestions for a prefix, with the scores of Redis.
//!
//! A score falls with the square root of the length that remains to be typed. A fuzzy search also
//! takes the prefixes that are one edit away, at a lower score.
//!
//! The search always opens the branch that may hold the highest score, so it reaches the
//! suggestions in the order of the reply.

use std::collections::{BTreeMap, BTreeSet};

use search::fold_characters;

use super::tree::{Key, Node, Suggestion, Tree, with_prefix};

/// The score of a suggestion that equals the prefix, before its length counts.
const EXACT_SCORE: f32 = i32::MAX as f32;

/// The work of a lookup, in visited suggestions.
const LOOKUP_WORK: usize = 8;

struct Search<'a> {
    folded: Vec<u8>,
    typed_bytes: usize,
    /// The nodes to visit: by descending score, then by the number of their prefix, then by text.
    queue: BTreeMap<(u32, usize, Key<'a>), (&'a Node, f32)>,
    work: usize,
    work_max: usize,
}

/// The best `count` suggestions with their scores. `None` if that needs more than `work_max`.
pub(crate) fn complete<'a>(
    tree: &'a Tree,
    prefix: &[u8],
    (count, is_fuzzy): (usize, bool),
    work_max: usize,
) -> Option<Vec<(&'a Suggestion, f32)>> {
    let mut search = Search {
        folded: fold_characters(prefix).to_vec(),
        typed_bytes: prefix.len(),
        queue: BTreeMap::new(),
        work: 0,
        work_max,
    };
    let mut prefixes = vec![search.folded.clone()];
    if is_fuzzy {
        prefixes.extend(search.similar_prefixes(tree));
    }
    for (number, prefix) in prefixes.iter().enumerate() {
        search.enqueue(with_prefix(tree.roots(), prefix), number)?;
    }
    let mut best = Vec::new();
    while best.len() < count
        && let Some(((_, number, _), (node, score))) = search.queue.pop_first()
    {
        match node {
            Node::Leaf(suggestion) => best.push((suggestion, score)),
            Node::Branch { children, .. } => {
                search.enqueue(with_prefix(children, &prefixes[number]), number)?
            }
        }
    }
    Some(best)
}

impl<'a> Search<'a> {
    /// The typed prefix has the number 0. `None` beyond the limit of work.
    fn enqueue(&mut self, nodes: &'a [Node], prefix_number: usize) -> Option<()> {
        let is_misspelled = prefix_number > 0;
        for (at, node) in nodes.iter().enumerate() {
            // Skip what the typed prefix finds too. A branch ends where the next one begins.
            let is_typed = |it: &Node| it.first().folded().starts_with(&self.folded);
            let end = if let Node::Leaf(_) = node { Some(node) } else { nodes.get(at + 1) };
            if is_misspelled && is_typed(node) && end.is_some_and(is_typed) {
                continue;
            }
            let score = self.score(node, is_misspelled);
            let bits = (score + 0.0).to_bits();
            let rank = if score < 0.0 { bits } else { !bits << 1 >> 1 };
            self.queue.insert((rank, prefix_number, node.first().key()), (node, score));
        }
        self.work += 1 + nodes.len();
        (self.work <= self.work_max).then_some(())
    }

    /// The score of a leaf, or an upper bound for the scores in a branch.
    fn score(&self, node: &Node, is_misspelled: bool) -> f32 {
        let may_be_exact = !is_misspelled && node.first().folded() <= &self.folded[..];
        let own = match node {
            Node::Leaf(_) if may_be_exact => EXACT_SCORE,
            _ if may_be_exact => node.top_score().max(EXACT_SCORE),
            _ => node.top_score(),
        };
        // Redis counts the suggestion in characters, and the prefix in bytes.
        let (shortest, longest) = node.lengths();
        let distance = |length: usize| length.abs_diff(self.typed_bytes);
        let remaining = if own < 0.0 {
            // A negative score rises with the distance.
            distance(shortest.into()).max(distance(longest.into()))
        } else {
            distance(self.typed_bytes.clamp(shortest.into(), longest.into()))
        };
        let lowered = if is_misspelled { (f64::from(own) * (-2.0_f64).exp()) as f32 } else { own };
        (f64::from(lowered) / (1.0 + remaining as f64).sqrt()) as f32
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
