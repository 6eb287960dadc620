//! What a connection's earlier commands require of its later ones (ADRs 2, 90 and 91).

use base::placement::{ShardSet, add_shard};

#[derive(Debug, Default)]
pub(crate) struct Order {
    /// The shards of its last write, while a crash could still lose that. An entry that follows the
    /// open entries of all of them survives only with all of the connection's writes.
    pub written_shards: ShardSet,
    /// Some of those shards have the outcome of a read, whose reply does not wait for its entry.
    pub has_outcomes: bool,
    /// The commands that are being run write to several shards.
    pub has_writes_ahead: bool,
    /// The shard of its forwarded commands, while some of them may not have run yet.
    pub forwarded_shard: Option<u16>,
    /// A later command of the same pipeline needs another shard than the one that is being run.
    pub has_other_shard_ahead: bool,
    /// Its last pipeline ran in a scatter, so the next one probably will. The scatter parses it,
    /// so parsing it on arrival too would be wasted.
    pub expects_scatter: bool,
    pub proof: Proof,
    pub seen: Seen,
    /// At a follower: an error of the present pipeline for which libraries send the whole pipeline
    /// again. The later writes of that pipeline get the same error, or they would run twice.
    pub retryable_error: Option<Box<[u8]>>,
    /// The leader has answered a write, or a read after READONLY, and this follower may still be
    /// behind that.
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
    /// Records an error that a follower has given to a command.
    #[cold]
    pub(crate) fn record_error(&mut self, text: &[u8]) {
        const RETRIED_CODES: [&[u8]; 4] =
            [b"CLUSTERDOWN ", b"LOADING ", b"MASTERDOWN ", b"TRYAGAIN "];
        if RETRIED_CODES.iter().any(|code| text.starts_with(code)) {
            self.retryable_error = Some(text.into());
        }
    }

    /// Records a write that follows all earlier commands, and cannot survive without their writes.
    #[inline]
    pub(crate) fn record_write(&mut self, shards: &[u16]) {
        if !shards.is_empty() {
            if self.proof == Proof::AfterNextWrite {
                self.proof = Proof::Replies;
            }
            self.forwarded_shard = None;
            self.has_outcomes = false;
            self.written_shards.clear();
            shards.iter().for_each(|shard| self.written_shards.push(*shard));
        }
    }

    /// Records a shard with the outcome of a read, without which no later write may survive.
    pub(crate) fn record_outcome(&mut self, shard: u16) {
        self.has_outcomes = true;
        add_shard(&mut self.written_shards, shard);
    }
}

impl Seen {
    /// The result of a further read of the follower's own shards.
    pub(crate) fn with(self, only_shard: Option<u16>) -> Seen {
        match only_shard.map(Seen::Shard) {
            Some(shard) if self == Seen::Nothing || self == shard => shard,
            _ => Seen::SeveralShards,
        }
    }
}
