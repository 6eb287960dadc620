//! The second part of the reply of FT.PROFILE, in the form of Redis 8. All shards count as one.

use search::profile::{Clause, Profile};
use search::rows::Partial;

use super::info::Item::{self, Count, Double, List, Map, Text};
use crate::reply::Reply;

/// The name of a stage after matching, and the number of rows that it has yielded.
pub(super) type Stage = (&'static str, usize);

/// The first stage has the number of matches.
pub(super) fn write(
    reply: &mut Reply<'_>,
    profile: &Profile,
    partial: &Partial,
    (stages, elapsed_ns): (&[Stage], u64),
) {
    let processors = stages.iter().map(|(name, count)| {
        Map(vec![("Type", Text(name.as_bytes())), ("Results processed", Count(*count))])
    });
    let shard = Map(vec![
        ("Total profile time", Double(elapsed_ns as f64 / 1e6)),
        ("Warning", List(vec![Text(b"None")])),
        ("Iterators profile", iterator(&profile.root, partial, stages[0].1)),
        ("Result processors profile", List(processors.collect())),
    ]);
    Map(vec![("Shards", List(vec![shard])), ("Coordinator", Map(Vec::new()))]).write(reply);
}

fn iterator<'a>(clause: &'a Clause, partial: &Partial, result_count: usize) -> Item<'a> {
    let (count, estimated_ms) = clause.counts(partial, result_count);
    let mut pairs = vec![("Type", Text(clause.kind.as_bytes()))];
    pairs.extend(clause.term.as_ref().map(|term| ("Term", Text(term.as_bytes()))));
    pairs.extend([("Time", Double(estimated_ms)), ("Number of reading operations", Count(count))]);
    let mut children = clause.children.iter().map(|it| iterator(it, partial, result_count));
    match clause.kind {
        "INTERSECT" | "UNION" => pairs.push(("Child iterators", List(children.collect()))),
        _ => pairs.extend(children.next().map(|child| ("Child iterator", child))),
    }
    Map(pairs)
}
