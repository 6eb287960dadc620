//! An entry of the cluster's event history, on its way to the leader of shard 0.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EventKind {
    Leader,
    Member,
    Setting,
    Flush,
    Archive,
}

/// Invariant: a message has no password, token, key or value of the data.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClusterEvent {
    pub unix_ms: i64,
    pub kind: EventKind,
    pub message: String,
}

impl EventKind {
    pub fn name(self) -> &'static str {
        match self {
            EventKind::Leader => "leader",
            EventKind::Member => "member",
            EventKind::Setting => "setting",
            EventKind::Flush => "flush",
            EventKind::Archive => "archive",
        }
    }
}
