//! The conditions for switching tiering on and off.

use engine::tier::{Mode, Usage};

use super::{Config, Durability};
use crate::limits::{CATCH_UP_MEMORY_BYTES, CATCH_UP_MEMORY_BYTES_MIN, node_catch_up_bytes};

impl Config {
    /// Turns tiering on although no file names it. Returns whether it was off.
    pub fn adopt_tiering(&mut self) -> bool {
        let was_off = self.tiering.mode == Mode::No;
        if was_off {
            self.tiering.mode = Mode::Yes;
            self.adopts_tiering = true;
        }
        was_off
    }

    /// `maxmemory`, if there is tiering. Buffers are then sized to fit the manual's memory plan.
    pub fn tiered_memory_bytes(&self) -> Option<u64> {
        Some(self.maxmemory_bytes).filter(|bytes| *bytes > 0 && self.tiering.mode != Mode::No)
    }

    /// One shard's `catch-up-memory-bytes`. The default shrinks so that all shards together fit
    /// beside the data, into the memory plan of `maxmemory` or else into the machine.
    pub fn shard_catch_up_bytes(&self, shard_count: usize) -> usize {
        let bytes = self.catch_up_memory_bytes;
        let maxmemory_bytes = Some(self.maxmemory_bytes).filter(|bytes| *bytes > 0);
        let limit_bytes = maxmemory_bytes.or(self.overrides.maxmemory_cap_bytes);
        match limit_bytes.filter(|_| bytes == CATCH_UP_MEMORY_BYTES) {
            Some(limit_bytes) => bytes.min(node_catch_up_bytes(limit_bytes) / shard_count),
            None => bytes,
        }
    }

    /// The committed entries that a follower may hold for one shard before it has applied them.
    pub fn shard_backlog_bytes(&self, shard_count: usize) -> usize {
        let bytes_min = self.catch_up_memory_bytes.min(CATCH_UP_MEMORY_BYTES_MIN as usize);
        self.shard_catch_up_bytes(shard_count).max(bytes_min)
    }

    /// Fails if the settings of tiering do not fit the server, whose data takes `used_bytes` of
    /// memory. `system_bytes` is the memory of its machine, or 0.
    pub fn check_tiering(&self, used_bytes: u64, system_bytes: u64) -> Result<(), String> {
        let tiering = &self.tiering;
        if self.durability == Durability::None
            && (tiering.mode != Mode::No || tiering.has_incremental_checkpoints)
        {
            return Err(
                "tiering and incremental-checkpoints need a data directory, and durability \
                        none has none"
                    .into(),
            );
        }
        let Usage { files, cold_bytes, .. } = tiering.usage();
        let limit_bytes =
            if self.maxmemory_bytes > 0 { self.maxmemory_bytes } else { system_bytes };
        if tiering.mode != Mode::No
// After a crash, the log may still have all values.
|| cold_bytes == 0 && (files == 0 || used_bytes / 9 <= limit_bytes / 8)
            || !(1..used_bytes + cold_bytes).contains(&limit_bytes)
        {
            return Ok(());
        }
        let [needed, limit] =
            [used_bytes + cold_bytes, limit_bytes].map(|bytes| bytes.div_ceil(1 << 20));
        Err(format!(
            "without tiering the data needs {needed} MiB of memory, and the limit is {limit} MiB. \
             Keep `tiering yes`, raise maxmemory, or delete keys"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_catch_up_memory_of_all_shards_is_bounded() {
        let mut config = Config::default();
        config.overrides.maxmemory_cap_bytes = Some(2 << 30);
        assert_eq!([1, 16].map(|count| config.shard_catch_up_bytes(count)), [64 << 20, 5 << 20]);
        config.maxmemory_bytes = 32 << 20;
        for count in [1, 256, 4096] {
            assert_eq!(config.shard_catch_up_bytes(count) * count, 17 << 20);
        }
        config.catch_up_memory_bytes = 8 << 20;
        assert_eq!(config.shard_catch_up_bytes(256), 8 << 20);
    }
}
