//! Counts of events in a run, or in many together.

use std::fmt;

use super::plan::Trouble;

/// Declares the counters, each with its label in reports.
macro_rules! counts {
    ($($(#[$doc:meta])* $name:ident: $kind:ty = $shown:literal,)*) => {
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Outcome {
            $($(#[$doc])* pub $name: $kind,)*
            /// How often each of [`Trouble::ALL`] came.
            pub troubles: [usize; Trouble::ALL.len()],
            pub virtual_ns: u64,
            /// Hash of all replies and their times; equal for equal seeds.
            pub digest: u64,
        }

        impl Outcome {
            pub fn add(&mut self, other: &Outcome) {
                $(self.$name += other.$name;)*
                self.troubles.iter_mut().zip(other.troubles).for_each(|(sum, more)| *sum += more);
                self.virtual_ns += other.virtual_ns;
            }

            fn shown(&self) -> Vec<String> {
                vec![$(format!("{} {}", self.$name, $shown)),*]
            }
        }
    };
}

counts! {
    done: usize = "operations done",
    /// Completed multi-key operations.
    transactions: usize = "of several keys",
    refused: usize = "refused",
    unknown: usize = "unknown",
    /// Operations refused with MOVED.
    redirected: usize = "redirected",
    in_doubt: usize = "told to be in doubt",
    cut_off: usize = "cut off",
    /// Half-closes by clients with replies pending.
    ended: usize = "ended before their answers",
    /// Reads that followers answered.
    follower_reads: usize = "reads of followers",
    read_replica_reads: usize = "of read replicas",
    /// WAIT replies, and the sum of their counts.
    held: usize = "waits for nodes",
    holders: usize = "nodes that they gave",
    /// Messages that subscribers received.
    heard: usize = "messages heard",
    compared: usize = "cached values and events compared",
    revoked_tried: usize = "revoked rights tried",
    probed: usize = "sums, scripts and settings probed",
    restored: usize = "cuts restored",
    gaps: usize = "gaps of archives",
    kills: usize = "kills",
    power_cuts: usize = "power cuts",
    /// Graceful stops by SIGTERM.
    stops: usize = "stops",
    /// Planned hand-overs after which another node led.
    hand_overs: u64 = "hand-overs",
    pauses: usize = "pauses",
    partitions: usize = "partitions",
    wires_broken: usize = "broken connections",
    disk_failures: usize = "failed disks",
    disks_full: usize = "full disks",
    /// Flipped bits, findings of them, fallbacks to an older checkpoint, refused starts, and
    /// machines replaced.
    rotten_logs: usize = "bits of logs flipped",
    rotten_checkpoints: usize = "of checkpoints",
    damage_found: usize = "found while running",
    fallbacks: usize = "starts from the checkpoint before",
    rot_refused: usize = "starts refused for damage",
    replaced: usize = "replaced",
    /// Operations on checkpoints' files that failed.
    spoilt: usize = "failed operations on checkpoints",
    wall_leaps: usize = "leaps of wall clocks",
    /// Monotonic clock jumps, and reads therefore checked only as follower reads.
    leaps: usize = "of others",
    doubtful_reads: usize = "reads by leases that may not hold",
    /// Starts with an empty directory.
    wipes: usize = "wiped",
    /// Starts with a stale copy of the directory.
    old_directories: usize = "with an old directory",
    moves: usize = "moved to another address",
    /// Nodes added, removed, and drained or undrained.
    joined: usize = "joined",
    removed: usize = "removed",
    drained: usize = "drained",
    healed: usize = "lost nodes replaced",
    splits: usize = "splits of the shards",
    /// Operator steps that found per-shard leaders; replicas without data at the end.
    spread: usize = "looks at spread leaders",
    vacant: usize = "vacant replicas",
    /// Election timeout changes, and starts that waited out the old timeout.
    retimes: usize = "other timeouts",
    waits: usize = "starts that waited",
    /// Binary changes, version raises, and starts refused because the binary was too old.
    upgrades: usize = "other programs",
    raises: usize = "versions raised",
    version_refusals: usize = "starts of old programs refused",
    terms: u64 = "terms",
    checkpoints: usize = "checkpoints",
    /// Keys expired by the processes running at the end.
    expired: u64 = "keys ended",
    rebuilds: usize = "rebuilds",
    /// Times that a node saw a log suffix voided.
    voids: u64 = "voids",
    /// Checkpoints received by the processes running at the end.
    received: u64 = "checkpoints received",
    /// Log bytes read for followers by the processes running at the end.
    log_bytes: u64 = "bytes from logs",
    /// Buggify points that fired.
    rare_ways: u64 = "rare ways",
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hours = self.virtual_ns as f64 / 3.6e12;
        writeln!(f, "{hours:.3} hours of virtual time")?;
        writeln!(f, "what happened: {}", self.shown().join(", "))?;
        let kinds = Trouble::ALL.into_iter().zip(self.troubles);
        let kinds: Vec<String> = kinds.map(|(kind, times)| format!("{times} {kind:?}")).collect();
        write!(f, "troubles: {}", kinds.join(", "))
    }
}
