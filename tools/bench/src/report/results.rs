//! The results of a run, as its JSON file has them. Latencies are microseconds.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::load::histogram::Histogram;
use crate::load::tally::{Counts, Tally, Timeline};
use crate::load::verify::Findings;
use crate::workload::Workload;

/// The version of the file. A new field is an `Option`, which an older file may lack.
pub(crate) const FORMAT: u32 = 1;

/// An open loop below this share of its rate has fallen short.
const ACHIEVED_SHARE: f64 = 0.95;

#[derive(Serialize, Deserialize)]
pub(crate) struct Run {
    pub format: u32,
    pub name: String,
    pub server: String,
    /// Set if the server reports them.
    pub durability: Option<String>,
    pub cores: Option<usize>,
    pub addresses: Vec<String>,
    pub started_unix_s: u64,
    pub workload: String,
    pub clients: usize,
    pub pipeline: usize,
    pub threads: usize,
    pub io: String,
    pub tls: bool,
    pub warm_up_s: Option<f64>,
    pub interrupted: bool,
    pub stages: Vec<Stage>,
    pub timeline: Vec<Point>,
    pub events: Vec<Event>,
    pub verification: Option<Findings>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Stage {
    /// `None` for a closed loop.
    pub offered_per_second: Option<f64>,
    /// The measured time, on the timeline.
    pub from_s: f64,
    pub seconds: f64,
    pub all: Figures,
    pub operations: Vec<Figures>,
    /// The last success, if the stage has ended in timeouts.
    pub down_since_s: Option<f64>,
    pub unsent: u64,
    pub redirects: u64,
    pub retries: u64,
    pub disconnects: u64,
    pub errors: BTreeMap<String, u64>,
    /// CPUs used by this program, and by all nodes.
    pub client_processors: f64,
    pub server_processors: Option<f64>,
    /// Percentiles, and their latencies.
    pub curve: Vec<(f64, f64)>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Figures {
    pub name: String,
    pub done: u64,
    pub per_second: f64,
    pub errors: u64,
    pub misses: u64,
    pub mean_us: f64,
    pub p50_us: f64,
    pub p90_us: f64,
    pub p99_us: f64,
    pub p99_9_us: f64,
    pub p99_99_us: f64,
    pub max_us: f64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Point {
    /// The middle of its interval, from the start of the first stage.
    pub at_s: f64,
    pub per_second: f64,
    pub errors: u64,
    /// `None` where no operation has ended.
    pub p99_us: Option<f64>,
    pub max_us: Option<f64>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Event {
    /// For a failover: the old leader's last reply.
    pub from_s: Option<f64>,
    pub at_s: f64,
    pub kind: EventKind,
    pub text: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EventKind {
    Checkpoint,
    Failover,
}

impl EventKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            EventKind::Checkpoint => "checkpoint",
            EventKind::Failover => "failover",
        }
    }
}

impl Run {
    pub(crate) fn read(path: &Path) -> Result<Run> {
        let name = path.display();
        let text = crate::read_text(path).with_context(|| format!("cannot read {name}"))?;
        let failure = || format!("{name} is not the --json file of one run");
        let value: serde_json::Value = serde_json::from_str(&text).with_context(failure)?;
        let format = value["format"].as_u64().with_context(failure)?;
        ensure!(format <= FORMAT.into(), "{name} is from a newer quoring-bench");
        serde_json::from_value(value).with_context(failure)
    }

    /// Whether the server has worked in each stage and at its end, and nothing wrong was found.
    pub(crate) fn is_sound(&self) -> bool {
        self.stages.iter().all(|stage| stage.all.done > 0 && stage.down_since_s.is_none())
            && self.verification.as_ref().is_none_or(|it| it.violations + it.keys_unread == 0)
    }

    /// The time between two points of the timeline.
    pub(crate) fn interval_s(&self) -> f64 {
        self.timeline.first().map_or(0.0, |first| first.at_s * 2.0)
    }

    /// The times in which operations were due and none succeeded. A low rate leaves intervals empty
    /// too.
    pub(crate) fn outages(&self) -> Vec<(f64, f64)> {
        let (half_s, is_idle) = (self.interval_s() / 2.0, |it: &Point| it.per_second == 0.0);
        let spans = self.timeline.chunk_by(|a, b| is_idle(a) == is_idle(b));
        let spans = spans.filter(|points| is_idle(&points[0]));
        let spans = spans.map(|it| (it[0].at_s - half_s, it[it.len() - 1].at_s + half_s));
        let was_due = |(from_s, until_s): &(f64, f64)| {
            let stage = self.stages.iter().find(|it| it.until_s() > from_s + half_s);
            let rate = stage.and_then(|stage| stage.offered_per_second);
            rate.is_none_or(|rate| rate * (until_s - from_s) >= 2.0)
        };
        spans.filter(was_due).collect()
    }
}

impl Stage {
    /// `None` if it has ended in its warm-up.
    pub(crate) fn of(
        tally: &Tally,
        workload: &Workload,
        origin_ns: u64,
        processors: f64,
    ) -> Option<Stage> {
        let window = &tally.window;
        let seconds = window.until_ns.checked_sub(window.from_ns + 1)? as f64 / 1e9 + 1e-9;
        let mut all = Counts::new(3);
        tally.operations.iter().for_each(|counts| all.add(counts));
        let each = workload.operations.iter().zip(&tally.operations).take(workload.loader());
        // Ten points for each nine, as far as there are samples.
        let nines = (all.latency.count() as f64).log10().clamp(1.0, 6.0);
        let shares = (0..=(nines * 10.0) as u32).map(|it| 1.0 - 0.1_f64.powf(f64::from(it) / 10.0));
        Some(Stage {
            offered_per_second: window.rate,
            from_s: (window.from_ns - origin_ns) as f64 / 1e9,
            seconds,
            curve: shares.map(|it| (it * 100.0, quantile_us(&all.latency, it))).collect(),
            all: Figures::of("all", &all, seconds),
            operations: each.map(|(it, counts)| Figures::of(&it.name, counts, seconds)).collect(),
            down_since_s: tally.down_since_ns().map(|ns| (ns - origin_ns) as f64 / 1e9),
            unsent: tally.unsent,
            redirects: tally.redirects,
            retries: tally.retries,
            disconnects: tally.disconnects,
            errors: tally.errors.clone(),
            client_processors: processors,
            server_processors: None,
        })
    }

    pub(crate) fn until_s(&self) -> f64 {
        self.from_s + self.seconds
    }

    /// Whether an open loop missed its rate, allowing for two operations at the boundaries.
    pub(crate) fn falls_short(&self) -> bool {
        let due = self.offered_per_second.unwrap_or(0.0) * self.seconds;
        self.all.done as f64 + 2.0 < due * ACHIEVED_SHARE
    }

    /// `samples` holds times and cumulative CPU seconds.
    pub(crate) fn note_server_cpu(&mut self, samples: &[(u64, f64)], origin_ns: u64) {
        let seconds = |ns: u64| (ns as f64 - origin_ns as f64) / 1e9;
        let measured = self.from_s..self.until_s();
        let mut within = samples.iter().filter(|it| measured.contains(&seconds(it.0)));
        let ends = within.next().zip(within.next_back());
        let share = ends.map(|(a, b)| (b.1 - a.1) / (seconds(b.0) - seconds(a.0)));
        self.server_processors = share.filter(|share| *share > 0.0);
    }

    /// The processor time of an operation, given the processors in use.
    pub(crate) fn cpu_us(&self, processors: Option<f64>) -> Option<f64> {
        processors.filter(|_| self.all.done > 0).map(|it| it * 1e6 / self.all.per_second)
    }
}

impl Figures {
    pub(crate) const LATENCIES: [&str; 7] = ["mean", "p50", "p90", "p99", "p99.9", "p99.99", "max"];

    fn of(name: &str, counts: &Counts, seconds: f64) -> Figures {
        let Counts { latency, done, errors, misses } = counts;
        Figures {
            name: name.into(),
            done: *done,
            per_second: *done as f64 / seconds,
            errors: *errors,
            misses: *misses,
            mean_us: latency.mean() as f64 / 1e3,
            p50_us: quantile_us(latency, 0.5),
            p90_us: quantile_us(latency, 0.9),
            p99_us: quantile_us(latency, 0.99),
            p99_9_us: quantile_us(latency, 0.999),
            p99_99_us: quantile_us(latency, 0.9999),
            max_us: quantile_us(latency, 1.0),
        }
    }

    /// In the order of [`Figures::LATENCIES`]. An operation that has never run has none.
    pub(crate) fn latencies_us(&self) -> [Option<f64>; 7] {
        let Figures { mean_us, p50_us, p90_us, p99_us, p99_9_us, p99_99_us, max_us, .. } = *self;
        [mean_us, p50_us, p90_us, p99_us, p99_9_us, p99_99_us, max_us]
            .map(|it| (max_us > 0.0).then_some(it))
    }
}

/// The end of the last stage, or of its last operation if that has come much later.
pub(crate) fn timeline_end_s(timeline: &Timeline, until_s: f64) -> f64 {
    let interval_s = timeline.interval_ns as f64 / 1e9;
    let last = timeline.intervals.keys().next_back().map_or(0.0, |it| *it as f64);
    if (last - 1.0) * interval_s > until_s { (last + 1.5) * interval_s } else { until_s }
}

/// The whole intervals until this time.
pub(crate) fn points_of(timeline: &Timeline, end_s: f64) -> Vec<Point> {
    let interval_s = timeline.interval_ns as f64 / 1e9;
    let point = |number: u64| {
        let counts = timeline.intervals.get(&number);
        Point {
            at_s: ((number * 2 + 1) * timeline.interval_ns) as f64 / 2e9,
            per_second: counts.map_or(0.0, |it| (it.done as f64 / interval_s).round()),
            errors: counts.map_or(0, |it| it.errors),
            p99_us: counts.map(|it| quantile_us(&it.latency, 0.99)),
            max_us: counts.map(|it| quantile_us(&it.latency, 1.0)),
        }
    };
    (0..(end_s / interval_s) as u64).map(point).collect()
}

fn quantile_us(histogram: &Histogram, share: f64) -> f64 {
    histogram.quantile(share) as f64 / 1e3
}
