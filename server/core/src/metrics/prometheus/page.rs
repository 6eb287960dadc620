//! The text format of Prometheus, version 0.0.4: samples, grouped by their family.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Gauge,
    /// Its name ends with `_total`.
    Counter,
    Histogram,
}

pub(super) type Labels<'a> = [(&'a str, &'a str)];

/// The lines of each family, by its name without `quoring_`.
#[derive(Default)]
pub struct Page(BTreeMap<String, String>);

impl Page {
    /// A counter if the name ends with `_total`, and a gauge otherwise.
    pub fn add(&mut self, name: &str, help: &str, labels: &Labels<'_>, value: impl Display) {
        let kind = if name.ends_with("_total") { Kind::Counter } else { Kind::Gauge };
        write_sample(self.family(name, kind, help), name, labels, value);
    }

    /// `counts` has one more element than `ends_ns`, for the `+Inf` bucket.
    pub(crate) fn add_histogram(
        &mut self,
        (name, help): (&str, &str),
        labels: &Labels<'_>,
        (ends_ns, counts): (&[u64], &[u64]),
        sum_ns: u64,
    ) {
        let lines = self.family(name, Kind::Histogram, help);
        let seconds = |ns: u64| ns as f64 / 1e9;
        let bounds = ends_ns.iter().map(|ns| seconds(*ns).to_string()).chain(["+Inf".into()]);
        let mut cumulative = 0;
        for (bound, count) in bounds.zip(counts) {
            cumulative += count;
            let labels = [labels, &[("le", &bound)]].concat();
            write_sample(lines, &format!("{name}_bucket"), &labels, cumulative);
        }
        write_sample(lines, &format!("{name}_sum"), labels, seconds(sum_ns));
        write_sample(lines, &format!("{name}_count"), labels, cumulative);
    }

    pub fn into_text(self) -> String {
        self.0.into_values().collect()
    }

    fn family(&mut self, name: &str, kind: Kind, help: &str) -> &mut String {
        self.0.entry(name.into()).or_insert_with(|| {
            let kind = format!("{kind:?}").to_lowercase();
            format!("# HELP quoring_{name} {help}.\n# TYPE quoring_{name} {kind}\n")
        })
    }
}

fn write_sample(lines: &mut String, name: &str, labels: &Labels<'_>, value: impl Display) {
    let pair = |(label, text): &(&str, &str)| {
        let text = text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        format!("{label}=\"{text}\"")
    };
    let pairs: Vec<String> = labels.iter().map(pair).collect();
    let labels = if pairs.is_empty() { String::new() } else { format!("{{{}}}", pairs.join(",")) };
    // Writing to a `String` cannot fail.
    let _ = writeln!(lines, "quoring_{name}{labels} {value}");
}
