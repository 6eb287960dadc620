//! Deliberate bugs in the cluster code, enabled one at a time. Each has a seed that fails with the
//! bug and passes without it, which shows that the simulator detects such bugs.

use base::limits::ELECTION_TIMEOUT_MS;
use faults::Fault;

use super::plan::{Plan, Trouble};
use super::world::run;
use crate::planted::{Finding, configured_for, planted, try_plan_expecting};

/// The faults that need spread leaders or splits.
const OF_SPREAD: [Fault; 6] = [
    Fault::VacantTakesEntries,
    Fault::ShardUnleased,
    Fault::ShardAnswersKept,
    Fault::SpreadUnsettled,
    Fault::SplitUnawaited,
    Fault::CutUnheld,
];

/// Replicas differ, or no order of the clients' operations explains their replies.
pub(super) const WRONG_DATA: &str = "another had|Register(|Expiring(|Pair(|Counter(|List(|Tally: \
    |Documents: |several keys: |half a pair|the accounts have|is in both sets";
/// The cluster does not recover after the faults have ended.
const NO_PROGRESS: &str = "not within";
/// A node confirms entries that it then lacks. The `raft` crate asserts that this cannot happen.
const LOST_CONFIRMATION: &str = "panic: assertion `left == right` failed|is out of range";

planted! {
    5_000;
    GroupAnswersBeforeSync 83 LOST_CONFIRMATION
    LargeUnfenced 30 WRONG_DATA
    LargeEntryRepeated 2 NO_PROGRESS
    LeaseForEver 22 WRONG_DATA
    AnswersUncommitted 2 WRONG_DATA
    RepliesUnleased 226 WRONG_DATA
    EffectsKept 104 WRONG_DATA
    AppliesUncommitted 3 WRONG_DATA
    DecidedAhead 8 "which had been decided"
    ServesAtOnce 0 WRONG_DATA
    FollowerAnswers 1 WRONG_DATA
    EndForgotten 1 WRONG_DATA
    OpenTaken 33 WRONG_DATA
    DirectoriesUnchecked 83 NO_PROGRESS
    TunnelRepeats 249 WRONG_DATA
    WatchForgotten 80 WRONG_DATA
    LeasesToldKept 395 WRONG_DATA
    RemovesAnyway 69 NO_PROGRESS
    ReceivedUnchecked 196 "no valid checkpoint reaches it"
    ServesUnraised 1 "serves at version"
    VersionsUnchecked 260 "requires version"
    CheckpointUnsynced 0 "damaged: "
    HandoverUndrained 45 "its client was cut off"
    ExpiryUnlogged 0 WRONG_DATA
    JsonEditUnlogged 0 WRONG_DATA
    BloomEditUnlogged 0 WRONG_DATA
    SuggestionEditUnlogged 0 WRONG_DATA
    SketchEditUnlogged 0 WRONG_DATA
    SeriesEditUnlogged 0 WRONG_DATA
    ArrayEditUnlogged 0 WRONG_DATA
    VectorSetEditUnlogged 0 WRONG_DATA
    EventUnlogged 0 WRONG_DATA
    RollbackSkipped 0 "extension types disagree"
    FollowerUnindexed 1 "search: "
    SearchUnfenced 18 "search: "
    SearchPartial 2 "search: "
    FollowerExpires 1 WRONG_DATA
    SendsOnlyServing 54 NO_PROGRESS
    PiecesMixed 655 "no valid checkpoint reaches it"
    FirstEntryIgnored 70 WRONG_DATA
    OwnEntryUncounted 1 "not within|an entry that was never closed"
    FullAwaitsMarker 18 NO_PROGRESS
    MarkerUnsaid 11 NO_PROGRESS
    ReplayOvertaken 143 "was answered|not a value"
    OutIgnored 81 "has too many holders"
    LeavesAlone 1172 NO_PROGRESS
    WaitingQueued 225 "was answered"
    AskersUnseen 4 NO_PROGRESS
    ShorterAtOnce 6565 WRONG_DATA
    StartsUnchecked 38 NO_PROGRESS
    HoldersAssumed 0 "WAIT said"
    HeardUnreleased 19 "was heard at"
    NotifiedUnreleased 4 "marks, of which"
    CacheOutlivesLeader 181 "a cache keeps old values"
    WitnessForgotten 413 "several keys: "
    MovedToOwnCore 0 "not core "
    MovedUnnoted 0 "without its redirected commands"
    DoubtDenied 207 WRONG_DATA
    GrowsUndrained 42 "Raft groups start only after"
    GrowsUndecided 51 WRONG_DATA
    AsideUnchecked 344 WRONG_DATA
    RevokedUnconfirmed 10 "was taken away|was granted"
    RevokedOnOneCore 4 "was taken away|was granted"
    ReadsUnaligned 10 "a read sees half a transaction"
    CheckpointUnaligned 21 "a read sees half a transaction"
    ScriptsUnshared 26 "has lost its script"
    SettingsIgnored 0 "a write ran with"
    EventRepeated 19 "was recorded twice"
    WritesUnleased 309 "a write ran with"
    TokenOutlivesExpiry 28 "has expired, and it is served"
    VotesUnarchived 124 "has a gap"
    GapUnrecorded 160 "and the leader had"
    BaseTooEarly 5 "is missing"
    TimeGoesBack 15 "the time of Cut"
    ArchivesUndecided 16 "restored with other data"
    MembershipResetsSettings 8 "the founder's setting"
    NamesForgotten 3 NO_PROGRESS
    VotesUnmet 15 "leads without its directory"
    MembershipUnmarked 21 "without a replica"
    LivingNodeReplaced 49 "it was always heard"
    ReplacedTooEarly 5 "copies of shard"
    DeadReplicasKept 23 "healing: not within"
    PinsUnchecked 1 "another key than its pin"
    ReadsWithoutCopy 6 WRONG_DATA
    VacantTakesEntries 0 WRONG_DATA
    ShardUnleased 446 WRONG_DATA
    ShardAnswersKept 28 WRONG_DATA
    SpreadUnsettled 202 WRONG_DATA
    SplitUnawaited 223 WRONG_DATA
    CutUnheld 84 "is there without"
    SplitTailUnarchived 6 "and the leader had|restored with other data|is there without"
    SplitLogUnchecked 68 "was split at entry|another had|Register(|Pair(|Counter(|List("
    SplitSettledEarly 156 "has no valid checkpoint"
    StandbyRepeats 43 "differs from"
    PromotesEarly 1 "differs from cut"
    SealIgnored 0 "in vain for the seal|a sealed primary takes a write"
    SealUnchecked 1 "a replaced primary takes a write"
    SwitchIgnoresMemory 3 "OOM command|differs from|Register(|Pair(|Counter(|List("
    ReaderSkipsGap 8 "differs from"
}

