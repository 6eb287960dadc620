//! The parameters of a seed's run.

use engine::rng::Rng;
use server::limits::ELECTION_TIMEOUT_MS;

/// Everything else comes from the seed.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub seed: u64,
    pub nodes: u64,
    pub shards: u16,
    /// Each start of a node has so many at most.
    pub cores: u16,
    pub clients: usize,
    pub operations: usize,
    /// The first so many of [`Trouble::ALL`] come: a kept seed stays with those that there were.
    pub kinds: usize,
    /// Nothing goes wrong but this, which then is frequent.
    pub only: Option<Trouble>,
    /// What all nodes begin with.
    pub election_timeout_ms: u64,
    /// An operator changes that now and then, as is right or not.
    pub retimed: bool,
    /// Rare ways in production code are taken often, until the faults cease.
    pub buggify: bool,
    /// Nodes run programs of several versions, which change, and the cluster's is raised.
    pub upgrades: bool,
    /// Clients ask now and then which nodes have what they wrote.
    pub waits: bool,
    /// Clients write and read keys that end by themselves.
    pub ending_keys: bool,
    /// Clients publish what they write, and others listen.
    pub tells: bool,
    /// Further clients cache values and subscribe to notifications.
    pub caches: bool,
    /// Further clients change and try users and libraries.
    pub rights: bool,
    /// Further clients check reads at followers, cached scripts and settings.
    pub probes: bool,
    /// The nodes archive, and every cut is restored.
    pub archives: bool,
    /// An operator then starts copies against that archive, and deletes its bases.
    pub archive_slips: bool,
    /// Three nodes in four encrypt their files, each with keys of its own.
    pub encrypts: bool,
    /// Clients count in the newer types, unless older programs take part.
    pub tallies: bool,
    /// Clients say now and then that they ask no more, and wait for their answers.
    pub ends: bool,
    /// Of a hundred operations of clients that are no readers, so many are of several keys.
    pub transactions_percent: u64,
    /// Nodes keep little for others and make checkpoints often: who was away is sent one, slowly.
    pub forgetful: bool,
    /// Nodes prove to each other that they have the cluster's token. Programs of version 5 then
    /// encrypt their links, and pin each other's keys.
    pub proves: bool,
    /// Nodes speak the cluster protocol, and clients follow MOVED.
    pub redirects: bool,
    /// Nodes have names, and may all get other addresses at once.
    pub named: bool,
    /// Clients pause in the middle of the operations that follow another one in a pipeline.
    pub hesitates: bool,
    /// The first machine begins as a lone server and grows. The others join it.
    pub grows: bool,
    /// An operator spreads the leaders, moves shards, and brings the leaders together again.
    pub spreads: bool,
    /// An operator splits the shards, before anything is spread.
    pub splits: bool,
    /// An operator wipes any nodes except one at once, and restarts them again and again.
    pub wipes_many: bool,
    /// Where every command is large, so is every undo and every command of a woken client.
    pub all_huge: bool,
}

impl Plan {
    /// The same with a split, and without what is bound to the numbers of shards.
    pub fn split(self) -> Plan {
        Plan { splits: true, waits: false, archives: false, upgrades: false, ..self }
    }

    /// The same with spread leaders, and without what needs them together.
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

    /// A seed's own election timeout, and whether it changes: not from what decides the rest, so
    /// that a seed is worth the same with the default.
    pub fn timeouts_of(seed: u64) -> (u64, bool) {
        let mut rng = Rng::new(seed ^ 0x7133_0075);
        (TIMEOUTS_MS[rng.below(TIMEOUTS_MS.len() as u64) as usize], rng.below(3) == 0)
    }

    /// Whether a seed takes rare ways: as above.
    pub fn buggifies(seed: u64) -> bool {
        Rng::new(seed ^ 0x000B_1661_F1E5).below(2) == 0
    }

    /// Whether a seed has clients that ask for nodes: as above.
    pub fn waits_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x00AC_CED0_0A17).below(3) == 0
    }

    /// Whether a seed has keys that end by themselves: as above.
    pub fn ending_keys_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0E4D_1465_0000).below(2) == 0
    }

    /// Whether a seed has clients that publish, and such that listen: as above.
    pub fn tells_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0011_57E4_0E45).below(2) == 0
    }

    /// Whether a seed has clients that end their side before they are answered: as above.
    pub fn ends_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0E2D_0F51_DE00).below(2) == 0
    }

    /// Whether a seed has the newer types: as above.
    pub fn tallies_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x007A_111E_5000).below(2) == 0
    }

    /// Whether a seed's cluster has a token: as above.
    pub fn proves_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0000_70CE_0A11).below(3) > 0
    }

    /// Whether the nodes of a seed speak the cluster protocol: as above.
    pub fn redirects_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0000_5107_3FFF).below(4) == 0
    }

    /// Whether the nodes of a seed have names: as above.
    pub fn named_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0000_0DB1_0DB2).below(2) == 0
    }

    /// How many of a seed's operations are of several keys: as above.
    pub fn transactions_of(seed: u64) -> u64 {
        [0, 25, 50, 75][Rng::new(seed ^ 0x0007_EA25_AC71_0A50).below(4) as usize]
    }

    /// Whether a seed begins with a lone server: as above. Older programs cannot grow.
    pub fn grows_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0000_6120_3713).below(5) == 0 && !Plan::upgrades_of(seed)
    }

    /// Whether a seed has upgrades: as above.
    pub fn upgrades_of(seed: u64) -> bool {
        Rng::new(seed ^ 0x0510_0de5).below(4) == 0
    }
}

/// Election timeouts that runs have: the default twice.
pub const TIMEOUTS_MS: [u64; 4] = [ELECTION_TIMEOUT_MS, 100, ELECTION_TIMEOUT_MS, 1_000];

/// A kind of troubles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    Kill,
    PowerCut,
    PowerCutOfAll,
    Pause,
    /// A turn stops after it has read the clock.
    PauseInTurn,
    Partition,
    PartitionsEnd,
    Disk,
    Connections,
    Isolation,
    /// SIGTERM; it comes back.
    Stop,
    Failover,
    /// FAILOVER, and the leader hears nothing from when it has given up its lease.
    FailoverDeaf,
    /// A node starts with an empty directory under its old number, until its own is found again.
    Wipe,
    /// A machine with an empty disk joins.
    Join,
    /// A node is taken out, and is not told to stop.
    Remove,
    /// A node is to lead nothing, or is to be as the others again.
    Drain,
    /// A bit of a disk flips.
    Rot,
    /// The wall clock leaps.
    WallClock,
    /// The monotonic clock leaps, which no lease allows for.
    Clock,
    /// Operations on checkpoints' files fail for a while, here and there.
    CheckpointDisk,
    /// A node starts with a copy of its directory of some starts ago, until its own is put back.
    OldDirectory,
    /// A node comes back at another address.
    Move,
    /// A node starts with another key for a while. It comes only alone, so `ALL` lacks it.
    OtherKey,
}

impl Trouble {
    /// New ones come last: see [`Trouble::IN_ONE_ROW`].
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

    /// How often each of the first ones comes is drawn one after the other from what decides all
    /// else. Those behind them have a generator each, so that one more moves nothing where it does
    /// not come.
    pub const IN_ONE_ROW: usize = 17;
}
