//! The product features that a run selects, and those that it was seen to use.
//!
//! The selection is a field of the run's plan. The features in use are noted on the thread, since
//! disks and nodes find them far below the world.

use std::cell::Cell;
use std::fmt;
use std::str::FromStr;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Active once cores have shared a write.
    Journal,
    /// Active once a node with several shards and a single leader has logged a write.
    OrderedWrites,
    /// Active once a log record was encrypted.
    Encryption,
    /// Active once a cold value was read.
    Tiering,
    /// Active once a key was evicted.
    Eviction,
    /// Active once a node has switched to more shards.
    Splits,
    /// Active once the operator has found the leaders spread.
    SpreadLeaders,
    /// Active once a cut was restored, or a standby has followed.
    Archive,
    /// Active once a planned switch has finished.
    Standby,
    /// Active once an event was found in its stream.
    EventStreams,
    /// Active once less than a quarter of a disk was free.
    SmallDisk,
    /// Active once the node with other settings has led, and another node too.
    MixedSettings,
    /// Active once a connection's replies and data have equalled those of a lone server.
    Sessions,
    /// Active once the number of a node's active cores has changed.
    ActiveCores,
    /// Active once a reply was checked while several later requests were in flight.
    SharedConnections,
    /// Active once a node without a vote has answered a read.
    ReadReplica,
    /// Active once a command has waited for its user's rate.
    UserLimits,
    /// Active once a transaction has changed a value of each extension type.
    DataTypes,
    /// Active once a command or an entry has run on a thread.
    LargeValues,
    /// Active once a pipeline of an operator was answered.
    OperatorCommands,
}

/// In the order of the variants of [`Feature`].
const NAMES: [&str; 20] = [
    "journal",
    "ordered-writes",
    "encryption",
    "tiering",
    "eviction",
    "splits",
    "spread-leaders",
    "archive",
    "standby",
    "event-streams",
    "small-disk",
    "mixed-settings",
    "sessions",
    "active-cores",
    "shared-connections",
    "read-replica",
    "user-limits",
    "data-types",
    "large-values",
    "operator-commands",
];

/// A set of features. As text, their names with commas between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features(u32);

/// The features of a plan. Without a selection, a run derives each feature from its plan and seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Selection {
    features: Option<Features>,
    /// Nodes have value files.
    pub(crate) tiers: bool,
    /// Nodes order neither a connection's writes nor its reads at followers. Both link or delay
    /// entries, which can hide a fault of the layers below them.
    pub(crate) is_unordered: bool,
}

thread_local! {
    static ACTIVE: Cell<Features> = const { Cell::new(Features(0)) };
}

impl Features {
    pub(crate) const ALL: Features = Features((1 << NAMES.len()) - 1);
    /// A server with default settings on a virtual disk.
    pub(crate) const DEFAULT: Features = Features::of(&[Feature::Journal, Feature::OrderedWrites]);

    pub(crate) const fn of(features: &[Feature]) -> Features {
        match features {
            [] => Features(0),
            [first, rest @ ..] => Features(1 << *first as u32 | Features::of(rest).0),
        }
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn union(self, other: Features) -> Features {
        Features(self.0 | other.0)
    }

    pub fn without(self, other: Features) -> Features {
        Features(self.0 & !other.0)
    }

    pub(crate) fn with(self, feature: Feature) -> Features {
        self.union(Features::of(&[feature]))
    }

    pub(crate) fn has(self, feature: Feature) -> bool {
        self.includes(Features::of(&[feature]))
    }

    pub(crate) fn includes(self, other: Features) -> bool {
        self == self.union(other)
    }

    /// Returns each feature as a set of its own.
    pub(crate) fn iter(self) -> impl Iterator<Item = Features> + Clone {
        (0..NAMES.len()).map(|bit| Features(1 << bit)).filter(move |it| self.includes(*it))
    }

    pub(crate) fn mark_active(self) {
        ACTIVE.set(ACTIVE.get().union(self));
    }

    /// Also returns the features that were active during `run`.
    pub(crate) fn active_in<T>(run: impl FnOnce() -> T) -> (T, Features) {
        ACTIVE.take();
        (run(), ACTIVE.take())
    }
}

impl Selection {
    pub fn with_tiering(self, tiers: bool) -> Selection {
        Selection { tiers, ..self }
    }

    #[cfg(test)]
    pub(crate) fn unordered(self) -> Selection {
        Selection { is_unordered: true, ..self }
    }

    /// `None` if the run has no selection.
    pub(crate) fn choice(self, feature: Feature) -> Option<bool> {
        self.features.map(|features| features.has(feature))
    }

    pub(crate) fn has(self, feature: Feature) -> bool {
        self.choice(feature) == Some(true)
    }

    pub(crate) fn shares_connections(self) -> bool {
        self.has(Feature::SharedConnections)
    }
}

impl From<Features> for Selection {
    fn from(features: Features) -> Selection {
        let tiers = features.has(Feature::Tiering);
        Selection { features: Some(features), tiers, is_unordered: false }
    }
}

impl Feature {
    pub(crate) fn mark_active(self) {
        Features::of(&[self]).mark_active();
    }

    pub(crate) fn mark_active_if(self, is_active: bool) {
        if is_active {
            self.mark_active();
        }
    }
}

impl FromIterator<Feature> for Features {
    fn from_iter<I: IntoIterator<Item = Feature>>(features: I) -> Features {
        features.into_iter().fold(Features::default(), Features::with)
    }
}

impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.iter().map(|it| NAMES[it.0.ilog2() as usize]).collect();
        f.pad(&names.join(","))
    }
}

impl FromStr for Features {
    type Err = String;

    /// `all` stands for every feature except `read-replica`, which excludes two others.
    fn from_str(text: &str) -> Result<Features, String> {
        if text == "all" {
            return Ok(Features::ALL.without(Features::of(&[Feature::ReadReplica])));
        }
        let find = |name| {
            let bit = NAMES.iter().position(|known| *known == name);
            bit.map(|bit| Features(1 << bit))
                .ok_or_else(|| format!("no feature is named {name}; there are {}", Features::ALL))
        };
        text.split(',')
            .filter(|name| !name.is_empty())
            .try_fold(Features::default(), |found, name| Ok(found.union(find(name)?)))
    }
}
