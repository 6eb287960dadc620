//! Finds out which of a deposed leader's entries take effect (ADR 113). In each shard they are a
//! prefix, which ends where a committed entry of a later term or an abort begins.

use replication::ids::ShardId;

use crate::replica::Replication;
use crate::replica::shard::ReplicaState;
use crate::store::Store;

pub(crate) enum Survival {
    Undecided,
    /// A checkpoint has replaced entries of a shard.
    Unknown,
    /// Each shard of this core, with its last entry that has survived.
    Known(Vec<(u16, u64)>),
}

impl Replication {
    /// Call before the replicas stop serving.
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
