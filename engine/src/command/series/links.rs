//! Finds the further shards that a command on a series may need.

use std::sync::atomic::Ordering::Acquire;

use crate::args::Args;
use crate::command::keys::key_positions;
use crate::command::spec::CommandSpec;
use crate::command::spec::flag::{LINKED_KEYS, WRITE};
use crate::keyspace::series::links::{LinkTable, SLOTS_PER_BIT, wants_latest};
use crate::slot::{shard_of_slot, slot_of};

impl LinkTable {
    /// Whether a command on one key may need another shard.
    #[inline(never)]
    pub fn leaves_shard(&self, command: (&CommandSpec, Args<'_>), shard_count: usize) -> bool {
        let own = || shard_of_slot(slot_of(command.1.at(1)), shard_count) as u16;
        let mut is_found = false;
        self.for_each_shard(command, shard_count, |shard| is_found |= shard != own());
        is_found
    }

    /// Visits the further shards that a command may need, some perhaps twice.
    #[inline(never)]
    pub fn for_each_shard(
        &self,
        (spec, args): (&CommandSpec, Args<'_>),
        shard_count: usize,
        mut visit: impl FnMut(u16),
    ) {
        let Some(masks) = self.0.get().filter(|_| spec.has(LINKED_KEYS)) else { return };
        if !spec.has(WRITE) && spec.name != "ts.info" && !wants_latest(args) {
            return;
        }
        let mask_at = |at: u32| masks[usize::from(slot_of(args.at(at as usize)))].load(Acquire);
        let positions = key_positions(spec, args).unwrap_or_default();
        let mut mask = positions.into_iter().fold(0, |mask, at| mask | mask_at(at));
        while mask != 0 {
            let slot = mask.trailing_zeros() as u16 * SLOTS_PER_BIT;
            let shard = |slot| shard_of_slot(slot, shard_count) as u16;
            (shard(slot)..=shard(slot + SLOTS_PER_BIT - 1)).for_each(&mut visit);
            mask &= mask - 1;
        }
    }
}