/// These need a second cluster.
const OF_STANDBYS: [Fault; 6] = [
    Fault::StandbyRepeats,
    Fault::PromotesEarly,
    Fault::SealIgnored,
    Fault::SealUnchecked,
    Fault::SwitchIgnoresMemory,
    Fault::ReaderSkipsGap,
];

/// The number of fault kinds when the first seeds here were found.
const ORIGINAL_FAULT_KINDS: usize = 17;

/// The base plan for tests, with most options of [`Plan`] off.
pub fn plan(seed: u64) -> Plan {
    let nodes = if seed.is_multiple_of(4) { 5 } else { 3 };
    let shards = 1 + (seed % 3) as u16 * 2;
    let cores = 1 + (seed / 3 % 3) as u16;
    Plan {
        seed,
        features: Default::default(),
        nodes,
        shards,
        cores,
        clients: 6,
        operations: 250,
        kinds: ORIGINAL_FAULT_KINDS,
        only: None,
        election_timeout_ms: ELECTION_TIMEOUT_MS,
        retimed: false,
        buggify: false,
        upgrades: false,
        is_old: false,
        keeps_entries: false,
        waits: false,
        ending_keys: false,
        tells: false,
        caches: false,
        rights: false,
        probes: false,
        searches: false,
        events: false,
        archives: false,
        archive_mistakes: false,
        delays_standby: false,
        encrypts: false,
        tallies: false,
        documents: false,
        ends: false,
        transactions_percent: 0,
        forgetful: false,
        proves: false,
        redirects: false,
        named: false,
        hesitates: false,
        grows: false,
        spreads: false,
        splits: false,
        heals: false,
        loses_node: false,
        has_read_replica: false,
        wipes_many: false,
        watches_files: false,
        has_large_commands: matches!(seed % 7, 2 | 3),
        has_large_strings: seed % 11 == 5,
        all_huge: false,
    }
}

