//! The refusals on which tools act. The server prints them from this table, and the tools
//! recognize them by it.

/// [`RefusalKind::Removed`] as the reply to a data command, with a code that clients know.
pub const REMOVED_REPLY: &str = "READONLY This node was removed from the cluster";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalKind {
    /// A change is under way, and the same request may succeed later.
    Busy,
    /// The request is for the leader, which the message names.
    NotLeader,
    /// The node is no longer a member.
    Removed,
    /// The node is a member, but may not take part.
    Excluded,
    /// The cause of such an exclusion: the node has the only copy of acknowledged writes.
    Diverged,
    /// The node has started, but belongs to no cluster yet.
    AwaitsCluster,
    /// In the reply to NODES.
    NoLeader,
    /// In the reply to NODES SETTINGS.
    NoClusterSettings,
    /// A shard to be restored can still elect a leader.
    ShardNotLost,
    /// A restore point was requested from a node that does not lead.
    CutNeedsLeader,
    /// A restore point needs a shard that is down.
    CutNeedsShard,
    /// A node took too long to join a restore point.
    CutTimedOut,
    /// NODES has no such subcommand.
    UnknownNodesCommand,
    /// The leader was deposed while the command ran.
    InDoubt,
    /// A restore or a copy has not yet filled the database.
    Incomplete,
    /// A waiting node forms only a cluster that begins incomplete. It tells its peers so too.
    AwaitsRestore,
    /// Empty nodes form no cluster beside the archive of a lost one.
    ArchiveInUse,
    /// A member of an existing cluster has told a new node to wait.
    NotAdmitted,
    OtherToken,
}

impl RefusalKind {
    /// The marker and the text. Released servers and tools know the marker, so it never changes.
    /// The text may, as long as it contains the marker.
    const fn row(self) -> (&'static str, &'static str) {
        match self {
            Self::Busy => ("ask again", "ask again in a moment"),
            Self::NotLeader => ("ask that one", "ask that one"),
            Self::Removed => ("was removed from", "this node was removed from the cluster"),
            Self::Excluded => (" excluded", " excluded"),
            Self::Diverged => ("the other nodes have lost", "the other nodes have lost"),
            Self::AwaitsCluster => ("waits for its cluster", "waits for its cluster"),
            Self::NoLeader => ("no leader:", "no leader:"),
            Self::NoClusterSettings => (
                "no cluster settings",
                "no cluster settings: they need a cluster, and a report of every voter",
            ),
            Self::ShardNotLost => ("is not lost", "is not lost"),
            Self::CutNeedsLeader => (
                "no cut: this node",
                "no cut: this node is not the leader, or a failover is in progress",
            ),
            Self::CutNeedsShard => (
                "no cut: a shard has no leader",
                "no cut: a shard has no leader. See quoring-ctl shards",
            ),
            Self::CutTimedOut => (
                "no cut: peer timeout",
                "no cut: peer timeout. A node takes over 255 ms to answer: \
                 check its load and network, or run quoring-ctl leaders together",
            ),
            Self::UnknownNodesCommand => (
                "ERR NODES takes",
                "ERR NODES takes REMOVE, DRAIN or UNDRAIN, and the number of a node, or \
                 RAISE-VERSION and the version, or GROW and the token, or SHARDS, \
                 SPREAD [replicas], TOGETHER, BALANCE ON|OFF|PLAN, MOVE shard from to, \
                 LEAD shard node, SPLIT [shards], FORGET node, PROMOTE node, LIST, \
                 SETTINGS, EVENTS",
            ),
            Self::InDoubt => (
                "ERR This node has lost the lead",
                "ERR This node has lost the lead. The command may or may not have run",
            ),
            Self::Incomplete => (
                "database is incomplete",
                "the database is incomplete until a restore or copy ends; see quoring-ctl status",
            ),
            Self::AwaitsRestore => ("awaits a restore", "awaits a restore"),
            Self::NotAdmitted => ("cluster member", "cluster member"),
            Self::OtherToken => {
                ("another --cluster-token", "was started with another --cluster-token")
            }
            Self::ArchiveInUse => {
                ("holds a database, and", "holds a database, and this node has no data")
            }
        }
    }

    pub const fn text(self) -> &'static str {
        self.row().1
    }

    /// A message with the cause first.
    pub fn because(self, cause: impl std::fmt::Display) -> String {
        format!("{cause}; {}", self.text())
    }

    /// The cause in a message of [`Self::because`]. Any other message is returned whole.
    pub fn cause_in(self, message: &str) -> &str {
        message.strip_suffix(self.text()).and_then(|it| it.strip_suffix("; ")).unwrap_or(message)
    }

    /// Whether a server of any release gives this refusal in a message.
    pub fn is_in(self, message: &str) -> bool {
        message.contains(self.row().0)
    }
}

/// The text around the failed command's number. Clients parse it, so it never changes.
const ROLLED_BACK: (&str, &str) =
    ("EXECABORT Transaction rolled back because command ", " failed: ");

/// Precedes the error that has rolled a transaction back. Commands are numbered from 1.
pub fn rollback_prefix(command_number: usize) -> String {
    format!("{}{command_number}{}", ROLLED_BACK.0, ROLLED_BACK.1)
}

/// The number of the command that has rolled a transaction back, and its error.
pub fn rollback_in(message: &str) -> Option<(usize, &str)> {
    let (number, error) = message.strip_prefix(ROLLED_BACK.0)?.split_once(ROLLED_BACK.1)?;
    Some((number.parse().ok()?, error))
}

#[cfg(test)]
mod tests {
    use super::RefusalKind::*;

    #[test]
    fn rollback_keeps_its_command_and_error() {
        let message = super::rollback_prefix(12) + "ERR it failed: twice";
        assert_eq!(super::rollback_in(&message), Some((12, "ERR it failed: twice")));
        assert_eq!(super::rollback_in("EXECABORT Transaction discarded"), None);
    }

    #[test]
    fn each_refusal_is_recognized_as_itself_only() {
        let all = [
            Busy,
            NotLeader,
            Removed,
            Excluded,
            Diverged,
            AwaitsCluster,
            NoLeader,
            NoClusterSettings,
            ShardNotLost,
            CutNeedsLeader,
            CutNeedsShard,
            CutTimedOut,
            UnknownNodesCommand,
            InDoubt,
            Incomplete,
            AwaitsRestore,
            ArchiveInUse,
            NotAdmitted,
            OtherToken,
        ];
        assert!(Removed.is_in(super::REMOVED_REPLY));
        for kind in all {
            let message = kind.because("a cause");
            assert_eq!(Vec::from_iter(all.into_iter().filter(|it| it.is_in(&message))), [kind]);
            assert_eq!(kind.cause_in(&message), "a cause");
        }
    }
}
