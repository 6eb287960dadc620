//! Deliberate bugs in the single-node code, enabled one at a time. Each has a seed that fails with
//! the bug and passes without it, which shows that the simulator detects such bugs.

use faults::Fault;

use super::world::{Plan, run};
use crate::planted::{Finding, configured_for, planted, try_plan_expecting};

/// A reply, or the data after a start, contradicts what clients were told.
const WRONG_DATA: &str = "money came or went|transfers lost or doubled|possible were\
                          |had been seen before|a value that is no more|gave the same value";
/// A start finds that acknowledged entries are gone.
const LOST_ENTRIES: &str = "in no log|had been acknowledged";
/// Either of the above, or a log that the journal has not completed.
const LOST_PIECES: &str = "money came or went|transfers lost or doubled|possible were\
                           |had been seen before|a value that is no more|gave the same value\
                           |in no log|had been acknowledged|popped twice|is corrupt at";

const OF_JOURNAL: [Fault; 3] =
    [Fault::JournalIgnored, Fault::JournalUnchecked, Fault::JournaledOutOfOrder];

planted! {
    20_000;
    ReplyBeforeSync 1 WRONG_DATA
    LongEntryDurableEarly 4350 WRONG_DATA
    ReadUnreleased 225 WRONG_DATA
    DurableOutOfOrder 90 LOST_ENTRIES
    FailedWriteTaken 252 LOST_ENTRIES
    CorruptionCut 53 WRONG_DATA
    ChainUnchecked 27 LOST_ENTRIES
    LinkForgotten 415 "money came or went|transfers lost or doubled|tokens of"
    WitnessForgotten 1468 WRONG_DATA
    DecidedEarly 71 LOST_ENTRIES
    PredecessorIgnored 1155 LOST_ENTRIES
    MarkedEarly 25 LOST_ENTRIES
    HalvesTaken 25 WRONG_DATA
    CutOnce 43 LOST_ENTRIES
    VoidForgotten 9 LOST_ENTRIES
    CheckpointUnsynced 5 "damaged by a power cut"
    CheckpointUnreleased 1148 "are of different times"
    SegmentsReleasedEarly 52 LOST_ENTRIES
    NoFallback 8 ".ckpt: corrupt"
    LineJumped 427 "a changed key should have stopped|a value that is no more|possible were"
    NotifiedUnreleased 29 "marks, of which"
    UntrackedSilently 11 "a cache keeps old values"
    NoticesLeftAbroad 0 "a cache keeps old values"
    HomeForgets 9 "open.waiters.is_empty()"
    IncarnationKept 0 "an incarnation is never used twice"
    WaitsAfterEnd 749 "said no more, and waited"
    DropsAtEnd 11 "was not answered"
    SegmentsUnmissed 3 "does not miss the newest segment"
    LastIdUnresolved 0 "woke nobody"
    SaltsRepeated 1 "two starts share a salt"
    ScriptHalfSeen 77 "is in no entry"
    ScriptHalfLogged 2045 WRONG_DATA
    ScriptWaitsHolding 9 "has no holder"
    RoundUnlinked 67 WRONG_DATA
    PartsUnfenced 11 WRONG_DATA
    ReservedEntryClosed 30 "entry is not in its transaction"
    StrayKept 25 WRONG_DATA
    PooledUnfenced 277 WRONG_DATA
    ReferenceKept 0 WRONG_DATA
    IncarnationShared 2 LOST_ENTRIES
    ReadersLeftBehind 0 "a cache keeps old values"
    JournalIgnored 4 LOST_PIECES
    JournalUnchecked 60 LOST_PIECES
    JournaledOutOfOrder 11 LOST_PIECES
}

/// Some bugs need several crashes, some a log that grows long before one.
pub(crate) fn plan_to_find(seed: u64) -> Plan {
    let base = Plan { seed, clients: 6, operations: 300, crashes: 3, ..Plan::default() };
    let long = Plan { operations: 1_500, crashes: 1, ..base };
    if seed.is_multiple_of(4) { long } else { base }
}

/// Whether a seed finds a fault.
pub(crate) fn try_seed(fault: Fault, seed: u64) -> Option<Finding> {
    // Only these seeds have long entries.
    if fault == Fault::LongEntryDurableEarly && seed % 11 != 5 {
        return None;
    }
    let clients =
        if matches!(fault, Fault::LongEntryDurableEarly | Fault::PooledUnfenced) { 40 } else { 6 };
    let streams = fault == Fault::LastIdUnresolved;
    let caches = crate::planted::OF_CACHES.contains(&fault) || fault == Fault::ReadersLeftBehind;
    // These need short slices or a crowded node.
    let buggify = matches!(fault, Fault::ScriptWaitsHolding | Fault::PooledUnfenced);
    let encrypts = fault == Fault::SaltsRepeated;
    let plan = Plan { clients, buggify, caches, streams, encrypts, ..plan_to_find(seed) };
    // Shared and ordered writes leave few moments in which a crash shows these.
    let crashing = Plan { clients: 24, crashes: 30, operations: 1_500, ..plan };
    let plan = match fault {
        Fault::WitnessForgotten | Fault::ScriptHalfLogged => crashing,
        Fault::ChainUnchecked => Plan { clients: 12, operations: 600, ..crashing },
        Fault::LineJumped => Plan { crashes: 0, buggify: true, ..crashing },
        _ if OF_JOURNAL.contains(&fault) => Plan { crashes: 6, ..crashing },
        _ => plan,
    };
    configured_for(fault, |features| {
        try_plan_expecting(fault, expected_violation(fault), seed, Plan { features, ..plan }, run)
    })
}
