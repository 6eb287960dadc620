//! Changes the number of a simulated node's active cores at random, whatever its load.

use base::config::Config;
use engine::rng::Rng;
use replication::log::Tail;
use server_core::core::Core;

use super::disk::Disk;
use crate::features::{Feature, Selection};

/// The pauses between changes are below one of these, which each start draws anew.
const PAUSES_NS: [u64; 4] = [2_000_000, 20_000_000, 200_000_000, 1_000_000_000];

pub(super) struct CoreChanges {
    rng: Rng,
    pause_ns_max: u64,
    due_ns: u64,
}

impl CoreChanges {
    /// Chooses the cores that are active at the start, if the run has the feature.
    pub(super) fn begin(
        config: &mut Config,
        features: Selection,
        seed: u64,
    ) -> Option<CoreChanges> {
        if !features.has(Feature::ActiveCores) || config.cores == 1 {
            return None;
        }
        let mut rng = Rng::new(seed ^ 0xC0_4E5);
        config.cores_min = Some(1 + rng.below(config.cores as u64 - 1) as usize);
        let pause_ns_max = PAUSES_NS[rng.below(PAUSES_NS.len() as u64) as usize];
        config.follows_load().then_some(CoreChanges { rng, pause_ns_max, due_ns: 0 })
    }

    /// Runs in each turn of core 0.
    pub(super) fn on_turn(&mut self, core: &mut Core, now_ns: u64) {
        Feature::ActiveCores.mark_active_if(core.see().core_changes() > 0);
        if core.see().is_changing_cores() || self.due_ns == 0 {
            self.due_ns = now_ns + 1 + self.rng.below(self.pause_ns_max);
        } else if now_ns >= self.due_ns {
            core.order_active_cores(1 + self.rng.below(core.see().config().cores as u64) as usize);
        }
    }
}

/// A vote must outlast the moves of its shard, and the release of the log that first had it.
pub(super) fn check_votes(disk: &mut Disk, tails: &[Tail]) -> Result<(), String> {
    let found = tails.iter().flat_map(|tail| tail.votes.keys()).map(|shard| shard.0).collect();
    let earlier = std::mem::replace(&mut disk.voted_shards, found);
    let lost = earlier.difference(&disk.voted_shards).next();
    lost.map_or(Ok(()), |shard| Err(format!("no log has the vote of shard {shard} any more")))
}

#[cfg(test)]
mod tests;
