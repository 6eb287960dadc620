//! Event streams under any workload of either simulator.

use engine::hash::Hasher64;
use engine::keyspace::event_stream::key_of;
use engine::rng::Rng;
use server::config::Config;

use super::disk::Disk;
use super::recovery::recover_disk;
use crate::features::Feature;

/// Streams all usual classes. Short streams are trimmed all the time.
pub fn configure(config: &mut Config, seed: u64) {
    let length = ["5", "40", "1000"][Rng::new(seed ^ 0xE7E2_7500).below(3) as usize];
    for (name, value) in [("event-stream-classes", "A"), ("event-stream-max-length", length)] {
        config.set(name, value).expect("the value is valid");
    }
}

/// Marks the feature as active if a restart would find a stream.
pub fn look_for_stream(config: &Config, disk: &Disk) -> Result<(), String> {
    let shards = recover_disk(config, &mut disk.durable(), Hasher64::new([1; 4]))?.shards;
    let has_stream = shards.held().any(|shard| {
        let key = key_of(shard.id().into(), shards.count()).into_bytes();
        shard.live_value(0, shards.hash(&key), &key, 0).is_some()
    });
    Feature::EventStreams.mark_active_if(has_stream);
    Ok(())
}
