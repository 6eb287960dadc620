//! Determines which entries of a deposed leader take effect (ADR 113). In each shard the surviving
//! entries are a prefix, which ends at the first entry that is aborted or replaced in a later term.

use replication::ids::ShardId;

use crate::replica::Replication;
use crate::replica::shard::ReplicaState;
use crate::store::Store;

pub(crate) enum Survival {
    Undecided,
    /// The survivors cannot be determined, as when a checkpoint has replaced a shard's entries.
    Unknown,
    /// Each shard of this core, with its last entry that has survived.
    Known(Vec<(u16, u64)>),
}

impl Replication {
    /// Records each shard's term and last proposal. Call before the replicas stop serving.
    pub(crate) fn begin_doubt(&mut self) {
        self.for_each_replica(|_, _, replica| {
            replica.doubt = match replica.state {
                ReplicaState::Serving { term } => Some((term, replica.last_proposed)),
                _ => None,
            };
        });
    }

    pub(crate) fn survival(&self, store: &Store) -> Survival {
        let mut survivors = Vec::new();
        for (shard, replica) in self.replicas.iter() {
            match replica.doubt {
                None => return Survival::Unknown,
                Some((_, last)) if store.release.point(ShardId(shard)) < last => {
                    return Survival::Undecided;
                }
                Some((_, last)) => survivors.push((shard, last.0)),
            }
        }
        Survival::Known(survivors)
    }
}
