//! Deliberate breakages, to see that the tests find such things. Compiled in with the feature
//! `planted-faults`, which only tests and simulators ask for, and in this crate's own tests;
//! otherwise every question is answered with a constant.

/// A rule that can be switched off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Replies leave before their entries are durable.
    ReplyBeforeSync,
    /// A long entry counts as durable while it is only planned.
    LongEntryDurableEarly,
    /// A follower reads several shards without comparing the transactions that they have applied.
    ReadsUnaligned,
    /// A follower trusts a shard from a checkpoint to match its other shards.
    CheckpointUnaligned,
    /// Cached scripts stay on the node that received them.
    ScriptsUnshared,
    /// A node keeps its own values of cluster settings.
    SettingsIgnored,
    /// The leader of a shard takes writes without a lease on users and libraries.
    WritesUnleased,
    /// Reads show what is not released.
    ReadUnreleased,
    /// A write that ended counts although one before it has not.
    DurableOutOfOrder,
    /// A failed write counts as one that ended well.
    FailedWriteTaken,
    /// Damage before acknowledged records is taken for a torn tail.
    CorruptionCut,
    /// A record need not name the one before it.
    ChainUnchecked,
    /// Each start draws the same salts for its encryption.
    SaltsRepeated,
    /// Entries that an operation left in several shards do not name each other.
    LinkForgotten,
    /// What an operation only read does not take part.
    WitnessForgotten,
    /// A transaction is decided before all its parts are reported.
    DecidedEarly,
    /// A part is reported whatever stands undecided before it.
    PredecessorIgnored,
    /// Records call the entries before them decided without knowing.
    MarkedEarly,
    /// Records do not call the entries before them decided.
    MarkerForgotten,
    /// Recovery takes transactions that are not whole.
    HalvesTaken,
    /// Recovery does not look again at what rests on what it has cut.
    CutOnce,
    /// What a start has cut is not voided.
    VoidForgotten,
    /// A log whose newest segment is gone is taken for whole.
    SegmentsUnmissed,
    /// A blocked XREAD reads `$` anew each time it is woken.
    LastIdUnresolved,
    /// Checkpoints and logs of different times are taken together.
    TimesUnchecked,
    /// A client that said no more waits for a key nevertheless.
    WaitsAfterEnd,
    /// What a client has said and that waits is dropped when it says no more.
    DropsAtEnd,
    /// A checkpoint gets its name before it is on stable storage.
    CheckpointUnsynced,
    /// A checkpoint gets its name before what it has is released.
    CheckpointUnreleased,
    /// A checkpoint does not wait until all cores' logs have what the start voided.
    StartUnawaited,
    /// Segments go that no checkpoint makes up for.
    SegmentsReleasedEarly,
    /// A damaged checkpoint refuses the start instead of falling back to the one before.
    NoFallback,
    /// Blocks of a checkpoint are taken as they are read.
    BlocksUnchecked,
    /// Records of a log are taken as they are read.
    RecordsUnchecked,
    /// A start goes on with the incarnation of the one before.
    IncarnationKept,
    /// The zeros of a segment for which there was no space wait for writes, which wait for it.
    ZerosAwaitWrites,
    /// A write of the log for which there was no space counts as done.
    UnwrittenForgotten,
    /// A log grows, and checkpoints are made, as if the volume had no end.
    VolumeIgnored,
    /// A replica that has dropped its data goes on from there by entries.
    VacantTakesEntries,
    /// The leader of a shard of its own answers without a lease.
    ShardUnleased,
    /// The same of answers to other cores.
    ShardAnswersKept,
    /// Leaders are spread while transactions are open.
    SpreadUnsettled,
    /// A split of the shards is decided before every node has every entry.
    SplitUnawaited,
    /// Replies leave during a cut over spread leaders.
    CutUnheld,
    /// A node that is unfit to lead goes on leading although a fitter one could.
    FullKeepsLead,
    /// A founder with an empty log votes before all other founders have accepted its directory.
    VotesUnmet,
    /// A node whose flags would found a second cluster leaves no marker outside its directory.
    MembershipUnmarked,
    /// A follower answers a heartbeat only after its earlier entries are written.
    HeartbeatAwaitsDisk,
    /// A gathering takes a shard past what waits for it.
    LineJumped,
    /// A gathering's changes are not logged by the home that gets them back.
    HomeForgets,
    /// A replica confirms entries and votes before they are on stable storage.
    GroupAnswersBeforeSync,
    /// A node votes at once after a start, though a lease may rest on what it does not remember.
    VoteAtOnce,
    /// A node that starts with a shorter election timeout does not wait for the longer one before.
    ShorterAtOnce,
    /// What a node has promised a leader ends with the next term that it hears of.
    PromiseForgotten,
    /// A follower without a link votes as if every lease were short.
    FullLeaseCutShort,
    /// A leader that hands over keeps its lease.
    LeaseKept,
    /// A lease has no end.
    LeaseForEver,
    /// Leases are measured by the wall clock.
    LeaseByWallClock,
    /// What a learner confirms counts for a voter.
    LearnerCounted,
    /// The lead is handed over although not everything that was executed is answered.
    HandoverUndrained,
    /// A follower deletes keys whose time is over by its own clock.
    FollowerExpires,
    /// A slice of expiry leaves no effects.
    ExpiryUnlogged,
    /// A leader answers before a majority has what it tells.
    AnswersUncommitted,
    /// What is published is heard before what its client wrote is released.
    HeardUnreleased,
    /// A keyspace notification is published before its entry is released.
    NotifiedUnreleased,
    /// A key leaves a full tracking table without an invalidation.
    UntrackedSilently,
    /// A shard comes home without the reads and changes of its gathering.
    NoticesLeftAbroad,
    /// A follower keeps a tracking client whose leader is gone.
    CacheOutlivesLeader,
    /// Replies leave although the lease has ended since their commands ran.
    RepliesUnleased,
    /// A leader that loses its term keeps what it has executed.
    EffectsKept,
    /// A leader that has lost its term takes back what it has executed, whatever became of that.
    AsideUnchecked,
    /// That a log went further than it does is not looked at.
    ReachForgotten,
    /// Names of nodes that are missed are not looked up again.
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
    /// A follower applies what is not committed.
    AppliesUncommitted,
    /// Records call the entries before them decided, committed or not.
    DecidedAhead,
    /// A new leader serves before it has applied everything before its term.
    ServesAtOnce,
    /// A node that comes with another data directory is taken for the one that it was.
    DirectoriesUnchecked,
    /// A copy of a directory, or an old state of it, is taken for the one that it was.
    StartsUnchecked,
    /// A second process with a node's directory takes the place of the first.
    TwinsTaken,
    /// A node does not notice that it lacks what it had confirmed.
    LossUnnoticed,
    /// A follower answers reads that did not ask for its own.
    FollowerAnswers,
    /// A new primary takes every part that is decided for one that took effect.
    EndForgotten,
    /// A node is taken out however much those that are left lack, and a leader that can commit
    /// nothing for that goes on leading.
    RemovesAnyway,
    /// A new primary takes what its predecessors left open for whole.
    OpenTaken,
    /// A node sends commands of its clients again whatever became of them at a lost primary.
    TunnelRepeats,
    /// EXEC does not remember that what it rests on was watched at a primary that is lost.
    WatchForgotten,
    /// What the cores of a node know of each other's leases outlives a hand-over.
    LeasesToldKept,
    /// A new primary takes whatever stands at a part's index for that part.
    PartAssumed,
    /// What a log says of an entry's term is believed although a later record replaced the entry.
    ReplacedTermsKept,
    /// An entry that is read from the log for another node may be one that was replaced.
    ReplacedEntriesRead,
    /// A segment that is being read may become another meanwhile.
    ReadSegmentsReleased,
    /// A checkpoint of another node is used as it came.
    ReceivedUnchecked,
    /// A checkpoint that could not be written here is taken again at once.
    SpoiltAtOnce,
    /// A leader emits what its own program can, whatever the cluster's version is.
    EmitsUnraised,
    /// Nodes have links whatever their programs apply.
    VersionsUnchecked,
    /// WAIT counts nodes whatever they have confirmed.
    HoldersAssumed,
    /// A leader gives up the checkpoints that it sends while it does not serve.
    SendsOnlyServing,
    /// A node that has started again amid a checkpoint does not say that it lacks the beginning.
    RestartUnsaid,
    /// A checkpoint that comes no more is not given up for another one.
    FirstReceivedKept,
    /// Pieces of two checkpoints are put together, and not read before they count.
    PiecesMixed,
    /// A node that has come further than a checkpoint goes does not say so to who sends it.
    FurtherUnsaid,
    /// Memory is read again from a checkpoint that the group has not heard of.
    UnheardRead,
    /// A leader's first entry does not end what can be part of transactions in its shard.
    FirstEntryIgnored,
    /// Memory goes on at the index of what a group has appended by itself.
    OwnEntryUncounted,
    /// A follower that is full waits although only what comes next lets it go on.
    FullAwaitsMarker,
    /// A checkpoint does not say where its shard has ended.
    EndUnsaid,
    /// A quiet shard's last transaction is not told to be decided.
    MarkerUnsaid,
    /// A checkpoint is awaited although who sent it leads no more.
    AbandonedAwaited,
    /// What a node notes of a client's session is not in its place between the client's replies.
    ReplayOvertaken,
    /// Memory is read again while an operation has what there was in hand.
    OutIgnored,
    /// A core that stops leaves its groups though others have answers to give.
    LeavesAlone,
    /// Commands that waited for a primary are part of a transaction that their client began later.
    WaitingQueued,
    /// The crate joins messages of a group.
    MessagesJoined,
    /// A node that asks why nobody connects to it is not looked for where it asked from.
    AskersUnseen,
    /// A node that stops lets keys expire, and waits until that is committed.
    ExpiresStopping,
    // Of scripts.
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
    /// Only the first core hears of a change of users.
    RevokedOnOneCore,
    /// A connection goes on after the end of its token.
    TokenOutlivesExpiry,
    /// The archive goes on behind missing entries as if they were there.
    GapUnrecorded,
    /// A copy of a data directory continues the archive of its original.
    CopyContinuesArchive,
    /// Nobody checks that the archive's objects are still in the store.
    ArchiveUninspected,
    /// Writes go on while a stopping cluster archives its last ones.
    StopUnpaused,
    /// A base counts before it is whole.
    BaseTooEarly,
    /// A restorable range goes on although the clock was set back.
    TimeGoesBack,
    /// Entries are archived as soon as they are in the log.
    ArchivesUndecided,
}

