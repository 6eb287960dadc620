//! Time series from consecutive INFO replies, and their SVG paths.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::Serialize;

use super::nodes::{Nodes, subfield};
use crate::ctl::status::{Info, bytes};

const WINDOW_MS: i64 = 600_000;
const WINDOW_MS_MIN: i64 = 10_000;
const PERIOD_MS_MIN: i64 = 500;
/// A line is interrupted where no page was open for this long.
const GAP_MS: i64 = 15_000;
pub(super) const STAGES: [&str; 5] = ["queue", "run", "log", "quorum", "send"];

#[derive(Clone, Copy)]
enum Unit {
    Count,
    Bytes,
    Microseconds,
}

#[derive(Clone, Copy)]
enum Source {
    /// The sum of these INFO fields per second, by node.
    Rate(&'static [&'static str]),
    Gauge(&'static str),
    Stages,
}

const PLOTS: [(&str, Unit, Source); 7] = [
    ("Commands per second", Unit::Count, Source::Rate(&["total_commands_processed"])),
    ("Mean write latency by stage", Unit::Microseconds, Source::Stages),
    ("Memory", Unit::Bytes, Source::Gauge("used_memory")),
    ("Processors in use", Unit::Count, Source::Rate(&["used_cpu_sys", "used_cpu_user"])),
    (
        "Client traffic per second",
        Unit::Bytes,
        Source::Rate(&["total_net_input_bytes", "total_net_output_bytes"]),
    ),
    ("Connections", Unit::Count, Source::Gauge("connected_clients")),
    ("Free disk space", Unit::Bytes, Source::Gauge("disk_available_bytes")),
];

/// Values by plot, and by node or stage.
type Sample = [BTreeMap<u64, f64>; PLOTS.len()];

#[derive(Default)]
pub(super) struct History {
    samples: VecDeque<(i64, Sample)>,
    previous: BTreeMap<u64, Info>,
}

#[derive(Serialize)]
pub(super) struct Plot {
    title: &'static str,
    /// Labels of the top and the middle of the axis.
    scale: [String; 2],
    span_s: i64,
    lines: Vec<Line>,
}

#[derive(Serialize)]
struct Line {
    name: String,
    color: u64,
    latest: Option<String>,
    /// In a box of 1000 by 100.
    path: String,
}

impl History {
    pub(super) fn record(&mut self, now_ms: i64, nodes: &Nodes) {
        if self.samples.back().is_some_and(|(at, _)| (0..PERIOD_MS_MIN).contains(&(now_ms - at))) {
            return;
        }
        let sample = PLOTS.map(|(.., source)| self.measure(source, nodes));
        self.samples.retain(|(at, _)| (0..WINDOW_MS).contains(&(now_ms - at)));
        self.samples.push_back((now_ms, sample));
        self.previous = nodes.infos().map(|(node, info)| (node, info.clone())).collect();
    }

    pub(crate) fn plots(&self) -> Vec<Plot> {
        (0..PLOTS.len()).map(|index| self.plot(index)).collect()
    }

    fn measure(&self, source: Source, nodes: &Nodes) -> BTreeMap<u64, f64> {
        let read = |info: &Info, name: &str| {
            info.text(name)
                .ok()
                .or_else(|| subfield(info, "stage_total_usec", name))?
                .parse::<f64>()
                .ok()
        };
        // A restart or CONFIG RESETSTAT resets counters.
        let growth = |(node, info), name: &str| {
            Some(read(info, name)? - read(self.previous.get(&node)?, name)?).filter(|it| *it >= 0.0)
        };
        let total = |name| nodes.infos().filter_map(|it| growth(it, name)).reduce(|a, b| a + b);
        let values: Vec<(u64, Option<f64>)> = match source {
            Source::Gauge(name) => nodes.infos().map(|(node, it)| (node, read(it, name))).collect(),
            Source::Rate(names) => {
                let sum = |it| names.iter().map(|name| growth(it, name)).sum::<Option<f64>>();
                let rate = |it| Some(sum(it)? * 1e6 / growth(it, "server_time_usec")?);
                nodes.infos().map(|it| (it.0, rate(it))).collect()
            }
            Source::Stages => {
                (1..).zip(STAGES.map(|it| Some(total(it)? / total("stage_batches")?))).collect()
            }
        };
        values
            .into_iter()
            .filter_map(|(id, it)| Some((id, it.filter(|it| it.is_finite())?)))
            .collect()
    }

    fn plot(&self, index: usize) -> Plot {
        let (title, unit, source) = PLOTS[index];
        let samples = self.samples.iter().map(|(at, sample)| (*at, &sample[index]));
        let [first, last] =
            [self.samples.front(), self.samples.back()].map(|it| it.map_or(0, |it| it.0));
        let span_ms = (last - first).max(WINDOW_MS_MIN);
        let top = unit
            .round_up(samples.clone().flat_map(|it| it.1.values().copied()).fold(0.0, f64::max));
        let line = |id: u64| {
            let (mut path, mut before) = (String::new(), None);
            for (at, values) in samples.clone() {
                let is_joined = before.take().is_some_and(|(before, _)| at - before < GAP_MS);
                let Some(value) = values.get(&id) else { continue };
                let (x, y) = (1000 - (last - at) * 1000 / span_ms, 100.0 - value * 100.0 / top);
                // "h0" draws an isolated point.
                path += &if is_joined { format!("L{x} {y:.1}") } else { format!("M{x} {y:.1}h0") };
                before = Some((at, *value));
            }
            let name = match source {
                Source::Stages => STAGES[id as usize - 1].into(),
                _ => format!("node {id}"),
            };
            Line { name, color: id % 7, latest: before.map(|(_, value)| unit.format(value)), path }
        };
        let ids: BTreeSet<u64> = samples.clone().flat_map(|it| it.1.keys().copied()).collect();
        let scale = [top, top / 2.0].map(|value| unit.format(value));
        Plot { title, scale, span_s: span_ms / 1000, lines: ids.into_iter().map(line).collect() }
    }
}

impl Unit {
    fn round_up(self, value: f64) -> f64 {
        if let Unit::Bytes = self {
            return value.max(2048.0).log2().ceil().exp2();
        }
        let power = 10_f64.powf(value.max(1.0).log10().floor());
        [1.0, 2.0, 4.0, 6.0].into_iter().find(|step| step * power > value).unwrap_or(10.0) * power
    }

    fn format(self, value: f64) -> String {
        match self {
            Unit::Bytes => bytes(value as u64).replace(".0 ", " "),
            Unit::Microseconds => microseconds(value),
            Unit::Count if value < 10.0 => ((value * 100.0).round() / 100.0).to_string(),
            Unit::Count => thousands(value.round() as u64),
        }
    }
}

pub(crate) fn microseconds(value: f64) -> String {
    match value {
        ..1e3 => format!("{value:.0} µs"),
        1e3..1e6 => format!("{:.1} ms", value / 1e3),
        _ => format!("{:.1} s", value / 1e6),
    }
}

pub(crate) fn thousands(count: u64) -> String {
    if count < 1000 {
        count.to_string()
    } else {
        format!("{},{:03}", thousands(count / 1000), count % 1000)
    }
}
