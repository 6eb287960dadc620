//! The parameters of a seed's run.

use base::limits::ELECTION_TIMEOUT_MS;
use engine::rng::Rng;

use crate::features::Selection;

/// Everything else comes from the seed.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub seed: u64,
    pub features: Selection,
    pub nodes: u64,
    pub shards: u16,
    /// Each boot picks a core count up to this.
    pub cores: u16,
    pub clients: usize,
    pub operations: usize,
    /// Length of the prefix of [`Trouble::ALL`] in use, so that new kinds leave kept seeds valid.
    pub kinds: usize,
    /// Inject only this fault, frequently.
    pub only: Option<Trouble>,
    /// The initial value on all nodes.
    pub election_timeout_ms: u64,
    /// An operator changes the election timeout, by full or rolling restarts.
    pub retimed: bool,
    /// Rare paths in production code are taken often, until the faults cease.
    pub buggify: bool,
    /// The cluster begins at an old version, which is raised. Nodes are upgraded and downgraded.
    pub upgrades: bool,
    /// All nodes run the previous release, and so its cluster version.
    pub is_old: bool,
    /// Clients sometimes send WAIT.
    pub waits: bool,
    /// Clients use keys with a TTL.
    pub ending_keys: bool,
    /// Clients publish their pushes to subscribers.
    pub tells: bool,
    /// Further clients cache values and subscribe to notifications.
    pub caches: bool,
    /// Further clients change and try users and libraries.
    pub rights: bool,
    /// Further clients check reads at followers, cached scripts and settings.
    pub probes: bool,
    /// Further clients change and search indexed hashes.
    pub searches: bool,
    /// The cluster keeps its event history, and nodes add events at each fault.
    pub events: bool,
    /// The nodes archive, and every cut is restored.
    pub archives: bool,
    /// An operator then starts copies against that archive, and deletes its bases.
    pub archive_mistakes: bool,
    /// The cluster that begins as a standby applies its source's writes with a delay.
    pub delays_standby: bool,
    /// Three nodes in four encrypt their files, each with keys of its own.
    pub encrypts: bool,
    /// Clients use `sim::tally`, unless older binaries take part.
    pub tallies: bool,
    /// Clients use all extension types, unless older binaries take part.
    pub documents: bool,
    /// Clients sometimes half-close with replies pending.
    pub ends: bool,
    /// Share of multi-key operations, on connections without READONLY.
    pub transactions_percent: u64,
    /// Little log retention and frequent checkpoints: lagging nodes need a slow checkpoint
    /// transfer.
    pub forgetful: bool,
    /// Nodes keep as many entries for each other as by default, so no brief lag needs a checkpoint.
    pub keeps_entries: bool,
    /// Nodes prove to each other that they have the cluster's token. Programs of version 5 then
    /// encrypt their links, and pin each other's keys.
    pub proves: bool,
    /// Nodes speak the cluster protocol, and clients follow MOVED.
    pub redirects: bool,
    /// Nodes have host names, and may all get other addresses at once.
    pub named: bool,
    /// Clients pause in the middle of the operations that follow another one in a pipeline.
    pub hesitates: bool,
    /// The first machine begins as a standalone server and grows. The others join it.
    pub grows: bool,
    /// An operator spreads the leaders, moves shards, and brings the leaders together again.
    pub spreads: bool,
    /// An operator splits the shards: online for two seeds in three, or else with a restart.
    pub splits: bool,
    /// Nodes have names, gossip their health, and replace dead nodes.
    pub heals: bool,
    /// A node is lost for good, or another machine claims its name.
    pub loses_node: bool,
    /// The first machine that joins is a read replica. An operator may promote it.
    pub has_read_replica: bool,
    /// An operator wipes any nodes except one at once, and restarts them again and again.
    pub wipes_many: bool,
    /// Running nodes are told of flipped bits, and rewrite the files.
    pub watches_files: bool,
    /// Commands with several elements run on threads, unless the election timeout changes.
    pub has_large_commands: bool,
    /// Every string is treated as a large one.
    pub has_large_strings: bool,
    /// Where every command is large, so is every undo and every command of a woken client.
    pub all_huge: bool,
}

