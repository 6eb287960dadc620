//! The statistics of defragmentation, for INFO.

#[derive(Clone, Copy, Debug, Default)]
pub struct DefragStats {
    /// Hits and misses of allocations, then of keys.
    pub counts: [u64; 4],
    /// The running pass's share of time and its age. Cores run in parallel, so the greatest counts.
    pub cpu_percent: u64,
    pub current_ms: u64,
    pub total_ms: u64,
}

impl DefragStats {
    pub fn add(&mut self, other: &DefragStats) {
        self.counts.iter_mut().zip(other.counts).for_each(|(sum, count)| *sum += count);
        self.cpu_percent = self.cpu_percent.max(other.cpu_percent);
        self.current_ms = self.current_ms.max(other.current_ms);
        self.total_ms = self.total_ms.max(other.total_ms);
    }

    pub(crate) fn info_stats(&self) -> String {
        let DefragStats {
            counts: [hits, misses, key_hits, key_misses], current_ms, total_ms, ..
        } = self;
        format!(
            "active_defrag_hits:{hits}\r\nactive_defrag_misses:{misses}\r\n\
             active_defrag_key_hits:{key_hits}\r\nactive_defrag_key_misses:{key_misses}\r\n\
             total_active_defrag_time:{total_ms}\r\ncurrent_active_defrag_time:{current_ms}\r\n"
        )
    }
}
