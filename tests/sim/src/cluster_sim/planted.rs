//! Deliberate bugs in the cluster code, enabled one at a time. Each has a seed that fails with the
//! bug and passes without it, which shows that the simulator detects such bugs.

use replication::fault::Fault;
use server::limits::ELECTION_TIMEOUT_MS;

use super::plan::{Plan, Trouble};
use super::world::run;
use crate::planted::{Finding, planted, try_plan_expecting};

/// Replicas differ, or no order of the clients' operations explains their replies.
pub(super) const WRONG_DATA: &str = "another had|Register(|Expiring(|Pair(|Counter(|List(|Tally: \
    |Documents: |several keys: |half a pair|the accounts have|is in both sets";
/// The cluster does not recover after the faults have ended.
const NO_PROGRESS: &str = "not within";
/// A node confirms entries that it then lacks. The `raft` crate asserts that this cannot happen.
const LOST_CONFIRMATION: &str = "panic: assertion `left == right` failed|is out of range";

planted! {
    5_000;
    group_answers_before_sync GroupAnswersBeforeSync 119 LOST_CONFIRMATION
    large_unfenced LargeUnfenced 30 WRONG_DATA
    large_entry_repeated LargeEntryRepeated 0 NO_PROGRESS
    lease_for_ever LeaseForEver 7354 WRONG_DATA
    answers_uncommitted AnswersUncommitted 119 WRONG_DATA
    replies_unleased RepliesUnleased 160 WRONG_DATA
    effects_kept EffectsKept 120 WRONG_DATA
    applies_uncommitted AppliesUncommitted 0 WRONG_DATA
    decided_ahead DecidedAhead 710 "which had been decided"
    serves_at_once ServesAtOnce 1 WRONG_DATA
    follower_answers FollowerAnswers 4 WRONG_DATA
    end_forgotten EndForgotten 401 WRONG_DATA
    open_taken OpenTaken 30 WRONG_DATA
    directories_unchecked DirectoriesUnchecked 55 NO_PROGRESS
    tunnel_repeats TunnelRepeats 148 WRONG_DATA
    watch_forgotten WatchForgotten 882 WRONG_DATA
    leases_told_kept LeasesToldKept 235 WRONG_DATA
    removes_anyway RemovesAnyway 2682 NO_PROGRESS
    received_unchecked ReceivedUnchecked 623 "no valid checkpoint reaches it"
    emits_unraised EmitsUnraised 12 "requires version"
    versions_unchecked VersionsUnchecked 505 "requires version"
    checkpoint_unsynced CheckpointUnsynced 0 "damaged: "
    handover_undrained HandoverUndrained 732 "its client was cut off"
    expiry_unlogged ExpiryUnlogged 0 WRONG_DATA
    json_edit_unlogged JsonEditUnlogged 0 WRONG_DATA
    bloom_edit_unlogged BloomEditUnlogged 0 WRONG_DATA
    suggestion_edit_unlogged SuggestionEditUnlogged 0 WRONG_DATA
    sketch_edit_unlogged SketchEditUnlogged 0 WRONG_DATA
    series_edit_unlogged SeriesEditUnlogged 0 WRONG_DATA
    event_unlogged EventUnlogged 0 WRONG_DATA
    rollback_skipped RollbackSkipped 0 "extension types disagree"
    follower_unindexed FollowerUnindexed 0 "search: "
    search_unfenced SearchUnfenced 8 "search: "
    search_partial SearchPartial 8 "search: "
    follower_expires FollowerExpires 0 WRONG_DATA
    sends_only_serving SendsOnlyServing 42 NO_PROGRESS
    pieces_mixed PiecesMixed 1496 "no valid checkpoint reaches it"
    first_entry_ignored FirstEntryIgnored 190 WRONG_DATA
    own_entry_uncounted OwnEntryUncounted 0 NO_PROGRESS
    full_awaits_marker FullAwaitsMarker 7 NO_PROGRESS
    marker_unsaid MarkerUnsaid 28 NO_PROGRESS
    replay_overtaken ReplayOvertaken 4666 "was answered"
    out_ignored OutIgnored 256 "has too many holders"
    leaves_alone LeavesAlone 190 NO_PROGRESS
    waiting_queued WaitingQueued 174 "was answered"
    askers_unseen AskersUnseen 10 NO_PROGRESS
    shorter_at_once ShorterAtOnce 4700 WRONG_DATA
    starts_unchecked StartsUnchecked 542 NO_PROGRESS
    holders_assumed HoldersAssumed 0 "WAIT said"
    heard_unreleased HeardUnreleased 658 "was heard at"
    notified_unreleased NotifiedUnreleased 47 "marks, of which"
    cache_outlives_leader CacheOutlivesLeader 211 "a cache keeps old values"
    witness_forgotten WitnessForgotten 2426 "several keys: "
    moved_to_own_core MovedToOwnCore 0 "not core "
    moved_unnoted MovedUnnoted 0 "without its redirected commands"
    doubt_denied DoubtDenied 191 WRONG_DATA
    grows_undrained GrowsUndrained 14 "Raft groups start only after"
    grows_undecided GrowsUndecided 69 WRONG_DATA
    aside_unchecked AsideUnchecked 568 WRONG_DATA
    revoked_unconfirmed RevokedUnconfirmed 0 "was taken away|was granted"
    revoked_on_one_core RevokedOnOneCore 6 "was taken away|was granted"
    reads_unaligned ReadsUnaligned 0 "a read sees half a transaction"
    checkpoint_unaligned CheckpointUnaligned 13 "a read sees half a transaction"
    scripts_unshared ScriptsUnshared 6 "has lost its script"
    settings_ignored SettingsIgnored 0 "a write ran with"
    event_repeated EventRepeated 156 "was recorded twice"
    writes_unleased WritesUnleased 410 "a write ran with"
    token_outlives_expiry TokenOutlivesExpiry 24 "has expired, and it is served"
    gap_unrecorded GapUnrecorded 282 "and the leader had"
    base_too_early BaseTooEarly 0 "is missing"
    time_goes_back TimeGoesBack 27 "the time of Cut"
    archives_undecided ArchivesUndecided 19 "restored with other data"
    membership_resets_settings MembershipResetsSettings 11 "the founder's setting"
    names_forgotten NamesForgotten 1 NO_PROGRESS
    votes_unmet VotesUnmet 18 "leads without its directory"
    membership_unmarked MembershipUnmarked 19 "without a replica"
    living_node_replaced LivingNodeReplaced 10 "it was always heard"
    replaced_too_early ReplacedTooEarly 2 "copies of shard"
    dead_replicas_kept DeadReplicasKept 11 "healing: not within"
    pins_unchecked PinsUnchecked 0 "another key than its pin"
    reads_without_copy ReadsWithoutCopy 4 WRONG_DATA
    vacant_takes_entries VacantTakesEntries 0 WRONG_DATA
    shard_unleased ShardUnleased 758 WRONG_DATA
    shard_answers_kept ShardAnswersKept 42 WRONG_DATA
    spread_unsettled SpreadUnsettled 75 WRONG_DATA
    split_unawaited SplitUnawaited 16 WRONG_DATA
    cut_unheld CutUnheld 7 "is there without"
}