impl Plan {
    /// The options that a seed draws, with all kinds of faults.
    pub fn of_seed(seed: u64, nodes: u64) -> Plan {
        let is_wide = seed % 29 == 28;
        let (election_timeout_ms, retimed) = Plan::timeouts_of(seed);
        Plan {
            seed,
            features: Selection::default(),
            nodes,
            shards: if is_wide { 16 } else { 1 + (seed % 3) as u16 * 2 },
            cores: if is_wide { 16 } else { 1 + (seed / 3 % 3) as u16 },
            clients: 6,
            operations: 400,
            kinds: Trouble::ALL.len(),
            only: None,
            election_timeout_ms,
            retimed,
            buggify: Plan::buggifies(seed),
            upgrades: Plan::upgrades_of(seed),
            is_old: false,
            waits: Plan::waits_of(seed),
            ending_keys: Plan::ending_keys_of(seed),
            tells: Plan::tells_of(seed),
            caches: seed % 11 > 2,
            rights: seed % 13 < 4,
            probes: seed % 23 < 10,
            searches: (10..22).contains(&(seed % 37)),
            events: (14..26).contains(&(seed % 29)),
            archives: seed % 17 < 5,
            archive_mistakes: seed % 17 < 3,
            delays_standby: false,
            encrypts: seed % 19 < 9,
            tallies: Plan::tallies_of(seed),
            documents: Plan::documents_of(seed),
            ends: Plan::ends_of(seed),
            proves: Plan::proves_of(seed),
            redirects: Plan::redirects_of(seed),
            named: Plan::named_of(seed),
            hesitates: false,
            grows: nodes > 2 && Plan::grows_of(seed),
            transactions_percent: Plan::transactions_of(seed),
            forgetful: false,
            keeps_entries: false,
            spreads: false,
            splits: false,
            heals: seed % 39 > 13,
            loses_node: false,
            has_read_replica: false,
            wipes_many: seed.is_multiple_of(3),
            watches_files: seed % 5 < 3,
            has_large_commands: matches!(seed % 7, 2 | 3),
            has_large_strings: seed % 11 == 5,
            all_huge: seed % 7 == 3,
        }
    }

    /// Adds a split, and disables the checks that depend on shard numbers.
    pub fn split(self) -> Plan {
        Plan { splits: true, waits: false, upgrades: false, ..self }
    }

    /// Adds the loss of a node, and disables the changes that need all nodes.
    pub fn with_loss(self) -> Plan {
        Plan { heals: true, loses_node: true, upgrades: false, grows: false, splits: false, ..self }
    }

    /// Adds spread leaders, and disables the workloads that need a single leader.
    pub fn spread(self) -> Plan {
        Plan {
            spreads: true,
            redirects: true,
            shards: self.shards.max(2),
            upgrades: false,
            waits: false,
            caches: false,
            transactions_percent: self.transactions_percent.min(25),
            ..self
        }
    }

    /// A seed's election timeout, and whether it changes. This and the functions below each use a
    /// separate generator, so that they do not affect the run's other draws.
    pub fn timeouts_of(seed: u64) -> (u64, bool) {
        let mut rng = Rng::new(seed ^ 0x7133_0075);
        (TIMEOUTS_MS[rng.below(TIMEOUTS_MS.len() as u64) as usize], rng.below(3) == 0)
    }

    pub(crate) fn buggifies(seed: u64) -> bool {
        Rng::new(seed ^ 0x000B_1661_F1E5).below(2) == 0
    }

