//! The system record `role`. Without it a database is a primary, unless it has `--standby-of`.
//!
//! A cut is a restore point. A seal is the object that a forced promotion leaves in the old
//! primary's archive.

use engine::system::{Edit, Records, Section};
use serde::{Deserialize, Serialize};

pub const RECORD: &[u8] = b"role";
/// Exists while the primary has tiering. It is the only setting that a standby copies.
pub const TIERING_RECORD: &[u8] = b"tiering";
/// The record with the hash of the primary's `requirepass`. Standbys copy it.
pub const PASSWORD_RECORD: &[u8] = b"password";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// Counts the changes of `mode`. A request must name the next one.
    pub revision: u64,
    pub mode: Mode,
    /// No node acts on an earlier revision any more.
    pub is_confirmed: bool,
    /// The users are not current, so no shard is readable.
    pub is_loading: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    #[default]
    Primary,
    /// A primary that has seen the seal of its archive.
    Sealed,
    Standby(Box<Standby>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    pub source: Source,
    /// The revisions that made this a standby, and that chose `source`.
    pub since: u64,
    pub epoch: u64,
    /// Set if a planned switch has made this a standby.
    pub handover: Option<Token>,
    /// The planned switch that is to promote this standby.
    pub switch: Option<Switch>,
    /// Limits on the cuts to apply. `until_ms` replaces the delay.
    pub until_ms: Option<i64>,
    pub until_cut: Option<u64>,
    /// All shards are at `until_cut`, so the source is to be sealed there.
    pub seals: bool,
}

/// Empty S3 values stand for the node's settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub location: String,
    pub endpoint: String,
    pub region: String,
}

/// Ends each shard's log at the old primary of a planned switch. The standby logs it in turn, so it
/// marks equal states in both archives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub id: u64,
    /// The standby's archive, and a log object of it that precedes the token.
    pub history: u64,
    pub object: u64,
    pub shard_count: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    pub id: u64,
    /// The standby will not be promoted, so the old primary may resume.
    pub is_cancelled: bool,
}

/// Identifies a data set without revealing its id, which seeds its hashes.
pub fn history(cluster: &str, shard_count: usize) -> u64 {
    let (high, low) = cluster.as_bytes().split_at(cluster.len() / 2);
    (u64::from(crc32c::crc32c(high)) << 32 | u64::from(crc32c::crc32c(low))) ^ shard_count as u64
}

impl Role {
    pub fn of(records: &Records) -> Option<Role> {
        Some(Role::decode(records.get(Section::Settings, RECORD)?))
    }

    /// A record of a newer format makes the database read-only.
    pub fn decode(record: &[u8]) -> Role {
        let unknown = Role { mode: Mode::Sealed, is_confirmed: true, ..Role::default() };
        serde_json::from_slice(record).unwrap_or(unknown)
    }

    /// The role of an empty database with `--standby-of`. It is stored once the source is readable.
    pub fn initial(location: &str) -> Role {
        let source = Source { location: location.into(), ..Source::default() };
        Role { mode: Standby::new(source, 1).into(), is_loading: true, ..Role::default() }
    }

    pub fn next(&self, mode: Mode) -> Role {
        Role { revision: self.revision + 1, mode, is_confirmed: false, is_loading: self.is_loading }
    }

    pub fn edit(&self) -> Edit {
        (RECORD.into(), Some(serde_json::to_vec(self).expect("a role is plain data").into()))
    }

    /// Whether this is a new primary, of which a node may still act as a standby. Such a node would
    /// take a client's write for a difference from the source, and would load the shard again.
    pub fn awaits_nodes(&self) -> bool {
        self.mode == Mode::Primary && self.revision > 0 && !self.is_confirmed
    }

    pub fn standby(&self) -> Option<&Standby> {
        if let Mode::Standby(standby) = &self.mode { Some(standby) } else { None }
    }
}

impl Standby {
    pub fn new(source: Source, revision: u64) -> Standby {
        Standby { source, since: revision, epoch: revision, ..Standby::default() }
    }

    pub fn is_promoting(&self) -> bool {
        self.until_ms.is_some() || self.until_cut.is_some()
    }

    /// The id of the switch whose token this standby awaits.
    pub(super) fn awaited_switch(&self) -> Option<u64> {
        self.switch.filter(|it| !it.is_cancelled).map(|it| it.id)
    }

    /// Ends an unfinished promotion.
    pub fn resumed(&self) -> Standby {
        let switch = self.switch.map(|switch| Switch { is_cancelled: true, ..switch });
        Standby { switch, until_ms: None, until_cut: None, seals: false, ..self.clone() }
    }
}

impl From<Standby> for Mode {
    fn from(standby: Standby) -> Mode {
        Mode::Standby(Box::new(standby))
    }
}
