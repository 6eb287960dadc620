//! Histograms of write latency by stage, for INFO and the metrics port. Recording never allocates.

use super::turns::{BUCKET_COUNT, SUB_BUCKETS, bucket_bound_ns, bucket_of, percentile_ns};

pub(crate) const STAGE_COUNT: usize = 5;

/// The stages in order: name, and LATENCY event.
pub(crate) const STAGES: [(&str, &str); STAGE_COUNT] = [
    ("queue", "stage-queue"),
    ("run", "stage-run"),
    ("log", "stage-log"),
    ("quorum", "stage-quorum"),
    ("send", "stage-send"),
];

/// The metrics port shows powers of two, from 2 µs to 17 s.
const SHOWN_POWERS: usize = 24;

#[derive(Clone, Debug)]
pub struct StageTimes {
    buckets: [u64; BUCKET_COUNT],
    pub sum_ns: u64,
    longest_ns: u64,
}

impl Default for StageTimes {
    fn default() -> StageTimes {
        StageTimes { buckets: [0; BUCKET_COUNT], sum_ns: 0, longest_ns: 0 }
    }
}

impl StageTimes {
    /// The ends of all buckets except the last, and the batches in each.
    pub(crate) fn by_powers(&self) -> (Vec<u64>, Vec<u64>) {
        let bounds = (1..=SHOWN_POWERS).map(|power| bucket_bound_ns(power * SUB_BUCKETS - 1) + 1);
        let (shown, overflow) = self.buckets.split_at(SHOWN_POWERS * SUB_BUCKETS);
        let counts = shown.chunks(SUB_BUCKETS).chain([overflow]).map(|part| part.iter().sum());
        (bounds.collect(), counts.collect())
    }
}

#[derive(Clone, Debug, Default)]
pub struct StageStats {
    pub times: [StageTimes; STAGE_COUNT],
    /// How long the oldest batch has waited in each of these stages; 0 if there is none.
    pub log_wait_ns: u64,
    pub quorum_wait_ns: u64,
}

impl StageStats {
    #[inline]
    pub(super) fn add(&mut self, stages_ns: &[u64; STAGE_COUNT]) {
        for (times, ns) in self.times.iter_mut().zip(stages_ns) {
            times.buckets[bucket_of(*ns)] += 1;
            times.sum_ns = times.sum_ns.wrapping_add(*ns);
            times.longest_ns = times.longest_ns.max(*ns);
        }
    }

    pub fn merge(&mut self, other: &StageStats) {
        for (times, addend) in self.times.iter_mut().zip(&other.times) {
            times.buckets.iter_mut().zip(&addend.buckets).for_each(|(sum, addend)| *sum += addend);
            times.sum_ns = times.sum_ns.wrapping_add(addend.sum_ns);
            times.longest_ns = times.longest_ns.max(addend.longest_ns);
        }
        self.log_wait_ns = self.log_wait_ns.max(other.log_wait_ns);
        self.quorum_wait_ns = self.quorum_wait_ns.max(other.quorum_wait_ns);
    }

    /// INFO's section.
    pub fn info(&self) -> String {
        let count: u64 = self.times[0].buckets.iter().sum();
        let mut text = format!("# Stages\r\nstage_batches:{count}\r\n");
        for ((name, _), times) in STAGES.iter().zip(&self.times) {
            let [p50, p99, p999] = [500_000, 990_000, 999_000].map(|per_million| {
                percentile_ns(&times.buckets, per_million).min(times.longest_ns) / 1_000
            });
            let longest = times.longest_ns / 1_000;
            text += &format!(
                "stage_usec_{name}:p50={p50},p99={p99},p99.9={p999},longest={longest}\r\n"
            );
        }
        let totals = STAGES.iter().zip(&self.times);
        let totals = totals.map(|((name, _), times)| format!("{name}={}", times.sum_ns / 1_000));
        text += &format!("stage_total_usec:{}\r\n", totals.collect::<Vec<_>>().join(","));
        let (log_ms, quorum_ms) = (self.log_wait_ns / 1_000_000, self.quorum_wait_ns / 1_000_000);
        text + &format!("stage_log_wait_ms:{log_ms}\r\nstage_quorum_wait_ms:{quorum_ms}\r\n")
    }
}
