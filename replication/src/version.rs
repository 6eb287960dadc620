//! The cluster version determines which formats log entries may use. A binary can apply a range of
//! versions, but writes only formats that the cluster version allows. This permits rolling
//! upgrades, and downgrades until the version is raised (`docs/adr/0018`).
//!
//! | version | what it may emit beside all before it |
//! | --- | --- |
//! | 1 | entries with long heads, rosters that do not say the version |
//! | 2 | entries of effects with short heads (`group/payload.rs`), rosters that say the version |
//! | 3 | effects and images of streams and of hashes with deadlines |
//! | 4 | records of the system keyspace: users and libraries |
//! | 5 | users who log in by tokens; all links between nodes are encrypted |
//! | 6 | rosters that say how leaders are spread |
//! | 7 | rosters of more than 32 nodes, and rosters that say that the shards split |
//! | 8 | settings, events and indexes in the system keyspace; JSON documents and Bloom filters |
//! | 9 | time series, sketches, suggestions, synonyms, index options; splits with an archive |
//! | 10 | requests that a leader log a damaged value again; subscribers follow a hand-over |
//! | 11 | notices of long turns; LOADING; removals of ranges; logged cuts of spread leaders |
//! | 12 | digests of `user` lines; the password for copies; kills on all nodes |
//!
//! The version is part of each Raft group's membership (`group/roster.rs`). A log entry raises it,
//! and it takes effect in that group when the entry is applied.
//!
//! Invariant: an entry that needs a version comes after the entry that raised the group to it.

use std::fmt;

/// A cluster version. Clusters that never recorded one have version 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u16);

impl Version {
    /// The oldest version that this binary supports.
    pub const OLDEST: Version = Version(1);
    /// The newest supported version, which new clusters use.
    pub const NEWEST: Version = Version(12);
    /// Adds short entry heads.
    pub(crate) const SHORT_HEADS: Version = Version(2);
    /// Adds streams and hash field expiry.
    pub const STREAMS: Version = Version(3);
    /// Adds users and libraries.
    pub const SYSTEM: Version = Version(4);
    /// Forbids plaintext links, and adds token logins.
    pub const CLOSED: Version = Version(5);
    /// Adds spread leaders.
    pub const SPREAD: Version = Version(6);
    /// Adds shard splits, and clusters of more than 32 nodes.
    pub const WIDE: Version = Version(7);
    /// Adds cluster settings.
    pub const SETTINGS: Version = Version(8);
    /// Adds splits that continue their archive.
    pub const ARCHIVED_SPLITS: Version = Version(9);
    /// Shards split while the nodes serve, and SCAN cursors survive that.
    pub const ONLINE_SPLITS: Version = Version(9);
    /// Checkpoints may refer to value files, and are then sent without a known size.
    pub const VALUE_FILES: Version = Version(9);
    /// Every leader honors CLIENT ROLLBACK.
    pub const ROLLBACK: Version = Version(9);
    /// Every leader logs a value again for a follower that cannot read it.
    pub const REWRITES: Version = Version(10);
    /// Every leader logs an empty entry for a follower whose log an idle shard pins.
    pub const REQUESTED_ENTRIES: Version = Version(10);
    /// Subscribers move to the next leader in a planned hand-over.
    pub const MOVED_SUBSCRIBERS: Version = Version(10);
    /// A node tells its peers that one of its cores is busy with a long turn.
    pub const BUSY_NOTICES: Version = Version(11);
    /// The system record that keeps applications out of an incomplete database.
    pub const LOADING: Version = Version(11);
    /// The cuts of spread leaders are in the log of shard 0.
    pub const LOGGED_CUTS: Version = Version(11);
    /// The log has the outcomes of forwarded commands.
    pub const OUTCOMES: Version = Version(11);
    /// A leader takes each node's `user` lines, and keeps a record of the password for copies.
    pub const REVOCATIONS: Version = Version(12);

    /// Encodes the version minus 1, so that the zeros sent by older binaries mean version 1.
    pub fn encode(self) -> [u8; 2] {
        self.0.saturating_sub(1).to_le_bytes()
    }

    pub fn decode(bytes: [u8; 2]) -> Version {
        Version(u16::from_le_bytes(bytes).saturating_add(1))
    }
}

impl Default for Version {
    fn default() -> Version {
        Version(1)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The range of cluster versions that a binary supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    pub least: Version,
    pub most: Version,
}

impl Versions {
    /// This binary's range.
    pub const OWN: Versions = Versions { least: Version::OLDEST, most: Version::NEWEST };
    /// The range of older binaries that report none.
    pub const UNSAID: Versions = Versions { least: Version(1), most: Version(1) };

    pub fn contains(self, version: Version) -> bool {
        (self.least..=self.most).contains(&version)
    }

    /// Both, as [`Version::encode`] has them.
    pub fn encode(self) -> [u8; 4] {
        let ([a, b], [c, d]) = (self.least.encode(), self.most.encode());
        [a, b, c, d]
    }

    pub fn decode([a, b, c, d]: [u8; 4]) -> Versions {
        Versions { least: Version::decode([a, b]), most: Version::decode([c, d]) }
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.least, self.most)
    }
}

/// A binary does not support a required version. The caller adds the context.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnsupportedVersion {
    pub version: Version,
    pub applied: Versions,
}

impl UnsupportedVersion {
    pub fn check(applied: Versions, version: Version) -> Result<(), UnsupportedVersion> {
        if applied.contains(version) {
            Ok(())
        } else {
            Err(UnsupportedVersion { version, applied })
        }
    }
}

impl UnsupportedVersion {
    /// Advice for the operator. `location` names the node with that binary.
    pub fn remedy(&self, location: &str) -> String {
        let version = self.version;
        match version < self.applied.least {
            true => format!(
                "Start the previous release {location}, raise the version (quoring-ctl \
                 raise-version), and only then this one"
            ),
            false => format!("Start a binary that supports {version} {location}"),
        }
    }
}

impl fmt::Display for UnsupportedVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let UnsupportedVersion { version, applied } = self;
        write!(
            f,
            "version {version} of the cluster, and this binary supports {applied}. {}",
            self.remedy("instead")
        )
    }
}

impl std::error::Error for UnsupportedVersion {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_read_back_and_zeros_are_the_first_version() {
        let range = Versions { least: Version(2), most: Version(0x0103) };
        assert_eq!(range.encode(), [1, 0, 2, 1]);
        assert_eq!(Versions::decode(range.encode()), range);
        assert_eq!(Versions::decode([0; 4]), Versions::UNSAID);
        assert!(range.contains(Version(2)) && range.contains(Version(0x0103)));
        assert!(!range.contains(Version(1)) && !range.contains(Version(0x0104)));
        let say =
            |version| UnsupportedVersion::check(range, Version(version)).unwrap_err().to_string();
        assert!(say(1).contains("the previous release") && say(300).contains("supports 300"));
    }
}
