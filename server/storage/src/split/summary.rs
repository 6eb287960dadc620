//! A digest of all data, independent of the shard count, used to verify a split.

use engine::keyspace::Shards;
use engine::keyspace::digest::{Digest, try_digest_of_shard};
use engine::system::Records;

#[derive(PartialEq, Eq)]
pub struct Summary {
    digest: Digest,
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
        let mut digest = Digest::default();
        for shard in shards.held() {
            digest ^= try_digest_of_shard(shard)?;
        }
        Ok(Summary { digest, system: shards.get(0).map(|first| first.system.records().clone()) })
    }
}