/// A plan that exposes `fault` quickly.
pub(crate) fn plan_to_find(fault: Fault, seed: u64) -> Plan {
    let base = plan(seed);
    let longer = Plan { nodes: 3, operations: 400, ..base };
    let small = Plan { shards: 1, cores: 1, ..longer };
    // Short elections let a run have many.
    let hasty = Plan { only: Some(Trouble::Isolation), election_timeout_ms: 100, ..longer };
    match fault {
        Fault::AnswersUncommitted => {
            Plan { only: Some(Trouble::Isolation), operations: base.operations, ..small }
        }
        Fault::DecidedAhead => {
            Plan { shards: 3, cores: 1, transactions_percent: 75, operations: 600, ..hasty }
        }
        // A logged message follows its write in any case, if both are in one shard.
        Fault::HeardUnreleased => {
            Plan { tells: true, is_old: true, shards: 1, cores: 1, operations: 600, ..hasty }
        }
        Fault::FirstEntryIgnored => {
            let wide = Plan { shards: 3, cores: 1, buggify: true, clients: 12, ..hasty };
            Plan { transactions_percent: 75, operations: 800, ..wide }
        }
        Fault::EventRepeated => {
            Plan { events: true, only: Some(Trouble::Connections), operations: 2_000, ..small }
        }
        // A leader must be replaced while paused within a turn.
        Fault::RepliesUnleased | Fault::LeaseForEver => {
            let operations = if fault == Fault::LeaseForEver { 1_500 } else { 800 };
            Plan { only: Some(Trouble::PauseInTurn), election_timeout_ms: 60, operations, ..small }
        }
        Fault::DirectoriesUnchecked => Plan { only: Some(Trouble::Wipe), ..base },
        Fault::StartsUnchecked => {
            Plan { only: Some(Trouble::OldDirectory), operations: 1_200, ..small }
        }
        Fault::WatchForgotten => {
            let only = Some(Trouble::Failover);
            Plan { only, buggify: true, operations: 3_000, clients: 24, ..small }
        }
        // Parts of one transaction on several shards.
        Fault::OpenTaken => Plan { shards: 3, cores: 1, buggify: true, ..longer },
        Fault::EndForgotten => {
            let wide = Plan { shards: 3, cores: 3, buggify: true, clients: 12, ..hasty };
            Plan { only: Some(Trouble::Kill), transactions_percent: 100, operations: 800, ..wide }
        }
        // The old leader must not learn of its successor.
        Fault::LeasesToldKept => {
            Plan { only: Some(Trouble::FailoverDeaf), shards: 1, cores: 2, ..longer }
        }
        // The timeout change alone separates the old leader from its peers best.
        Fault::ShorterAtOnce => {
            let only = Some(Trouble::PartitionsEnd);
            let shards = 1;
            let cores = 1;
            let election_timeout_ms = 1_000;
            Plan { only, shards, cores, election_timeout_ms, retimed: true, ..longer }
        }
        Fault::ServesUnraised => Plan { upgrades: true, ..longer },
        Fault::VersionsUnchecked => {
            Plan { upgrades: true, shards: 1, cores: 1, operations: 800, ..hasty }
        }
        Fault::ReceivedUnchecked => Plan { buggify: true, ..longer },
        Fault::MovedUnnoted | Fault::DoubtDenied => Plan { redirects: true, ..base },
        Fault::MovedToOwnCore => {
            Plan { seed: 2 * seed + 1, redirects: true, shards: 3, cores: 3, ..base }
        }
        Fault::HoldersAssumed => Plan { waits: true, ..base },
        // The source must be lost and the copy survive, so they need separate cores.
        Fault::WitnessForgotten => {
            let only = Some([Trouble::PowerCut, Trouble::Isolation][seed as usize % 2]);
            let clients = [4, 8, 16][seed as usize % 3];
            let wide = Plan { shards: 5, cores: 3, only, buggify: true, clients, ..hasty };
            Plan { transactions_percent: 100, operations: 1_200, ..wide }
        }
        Fault::CheckpointUnsynced => Plan { only: Some(Trouble::PowerCut), ..base },
        // Without redirects, most of the clients would get their replies after all.
        Fault::HandoverUndrained => Plan {
            redirects: true,
            only: Some(Trouble::Failover),
            shards: 3,
            clients: 24,
            operations: 2_000,
            ..longer
        },
        // No faults.
        Fault::FollowerExpires => {
            Plan { only: Some(Trouble::PartitionsEnd), ending_keys: true, ..base }
        }
        Fault::RemovesAnyway => Plan {
            only: Some(Trouble::Remove),
            buggify: true,
            forgetful: true,
            operations: 800,
            ..small
        },
        Fault::WaitingQueued => {
            let only = Some(Trouble::Failover);
            let wide = Plan { clients: 12, shards: 1, cores: 1, only, buggify: true, ..longer };
            Plan { transactions_percent: 75, hesitates: true, ..wide }
        }
        Fault::ReplayOvertaken => {
            let busy = Plan { cores: 2, clients: 24, operations: 2_000, ..small };
            Plan { only: Some(Trouble::Failover), buggify: true, election_timeout_ms: 100, ..busy }
        }
        Fault::LeavesAlone => {
            let wide = Plan { shards: 5, cores: 3, clients: 24, buggify: true, ..longer };
            Plan { only: Some(Trouble::Stop), transactions_percent: 100, operations: 1_200, ..wide }
        }
        // All nodes change address, and can be found only by host name.
        Fault::NamesForgotten => Plan { only: Some(Trouble::Move), named: true, ..longer },
        Fault::AskersUnseen => Plan { only: Some(Trouble::Move), ..longer },
        // A seed with which every COPY is large, and a leader that is cut off.
        Fault::LargeUnfenced => {
            let (seed, only) = (7 * seed + 2, Some(Trouble::Isolation));
            Plan { seed, only, shards: 1, cores: 1, transactions_percent: 100, ..longer }
        }
        Fault::LargeEntryRepeated => Plan { seed: 7 * seed + 2, nodes: 3, shards: 1, ..base },
        Fault::OwnEntryUncounted => Plan { shards: 3, cores: 1, ..base },
        _ => short_retention_plan(fault, Plan { forgetful: true, ..base }),
    }
}