impl Fault {
    /// Those that take clients with caches and keyspace notifications.
    pub const OF_CACHES: [Fault; 4] = [
        Fault::NotifiedUnreleased,
        Fault::UntrackedSilently,
        Fault::NoticesLeftAbroad,
        Fault::CacheOutlivesLeader,
    ];

    /// Of one node.
    pub const ALL: [Fault; 33] = [
        Fault::ReplyBeforeSync,
        Fault::LongEntryDurableEarly,
        Fault::ReadUnreleased,
        Fault::DurableOutOfOrder,
        Fault::FailedWriteTaken,
        Fault::CorruptionCut,
        Fault::ChainUnchecked,
        Fault::LinkForgotten,
        Fault::WitnessForgotten,
        Fault::DecidedEarly,
        Fault::PredecessorIgnored,
        Fault::MarkedEarly,
        Fault::HalvesTaken,
        Fault::CutOnce,
        Fault::VoidForgotten,
        Fault::CheckpointUnsynced,
        Fault::CheckpointUnreleased,
        Fault::SegmentsReleasedEarly,
        Fault::NoFallback,
        Fault::LineJumped,
        Fault::NotifiedUnreleased,
        Fault::UntrackedSilently,
        Fault::NoticesLeftAbroad,
        Fault::HomeForgets,
        Fault::IncarnationKept,
        Fault::WaitsAfterEnd,
        Fault::DropsAtEnd,
        Fault::SegmentsUnmissed,
        Fault::LastIdUnresolved,
        Fault::SaltsRepeated,
        Fault::ScriptHalfSeen,
        Fault::ScriptHalfLogged,
        Fault::ScriptWaitsHolding,
    ];

