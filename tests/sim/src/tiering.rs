//! Simulated nodes with value files. At most starts every value becomes cold after each use, or
//! near `maxmemory`. At the others a node keeps its values in memory, and loads those on disk.
//!
//! Reads take as long as other disk operations, and one in eight fails up to three times.

use std::sync::Arc;

use archive::values::{ValueCiphers, find_values};
use base::config::Config;
use base::directory::values::ValueWork;
use engine::hash::Hasher64;
use engine::rng::Rng;
use engine::tier::{Mode, ValueStore};
use storage::checkpoints::CheckpointDirectory;

use crate::features::{Feature, Selection};
use crate::sim::disk::Disk;
use crate::sim::hosts::Hosts;

/// The settings of a node's next start.
pub(crate) fn configure(
    config: &Config,
    features: Selection,
    disk: &Disk,
    rng: &mut Rng,
) -> Result<Config, String> {
    let mut config = config.clone();
    let tiering = &mut config.tiering;
    if features.tiers {
        tiering.mode = match rng.below(5) {
            0 if features.choice(Feature::MixedSettings).unwrap_or(true) => Mode::No,
            1 | 2 if features.has(Feature::Eviction) => Mode::Yes,
            _ => Mode::Always,
        };
        tiering.has_incremental_checkpoints = rng.below(2) == 0;
        tiering.scrub_period_s = rng.below(4);
        tiering.value_bytes_min = 0;
        tiering.file_bytes_min = 16 << (10 + rng.below(5));
    }
    // Without a limit, the node can do without its cluster's tiering.
    if features.tiers && tiering.mode == Mode::No && config.maxmemory_bytes == 0 {
        config.overrides.local_settings.push("tiering");
    }
    if features.tiers || tiering.mode != Mode::No {
        let seed = rng.next_u64().wrapping_add(disk.operations() << 32);
        config.tiering.store = Some(open(&config, disk, seed)?);
    }
    Ok(config)
}

/// The settings for reading a disk outside its node.
pub(crate) fn with_store(config: &Config, disk: &Disk) -> Result<Config, String> {
    let mut result = config.clone();
    if config.tiering.store.is_none() {
        result.tiering.store = Some(open(config, disk, 0)?);
        result.tiering.mode = Mode::No;
    }
    Ok(result)
}

fn open(config: &Config, disk: &Disk, seed: u64) -> Result<Arc<ValueStore>, String> {
    ValueStore::open(
        Box::new(disk.values.clone()),
        Box::new(ValueCiphers(config.encryption.keyring.clone())),
        seed,
    )
}

/// Does what the server's ring and threads do.
pub(crate) fn run(
    work: &mut ValueWork,
    features: Selection,
    disk: &mut Disk,
    hosts: &Hosts,
    has_failed: bool,
) {
    let mut rng = Rng::new(disk.operations());
    let fails = has_failed || features.tiers && rng.below(8) == 0;
    disk.values.state().failing_reads = if fails { 1 + rng.below(2) as usize } else { 0 };
    let was_full = disk.values.state().is_full;
    disk.values.state().is_full |= has_failed;
    match work {
        ValueWork::Read(it) if fails && !it.is_retry => {
            it.read.complete(Err("injected".into()), &it.limits, &it.hasher)
        }
        ValueWork::Read(it) => {
            Feature::Tiering.mark_active();
            it.read.run(&it.limits, &it.hasher)
        }
        ValueWork::Task(task) => task.run(),
        ValueWork::Collect(it) => {
            let mut is_synced = false;
            it.result = it.collector.collect(
                (&it.store, &it.keyring),
                || Ok(disk.files.list()),
                |name| disk.files.open(name),
                || {
                    is_synced = true;
                    Ok(())
                },
            );
            if is_synced {
                disk.files.sync_directory();
            }
        }
        ValueWork::Search(it) => {
            it.result =
                find_values(hosts.store(), &it.keys, Hasher64::new([1; 4])).map_err(String::from)
        }
    }
    let mut state = disk.values.state();
    state.failing_reads = 0;
    state.is_full = was_full;
}

#[cfg(test)]
mod tests {
    use archive::values::Collector;
    use engine::tier::Volume;
    use engine::tier::memory::MemoryVolume;

    use super::*;
    use crate::sim::files::Files;

    #[test]
    fn value_files_stay_until_the_directory_of_checkpoints_is_synced() {
        let (volume, checkpoints) = (MemoryVolume::default(), Files::default());
        volume.create("0000000000000001.values").unwrap();
        let keyring = Config::default().encryption.keyring;
        let ciphers = Box::new(ValueCiphers(keyring.clone()));
        let store = ValueStore::open(Box::new(volume.clone()), ciphers, 2).unwrap();
        for (synced, files_left) in [(Err(String::from("no space")), 1), (Ok(()), 0)] {
            let result = Collector::default().collect(
                (&store, &keyring),
                || Ok(checkpoints.list()),
                |name| checkpoints.open(name),
                || synced.clone(),
            );
            assert_eq!((result, volume.list().unwrap().len()), (synced, files_left));
        }
    }
}
