//! A digest of all data, independent of the shard count, used to verify a split.

use engine::keyspace::Shards;
use engine::keyspace::digest::{Digest, digest_of_database};
use engine::limits::DATABASE_COUNT;
use engine::system::Records;

#[derive(PartialEq, Eq)]
pub struct Summary {
    digests: [Digest; DATABASE_COUNT],
    /// Users and libraries.
    system: Option<Records>,
}

impl Summary {
    /// Reads every key.
    pub fn of(shards: &Shards) -> Summary {
        let mut digests = [Digest::default(); DATABASE_COUNT];
        for shard in shards.held() {
            (0..).zip(&mut digests).for_each(|(db, sum)| *sum ^= digest_of_database(shard, db));
        }
        Summary { digests, system: shards.get(0).map(|first| first.system.records().clone()) }
    }
}
