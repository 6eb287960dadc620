//! Event streams under any workload of either simulator.

use base::config::Config;
use engine::hash::Hasher64;
use engine::keyspace::ValueRef;
use engine::keyspace::event_stream::key_of;
use engine::rng::Rng;

use super::disk::Disk;
use super::recovery::recover_disk;
use crate::features::Feature;

/// Streams all usual classes. Short streams are trimmed all the time.
pub(crate) fn configure(config: &mut Config, seed: u64) {
    let length = &len_max(seed).to_string()[..];
    for (name, value) in [("event-stream-classes", "A"), ("event-stream-max-length", length)] {
        config.set(name, value).expect("the value is valid");
    }
}

pub(crate) fn len_max(seed: u64) -> usize {
    [5, 40, 1000][Rng::new(seed ^ 0xE7E2_7500).below(3) as usize]
}

/// No client removes entries, so only the length limit may have done so.
pub(crate) fn check_trimming(added: u64, len: usize, len_max: usize) -> Result<(), String> {
    match added == len as u64 || len >= len_max {
        true => Ok(()),
        false => Err(format!(
            "events were trimmed without cause: {len} of {added} are left, and {len_max} fit"
        )),
    }
}

/// Checks the streams that a restart would find, and marks the feature as active if there is one.
pub(crate) fn look_for_stream(config: &Config, mut disk: Disk) -> Result<(), String> {
    let shards = recover_disk(config, &mut disk, Hasher64::new([1; 4]))?.shards;
    for shard in shards.held() {
        let key = key_of(shard.id().into(), shards.count()).into_bytes();
        if let Some(ValueRef::Stream(stream)) = shard.live_value(0, shards.hash(&key), &key, 0) {
            check_trimming(stream.entries_added(), stream.len(), config.event_streams.len_max)?;
            Feature::EventStreams.mark_active();
        }
    }
    Ok(())
}
