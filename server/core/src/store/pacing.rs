//! Spaces a core's log writes while the device is the bottleneck (ADR 70).
//!
//! Entries that wait in the device's queue cannot share a write, but those that wait in the log's
//! buffer can. So a core pauses between small writes for as long as they have recently been queued.

use base::limits::{LOG_PAUSE_NS_MAX, LOG_QUEUEING_FACTOR};
use replication::log::writer::LogWriter;

#[derive(Default)]
pub struct Pacing {
    /// The write that is being timed, and its start.
    timed_write: Option<(u64, u64)>,
    /// The shortest latency so far, which is taken for that of an idle device.
    idle_latency_ns: Option<u64>,
    mean_latency_ns: u64,
    is_congested: bool,
    resume_at_ns: u64,
}

impl Pacing {
    /// Sets whether the log delays small writes. Returns a new minimum latency to share with the
    /// other cores, which may never have measured an idle device.
    #[inline(never)]
    pub fn pace_writes(&mut self, log: &mut LogWriter, now_ns: u64, cores: usize) -> Option<u64> {
        let previous_idle_ns = self.idle_latency_ns.unwrap_or(u64::MAX);
        if let Some((_, began_ns)) = self.timed_write.take_if(|(id, _)| *id <= log.ended_writes()) {
            let pause_ns = self.pause_after(now_ns.saturating_sub(began_ns), cores);
            // Without a backlog, a pause would batch nothing.
            self.resume_at_ns = if log.queued_bytes() > 0 { now_ns + pause_ns } else { 0 };
        }
        log.hold_small_writes(
            self.is_congested && self.timed_write.is_some() || now_ns < self.resume_at_ns,
        );
        self.idle_latency_ns.filter(|ns| *ns < previous_idle_ns - previous_idle_ns / 8)
    }

    /// Returns the shortest latency so far.
    pub fn record_latency(&mut self, ns: u64) -> u64 {
        *self.idle_latency_ns.insert(self.idle_latency_ns.map_or(ns, |it| it.min(ns)))
    }

    pub fn on_write(&mut self, id: u64, now_ns: u64) {
        self.timed_write.get_or_insert((id, now_ns));
    }

    pub fn wake_ns(&self, now_ns: u64) -> Option<u64> {
        (now_ns < self.resume_at_ns).then_some(self.resume_at_ns)
    }

    fn pause_after(&mut self, latency_ns: u64, cores: usize) -> u64 {
        let idle_ns = self.record_latency(latency_ns);
        // The other cores cannot cause more delay than this. Pauses do not help against the rest.
        let max_contention_ns = (cores as u64 - 1) * idle_ns;
        self.mean_latency_ns =
            (7 * self.mean_latency_ns + latency_ns.min(idle_ns + 2 * max_contention_ns)) / 8;
        let queued_ns = self.mean_latency_ns.saturating_sub(LOG_QUEUEING_FACTOR * idle_ns);
        self.is_congested = queued_ns > 0;
        (2 * queued_ns).min(max_contention_ns).min(LOG_PAUSE_NS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pause after many writes of each latency in turn.
    fn pause(cores: usize, latencies_ns: &[u64]) -> u64 {
        let mut pacing = Pacing::default();
        let writes = latencies_ns.iter().flat_map(|ns| [*ns; 100]);
        writes.fold(0, |_, ns| pacing.pause_after(ns, cores))
    }

    #[test]
    fn pauses_only_when_many_cores_congest_the_device() {
        assert_eq!(pause(16, &[5_000_000]), 0, "a slow device");
        assert_eq!(pause(16, &[100_000, 250_000]), 0, "flushes that overlap");
        assert_eq!(pause(2, &[100_000, 5_000_000]), 0, "another program's writes");
        assert!((390_000..=400_000).contains(&pause(16, &[100_000, 500_000])));
        assert_eq!(pause(16, &[100_000, 500_000, 100_000]), 0, "the queue is gone");
        assert_eq!(pause(64, &[1_000_000, 50_000_000]), LOG_PAUSE_NS_MAX);
    }
}
