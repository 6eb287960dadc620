//! The cluster version determines which formats log entries may use (`docs/adr/0018`). A binary
//! reads the entries of every version up to its own, but serves only at [`Version::OLDEST_SERVED`]
//! or above. It writes only formats that the cluster version allows, which permits a rolling
//! upgrade from the previous release, and a downgrade until the version is raised.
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
//! | 12 | the password for copies; deletions of missing keys; logged messages; fences |
//! | | arrays; vector sets; sets with deadlines |
//! | | databases above 15, and databases that are closed one by one |
//! | | users with limits; read replicas |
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
    /// The version of the previous release. Links require it of every peer, and a leader raises an
    /// older group to it before serving.
    pub const OLDEST_SERVED: Version = Version(11);
    /// The newest supported version, which new clusters use.
    pub const NEWEST: Version = Version(12);
    /// A leader takes each node's `user` lines, and keeps a record of the password for copies.
    pub const REVOCATIONS: Version = Version(12);
    /// Pub/Sub messages are logged, and a fence settles a tunnel without an election.
    pub const SEAMLESS_FAILOVER: Version = Version(12);
    /// There may be more than 16 databases, and each can be closed by itself.
    pub const DATABASES: Version = Version(12);
    /// Users may have the rules `maxclients=` and `maxrate=`.
    pub const USER_LIMITS: Version = Version(12);
    /// Nodes that stay learners.
    pub const READ_REPLICAS: Version = Version(12);

    /// Encodes the version minus 1.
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

/// The range of cluster versions whose entries a binary can apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    pub least: Version,
    pub most: Version,
}

impl Versions {
    /// This binary's range.
    pub const OWN: Versions = Versions { least: Version(1), most: Version::NEWEST };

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

    /// Advice for the operator. `location` names the node with that binary.
    pub fn remedy(&self, location: &str) -> String {
        if self.applied.most < Version::OLDEST_SERVED {
            return "A rolling upgrade must begin at release 0.6.0. Stop all nodes that run an \
                    earlier release, and start them with the new release"
                .into();
        }
        format!("Start a binary that supports {} {location}", self.version)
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
    fn a_range_is_read_back_and_its_refusal_names_the_remedy() {
        let range = Versions { least: Version(2), most: Version(0x0103) };
        assert_eq!(range.encode(), [1, 0, 2, 1]);
        assert_eq!(Versions::decode(range.encode()), range);
        assert!(range.contains(Version(2)) && range.contains(Version(0x0103)));
        assert!(!range.contains(Version(1)) && !range.contains(Version(0x0104)));
        let say = |most, version| {
            let range = Versions { least: Version(1), most: Version(most) };
            UnsupportedVersion::check(range, Version(version)).unwrap_err().to_string()
        };
        assert!(say(10, 11).contains("Stop all nodes") && say(11, 12).contains("supports 12"));
    }
}
