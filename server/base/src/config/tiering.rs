//! The conditions for switching tiering on and off.

use engine::tier::{Mode, Usage};

use super::{Config, Durability};

impl Config {
    /// Turns tiering on although no file names it. Returns whether it was off.
    pub fn adopt_tiering(&mut self) -> bool {
        let was_off = self.tiering.mode == Mode::No;
        if was_off {
            (self.tiering.mode, self.multicore.adopts_tiering) = (Mode::Yes, true);
        }
        was_off
    }

    /// `maxmemory`, if there is tiering. Buffers are then sized to fit the manual's memory plan.
    pub fn tiered_memory_bytes(&self) -> Option<u64> {
        Some(self.maxmemory_bytes).filter(|bytes| *bytes > 0 && self.tiering.mode != Mode::No)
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
