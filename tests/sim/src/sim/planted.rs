//! Deliberate bugs in the single-node code, enabled one at a time. Each has a seed that fails with
//! the bug and passes without it, which shows that the simulator detects such bugs.

use replication::fault::Fault;

use super::world::{Plan, run};
use crate::planted::{Finding, planted, try_plan_expecting};

/// A reply, or the data after a start, contradicts what clients were told.
const WRONG_DATA: &str = "money came or went|transfers lost or doubled|possible were\
                          |had been seen before|a value that is no more|gave the same value";
/// A start finds that acknowledged entries are gone.
const LOST_ENTRIES: &str = "in no log|had been acknowledged";

planted! {
    20_000;
    reply_before_sync ReplyBeforeSync 1 WRONG_DATA
    long_entry_durable_early LongEntryDurableEarly 2480 WRONG_DATA
    read_unreleased ReadUnreleased 173 WRONG_DATA
    durable_out_of_order DurableOutOfOrder 18 LOST_ENTRIES
    failed_write_taken FailedWriteTaken 103 LOST_ENTRIES
    corruption_cut CorruptionCut 125 WRONG_DATA
    chain_unchecked ChainUnchecked 5641 LOST_ENTRIES
    link_forgotten LinkForgotten 24 WRONG_DATA
    witness_forgotten WitnessForgotten 2362 WRONG_DATA
    decided_early DecidedEarly 94 LOST_ENTRIES
    predecessor_ignored PredecessorIgnored 1214 LOST_ENTRIES
    marked_early MarkedEarly 12 LOST_ENTRIES
    halves_taken HalvesTaken 9 WRONG_DATA
    cut_once CutOnce 846 LOST_ENTRIES
    void_forgotten VoidForgotten 26 LOST_ENTRIES
    checkpoint_unsynced CheckpointUnsynced 2 "damaged by a power cut"
    checkpoint_unreleased CheckpointUnreleased 806 "are of different times"
    segments_released_early SegmentsReleasedEarly 44 LOST_ENTRIES
    no_fallback NoFallback 12 ".ckpt: corrupt"
    line_jumped LineJumped 3824 WRONG_DATA
    notified_unreleased NotifiedUnreleased 0 "marks, of which"
    untracked_silently UntrackedSilently 11 "a cache keeps old values"
    notices_left_abroad NoticesLeftAbroad 0 "a cache keeps old values"
    home_forgets HomeForgets 0 "open.waiters.is_empty()"
    incarnation_kept IncarnationKept 0 "an incarnation is never used twice"
    waits_after_end WaitsAfterEnd 497 "said no more, and waited"
    drops_at_end DropsAtEnd 11 "was not answered"
    segments_unmissed SegmentsUnmissed 2 "does not miss the newest segment"
    last_id_unresolved LastIdUnresolved 0 "woke nobody"
    salts_repeated SaltsRepeated 1 "two starts share a salt"
    script_half_seen ScriptHalfSeen 1 "is in no entry"
    script_half_logged ScriptHalfLogged 29 WRONG_DATA
    script_waits_holding ScriptWaitsHolding 237 "has no holder"
    round_unlinked RoundUnlinked 17 WRONG_DATA
    parts_unfenced PartsUnfenced 13 WRONG_DATA
    reserved_entry_closed ReservedEntryClosed 0 "entry is not in its transaction"
    stray_kept StrayKept 105 WRONG_DATA
    pooled_unfenced PooledUnfenced 209 WRONG_DATA
    reference_kept ReferenceKept 0 WRONG_DATA
}

/// Some bugs need several crashes, some a log that grows long before one.
pub fn plan_to_find(seed: u64) -> Plan {
    let base = Plan { seed, clients: 6, operations: 300, crashes: 3, ..Plan::default() };
    let long = Plan { operations: 1_500, crashes: 1, ..base };
    if seed.is_multiple_of(4) { long } else { base }
}

/// Whether a seed finds a fault.
pub fn try_seed(fault: Fault, seed: u64) -> Option<Finding> {
    // Only these seeds have long entries.
    if fault == Fault::LongEntryDurableEarly && seed % 11 != 5 {
        return None;
    }
    let clients =
        if matches!(fault, Fault::LongEntryDurableEarly | Fault::PooledUnfenced) { 40 } else { 6 };
    let streams = fault == Fault::LastIdUnresolved;
    let caches = Fault::OF_CACHES.contains(&fault);
    // These need short slices or a crowded node.
    let buggify = matches!(fault, Fault::ScriptWaitsHolding | Fault::PooledUnfenced);
    let encrypts = fault == Fault::SaltsRepeated;
    let plan = Plan { clients, buggify, caches, streams, encrypts, ..plan_to_find(seed) };
    crate::ordering::disabled(|| {
        crate::tiering::enabled_if(fault == Fault::ReferenceKept, || {
            try_plan_expecting((fault, expected_violation(fault)), seed, plan, run)
        })
    })
}
