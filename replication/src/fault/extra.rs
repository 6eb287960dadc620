//! Deliberate bugs beside those of [`super::Fault`].

use crate::open_list::open_list;

open_list! {
    /// Each variant describes the wrong behaviour, and needs a test that detects it.
    pub enum ExtraFault {
        /// Clients' buffers cause evictions.
        BuffersEvict,
        /// A recycled segment gets its header before its rename is durable, and a start refuses it.
        RecycledNameUnsynced,
        /// A time that the wall clock has leapt over is restored from the cut before the leap.
        LeapClaimsTimes,
        /// A core does not tell the others that it has no value left to offload.
        ExhaustionUnreported,
        /// A large load does not keep its values in memory until its command runs.
        LoadsUnpinned,
        /// A blocking command on a thread leaves no reply in its transaction.
        BlocksInTransaction,
        /// A replica leads although it has skipped edits of a damaged value.
        StaleValueLed,
        /// A follower changes a session while the leader owes replies to earlier commands.
        SessionChangedEarly,
        /// A follower applies a transaction's session commands although they have failed.
        FailedChangeApplied,
        /// A follower forgets a WATCH that it sends again to the next leader.
        ResentWatchForgotten,
        /// After a hand-over, the new leader runs commands before the subscribers have arrived.
        SubscribersUnawaited,
        /// A demoted primary replaces its data from the archive of an unpromoted standby.
        DemotedReloads,
        /// A takeover ignores the parts of transactions that follow an idle shard's empty entry.
        EmptyEntryEnds,
        /// A leader drops the entries after a checkpoint as soon as the follower has that file.
        PinEndsWithTransfer,
        /// Finished replies wait for those of requests that have arrived later.
        RepliesAwaitLaterRequests,
        /// A round does not link a delegated operation's shard with its client's earlier writes.
        DelegationUnordered,
        /// A read passes a reserved shard's suspension although its key has expired meanwhile.
        ExpiredReadPasses,
        /// A read passes a reserved shard's suspension although its client's write waits there.
        ReadPassesOwnWrite,
        /// A node ignores the notices of long turns.
        BusyNoticesIgnored,
        /// The leader of shard 0 keeps that shard however long it lacks the others.
        NeverGivesWay,
        /// A node keeps leading other shards although it knows no leader of shard 0.
        StrayShardsKept,
        /// A follower sends commands to a silent leader, and awaits their replies without a limit.
        SilentLeaderTrusted,
        /// A leader tells a follower that a command has not run although its job may still commit.
        RunningJobDenied,
        /// A node admits clients without counting the descriptors of their tunnels.
        TunnelsUncounted,
        /// A follower answers from its copy although its client has read newer data at the leader.
        ReadAheadForgotten,
        /// A followed shard counts against `maxmemory` after a READONLY client has read it.
        FollowedShardCounted,
        /// EXEC wraps a redirect that its client has not seen in EXECABORT.
        RedirectHidden,
        /// A former leader never gets the scripts that were meant to reach it through a tunnel.
        SkippedScriptsUnsent,
        /// The archive drops undecided entries after each start that has logged nothing.
        SilentStartDropsEntries,
        /// A leader retains its log for an absent follower without a limit.
        LogRetainedWithoutLimit,
        /// A follower gets a checkpoint when the segment that its reader has finished is released.
        ReaderEndsWithSegment,
        /// A SCAN leaves out the shards that its node has ceased to lead.
        ScanSkipsMovedShards,
        /// Subscribers stay connected although a link broke with messages for them in flight.
        BrokenLinkHidesMessages,
        /// A node evicts keys because it has become the leader of a large shard.
        MovedShardEvicts,
        /// The cuts of spread leaders wait only in memory.
        CutsUnlogged,
        /// A leader's cores keep their shards while another of its cores hangs.
        HungCoreAwaited,
        /// A hand-over's deadline passes during a long turn.
        LongTurnEndsHandover,
        /// Each part of a pipeline waits anew for a leader.
        PipelineWaitsAgain,
        /// Long turns postpone a hand-over's deadline without a limit.
        HandoverDelayUnlimited,
        /// A node evicts keys after its election, but before it can log the evictions.
        ElectedNodeEvicts,
        /// A database serves applications while a restore fills it.
        IncompleteDatabaseServes,
        /// A start trusts the summary of a log although it has fallen back to an older checkpoint.
        UncoveredLogSkipped,
        /// A follower resends a write without waiting for the outcomes that it has yet to apply.
        OutcomesUnawaited,
        /// A follower answers a write without a logged outcome as if it had run.
        WriteTakenAsRun,
        /// A follower gives a command the logged reply of its predecessor.
        OutcomeMisnumbered,
        /// A follower resends a write whose entry it has skipped through a checkpoint.
        SkippedOutcomesIgnored,
        /// A deposed leader acknowledges a write whose transaction the next leader has aborted.
        AbortedEntriesSurvive,
        /// A deposed leader runs the commands of a scatter again, although they have survived.
        SurvivingScatterRepeated,
        /// A deposed leader runs a write again whose record it has dropped.
        ForgottenAuthorsIgnored,
        /// A shard that is set aside acknowledges no entry while it has a backlog.
        AsideDelaysLeader,
        /// A tunnel keeps its term through a split, so its doubt ends before the next election.
        TermOfSplitIgnored,
        /// A deposed leader's client that is disconnected later still counts against `maxclients`.
        FrozenClientsKeepPlaces,
        /// A peer that reconnects between two ticks is not told this node's address and password.
        QuickRestartUnnoticed,
        /// A promoted standby takes writes while one of its nodes still applies the source's.
        PromotedWritesEarly,
        /// A node forgets the new address of a member that its own roster does not have yet.
        NewMemberMoveIgnored,
        /// A leader is assumed to have the scripts that were forwarded to it in an earlier term.
        OldScriptsSkipped,
        /// A change of leader fails a script, instead of starting it again.
        WaitingScriptFails,
        /// A stopping standby applies its source's writes during its own archive's final cut.
        StandbyIgnoresFinalCut,
        /// A command does not wait for its connection's commands that were forwarded earlier.
        ForwardedCommandOvertaken,
        /// An owner confirms that a forwarded command has run although it is still queued.
        OrderConfirmedEarly,
        /// A leader ignores the answer to a lease round once it has begun the next round.
        LateLeaseAnswerIgnored,
        /// After a split, the rest of a long send counts as settled although it can still run.
        RestOfSendAssumedSettled,
        /// A follower without a leader answers from its copy, which lacks its client's own write.
        OwnWriteForgotten,
        /// A follower forwards a write behind an error for which libraries repeat the pipeline.
        WriteFollowsRetryableError,
        /// A leader gives elements to the blocked clients of a silent follower.
        SilentFollowerServed,
    }
}

#[cfg(any(test, feature = "planted-faults"))]
thread_local! {
    pub(super) static PLANTED: std::cell::Cell<Option<ExtraFault>> =
        const { std::cell::Cell::new(None) };
}

impl ExtraFault {
    /// Enables the bug on this thread during `run`.
    #[cfg(any(test, feature = "planted-faults"))]
    pub fn plant_in<T>(self, run: impl FnOnce() -> T) -> T {
        PLANTED.set(Some(self));
        let result = run();
        PLANTED.set(None);
        result
    }

    #[inline(always)]
    pub fn is_injected(self) -> bool {
        #[cfg(any(test, feature = "planted-faults"))]
        if PLANTED.get() == Some(self) {
            return true;
        }
        false
    }
}
