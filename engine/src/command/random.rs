//! Random sampling for HRANDFIELD, SRANDMEMBER and ZRANDMEMBER. A positive count selects distinct
//! elements; a negative count allows repeats.

use std::collections::HashSet;
use std::hash::Hash;

use super::parse::integer;
use crate::error::CommandError;
use crate::rng::Rng;

/// Maximum reply length for a negative count.
const REPEATED_MAX: u64 = 1 << 24;

/// Rejects `i64::MIN`, which cannot be negated.
pub fn parse_count(text: &[u8]) -> Result<i64, CommandError> {
    match integer(text)? {
        i64::MIN => Err(CommandError::new(
            "ERR value is out of range, value must between -9223372036854775807 and \
             9223372036854775807",
        )),
        count => Ok(count),
    }
}

/// Samples `-count` elements with replacement. Lazy, since that may far exceed the collection.
pub fn repeated<T>(
    count: i64,
    rng: &mut Rng,
    choose: impl Fn(u64) -> Option<T>,
) -> Result<impl ExactSizeIterator<Item = T>, CommandError> {
    let count = count.unsigned_abs();
    if count > REPEATED_MAX {
        return Err(CommandError::from_text(format!(
            "ERR value is out of range, at most {REPEATED_MAX} repeated elements, not {count}"
        )));
    }
    let choose = move |_| choose(rng.next_u64()).expect("a collection without elements is none");
    Ok((0..count as usize).map(choose))
}

/// Samples up to `count` of `len` elements without replacement.
pub fn distinct<T: Clone + Eq + Hash>(
    count: i64,
    len: usize,
    rng: &mut Rng,
    all: impl Iterator<Item = T>,
    choose: impl Fn(u64) -> Option<T>,
) -> Vec<T> {
    let count = usize::try_from(count).unwrap_or(0).min(len);
    // Rejection sampling would be slow for a large fraction, so shuffle.
    if count > len / 3 {
        let mut all: Vec<T> = all.collect();
        if count < all.len() {
            for at in 0..count {
                let other = at + rng.below((all.len() - at) as u64) as usize;
                all.swap(at, other);
            }
        }
        all.truncate(count);
        return all;
    }
    let (mut seen, mut chosen) = (HashSet::with_capacity(count), Vec::with_capacity(count));
    while chosen.len() < count {
        let Some(element) = choose(rng.next_u64()) else { break };
        if seen.insert(element.clone()) {
            chosen.push(element);
        }
    }
    chosen
}

/// How many of `len` elements a count asks for.
pub(crate) fn picks(count: i64, len: usize) -> usize {
    let picks = count.unsigned_abs() as usize;
    if count < 0 { picks } else { picks.min(len) }
}
