//! Memory statistics for INFO, MEMORY STATS and MEMORY DOCTOR, in bytes unless noted.

use std::collections::BTreeMap;

use base::config::Config;
use base::machine::host::Host;

use super::snapshot::Snapshot;

pub(crate) struct MemoryStats {
    /// Data and clients, as `maxmemory` counts them, plus the log's buffers.
    pub used: u64,
    /// The sum of the per-core peaks, an upper bound of the true peak.
    pub used_peak: u64,
    /// Usage without any key or client.
    pub at_start: u64,
    pub clients: u64,
    /// Log data not yet written. Not counted for eviction, which itself produces log data.
    pub log: u64,
    /// The tables of each database.
    pub tables: BTreeMap<u16, u64>,
    pub keys_count: u64,
    pub clients_count: u64,
    pub unfreed_count: u64,
    /// The process's RSS. The allocator does not report its share.
    pub resident: u64,
    /// Entries kept for followers, and messages that wait for other nodes. `used` has neither.
    pub(crate) backlog: u64,
    pub(crate) links: u64,
    /// The sources of cached scripts, and of function libraries.
    pub(crate) scripts: u64,
    pub(crate) functions: u64,
    system_total: u64,
    defrag_percent: u64,
    maxmemory: u64,
    /// Counted usage and limit of the shards that this node leads.
    led: (u64, u64),
    policy: &'static str,
}

impl MemoryStats {
    pub(crate) fn of(totals: &Snapshot, config: &Config, host: &dyn Host) -> MemoryStats {
        let (resident, system) = host.memory_bytes();
        let used = totals.used_bytes + totals.log_bytes;
        MemoryStats {
            used,
            used_peak: totals.used_peak_bytes.max(used),
            at_start: totals.empty_bytes,
            clients: totals.client_bytes,
            log: totals.log_bytes,
            tables: totals.table_bytes.clone(),
            keys_count: totals.databases.0.values().map(|(keys, _)| *keys as u64).sum(),
            clients_count: totals.clients as u64,
            unfreed_count: totals.unfreed as u64,
            resident,
            backlog: totals.groups.kept_bytes,
            links: totals.groups.link_bytes,
            scripts: totals.scripts.cached_bytes as u64,
            functions: totals.scripts.libraries[2] as u64,
            system_total: system,
            defrag_percent: totals.defrag.cpu_percent,
            maxmemory: config.maxmemory_bytes,
            led: (totals.counted_bytes, totals.room_bytes),
            policy: config.eviction.policy.name(),
        }
    }

    pub(crate) fn overhead(&self) -> u64 {
        self.at_start + self.clients + self.log + self.tables.values().sum::<u64>()
    }

    pub(crate) fn dataset(&self) -> u64 {
        self.used.saturating_sub(self.overhead())
    }

    /// The dataset as a percentage of the memory allocated since startup.
    pub(crate) fn dataset_percent(&self) -> f64 {
        ratio(self.dataset(), self.used.saturating_sub(self.at_start)) * 100.0
    }

    pub(crate) fn peak_percent(&self) -> f64 {
        ratio(self.used, self.used_peak) * 100.0
    }

    /// INFO's section.
    pub(crate) fn info(&self) -> String {
        let mut fields: Vec<(String, String)> = Vec::new();
        let plain = |name: &str, value: u64| (name.to_owned(), value.to_string());
        let with_human =
            |name: &str, bytes| [plain(name, bytes), (format!("{name}_human"), human_bytes(bytes))];
        let percent = |name: &str, value: f64| (name.to_owned(), format!("{value:.2}%"));
        let ratio_and_diff = |name: &str, a: u64, b: u64| {
            let ratio = (format!("{name}_ratio"), format!("{:.2}", ratio(a, b)));
            [ratio, (format!("{name}_bytes"), (a as i64 - b as i64).to_string())]
        };
        fields.extend(with_human("used_memory", self.used));
        fields.extend(with_human("used_memory_rss", self.resident));
        fields.extend(with_human("used_memory_peak", self.used_peak));
        fields.push(percent("used_memory_peak_perc", self.peak_percent()));
        fields.push(plain("used_memory_overhead", self.overhead()));
        fields.push(plain("used_memory_startup", self.at_start));
        fields.push(plain("used_memory_dataset", self.dataset()));
        fields.push(percent("used_memory_dataset_perc", self.dataset_percent()));
        fields.push(plain("allocator_allocated", self.used));
        fields.push(plain("allocator_active", self.resident));
        fields.push(plain("allocator_resident", self.resident));
        fields.extend(with_human("total_system_memory", self.system_total));
        fields.extend(with_human("maxmemory", self.maxmemory));
        fields.push(("maxmemory_policy".into(), self.policy.into()));
        fields.push(plain("used_memory_led", self.led.0));
        fields.push(plain("maxmemory_led", self.led.1));
        fields.extend(ratio_and_diff("allocator_frag", self.resident, self.used));
        fields.extend(ratio_and_diff("allocator_rss", self.resident, self.resident));
        fields.extend(ratio_and_diff("rss_overhead", self.resident, self.resident));
        fields.extend(ratio_and_diff("mem_fragmentation", self.resident, self.used));
        fields.push(plain("mem_not_counted_for_evict", self.log + self.clients));
        fields.push(plain("mem_replication_backlog", self.backlog));
        fields.push(plain("mem_total_replication_buffers", self.backlog));
        fields.push(plain("mem_cluster_links", self.links));
        fields.push(plain("active_defrag_running", self.defrag_percent));
        fields.push(plain("mem_clients_slaves", 0));
        fields.push(plain("mem_clients_normal", self.clients));
        fields.push(plain("mem_aof_buffer", self.log));
        fields.push(("mem_allocator".into(), "mimalloc".into()));
        fields.push(plain("lazyfree_pending_objects", self.unfreed_count));
        let lines = fields.iter().map(|(name, value)| format!("{name}:{value}\r\n"));
        std::iter::once("# Memory\r\n".to_owned()).chain(lines).collect()
    }
}

pub(crate) fn ratio(a: u64, b: u64) -> f64 {
    a as f64 / b.max(1) as f64
}

/// A size as INFO's `_human` fields have it.
pub(super) fn human_bytes(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["K", "M", "G", "T"];
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let mut size = bytes as f64 / 1024.0;
    let mut unit = 0;
    while size >= 1024.0 && unit + 1 < UNITS.len() {
        size /= 1024.0;
        unit += 1;
    }
    format!("{size:.2}{}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::human_bytes;

    #[test]
    fn sizes_read_as_redis_writes_them() {
        let known = [(0, "0B"), (1023, "1023B"), (939_328, "917.31K"), (6_656_000, "6.35M")];
        for (bytes, text) in known {
            assert_eq!(human_bytes(bytes), text);
        }
        assert_eq!(human_bytes(25_276_063_744), "23.54G");
        assert_eq!(human_bytes(3 << 40), "3.00T");
    }
}