/// Like `plan_to_find`, for bugs that need checkpoint transfers.
fn short_retention_plan(fault: Fault, base: Plan) -> Plan {
    let killed = Plan { only: Some(Trouble::Kill), nodes: 3, cores: 1, ..base };
    match fault {
        // Shards have different leaders for a while.
        Fault::SendsOnlyServing => Plan { shards: 3, ..killed },
        Fault::PiecesMixed => {
            Plan { shards: 1, operations: 1_500, election_timeout_ms: 100, ..killed }
        }
        // One shard learns an outcome from a checkpoint before another shard knows it.
        Fault::FullAwaitsMarker => Plan { shards: 3, transactions_percent: 100, ..killed },
        Fault::MarkerUnsaid => Plan { shards: 3, cores: 1, transactions_percent: 75, ..base },
        Fault::OutIgnored => {
            // A shard is rebuilt only if its in-memory state cannot be kept.
            let only = Some(Trouble::PauseInTurn);
            let busy = Plan { clients: 16, operations: 1_200, election_timeout_ms: 100, ..killed };
            Plan { shards: 3, cores: 3, transactions_percent: 75, only, ..busy }
        }
        Fault::RevokedUnconfirmed | Fault::RevokedOnOneCore | Fault::TokenOutlivesExpiry => {
            Plan { rights: true, only: Some(Trouble::Partition), shards: 1, cores: 2, ..killed }
        }
        // A follower aligns its reads itself only while it has no leader.
        Fault::CheckpointUnaligned => {
            let wide = Plan { probes: true, shards: 3, cores: 3, operations: 1_500, ..killed };
            Plan { only: Some(Trouble::Isolation), election_timeout_ms: 60, ..wide }
        }
        Fault::ReadsUnaligned | Fault::ScriptsUnshared | Fault::SettingsIgnored => {
            Plan { probes: true, shards: 3, cores: 3, ..killed }
        }
        Fault::WritesUnleased => Plan {
            probes: true,
            only: Some(Trouble::Partition),
            shards: 3,
            operations: 600,
            forgetful: false,
            ..killed
        }
        .spread(),
        Fault::GrowsUndrained | Fault::GrowsUndecided => {
            let quiet = Plan { only: Some(Trouble::PartitionsEnd), forgetful: false, ..killed };
            Plan { grows: true, shards: 3, cores: 3, transactions_percent: 100, ..quiet }
        }
        Fault::TimeGoesBack => Plan { archives: true, only: Some(Trouble::WallClock), ..killed },
        Fault::BaseTooEarly => Plan { archives: true, only: Some(Trouble::Partition), ..killed },
        Fault::VotesUnarchived => Plan { archives: true, ..killed },
        Fault::GapUnrecorded => {
            let only = Some(Trouble::Partition);
            Plan { archives: true, only, shards: 1, operations: 600, ..killed }
        }
        Fault::ArchivesUndecided => {
            let wide = Plan { shards: 3, transactions_percent: 75, operations: 500, ..killed };
            Plan { archives: true, only: Some(Trouble::Isolation), ..wide }
        }
        Fault::VotesUnmet | Fault::MembershipUnmarked => {
            let grows = fault == Fault::MembershipUnmarked;
            Plan { nodes: 3, grows, wipes_many: true, only: Some(Trouble::Wipe), ..base }
        }
        Fault::MembershipResetsSettings => {
            Plan { nodes: 3, grows: true, only: Some(Trouble::Remove), ..base }
        }
        Fault::LivingNodeReplaced | Fault::ReplacedTooEarly => {
            Plan { only: Some(Trouble::Partition), ..base }.with_loss()
        }
        Fault::DeadReplicasKept => {
            Plan { nodes: 4, only: Some(Trouble::Partition), ..base }.with_loss().spread()
        }
        Fault::PinsUnchecked => Plan { proves: true, only: Some(Trouble::OtherKey), ..killed },
        Fault::SplitTailUnarchived | Fault::SplitLogUnchecked | Fault::SplitSettledEarly => {
            let archives = fault == Fault::SplitTailUnarchived;
            let only = (fault == Fault::SplitSettledEarly).then_some(Trouble::PowerCutOfAll);
            Plan { nodes: 3, archives, only, forgetful: false, ..base }.split()
        }
        Fault::ReaderSkipsGap => {
            Plan { nodes: 3, shards: 3, only: Some(Trouble::Partition), ..base }
        }
        _ if OF_STANDBYS.contains(&fault) => Plan { nodes: 3, shards: 3, forgetful: false, ..base },
        // Only fields of hashes and members of sets expire.
        Fault::ExpiryUnlogged => Plan { tallies: true, ..killed },
        Fault::JsonEditUnlogged
        | Fault::BloomEditUnlogged
        | Fault::SuggestionEditUnlogged
        | Fault::SketchEditUnlogged
        | Fault::SeriesEditUnlogged
        | Fault::ArrayEditUnlogged
        | Fault::VectorSetEditUnlogged
        | Fault::EventUnlogged
        | Fault::RollbackSkipped => Plan { documents: true, ..killed },
        _ => Plan { forgetful: false, ..base },
    }
}

