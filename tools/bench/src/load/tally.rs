//! The counts and latencies of one task, and of the whole run over time. Times are nanoseconds.

use std::collections::BTreeMap;

use super::histogram::Histogram;
use super::template::KEY_DIGITS;
use super::verify::Findings;
use super::{Request, Shared, Window, lock};

/// Maximum distinct error messages.
const ERROR_TEXTS_MAX: usize = 20;

#[derive(Clone)]
pub(crate) struct Counts {
    /// Covers all operations due in the measured period, whatever their outcome.
    pub latency: Histogram,
    /// Operations that succeeded in the measured period.
    pub done: u64,
    pub errors: u64,
    pub misses: u64,
}

impl Counts {
    pub(crate) fn new(digits: u8) -> Counts {
        Counts { latency: Histogram::new(digits), done: 0, errors: 0, misses: 0 }
    }

    pub(crate) fn add(&mut self, other: &Counts) {
        self.latency.add(&other.latency);
        self.done += other.done;
        self.errors += other.errors;
        self.misses += other.misses;
    }
}

/// Operations by completion time, including warm-ups.
pub(crate) struct Timeline {
    /// 0 until the first stage begins.
    pub origin_ns: u64,
    pub interval_ns: u64,
    pub intervals: BTreeMap<u64, Counts>,
}

pub(crate) struct Tally {
    pub window: Window,
    /// Indexed like the workload's operations.
    pub operations: Vec<Counts>,
    /// Open-loop operations that were due but never found a free client.
    pub unsent: u64,
    pub redirects: u64,
    pub retries: u64,
    pub disconnects: u64,
    pub errors: BTreeMap<String, u64>,
    pub findings: Findings,
    /// The times of the last success, or of the start; and of the last timeout, or 0.
    done_ns: u64,
    timed_out_ns: u64,
    timeout_ns: u64,
    /// The present interval of the timeline: its counts, its number and its end.
    interval: Counts,
    interval_number: u64,
    interval_end_ns: u64,
}

impl Tally {
    pub(crate) fn new(shared: &Shared, window: Window) -> Tally {
        Tally {
            window,
            operations: vec![Counts::new(3); shared.workload.operations.len()],
            unsent: 0,
            redirects: 0,
            retries: 0,
            disconnects: 0,
            errors: BTreeMap::new(),
            findings: Findings::default(),
            done_ns: window.begin_ns,
            timed_out_ns: 0,
            timeout_ns: shared.timeout_ns,
            interval: Counts::new(2),
            interval_number: 0,
            // A task without a window is on no timeline.
            interval_end_ns: if window.until_ns == 0 { u64::MAX } else { 0 },
        }
    }

    pub(crate) fn count(&mut self, request: &Request, error: Option<&str>, now_ns: u64) {
        let latency_ns = now_ns.saturating_sub(request.intended_ns);
        let counts = &mut self.operations[request.operation as usize];
        self.interval.latency.record(latency_ns, 1);
        if request.intended_ns >= self.window.from_ns {
            counts.latency.record(latency_ns, 1);
        }
        let is_measured = now_ns >= self.window.from_ns;
        let Some(error) = error else {
            self.interval.done += 1;
            self.done_ns = now_ns;
            if is_measured && now_ns < self.window.until_ns {
                counts.done += 1;
                counts.misses += u64::from(request.has_missed);
            }
            return;
        };
        self.interval.errors += 1;
        if now_ns >= request.begun_ns + self.timeout_ns {
            self.timed_out_ns = now_ns;
        }
        if is_measured {
            counts.errors += 1;
            self.count_error(&without_key(error), 1);
        }
    }

    /// The time of the last success, if operations have timed out long after it. One that hangs
    /// while others succeed is not an outage.
    pub(crate) fn down_since_ns(&self) -> Option<u64> {
        (self.timed_out_ns > self.done_ns + self.timeout_ns / 2).then_some(self.done_ns)
    }

    /// Moves a finished interval to the timeline.
    #[inline]
    pub(crate) fn roll(&mut self, shared: &Shared, now_ns: u64) {
        if now_ns >= self.interval_end_ns {
            self.publish(shared, now_ns);
        }
    }

    #[cold]
    pub(crate) fn publish(&mut self, shared: &Shared, now_ns: u64) {
        let mut timeline = lock(&shared.timeline);
        if self.interval.latency.count() > 0 {
            let counts = timeline.intervals.entry(self.interval_number);
            counts.or_insert_with(|| Counts::new(2)).add(&self.interval);
            self.interval = Counts::new(2);
        }
        self.interval_number = now_ns.saturating_sub(timeline.origin_ns) / timeline.interval_ns;
        self.interval_end_ns =
            timeline.origin_ns + (self.interval_number + 1) * timeline.interval_ns;
    }

    pub(crate) fn add(&mut self, other: Tally) {
        self.window.until_ns = self.window.until_ns.max(other.window.until_ns);
        self.operations.iter_mut().zip(&other.operations).for_each(|(sum, more)| sum.add(more));
        self.done_ns = self.done_ns.max(other.done_ns);
        self.timed_out_ns = self.timed_out_ns.max(other.timed_out_ns);
        self.unsent += other.unsent;
        self.redirects += other.redirects;
        self.retries += other.retries;
        self.disconnects += other.disconnects;
        other.errors.iter().for_each(|(text, count)| self.count_error(text, *count));
        self.findings.add(other.findings);
    }

    fn count_error(&mut self, text: &str, count: u64) {
        let has_room = self.errors.len() < ERROR_TEXTS_MAX || self.errors.contains_key(text);
        *self.errors.entry(if has_room { text } else { "others" }.into()).or_default() += count;
    }
}

/// Strips arguments, slots and key numbers from an error.
fn without_key(error: &str) -> String {
    let error = error.split_once(", with args beginning with").map_or(error, |it| it.0);
    if let [code @ ("MOVED" | "ASK"), _, address] = error.splitn(3, ' ').collect::<Vec<_>>()[..] {
        return format!("{code} <slot> {address}");
    }
    let mut text = String::with_capacity(error.len());
    for piece in error.split_inclusive(|c: char| !c.is_ascii_digit()) {
        let rest = piece.trim_start_matches(|c: char| c.is_ascii_digit());
        let is_key = piece.len() - rest.len() >= KEY_DIGITS;
        text.extend(if is_key { ["<number>", rest] } else { ["", piece] });
    }
    text
}

#[cfg(test)]
mod tests {
    use super::without_key;

    #[test]
    fn errors_that_differ_in_the_key_are_one() {
        for (error, text) in [
            ("ERR unknown 'NOPE', with args beginning with: 'a' 'b' ", "ERR unknown 'NOPE'"),
            ("NOPERM the 'k:000000000017' key", "NOPERM the 'k:<number>' key"),
            ("MOVED 12182 db:6379", "MOVED <slot> db:6379"),
            ("no connection to 10.0.0.1:6379", "no connection to 10.0.0.1:6379"),
        ] {
            assert_eq!(without_key(error), text);
        }
    }
}
