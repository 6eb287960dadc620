//! Converts INFO text to Prometheus metrics. Pure functions, run outside the core threads.
//!
//! - `names`: the metric of each field. `page`: the exposition format.
//!
//! Invariant: a label value is a name defined in this program, or a number. Text from a client,
//! script or file never becomes one. The names of users do, with `metrics-by-user`.

mod names;
mod page;
#[cfg(test)]
mod tests;

use names::{DESCRIPTIONS, LISTS, NO_NUMBERS, NUMBERS, PART_STATES, PARTS, STATES};
use page::Labels;
pub use page::Page;

use super::durations::ENDS_NS;
use super::errors::is_builtin_code;
use super::snapshot::Snapshot;
use super::stage_times::STAGES;

/// Adds a metric for each field of INFO.
pub fn add_info(page: &mut Page, info: &str) {
    let (mut description, mut other_errors) = (Vec::new(), 0);
    let add_errors = |page: &mut Page, code: &str, count: u64| {
        page.add("errors_total", "Error replies by their first word", &[("code", code)], count);
    };
    for (field, value) in info.split("\r\n").filter_map(|prefix| prefix.split_once(':')) {
        if let Some((_, label)) = DESCRIPTIONS.iter().find(|row| row.0 == field) {
            description.push((*label, value));
        } else if let Some((_, name, states)) = STATES.iter().find(|row| row.0 == field) {
            add_state(page, name, &[], states, value);
        } else if let Some(code) = field.strip_prefix("errorstat_") {
            let count = value.trim_start_matches("count=").parse().unwrap_or(0);
            // A script may put user data into an error code.
            match is_builtin_code(code) {
                true => add_errors(page, code, count),
                false => other_errors += count,
            }
        } else if field == "archive_restorable" {
            add_restorable(page, value);
        } else if value.contains('=') {
            add_list(page, field, value);
        } else if is_number(value) {
            add_number(page, field, value);
        }
    }
    add_errors(page, "other", other_errors);
    page.add("server_info", "Version and main settings", &description, 1);
}

/// Adds the histograms, for which INFO has only percentiles.
pub fn add_histograms(page: &mut Page, totals: &Snapshot) {
    for (command, durations) in &totals.durations {
        let family = ("command_duration_seconds", "Time that a command ran, from samples");
        let buckets = (&ENDS_NS[..], &durations.buckets[..]);
        page.add_histogram(family, &[("command", command)], buckets, durations.sum_ns);
    }
    let (ends_ns, counts) = totals.turns.by_powers();
    let family = ("turn_duration_seconds", "Time of a turn of a core");
    page.add_histogram(family, &[], (&ends_ns, counts), totals.turns.sum_ns);
    for ((stage, _), times) in STAGES.iter().zip(&totals.stages.times) {
        let family = ("stage_duration_seconds", "Time of a batch of writes in a stage");
        let (ends_ns, counts) = times.by_powers();
        page.add_histogram(family, &[("stage", stage)], (&ends_ns, &counts), times.sum_ns);
    }
    for (stage, ns) in
        [("log", totals.stages.log_wait_ns), ("quorum", totals.stages.quorum_wait_ns)]
    {
        let help = "Time that the oldest batch in a stage has been there";
        page.add("stage_wait_seconds", help, &[("stage", stage)], ns as f64 / 1e9);
    }
}

fn add_number(page: &mut Page, field: &str, value: &str) {
    let named = NUMBERS.iter().find(|row| row.0 == field).map(|&(_, name, help)| (name, help));
    match named.or_else(|| super::counters::metric_of(field)) {
        Some(_) if value == "-1" => {}
        Some((name, help)) => page.add(name, help, &[], value),
        None if NO_NUMBERS.iter().any(|prefix| field.starts_with(prefix)) => {}
        None => page.add("info_field", "Another field of INFO", &[("field", field)], value),
    }
}

fn add_state(page: &mut Page, name: &str, labels: &Labels<'_>, states: &str, current: &str) {
    let is_unlisted = !states.split(' ').any(|state| state == current);
    for state in states.split(' ').chain(is_unlisted.then_some(current)) {
        let labels = [labels, &[("state", state)]].concat();
        page.add(name, "1 for the present state", &labels, u8::from(state == current));
    }
}

fn add_list(page: &mut Page, field: &str, value: &str) {
    let found = LISTS.iter().find_map(|row| Some((row, field.strip_prefix(row.0)?)));
    let Some(((prefix, label), rest)) = found else { return };
    let parts = || value.split(',').filter_map(|part| part.split_once('='));
    let labels = [(*label, parts().find(|part| part.0 == *label).map_or(rest, |part| part.1))];
    for (part, value) in parts() {
        let key = (*prefix, part);
        if let Some((.., name, states)) = PART_STATES.iter().find(|row| (row.0, row.1) == key) {
            add_state(page, name, &labels, states, value);
        } else if let Some((.., name, help)) = PARTS.iter().find(|row| (row.0, row.1) == key) {
            page.add(name, help, &labels, value);
        }
    }
}

/// `FROM..TO FROM..TO`, oldest first.
fn add_restorable(page: &mut Page, value: &str) {
    let range = |text: &str| {
        let (from, to) = text.split_once("..")?;
        Some((from.parse::<i64>().ok()?, to.parse::<i64>().ok()?))
    };
    let ranges: Vec<(i64, i64)> = value.split(' ').filter_map(range).collect();
    let covered_s: i64 = ranges.iter().map(|(from, to)| to - from).sum();
    page.add("archive_restorable_seconds", "Length of all restorable ranges", &[], covered_s);
    let (Some(oldest), Some(newest)) = (ranges.first(), ranges.last()) else { return };
    for (name, help, time_s) in [
        ("from", "Oldest restorable moment", oldest.0),
        ("unbroken_from", "Beginning of the newest range without a gap", newest.0),
        ("to", "Newest restorable moment", newest.1),
    ] {
        page.add(&format!("archive_restorable_{name}_timestamp_seconds"), help, &[], time_s);
    }
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| b"-.0123456789".contains(&byte)) && text.parse::<f64>().is_ok()
}