    /// Of one node, where a scenario of its own has to show them: a disk must do what no seed makes
    /// it do.
    pub const OF_STARTS: [Fault; 4] = [
        Fault::MarkerForgotten,
        Fault::StartUnawaited,
        Fault::TimesUnchecked,
        Fault::ReachForgotten,
    ];

    /// Of one node whose disk has an end: scenarios of their own show them.
    pub const OF_VOLUMES: [Fault; 3] =
        [Fault::ZerosAwaitWrites, Fault::UnwrittenForgotten, Fault::VolumeIgnored];

    /// Of replication groups.
    pub const OF_GROUPS: [Fault; 8] = [
        Fault::GroupAnswersBeforeSync,
        Fault::LearnerCounted,
        Fault::VoteAtOnce,
        Fault::PromiseForgotten,
        Fault::FullLeaseCutShort,
        Fault::LeaseKept,
        Fault::LeaseForEver,
        Fault::MessagesJoined,
    ];

    /// Of clusters whose leaders are spread.
    pub const OF_SPREAD: [Fault; 6] = [
        Fault::VacantTakesEntries,
        Fault::ShardUnleased,
        Fault::ShardAnswersKept,
        Fault::SpreadUnsettled,
        Fault::SplitUnawaited,
        Fault::CutUnheld,
    ];

