//! Makes the simulator take rare but legal code paths often, so that full queues, late replies,
//! lost messages and small slices occur in most runs. The idea and name are FoundationDB's.
//!
//! Each [`Point`] is a branch where both paths are correct. A run enables about a third of them,
//! each at its own rate. A point's decisions depend only on the seed and on how often it was
//! reached, so a new point does not affect the others.
//!
//! Compiled in with the test-only feature `planted-faults`, and in this crate's own tests;
//! otherwise every check is a constant.

faults::listed_enum! {
    /// A branch with a rare path. Add a new one at the end, since its place decides in which runs
    /// it fires.
    pub enum Point {
        // Log.
        /// A write waits until all before it have ended.
        LogWriteWaits,
        /// A segment ends before it is full.
        LogSegmentShort,
        /// A batch takes no more records.
        LogBatchShort,
        /// A record is cut into fragments.
        LogFragments,
        /// The next segment is asked for long before it is needed.
        LogSegmentEarly,
        // Raft groups.
        /// The election timeout has no jitter, so several nodes campaign at once.
        ElectionSoon,
        /// A follower campaigns as soon as its lease promise allows.
        StandsUncalled,
        /// A lease renewal is skipped.
        LeaseAskedLate,
        /// A message is not sent.
        MessageLost,
        /// A message is sent twice.
        MessageTwice,
        /// The messages of a round go out in another order.
        MessagesTurned,
        /// A leader refuses a proposal.
        ProposalRefused,
        /// Entries are evicted from memory as early as possible.
        EntriesForgotten,
        /// A completed write is reported to its group late.
        DurableToldLate,
        /// A group is not polled in a turn.
        GroupPolledLate,
        /// The commit index is sent only with other messages.
        CommittedToldLate,
        // Replicas.
        /// Little is applied in a turn.
        AppliesLittle,
        /// Clients wait as if too much was not committed.
        UncommittedFull,
        /// The log entry that records the outcome of an idle shard's last transaction is delayed.
        MarkerLate,
        /// Core 0 delays a step that all cores wait for.
        CoordinatorLate,
        /// A lease is not reported to the other cores.
        LeaseToldLate,
        /// A hand-over is given up while it drains.
        HandoverGivenUp,
        /// A hand-over is taken back as if nobody took the lead.
        HandoverTakenBack,
        /// An outgoing checkpoint transfer is aborted.
        SendingGivenUp,
        /// An incoming checkpoint transfer is aborted.
        ReceivingGivenUp,
        /// A piece of a checkpoint is lost.
        PieceLost,
        /// A bit flips in a piece of a checkpoint.
        PieceRotten,
        /// The membership is gossiped again at once.
        GossipSoon,
        // Links.
        /// A link has no room for a message.
        LinkFull,
        /// A link breaks.
        LinkBreaks,
        // Checkpoints.
        /// A checkpoint is due though little was logged, or idle shards get an empty entry for one.
        CheckpointSoon,
        /// A checkpoint is given up.
        CheckpointGivenUp,
        // Cores.
        /// A turn runs few commands.
        TurnShort,
        /// The queues to other cores appear full.
        MeshFull,
        /// A client appears to have many unread replies.
        ClientSlow,
        /// A turn delivers few published messages.
        DeliversLittle,
        /// A gathering of shards serves only one operation.
        GatheringSmall,
        /// A turn frees little deleted data.
        FreesLittle,
        /// Few keys expire in a turn.
        ExpiresLittle,
        // Tunnels (commands forwarded to the leader).
        /// A client appears to have reached its forwarding limit.
        TunnelFull,
        /// Commands are forwarded in small sends.
        TunnelSendsLittle,
        // Scripts.
        /// A slice ends at its first chance.
        ScriptSliceShort,
        /// All cores learn at once that a script holds shards.
        ScriptAnnouncedSoon,
        /// The undo log saves parts of small values too.
        UndoInParts,
        /// A core refuses its part of a multi-key read, which is then retried with its shards
        /// reserved.
        ScatterRefused,
        /// An operation borrows its shards although it could run on the cores that own them.
        TripPreferred,
        /// Operations are routed as if many clients were waiting.
        NodeCrowded,
        // Failovers.
        /// A follower doubts its leader for one tick, although it has just heard that leader.
        LeaderDoubted,
        /// A new leader of shard 0 gives way before its time to gather the others has run out.
        GivesWayEarly,
    }
}

