//! What a connection's earlier commands require of its later ones (ADRs 90 and 91).

use base::placement::ShardSet;

#[derive(Debug, Default)]
pub(crate) struct Order {
    /// The shards of its last write, while a crash could still lose that. An entry that follows the
    /// open entries of all of them survives only with all of the connection's writes.
    pub written_shards: ShardSet,
    /// The commands that are being run write to several shards.
    pub has_writes_ahead: bool,
    /// Its last pipeline ran in a round, so the next one probably will. The round parses it, so
    /// parsing it on arrival too would be wasted.
    pub expects_round: bool,
    pub proof: Proof,
    pub seen: Seen,
    /// The leader has answered a read after READONLY, and this follower may still be behind that.
    pub has_read_ahead: bool,
}

/// Whether a connection's replies show that its writes are durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Proof {
    #[default]
    Replies,
    /// They do not wait for the log.
    None,
    /// They wait again, but that of the last write may not have.
    AfterNextWrite,
}

/// The data that a follower has shown to a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Seen {
    #[default]
    Nothing,
    Shard(u16),
    SeveralShards,
    /// The leader's, whose replies may still be on their way.
    Leader,
    /// The leader's, up to this monotonic time.
    LeaderUntil(u64),
}

impl Order {
    /// Records a write that cannot survive without the earlier ones.
    #[inline]
    pub fn record_write(&mut self, shards: &[u16]) {
        if !shards.is_empty() {
            if self.proof == Proof::AfterNextWrite {
                self.proof = Proof::Replies;
            }
            self.written_shards.clear();
            shards.iter().for_each(|shard| self.written_shards.push(*shard));
        }
    }
}

impl Seen {
    /// The result of a further read of the follower's own shards.
    pub fn with(self, only_shard: Option<u16>) -> Seen {
        match only_shard.map(Seen::Shard) {
            Some(shard) if self == Seen::Nothing || self == shard => shard,
            _ => Seen::SeveralShards,
        }
    }
}