    /// Of nodes with replicas.
    pub const OF_CLUSTERS: [Fault; 44] = [
        Fault::GroupAnswersBeforeSync,
        Fault::LargeUnfenced,
        Fault::LargeEntryRepeated,
        Fault::LeaseForEver,
        Fault::AnswersUncommitted,
        Fault::RepliesUnleased,
        Fault::EffectsKept,
        Fault::AppliesUncommitted,
        Fault::DecidedAhead,
        Fault::ServesAtOnce,
        Fault::FollowerAnswers,
        Fault::EndForgotten,
        Fault::OpenTaken,
        Fault::DirectoriesUnchecked,
        Fault::TunnelRepeats,
        Fault::WatchForgotten,
        Fault::LeasesToldKept,
        Fault::RemovesAnyway,
        Fault::ReceivedUnchecked,
        Fault::EmitsUnraised,
        Fault::VersionsUnchecked,
        Fault::CheckpointUnsynced,
        Fault::HandoverUndrained,
        Fault::FollowerExpires,
        Fault::ExpiryUnlogged,
        Fault::SendsOnlyServing,
        Fault::PiecesMixed,
        Fault::FirstEntryIgnored,
        Fault::OwnEntryUncounted,
        Fault::FullAwaitsMarker,
        Fault::MarkerUnsaid,
        Fault::ReplayOvertaken,
        Fault::OutIgnored,
        Fault::LeavesAlone,
        Fault::WaitingQueued,
        Fault::AskersUnseen,
        Fault::MovedUnnoted,
        Fault::MovedToOwnCore,
        Fault::DoubtDenied,
        Fault::GrowsUndrained,
        Fault::GrowsUndecided,
        Fault::AsideUnchecked,
        Fault::NamesForgotten,
        Fault::PinsUnchecked,
    ];
}

#[cfg(any(test, feature = "planted-faults"))]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Fault>> = const { std::cell::Cell::new(None) };
}

/// Breaks one rule on this thread, or none.
#[cfg(any(test, feature = "planted-faults"))]
pub fn plant(fault: Option<Fault>) {
    PLANTED.set(fault);
}

/// Whether this rule is broken on this thread.
#[cfg(any(test, feature = "planted-faults"))]
pub fn is_planted(fault: Fault) -> bool {
    PLANTED.get() == Some(fault)
}

/// Whether this rule is broken: never.
#[cfg(not(any(test, feature = "planted-faults")))]
#[inline(always)]
pub const fn is_planted(_fault: Fault) -> bool {
    false
}
