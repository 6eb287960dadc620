//! Operations on a term's occurrences, which are sorted by document and position.

use super::segment::Occurrence;

#[inline]
pub fn by_document(all: &[Occurrence]) -> impl Iterator<Item = &[Occurrence]> {
    all.chunk_by(|a, b| a.doc == b.doc)
}

#[inline]
pub fn occurrences_in(all: &[Occurrence], doc: u16) -> Option<&[Occurrence]> {
    by_document(&all[all.partition_point(|it| it.doc < doc)..]).next().filter(|it| it[0].doc == doc)
}

/// Whether `width` consecutive words include an occurrence from each list.
#[inline]
pub fn has_window(lists: &mut [&[Occurrence]], width: u64, in_order: bool) -> bool {
    loop {
        let head = |at: &usize| lists[*at][0].position();
        let lagging = match (1..lists.len()).find(|at| in_order && head(at) <= head(&(at - 1))) {
            Some(at) => at,
            None => {
                let first = (0..lists.len()).min_by_key(head).unwrap_or(0);
                if (0..lists.len()).all(|at| head(&at) - head(&first) < width) {
                    return true;
                }
                first
            }
        };
        lists[lagging] = &lists[lagging][1..];
        if lists[lagging].is_empty() {
            return false;
        }
    }
}