    pub(crate) fn waits_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x00AC_CED0_0A17).below(3) == 0
    }

    pub(crate) fn ending_keys_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0E4D_1465_0000).below(2) == 0
    }

    pub(crate) fn tells_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0011_57E4_0E45).below(2) == 0
    }

    pub(crate) fn ends_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0E2D_0F51_DE00).below(2) == 0
    }

    pub(crate) fn tallies_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x007A_111E_5000).below(2) == 0
    }

    pub(crate) fn documents_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x00D0_C5B1_0000).below(3) == 0
    }

    pub(crate) fn proves_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0000_70CE_0A11).below(3) > 0
    }

    pub(crate) fn redirects_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0000_5107_3FFF).below(4) == 0
    }

    pub(crate) fn named_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0000_0DB1_0DB2).below(2) == 0
    }

    /// The percentage of multi-key operations.
    pub(crate) fn transactions_of(seed: u64) -> u64 {
        [0, 25, 50, 75][Rng::new(seed ^ 0x0007_EA25_AC71_0A50).below(4) as usize]
    }

    /// Older binaries cannot convert a standalone server.
    pub(crate) fn grows_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0000_6120_3713).below(5) == 0 && !Plan::upgrades_of(seed)
    }

    pub(crate) fn upgrades_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0510_0de5).below(4) == 0
    }

    /// Permissions are probed without READONLY, at nodes with the default
    /// `replica-serve-stale-data`.
    pub(crate) fn probes_leaders_only(&self) -> bool {
        self.spreads && self.seed.is_multiple_of(2)
    }
}

/// Election timeouts to draw from. The default has double weight.
pub(crate) const TIMEOUTS_MS: [u64; 4] = [ELECTION_TIMEOUT_MS, 100, ELECTION_TIMEOUT_MS, 1_000];

/// A kind of injected fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    Kill,
    PowerCut,
    PowerCutOfAll,
    Pause,
    /// A turn pauses after it has read the clock.
    PauseInTurn,
    Partition,
    PartitionsEnd,
    Disk,
    Connections,
    Isolation,
    /// SIGTERM, then a restart.
    Stop,
    Failover,
    /// FAILOVER; the leader receives no peer traffic after giving up its lease.
    FailoverDeaf,
    /// A node runs with an empty directory under its old ID, until the original is restored.
    Wipe,
    /// A machine with an empty disk joins.
    Join,
    /// A node is removed but keeps running.
    Remove,
    /// A node is drained of leadership, or undrained.
    Drain,
    /// A bit of a disk flips.
    Rot,
    /// The wall clock jumps.
    WallClock,
    /// The monotonic clock jumps, which leases do not tolerate.
    Clock,
    /// Checkpoint I/O fails at random for a while.
    CheckpointDisk,
    /// A node runs with a stale copy of its directory, until the original is restored.
    OldDirectory,
    /// A node comes back at another address.
    Move,
    /// A node runs with a wrong key for a while. Used only as `Plan::only`, so not in `ALL`.
    OtherKey,
}

impl Trouble {
    /// Append new kinds: see [`Trouble::IN_ONE_ROW`].
    pub const ALL: [Trouble; 23] = [
        Trouble::Kill,
        Trouble::PowerCut,
        Trouble::PowerCutOfAll,
        Trouble::Pause,
        Trouble::PauseInTurn,
        Trouble::Partition,
        Trouble::PartitionsEnd,
        Trouble::Disk,
        Trouble::Connections,
        Trouble::Isolation,
        Trouble::Stop,
        Trouble::Failover,
        Trouble::FailoverDeaf,
        Trouble::Wipe,
        Trouble::Join,
        Trouble::Remove,
        Trouble::Drain,
        Trouble::Rot,
        Trouble::WallClock,
        Trouble::Clock,
        Trouble::CheckpointDisk,
        Trouble::OldDirectory,
        Trouble::Move,
    ];

    /// This many kinds draw their weights from the main generator. Each later kind has its own, so
    /// adding a kind does not change the runs that omit it.
    pub(crate) const IN_ONE_ROW: usize = 17;
}
