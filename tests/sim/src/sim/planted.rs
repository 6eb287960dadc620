//! Deliberate bugs in the single-node code, enabled one at a time. Each has a seed that fails with
//! the bug and passes without it, which shows that the simulator detects such bugs.

use replication::fault::Fault;

use super::world::{Plan, run};
use crate::planted::{Finding, planted, try_plan};

planted! {
    20_000;
    reply_before_sync ReplyBeforeSync 0
    long_entry_durable_early LongEntryDurableEarly 2480
    read_unreleased ReadUnreleased 77
    durable_out_of_order DurableOutOfOrder 9
    failed_write_taken FailedWriteTaken 39
    corruption_cut CorruptionCut 19
    chain_unchecked ChainUnchecked 4707
    link_forgotten LinkForgotten 7
    witness_forgotten WitnessForgotten 879
    decided_early DecidedEarly 65
    predecessor_ignored PredecessorIgnored 198
    marked_early MarkedEarly 4
    halves_taken HalvesTaken 4
    cut_once CutOnce 375
    void_forgotten VoidForgotten 19
    checkpoint_unsynced CheckpointUnsynced 0
    checkpoint_unreleased CheckpointUnreleased 605
    segments_released_early SegmentsReleasedEarly 12
    no_fallback NoFallback 11
    line_jumped LineJumped 1876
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
    round_unlinked RoundUnlinked 0
    parts_unfenced PartsUnfenced 0
    scatter_jumps_line ScatterJumpsLine 0
    reserved_entry_closed ReservedEntryClosed 0
    stray_kept StrayKept 0
    pooled_unfenced PooledUnfenced 0
}

/// Some bugs need several crashes, some a log that grows long before one.
pub fn plan_to_find(seed: u64) -> Plan {
    let usual = Plan { seed, clients: 6, operations: 300, crashes: 3, ..Plan::default() };
    let long = Plan { operations: 1_500, crashes: 1, ..usual };
    if seed.is_multiple_of(4) { long } else { usual }
}

/// Whether a seed finds a fault.
pub fn try_seed(fault: Fault, seed: u64) -> Option<Finding> {
    let streams = fault == Fault::LastIdUnresolved;
    let caches = Fault::OF_CACHES.contains(&fault);
    // These need short slices, short turns or a crowded node.
    let buggify = matches!(
        fault,
        Fault::ScriptWaitsHolding | Fault::ScatterJumpsLine | Fault::PooledUnfenced
    );
    let encrypts = fault == Fault::SaltsRepeated;
    try_plan(fault, seed, Plan { buggify, caches, streams, encrypts, ..plan_to_find(seed) }, run)
}
