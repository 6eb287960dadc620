//! An item of the tree: a member with the first 48 bits of its score, in twelve bytes. A search
//! follows the pointer only where these bits do not decide.
//!
//! The *rough* score is the score with its last 16 bits cleared. It keeps 37 binary digits, and a
//! greater score never has a smaller one.

use std::cmp::Ordering;

use super::member::Member;
use crate::defrag::Defrag;

const DROPPED_BITS: u32 = 16;
const DROPPED_MASK: u64 = (1 << DROPPED_BITS) - 1;

pub(super) struct Item {
    /// The pointer tag holds the 16 score bits after `top_bits`.
    member: Member,
    top_bits: u32,
}

impl Item {
    pub(super) fn new(mut member: Member) -> Self {
        let bits = member.score().to_bits();
        member.set_tag((bits >> DROPPED_BITS) as u16);
        Self { member, top_bits: (bits >> 32) as u32 }
    }

    pub(super) fn copy(&self) -> Self {
        Self::new(self.member.clone())
    }

    #[inline]
    pub(super) fn score(&self) -> f64 {
        self.member.score()
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        self.member.bytes()
    }

    /// Compares by score, then by member.
    #[inline]
    pub(super) fn compare(&self, score: f64, bytes: &[u8]) -> Ordering {
        let rough = f64::from_bits(score.to_bits() & !DROPPED_MASK);
        order(self.rough_score(), rough).then_with(|| self.compare_exactly(score, bytes))
    }

    #[inline]
    pub(super) fn compare_to(&self, other: &Item) -> Ordering {
        order(self.rough_score(), other.rough_score())
            .then_with(|| self.compare_exactly(other.score(), other.bytes()))
    }

    /// Tests the score against a monotonic predicate, avoiding a dereference if possible.
    #[inline]
    pub(super) fn score_meets(&self, mut condition: impl FnMut(f64) -> bool) -> bool {
        let near = self.rough_score();
        let far = f64::from_bits(near.to_bits() | DROPPED_MASK);
        let met = condition(near);
        if near.is_infinite() || met == condition(far) { met } else { condition(self.score()) }
    }

    #[inline]
    fn rough_score(&self) -> f64 {
        f64::from_bits(
            u64::from(self.top_bits) << 32 | u64::from(self.member.tag()) << DROPPED_BITS,
        )
    }

    fn compare_exactly(&self, score: f64, bytes: &[u8]) -> Ordering {
        order(self.score(), score).then_with(|| self.bytes().cmp(bytes))
    }

    /// Returns the member if it has moved. Other handles still refer to the old copy.
    pub(super) fn relocate(&mut self, defrag: &mut Defrag) -> Option<&Member> {
        self.member = self.member.relocated(defrag)?;
        Some(&self.member)
    }
}

#[inline]
fn order(one: f64, other: f64) -> Ordering {
    one.partial_cmp(&other).expect("a score is never NaN")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn close_scores_are_ordered_exactly() {
        assert_eq!(size_of::<Item>(), 12);
        let mut rng = Rng::new(3);
        let mut scores = vec![f64::INFINITY, f64::MAX, 0.0];
        for base in [0.0, 1.0, 1_767_225_600_000.0, 9e15_f64] {
            scores.extend((0..50).map(|_| {
                let steps = rng.below(4) << rng.below(19);
                f64::from_bits(base.to_bits() + steps.saturating_sub(rng.below(2)))
            }));
        }
        let scores: Vec<f64> = scores.iter().flat_map(|score| [*score, -score]).collect();
        for (&one, &other) in scores.iter().flat_map(|a| scores.iter().map(move |b| (a, b))) {
            let bytes = [rng.below(3) as u8];
            let item = Item::new(Member::new(one, &[1])).copy();
            let expected = (one, [1]).partial_cmp(&(other, bytes));
            assert_eq!(Some(item.compare(other, &bytes)), expected);
            assert_eq!(Some(item.compare_to(&Item::new(Member::new(other, &bytes)))), expected);
            assert_eq!(item.score_meets(|score| score < other), one < other);
            assert_eq!(item.score_meets(|score| score <= other), one <= other);
        }
    }
}
