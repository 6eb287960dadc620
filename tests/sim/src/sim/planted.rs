//! Deliberate bugs in the single-node code, enabled one at a time. Each has a seed that fails with
//! the bug and passes without it, which shows that the simulator detects such bugs.

use replication::fault::Fault;

use super::world::{Plan, run};
use crate::planted::{Finding, planted, try_plan};

planted! {
    20_000;
    reply_before_sync ReplyBeforeSync 0
    long_entry_durable_early LongEntryDurableEarly 445
    read_unreleased ReadUnreleased 78
    durable_out_of_order DurableOutOfOrder 10
    failed_write_taken FailedWriteTaken 58
    corruption_cut CorruptionCut 24
    chain_unchecked ChainUnchecked 5302
    link_forgotten LinkForgotten 9
    witness_forgotten WitnessForgotten 1169
    decided_early DecidedEarly 80
    predecessor_ignored PredecessorIgnored 653
    marked_early MarkedEarly 5
    halves_taken HalvesTaken 5
    cut_once CutOnce 804
    void_forgotten VoidForgotten 25
    checkpoint_unsynced CheckpointUnsynced 0
    checkpoint_unreleased CheckpointUnreleased 737
    segments_released_early SegmentsReleasedEarly 14
    no_fallback NoFallback 11
    line_jumped LineJumped 2032
    notified_unreleased NotifiedUnreleased 0
    untracked_silently UntrackedSilently 11
    notices_left_abroad NoticesLeftAbroad 0
    home_forgets HomeForgets 0
    incarnation_kept IncarnationKept 0
    waits_after_end WaitsAfterEnd 365
    drops_at_end DropsAtEnd 5
    segments_unmissed SegmentsUnmissed 1
    last_id_unresolved LastIdUnresolved 0
    salts_repeated SaltsRepeated 1
    script_half_seen ScriptHalfSeen 1
    script_half_logged ScriptHalfLogged 29
    script_waits_holding ScriptWaitsHolding 237
    round_unlinked RoundUnlinked 5
    parts_unfenced PartsUnfenced 13
    reserved_entry_closed ReservedEntryClosed 0
    stray_kept StrayKept 29
    pooled_unfenced PooledUnfenced 12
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
    try_plan(
        fault,
        seed,
        Plan { clients, buggify, caches, streams, encrypts, ..plan_to_find(seed) },
        run,
    )
}
