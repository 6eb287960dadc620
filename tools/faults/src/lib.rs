//! Deliberate bugs, which show that the tests detect such bugs. Only tests and simulators enable
//! the feature `planted`. Without it, every check is a constant.
//!
//! A cross-shard transaction has one entry (part) in each shard, and is decided once its outcome is
//! known. An entry is released (visible to clients) once it is committed and decided. A void aborts
//! earlier entries. Effects are logged changes. A gathering or trip borrows shards for one
//! operation.

#[cfg(feature = "planted")]
mod planted;

#[cfg(feature = "planted")]
pub use planted::{is_any_planted, plant};

/// Declares an enum of unit variants, and the constant `ALL` with all of them.
#[macro_export]
macro_rules! listed_enum {
    ($(#[$doc:meta])* pub enum $name:ident { $($(#[$variant_doc:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $name {
            /// All variants, in their order.
            pub const ALL: &[$name] = &[$($name::$variant),*];
        }
    };
}

#[cfg(not(feature = "planted"))]
impl Fault {
    /// Without the feature, no bug is enabled.
    #[inline(always)]
    pub const fn is_injected(self) -> bool {
        false
    }
}

listed_enum! {
    /// A deliberate bug. Each variant describes the wrong behaviour, and needs a test that detects
    /// it.
    pub enum Fault {
        /// Replies leave before their entries are durable.
        ReplyBeforeSync,
        /// A long entry counts as durable while it is only planned.
        LongEntryDurableEarly,
        /// A follower reads several shards without comparing the transactions that they have
        /// applied.
        ReadsUnaligned,
        /// A follower trusts a shard from a checkpoint to match its other shards.
        CheckpointUnaligned,
        /// Cached scripts stay on the node that received them.
        ScriptsUnshared,
        /// A client that moves between cores keeps rights that were revoked meanwhile.
        MovedClientUnchecked,
        /// A split is decided before the archive has the last writes.
        SplitUnarchived,
        /// The archive records an online split before it has the old shards' last entries.
        SplitTailUnarchived,
        /// A node promises an online split although its log ends elsewhere.
        SplitLogUnchecked,
        /// A node drops the old shards' files before the new shards have checkpoints.
        SplitSettledEarly,
        /// A node keeps its own values of cluster settings.
        SettingsIgnored,
        /// Settings return to their defaults when the only node that names them leaves.
        MembershipResetsSettings,
        /// The leader records an event again when its node resends it.
        EventRepeated,
        /// The leader of a shard takes writes without a lease on users and libraries.
        WritesUnleased,
        /// Reads return unreleased data.
        ReadUnreleased,
        /// A write counts as durable before an earlier write has completed.
        DurableOutOfOrder,
        /// A failed write counts as successful.
        FailedWriteTaken,
        /// Damage before acknowledged records is taken for a torn tail.
        CorruptionCut,
        /// A record's checksum of its predecessor is not verified.
        ChainUnchecked,
        /// Each start draws the same salts for its encryption.
        SaltsRepeated,
        /// Entries that an operation left in several shards do not name each other.
        LinkForgotten,
        /// Shards that an operation only read are left out of its transaction.
        WitnessForgotten,
        /// A transaction is decided before all its parts are reported.
        DecidedEarly,
        /// A part is reported despite an undecided predecessor.
        PredecessorIgnored,
        /// Records mark all earlier entries as decided.
        MarkedEarly,
        /// Records do not mark earlier entries as decided.
        MarkerForgotten,
        /// Recovery applies incomplete transactions.
        HalvesTaken,
        /// Recovery does not propagate aborts to dependent transactions.
        CutOnce,
        /// Recovery logs no void for the entries that it aborts.
        VoidForgotten,
        /// A missing newest segment goes unnoticed.
        SegmentsUnmissed,
        /// A blocked XREAD reads `$` anew each time it is woken.
        LastIdUnresolved,
        /// Checkpoints and logs of different times are taken together.
        TimesUnchecked,
        /// A half-closed client still blocks on a key.
        WaitsAfterEnd,
        /// A client's queued commands are dropped when it half-closes.
        DropsAtEnd,
        /// A checkpoint gets its name before it is on stable storage.
        CheckpointUnsynced,
        /// A checkpoint gets its name before its index is released.
        CheckpointUnreleased,
        /// A checkpoint does not wait until recovery's voids are in all cores' logs.
        StartUnawaited,
        /// Segments are released before checkpoints cover them.
        SegmentsReleasedEarly,
        /// A damaged checkpoint refuses the start instead of falling back to the one before.
        NoFallback,
        /// Checkpoint blocks are not verified.
        BlocksUnchecked,
        /// Log records are not verified.
        RecordsUnchecked,
        /// A start reuses the previous start's number (incarnation).
        IncarnationKept,
        /// Shards pass to other cores without a new incarnation.
        IncarnationShared,
        /// A shard passes to another core without its tracking table.
        ReadersLeftBehind,
        /// After ENOSPC, zero-filling a segment waits for writes that wait for the segment.
        ZerosAwaitWrites,
        /// A write of the log for which there was no space counts as done.
        UnwrittenForgotten,
        /// The log and checkpoints ignore the volume's size.
        VolumeIgnored,
        /// A replica that has dropped its data accepts entries without a checkpoint.
        VacantTakesEntries,
        /// With spread leaders, a shard's leader replies without a lease.
        ShardUnleased,
        /// Like `ShardUnleased`, for replies to other cores.
        ShardAnswersKept,
        /// Leaders are spread while transactions are open.
        SpreadUnsettled,
        /// A split of the shards is decided before every node has every entry.
        SplitUnawaited,
        /// Replies leave during a cut over spread leaders.
        CutUnheld,
        /// A node that is unfit to lead goes on leading although a fitter one could.
        FullKeepsLead,
        /// A leader accepts deletions for which no majority has room.
        SpentQuorumIgnored,
        /// A founder with an empty log votes before all other founders have accepted its directory.
        VotesUnmet,
        /// A new node with the same name replaces one that is still reachable.
        LivingNodeReplaced,
        /// A dead node is removed before its successor has the data.
        ReplacedTooEarly,
        /// The balancer leaves replicas on a dead node.
        DeadReplicasKept,
        /// A node whose flags would found a second cluster leaves no marker outside its directory.
        MembershipUnmarked,
        /// A follower answers a heartbeat only after its earlier entries are written.
        HeartbeatAwaitsDisk,
        /// A gathering takes a shard ahead of the work queued for it.
        LineJumped,
        /// Changes to a borrowed shard are not logged by its owner when it returns.
        HomeForgets,
        /// A replica confirms entries and votes before they are on stable storage.
        GroupAnswersBeforeSync,
        /// A node votes right after a start, although a lease may depend on a forgotten promise.
        VoteAtOnce,
        /// A node that starts with a shorter election timeout does not wait for the longer one
        /// before.
        ShorterAtOnce,
        /// A follower's lease promise ends when it sees a higher term.
        PromiseForgotten,
        /// A follower without a link votes as if every lease were short.
        FullLeaseCutShort,
        /// A leader that hands over keeps its lease.
        LeaseKept,
        /// A lease never expires.
        LeaseForEver,
        /// Leases are measured by the wall clock.
        LeaseByWallClock,
        /// A learner's acknowledgement counts for a voter.
        LearnerCounted,
        /// A read replica joins as an ordinary learner, and so becomes a voter.
        ReadReplicaVotes,
        /// Leadership is transferred before all executed commands are answered.
        HandoverUndrained,
        /// A follower expires keys by its own clock.
        FollowerExpires,
        /// A slice of expiry leaves no effects.
        ExpiryUnlogged,
        /// Edits of an existing JSON document leave no effects.
        JsonEditUnlogged,
        /// Edits of an existing Bloom filter leave no effects.
        BloomEditUnlogged,
        /// Edits of existing suggestions leave no effects.
        SuggestionEditUnlogged,
        /// Edits of an existing count-min sketch leave no effects.
        SketchEditUnlogged,
        /// A leader replies before the entries are committed.
        AnswersUncommitted,
        /// A message is delivered before its publisher's earlier writes are released.
        HeardUnreleased,
        /// A keyspace notification is published before its entry is released.
        NotifiedUnreleased,
        /// A key leaves a full tracking table without an invalidation.
        UntrackedSilently,
        /// A borrowed shard returns to its owner without the tracked reads and changes made
        /// meanwhile.
        NoticesLeftAbroad,
        /// A tracking client keeps its cache although its leader is gone.
        CacheOutlivesLeader,
        /// The next leader does not learn that CLIENT CACHING applies to a command that is resent.
        CachingForgotten,
        /// A PUBLISH is sent again although subscribers have moved from the leader that had it.
        PublishedTwice,
        /// A subscriber that returns after a failover gets none of the messages that it has missed.
        BacklogSkipped,
        /// A subscriber returns although its leader lacks some of the messages since it left.
        BacklogAssumedWhole,
        /// A message bypasses a full log, and no gap tells the next leader of that.
        UnloggedMessageHidden,
        /// A leader logs no message without receivers, although subscribers may be on their way.
        AbsentSubscribersIgnored,
        /// A follower sends a PUBLISH again although the log has its message.
        LoggedMessageRepeated,
        /// A script's messages are logged before those of an earlier PUBLISH of its connection.
        MessageOvertaken,
        /// A deposed leader answers a PUBLISH whose message is lost, and does not send it again.
        LostMessageAnswered,
        /// A leader answers a fence while a tunnel that the fence names can still run commands.
        FencedTunnelRuns,
        /// A leader accepts the numbering of a tunnel that its follower has already given up.
        FencedTunnelAccepted,
        /// A write is forwarded while a read is in flight whose reply the log will not have.
        UnloggedReadOvertaken,
        /// Replies leave although the lease has ended since their commands ran.
        RepliesUnleased,
        /// A deposed leader keeps its uncommitted effects.
        EffectsKept,
        /// A deposed leader reuses its in-memory state without checking that its entries survived.
        AsideUnchecked,
        /// A log shorter than its recorded length goes unnoticed.
        ReachForgotten,
        /// Host names of unreachable nodes are not resolved again.
        NamesForgotten,
        /// The key that a node shows is not compared with its pin.
        PinsUnchecked,
        /// EXEC runs the rest of a transaction of which a command was answered MOVED.
        MovedUnnoted,
        /// A write in doubt is answered as if it had not run, so its client repeats it.
        DoubtDenied,
        /// A lone server becomes a node as soon as its first core is idle.
        GrowsUndrained,
        /// A lone server becomes a node before its logs say that all their effects are decided.
        GrowsUndecided,
        /// A follower applies uncommitted entries.
        AppliesUncommitted,
        /// Records mark earlier entries as decided, even uncommitted ones.
        DecidedAhead,
        /// A new leader serves before it has applied everything before its term.
        ServesAtOnce,
        /// A peer is accepted with a different data directory.
        DirectoriesUnchecked,
        /// A peer is accepted with a stale or copied directory.
        StartsUnchecked,
        /// A second process with a node's directory takes the place of the first.
        TwinsTaken,
        /// A node does not notice that it has lost acknowledged entries.
        LossUnnoticed,
        /// A replica that has just started votes without asking where the others' logs end.
        VotesWithoutSurvey,
        /// A follower serves reads locally without READONLY.
        FollowerAnswers,
        /// A new leader assumes that every part at a decided index took effect.
        EndForgotten,
        /// A node is removed however far the rest lag, and a leader that then cannot commit keeps
        /// leading.
        RemovesAnyway,
        /// A new leader treats all open transactions as complete.
        OpenTaken,
        /// A follower resends forwarded commands that a lost leader may have run.
        TunnelRepeats,
        /// EXEC ignores that its WATCH was held by a lost leader.
        WatchForgotten,
        /// Leases reported between cores outlive a hand-over.
        LeasesToldKept,
        /// A new leader accepts any entry at a part's index as that part.
        PartAssumed,
        /// An overwritten entry keeps its old term.
        ReplacedTermsKept,
        /// Overwritten entries are read from the log for a follower.
        ReplacedEntriesRead,
        /// A segment may be recycled while it is being read.
        ReadSegmentsReleased,
        /// A received checkpoint is not verified.
        ReceivedUnchecked,
        /// A received checkpoint that could not be written is retried without backoff.
        SpoiltAtOnce,
        /// A leader serves a group that an earlier release has stored, without raising its version.
        ServesUnraised,
        /// Links are accepted regardless of supported versions.
        VersionsUnchecked,
        /// WAIT counts followers regardless of their acknowledgements.
        HoldersAssumed,
        /// A leader gives up the checkpoints that it sends while it does not serve.
        SendsOnlyServing,
        /// A node restarted during a checkpoint transfer does not report that it lacks the start.
        RestartUnsaid,
        /// A stalled incoming checkpoint is not abandoned for another.
        FirstReceivedKept,
        /// Pieces of two checkpoints are combined, and used unverified.
        PiecesMixed,
        /// A node that is ahead of an incoming checkpoint does not notify the sender.
        FurtherUnsaid,
        /// A shard is rebuilt from a checkpoint unknown to its Raft group.
        UnheardRead,
        /// A leader's first entry does not set its shard's `ended` index.
        FirstEntryIgnored,
        /// A shard's next index ignores entries that Raft appended itself.
        OwnEntryUncounted,
        /// A follower at its limit waits, although only the next entries can unblock it.
        FullAwaitsMarker,
        /// A checkpoint omits its shard's `ended` index.
        EndUnsaid,
        /// No marker is written for an idle shard's last transaction.
        MarkerUnsaid,
        /// A node keeps waiting for a checkpoint from a deposed leader.
        AbandonedAwaited,
        /// A follower updates a client's session state out of order with its replies.
        ReplayOvertaken,
        /// A shard is rebuilt while an operation still holds its old state.
        OutIgnored,
        /// A stopping core leaves its groups while other cores still owe replies.
        LeavesAlone,
        /// Commands that waited for a leader are part of a transaction that their client began
        /// later.
        WaitingQueued,
        /// The `raft` crate's `batch_append` is on.
        MessagesJoined,
        /// A peer that asks why it has no links is not dialled at its source address.
        AskersUnseen,
        /// A client drain closes connections whatever they have in flight.
        DrainClosesBusyClient,
        /// A node that stops lets keys expire, and waits until that is committed.
        ExpiresStopping,
        /// A script that starts again is not undone.
        ScriptHalfSeen,
        /// The entries of a script are no transaction.
        ScriptHalfLogged,
        /// The reply of a large command waits for no release.
        LargeUnfenced,
        /// MOVED at a core's own port names that port.
        MovedToOwnCore,
        /// A follower forgets that a thread has applied a large entry.
        LargeEntryRepeated,
        /// A script keeps its shards while it waits for more.
        ScriptWaitsHolding,
        /// A change of users is answered before the followers have it.
        RevokedUnconfirmed,
        /// Only the first core learns of a change of users.
        RevokedOnOneCore,
        /// A connection stays usable after its token expires.
        TokenOutlivesExpiry,
        /// The archive continues after missing entries as if they were there.
        GapUnrecorded,
        /// A copy of a data directory continues the archive of its original.
        CopyContinuesArchive,
        /// Nobody checks that the archive's objects are still in the store.
        ArchiveUninspected,
        /// Writes go on while a stopping cluster archives its last ones.
        StopUnpaused,
        /// A reader of the archive continues across lost entries.
        ReaderSkipsGap,
        /// A standby's new leader applies entries that its shard already has.
        StandbyRepeats,
        /// A standby is promoted while its shards are at different cuts.
        PromotesUnaligned,
        /// A planned switch promotes the standby before it has the primary's last writes.
        PromotesEarly,
        /// A primary accepts writes although its archive is sealed.
        SealIgnored,
        /// A replaced primary serves after a restart before it has looked for its seal.
        SealUnchecked,
        /// A planned switch begins although the standby cannot hold the data.
        SwitchIgnoresMemory,
        /// The archiver reads each shard only from the log of its current core.
        EarlierLogsUnread,
        /// A new node votes before the archive has the entries that its log lacks, and as the
        /// leader it requests no backfill.
        VotesUnarchived,
        /// A torn write to the journal is replayed.
        JournalUnchecked,
        /// The journal reuses space whose pieces a log still lacks.
        JournalOverwritten,
        /// Records in the journal count as durable before earlier ones do.
        JournaledOutOfOrder,
        /// A batch with a piece in the journal outgrows its segment, and moves to the next.
        JournaledBatchMoves,
        /// Recovery reads the logs without the journal.
        JournalIgnored,
        /// A base backup counts before it is complete.
        BaseTooEarly,
        /// A restorable range goes on although the clock was set back.
        TimeGoesBack,
        /// Entries are archived as soon as they are in the log.
        ArchivesUndecided,
        /// The entries of a round do not form a transaction.
        RoundUnlinked,
        /// Replies to scattered commands do not wait for the entries that they show.
        PartsUnfenced,
        /// A scattered read overtakes the commands that are queued for its shard. It needs a
        /// scripted backlog.
        ScatterJumpsLine,
        /// A transaction keeps its writes when there is no memory for a reply.
        ExecNotUndone,
        /// A waiter pops an element that a chain of moves has brought after its own turn.
        ChainOvertakes,
        /// A core evicts its own keys although another core has better candidates.
        EvictsLocally,
        /// A node without a copy of a shard answers reads after READONLY.
        ReadsWithoutCopy,
        /// A follower does not index the entries that it applies.
        FollowerUnindexed,
        /// A search result leaves before the entries that it has seen are released.
        SearchUnfenced,
        /// A shard that fails a query is left out of its result.
        SearchPartial,
        /// A reserved entry is closed before its round has run.
        ReservedEntryClosed,
        /// A delegated script that needs another shard is not undone.
        StrayKept,
        /// The replies of a pooled trip do not wait for the entries that they show.
        PooledUnfenced,
        /// A paused turn checks the expiry of tokens by the time at which it began.
        TokenExpiryByStaleClock,
        /// A paused turn grants leases on users by the time and the role with which it began.
        SystemLeaseByStaleClock,
        /// A failed request for a segment is repeated only once the segment is due.
        SegmentRetryAwaitsDue,
        /// A collector reports a transaction before it has decided it.
        CollectorReportsEarly,
        /// A command on held shards is not linked with its connection's earlier writes.
        CommandUnordered,
        /// A round leaves out the shards of its connections' earlier writes.
        RoundUnordered,
        /// A script is not linked with its connection's earlier writes.
        ScriptUnordered,
        /// Keys of a reserved shard expire after the time of its round.
        ReservedKeysExpire,
        /// A follower applies entries beyond its read point.
        ReadPointIgnored,
        /// A read point lacks the other parts of its transactions.
        ReadPointIncomplete,
        /// A follower's read overtakes earlier reads, or a new read point.
        ReadOvertakes,
        /// A follower forgets that a connection has seen the leader's data.
        LeaderReplyForgotten,
        /// A value that changes in place keeps the reference to its old record.
        ReferenceKept,
        /// A forwarded read of a cold value does not wait for the entry that wrote it.
        ColdReadUnfenced,
        /// Edits of an existing time series leave no effects.
        SeriesEditUnlogged,
        /// Edits of an existing array leave no effects.
        ArrayEditUnlogged,
        /// Edits of an existing vector set leave no effects.
        VectorSetEditUnlogged,
        /// A failed script or transaction keeps its changes, although it asked for a rollback.
        RollbackSkipped,
        /// The error of a rollback does not wait for the data that it shows.
        RollbackUnfenced,
        /// Entries of an event stream leave no effects.
        EventUnlogged,
        /// Value files are removed although checkpoints refer to them.
        ValueFilesRemovedEarly,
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
        /// A follower's own long turn excuses its leader's silence for a whole election timeout.
        OwnTurnExcusesLeader,
        /// A forwarded read of several cores' keys takes no round, so its reply is not logged.
        ScatteredReadUnlogged,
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
        /// An event stream is trimmed before it has reached its length.
        EventsTrimmedEarly,
        /// An event that a group never gets is not counted as lost.
        EventLossUncounted,
        /// A client may write to an event stream.
        EventStreamUnguarded,
        /// A replica that has jumped past an undecided entry postpones its answer to a backfill.
        JumpedDonorPostpones,
        /// A sole voter campaigns while a write to its log is in progress.
        SoleVoterCampaignsEarly,
    }
}