fn multi_leader_plan(fault: Fault, base: Plan) -> Plan {
    if fault == Fault::SplitUnawaited {
        return Plan { nodes: 3, clients: 12, only: Some(Trouble::PauseInTurn), ..base }.split();
    }
    let base =
        Plan { nodes: 3, shards: 2, cores: 2, operations: 600, clients: 12, ..base }.spread();
    match fault {
        Fault::ReadsWithoutCopy => {
            Plan { nodes: 5, probes: true, only: Some(Trouble::PartitionsEnd), ..base }
        }
        Fault::VacantTakesEntries => Plan { nodes: 5, only: Some(Trouble::PartitionsEnd), ..base },
        Fault::SpreadUnsettled => Plan {
            shards: 3,
            only: Some(Trouble::PowerCut),
            buggify: true,
            transactions_percent: 75,
            ..base
        },
        Fault::CutUnheld => {
            let (only, transactions_percent) = (Some(Trouble::PartitionsEnd), 0);
            let busy = Plan { clients: 60, operations: 4_000, transactions_percent, ..base };
            Plan { archives: true, shards: 5, cores: 1, only, ..busy }
        }
        _ => Plan { only: Some(Trouble::Isolation), ..base },
    }
}

/// Whether a seed finds a fault.
pub(crate) fn try_seed(fault: Fault, seed: u64) -> Option<Finding> {
    let plan = match crate::planted::OF_CACHES.contains(&fault) {
        true => Plan {
            caches: true,
            only: Some(Trouble::Isolation),
            nodes: 3,
            shards: 1,
            cores: 1,
            ..plan(seed)
        },
        false if fault == Fault::SearchPartial => {
            Plan { searches: true, ..multi_leader_plan(fault, plan(seed)) }
        }
        false if matches!(fault, Fault::FollowerUnindexed | Fault::SearchUnfenced) => {
            Plan { searches: true, only: Some(Trouble::Isolation), ..plan(seed) }
        }
        false if OF_SPREAD.contains(&fault) || fault == Fault::ReadsWithoutCopy => {
            multi_leader_plan(fault, plan(seed))
        }
        false => plan_to_find(fault, seed),
    };
    let run = if OF_STANDBYS.contains(&fault) { super::standby::run } else { run };
    configured_for(fault, |features| {
        try_plan_expecting(fault, expected_violation(fault), seed, Plan { features, ..plan }, run)
    })
}
