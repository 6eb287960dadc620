//! A compaction rule, with the state of its open bucket: the one that has the source's last sample.

use super::stats::{Aggregation, Buckets, Sample, Stats};

#[derive(Clone)]
pub struct Rule {
    pub destination: Box<[u8]>,
    pub aggregation: Aggregation,
    pub buckets: Buckets,
    /// `None` until the first sample after the rule was created.
    pub open: Option<Stats>,
    /// Usually `open` omits the last sample, so that replacing that one costs nothing.
    pub includes_last: bool,
}

impl Rule {
    pub(crate) fn open_stats(&self, last: Sample) -> Option<Stats> {
        let mut stats = self.open?;
        if !self.includes_last {
            stats.add(last);
        }
        Some(stats)
    }

    /// The result of the open bucket, so far or once `next` has closed it.
    pub fn result(&self, last: Sample, next: Option<Sample>) -> Option<Sample> {
        self.result_of(self.open_stats(last)?, last.time, [None, next])
    }

    /// The result of the bucket around `time`, unless it is empty.
    pub(crate) fn result_of(
        &self,
        mut stats: Stats,
        time: i64,
        neighbors: [Option<Sample>; 2],
    ) -> Option<Sample> {
        let (start, end) = self.buckets.around(time);
        if self.aggregation.input_count(&stats) == 0 {
            return None;
        } else if self.aggregation == Aggregation::Twa {
            stats = stats.extended(neighbors, (start, end.saturating_add(1)));
        }
        Some(Sample { time: start, value: self.aggregation.value(&stats) })
    }

    pub(crate) fn on_append(&mut self, last: Option<Sample>, next: Sample) {
        let (start, _) = self.buckets.around(next.time);
        self.open = Some(match last.and_then(|last| Some((last, self.open_stats(last)?))) {
            Some((last, stats)) if last.time >= start => stats,
            Some((_, closed)) if self.aggregation == Aggregation::Twa && closed.count > 0 => {
                Stats::of(&[closed.last.interpolate(next, start)])
            }
            _ => Stats::EMPTY,
        });
        self.includes_last = false;
    }
}
