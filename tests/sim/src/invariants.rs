//! Shows that the server's own assertions stop planted bugs before a client sees wrong data. The
//! simulators check each reply, so a run that ends at an assertion has had no wrong one before.

use faults::Fault;
use replication::invariant::enforce_in;

use crate::features::Selection;
use crate::planted::{configured_for, failure_with};
use crate::{cluster_sim, sim};

const SEEDS_MAX: u64 = 40;

/// Every seed that fails at all must fail at the assertion, so the first such seed is enough.
#[track_caller]
fn check<O>(fault: Fault, violation: &str, run: impl Fn(u64, Selection) -> Result<O, String>) {
    let failure_of =
        |seed| configured_for(fault, |features| failure_with(fault, || run(seed, features)));
    let failure = enforce_in(|| (0..SEEDS_MAX).find_map(failure_of)).unwrap_or_default();
    let is_assertion = failure.starts_with("panic: an invariant is broken: ");
    assert!(is_assertion && failure.contains(violation), "{fault:?} causes {failure:?}");
}

#[test]
fn bugs_of_a_node_stop_at_an_assertion() {
    for (fault, violation) in [
        (Fault::ReplyBeforeSync, "replies do not wait for the log"),
        (Fault::DurableOutOfOrder, "durable up to"),
        (Fault::MarkedEarly, "logged as decided"),
        (Fault::DecidedEarly, "lacks a part"),
        (Fault::CheckpointUnreleased, "a checkpoint has"),
        (Fault::SegmentsReleasedEarly, "no checkpoint has"),
    ] {
        check(fault, violation, |seed, features| {
            sim::world::run(sim::world::Plan { features, ..sim::planted::plan_to_find(seed) })
        });
    }
}

#[test]
fn bugs_of_a_cluster_stop_at_an_assertion() {
    for (fault, violation) in [
        (Fault::GroupAnswersBeforeSync, "before it is durable"),
        (Fault::AppliesUncommitted, "is not committed"),
        (Fault::AnswersUncommitted, "is not committed"),
        (Fault::DecidedAhead, "logged as decided"),
        (Fault::EffectsKept, "changes beyond"),
        (Fault::ServesAtOnce, "begins to serve"),
    ] {
        check(fault, violation, |seed, features| {
            let plan = cluster_sim::planted::plan_to_find(fault, seed);
            cluster_sim::world::run(cluster_sim::plan::Plan { features, ..plan })
        });
    }
}