#[cfg(any(test, feature = "planted-faults"))]
impl Point {
    /// Divides the rate of points that undo many turns of work.
    const fn rarity(self) -> u64 {
        match self {
            Point::StandsUncalled
            | Point::MessageLost
            | Point::ProposalRefused
            | Point::GroupPolledLate
            | Point::HandoverGivenUp
            | Point::HandoverTakenBack
            | Point::LinkFull
            | Point::LinkBreaks
            | Point::CheckpointGivenUp
            | Point::LeaderDoubted
            | Point::GivesWayEarly => 10,
            _ => 1,
        }
    }
}

/// Returns `rare` if the point fires, otherwise `usual`.
#[inline(always)]
pub fn limit<T>(point: Point, usual: T, rare: T) -> T {
    if takes_rare_path(point) { rare } else { usual }
}

/// Without the feature, no point fires.
#[cfg(not(any(test, feature = "planted-faults")))]
#[inline(always)]
pub const fn takes_rare_path(_point: Point) -> bool {
    false
}

#[cfg(any(test, feature = "planted-faults"))]
pub use run::{begin, end, firings, takes_rare_path};

#[cfg(any(test, feature = "planted-faults"))]
mod run {
    use std::cell::RefCell;

    use super::Point;

    const COUNT: usize = Point::ALL.len();
    /// A run enables one in this many points.
    const ENABLED_ONE_IN: u64 = 3;
    /// An enabled point fires once in this many visits.
    const RATES: [u64; 4] = [3, 20, 100, 500];

    struct Run {
        seed: u64,
        reached: [u64; COUNT],
        taken: [u64; COUNT],
    }

    thread_local! {
        static RUN: RefCell<Option<Run>> = const { RefCell::new(None) };
    }

    /// Enables buggify on this thread.
    pub fn begin(seed: u64) {
        RUN.set(Some(Run { seed, reached: [0; COUNT], taken: [0; COUNT] }));
    }

    /// Disables buggify on this thread. Returns how often each point fired.
    pub fn end() -> Vec<(Point, u64)> {
        let run = RUN.take();
        let taken = run.map_or([0; COUNT], |run| run.taken);
        Point::ALL.iter().copied().zip(taken).collect()
    }

    /// How often the point has fired so far.
    pub fn firings(point: Point) -> u64 {
        RUN.with_borrow(|run| run.as_ref().map_or(0, |run| run.taken[point as usize]))
    }

    /// Whether to take the rare path now.
    pub fn takes_rare_path(point: Point) -> bool {
        let index = point as usize;
        RUN.with_borrow_mut(|run| {
            let Some(run) = run else { return false };
            let point_seed = mix(run.seed ^ mix(index as u64 + 1));
            if !point_seed.is_multiple_of(ENABLED_ONE_IN) {
                return false;
            }
            run.reached[index] += 1;
            let rate = RATES[(point_seed / ENABLED_ONE_IN) as usize % RATES.len()] * point.rarity();
            let taken = mix(point_seed ^ run.reached[index]).is_multiple_of(rate);
            run.taken[index] += u64::from(taken);
            taken
        })
    }

    /// SplitMix64's output function.
    fn mix(number: u64) -> u64 {
        let mut z = number.wrapping_add(0x9E37_79B9_7F4A_7C15);
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        fn taken_with(seed: u64, times: u64) -> Vec<(Point, u64)> {
            begin(seed);
            for &point in Point::ALL {
                for _ in 0..times {
                    takes_rare_path(point);
                }
            }
            end()
        }

        #[test]
        fn every_point_is_taken_in_some_runs_and_not_in_others() {
            let runs: Vec<_> = (0..100).map(|seed| taken_with(seed, 2_000)).collect();
            for index in 0..Point::ALL.len() {
                let used = runs.iter().filter(|run| run[index].1 > 0).count();
                assert!((15..60).contains(&used), "{:?}: in {used} of 100", Point::ALL[index]);
            }
            assert!(
                Point::ALL.iter().all(|point| !takes_rare_path(*point)),
                "not outside of a run"
            );
        }

        #[test]
        fn points_do_not_depend_on_each_other() {
            let alone = taken_with(7, 50);
            begin(7);
            for point in Point::ALL.iter().copied().rev() {
                for _ in 0..50 {
                    takes_rare_path(point);
                }
            }
            assert_eq!(end(), alone);
        }
    }
}
