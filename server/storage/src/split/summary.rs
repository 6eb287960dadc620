//! A digest of all data, independent of the shard count, used to verify a split.

use engine::keyspace::Shards;
use engine::keyspace::digest::{Digest, try_digest_of_database};
use engine::limits::DATABASE_COUNT;
use engine::system::Records;

#[derive(PartialEq, Eq)]
pub struct Summary {
    digests: [Digest; DATABASE_COUNT],
    /// Users and libraries.
    system: Option<Records>,
}

impl Summary {
    /// # Panics
    /// If a cold value cannot be read.
    pub fn of(shards: &Shards) -> Summary {
        Summary::read(shards).expect("all values are readable")
    }

    /// Reads every key and value.
    pub(crate) fn read(shards: &Shards) -> Result<Summary, String> {
        let mut digests = [Digest::default(); DATABASE_COUNT];
        for shard in shards.held() {
            for (db, sum) in (0..).zip(&mut digests) {
                *sum ^= try_digest_of_database(shard, db)?;
            }
        }
        Ok(Summary { digests, system: shards.get(0).map(|first| first.system.records().clone()) })
    }
}