/// The number of fault kinds when the first seeds here were found.
const ORIGINAL_FAULT_KINDS: usize = 17;

/// The base plan for tests, with most options of [`Plan`] off.
pub fn plan(seed: u64) -> Plan {
    let nodes = if seed.is_multiple_of(4) { 5 } else { 3 };
    let shards = 1 + (seed % 3) as u16 * 2;
    let cores = 1 + (seed / 3 % 3) as u16;
    Plan {
        seed,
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
        wipes_many: false,
        all_huge: false,
    }
}

/// A plan that exposes `fault` quickly.
fn plan_to_find(fault: Fault, seed: u64) -> Plan {
    let base = plan(seed);
    let longer = Plan { nodes: 3, operations: 400, ..base };
    match fault {
        // A leader must be replaced while paused within a turn.
        Fault::RepliesUnleased => {
            let (only, election_timeout_ms) = (Some(Trouble::PauseInTurn), 60);
            let small = Plan { nodes: 3, shards: 1, cores: 1, operations: 800, ..base };
            Plan { only, election_timeout_ms, ..small }
        }
        Fault::DirectoriesUnchecked => Plan { only: Some(Trouble::Wipe), ..base },
        Fault::StartsUnchecked => Plan { only: Some(Trouble::OldDirectory), ..longer },
        Fault::WatchForgotten => {
            let only = Some(Trouble::Failover);
            Plan { only, buggify: true, nodes: 3, operations: 1_200, clients: 12, ..base }
        }
        // Parts of one transaction on several shards.
        Fault::EndForgotten | Fault::OpenTaken => {
            Plan { shards: 3, cores: 1, buggify: true, ..longer }
        }
        // The old leader must not learn of its successor.
        Fault::LeasesToldKept => {
            Plan { only: Some(Trouble::FailoverDeaf), shards: 1, cores: 2, ..longer }
        }
        // The timeout change alone separates the old leader from its peers best.
        Fault::ShorterAtOnce => {
            let only = Some(Trouble::PartitionsEnd);
            let (shards, cores, election_timeout_ms) = (1, 1, 1_000);
            Plan { only, shards, cores, election_timeout_ms, retimed: true, ..longer }
        }
        Fault::EmitsUnraised | Fault::VersionsUnchecked => Plan { upgrades: true, ..longer },
        Fault::ReceivedUnchecked => Plan { buggify: true, ..longer },
        Fault::MovedUnnoted | Fault::DoubtDenied => Plan { redirects: true, ..base },
        Fault::MovedToOwnCore => {
            Plan { seed: 2 * seed + 1, redirects: true, shards: 3, cores: 3, ..base }
        }
        Fault::HoldersAssumed => Plan { waits: true, ..base },
        Fault::HeardUnreleased => Plan { tells: true, ..base },
        // The source must be lost and the copy survive, so they need separate cores.
        Fault::WitnessForgotten => {
            let (only, cores) = (Some(Trouble::PowerCut), 2);
            let wide = Plan { shards: 3, cores, only, buggify: true, ..longer };
            Plan { transactions_percent: 100, ..wide }
        }
        Fault::CheckpointUnsynced => Plan { only: Some(Trouble::PowerCut), ..base },
        Fault::HandoverUndrained => Plan { only: Some(Trouble::Failover), ..base },
        // No faults.
        Fault::FollowerExpires => {
            Plan { only: Some(Trouble::PartitionsEnd), ending_keys: true, ..base }
        }
        Fault::RemovesAnyway => Plan { only: Some(Trouble::Remove), buggify: true, ..longer },
        Fault::WaitingQueued => {
            let only = Some(Trouble::Failover);
            let wide = Plan { clients: 12, shards: 1, cores: 1, only, buggify: true, ..longer };
            Plan { transactions_percent: 75, hesitates: true, ..wide }
        }
        Fault::ReplayOvertaken => {
            Plan { only: Some(Trouble::Failover), cores: 2, buggify: true, ..base }
        }
        Fault::LeavesAlone => {
            let wide = Plan { shards: 5, cores: 3, clients: 24, buggify: true, ..longer };
            Plan { only: Some(Trouble::Stop), transactions_percent: 100, ..wide }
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
        Fault::FirstEntryIgnored => {
            let wide = Plan { shards: 3, cores: 1, buggify: true, ..base };
            Plan { transactions_percent: 75, ..wide }
        }
        _ => short_retention_plan(fault, Plan { forgetful: true, ..base }),
    }
}

/// Like `plan_to_find`, for bugs that need checkpoint transfers.
fn short_retention_plan(fault: Fault, base: Plan) -> Plan {
    let killed = Plan { only: Some(Trouble::Kill), nodes: 3, cores: 1, ..base };
    match fault {
        // Shards have different leaders for a while.
        Fault::SendsOnlyServing => Plan { shards: 3, ..killed },
        Fault::PiecesMixed => Plan { shards: 1, operations: 500, ..killed },
        // One shard learns an outcome from a checkpoint before another shard knows it.
        Fault::FullAwaitsMarker => Plan { shards: 3, transactions_percent: 100, ..killed },
        Fault::MarkerUnsaid => Plan { shards: 3, cores: 1, transactions_percent: 75, ..base },
        Fault::OutIgnored => {
            // A shard is rebuilt only if its in-memory state cannot be kept.
            let only = Some(Trouble::PauseInTurn);
            Plan { nodes: 3, shards: 3, cores: 3, transactions_percent: 75, only, ..base }
        }
        Fault::RevokedUnconfirmed | Fault::RevokedOnOneCore | Fault::TokenOutlivesExpiry => {
            Plan { rights: true, only: Some(Trouble::Partition), shards: 1, cores: 2, ..killed }
        }
        Fault::ReadsUnaligned
        | Fault::CheckpointUnaligned
        | Fault::ScriptsUnshared
        | Fault::SettingsIgnored => Plan { probes: true, shards: 3, cores: 3, ..killed },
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
        Fault::GapUnrecorded | Fault::BaseTooEarly | Fault::ArchivesUndecided => {
            Plan { archives: true, only: Some(Trouble::Partition), ..killed }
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
        // Only fields of hashes expire.
        Fault::ExpiryUnlogged => Plan { tallies: true, ..killed },
        Fault::JsonEditUnlogged
        | Fault::BloomEditUnlogged
        | Fault::SuggestionEditUnlogged
        | Fault::SketchEditUnlogged
        | Fault::SeriesEditUnlogged
        | Fault::EventUnlogged
        | Fault::RollbackSkipped => Plan { documents: true, ..killed },
        _ => Plan { forgetful: false, ..base },
    }
}

fn multi_leader_plan(fault: Fault, base: Plan) -> Plan {
    if fault == Fault::SplitUnawaited {
        return Plan { nodes: 3, only: Some(Trouble::Partition), ..base }.split();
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
pub fn try_seed(fault: Fault, seed: u64) -> Option<Finding> {
    let plan = match Fault::OF_CACHES.contains(&fault) {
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
        false if fault == Fault::EventRepeated => Plan { events: true, ..plan(seed) },
        false if Fault::OF_SPREAD.contains(&fault) || fault == Fault::ReadsWithoutCopy => {
            multi_leader_plan(fault, plan(seed))
        }
        false => plan_to_find(fault, seed),
    };
    crate::ordering::disabled(|| {
        try_plan_expecting((fault, expected_violation(fault)), seed, plan, run)
    })
}
