//! Operations on a term's occurrences, which are sorted by document and position.

use super::segment::Occurrence;

#[inline]
pub(crate) fn by_document(all: &[Occurrence]) -> impl Iterator<Item = &[Occurrence]> {
    all.chunk_by(|a, b| a.doc == b.doc)
}

/// The occurrences from a document on. It is fastest if that document is near the start.
#[inline]
pub(crate) fn skip_to(all: &[Occurrence], doc: u16) -> &[Occurrence] {
    let is_before = |it: &Occurrence| it.doc < doc;
    match all.get(16).is_some_and(is_before) {
        true => &all[all.partition_point(is_before)..],
        false => &all[all.iter().take_while(|it| is_before(it)).count()..],
    }
}

/// Whether each list has an occurrence such that at most `slop` other words lie between them.
///
/// As in Redis, one word may stand for several lists: for any that are adjacent if `in_order` is
/// set, and otherwise for all but one. Each such list then allows one more word in between.
#[inline]
pub(crate) fn has_window(lists: &mut [&[Occurrence]], slop: u32, in_order: bool) -> bool {
    let (slop, all) = (u64::from(slop), 0..lists.len());
    loop {
        let head = |at: &usize| lists[*at][0].position();
        let lagging = if in_order {
            match all.clone().skip(1).find(|at| head(at) < head(&(at - 1))) {
                Some(at) => at,
                None if all.clone().all(|at| head(&at) - head(&0) <= slop + at as u64) => {
                    return true;
                }
                None => 0,
            }
        } else {
            let first = all.clone().min_by_key(head).unwrap_or(0);
            let span = all.clone().map(|at| head(&at) - head(&first)).max().unwrap_or(0);
            if (1..slop + lists.len() as u64).contains(&span) {
                return true;
            }
            first
        };
        lists[lagging] = &lists[lagging][1..];
        if lists[lagging].is_empty() {
            return false;
        }
    }
}
