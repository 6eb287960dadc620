//! Tests reports on synthetic runs with only the oldest format's fields, which must stay readable.

use serde_json::json;

use super::results::Run;
use super::{csv, html, text, units};

/// Stages of a second, each with its offered and its achieved rate.
fn run(stages: &[(Option<f64>, f64)]) -> Run {
    let stage = |(place, (offered, achieved)): (usize, &(Option<f64>, f64))| {
        let us = if *achieved > 0.0 { 100 } else { 0 };
        let all = json!({
            "name": "SET", "done": *achieved as u64, "per_second": achieved, "errors": 0,
            "misses": 0, "mean_us": us, "p50_us": us, "p90_us": us, "p99_us": us, "p99_9_us": us,
            "p99_99_us": us, "max_us": us,
        });
        json!({
            "offered_per_second": offered, "from_s": place, "seconds": 1, "all": all,
            "operations": [all], "unsent": 0, "redirects": 0, "retries": 0, "disconnects": 0,
            "errors": {}, "client_processors": 0.1, "curve": [[0, us], [99, us]],
        })
    };
    let point = |number: usize| {
        let (at_s, rate) = (number as f64 / 10.0 + 0.05, stages[number / 10].1);
        json!({ "at_s": at_s, "per_second": rate, "errors": 0, "p99_us": 100, "max_us": 100 })
    };
    let run = json!({
        "format": 1, "name": "a", "server": "a", "addresses": [], "started_unix_s": 0,
        "workload": "set", "clients": 1, "pipeline": 1, "threads": 1, "io": "epoll", "tls": false,
        "interrupted": false, "events": [{ "at_s": 0.5, "kind": "failover", "text": "b leads" }],
        "stages": stages.iter().enumerate().map(stage).collect::<Vec<_>>(),
        "timeline": (0..stages.len() * 10).map(point).collect::<Vec<_>>(),
    });
    serde_json::from_value(run).unwrap()
}

fn silence(run: &mut Run, points: std::ops::Range<usize>) {
    for point in &mut run.timeline[points] {
        point.per_second = 0.0;
        point.p99_us = None;
        point.max_us = None;
    }
}

#[test]
fn a_comparison_names_what_is_unlike() {
    let first = || run(&[(None, 10_004.0), (Some(1_000.0), 1_000.0), (Some(50.0), 50.0)]);
    let mut second = run(&[(None, 31_337.0), (Some(3_134.0), 3_134.0)]);
    second.interrupted = true;
    let said = text(&[first(), second]);
    assert!(!said.contains("differ") && said.contains("stage 2 is 10 % of"), "{said}");
    assert!(said.contains("a (2): the run was interrupted"), "{said}");
    let mut runs = [first(), run(&[(None, 31_337.0), (Some(3_000.0), 3e3), (Some(50.0), 50.0)])];
    (runs[0].durability, runs[1].durability) = (Some("sync".into()), Some("none".into()));
    let said = text(&runs);
    assert!(said.contains("differ in stages") && said.contains("sync and none"), "{said}");
}

#[test]
fn an_operation_that_never_ran_has_no_latency() {
    let runs = [run(&[(None, 0.0)])];
    assert!(!text(&runs).contains("0 µs") && csv(&runs).ends_with(",,,,,,,\n"));
}

#[test]
fn outages_break_the_lines_and_low_rates_do_not() {
    let lines = |rate: f64| {
        let mut run = run(&[(Some(rate), rate)]);
        silence(&mut run, 3..6);
        html::page(&[run]).matches("<title>p99</title>").count()
    };
    assert_eq!(lines(500.0), 2 * lines(2.0));
}

#[test]
fn a_server_that_stays_down_fails_the_run() {
    let mut run = run(&[(Some(500.0), 250.0)]);
    silence(&mut run, 5..10);
    (run.stages[0].down_since_s, run.stages[0].unsent) = (Some(0.5), 200);
    assert!(!run.is_sound());
    let page = html::page(&[run]);
    assert!(page.contains("<ul class='alarms'>\n<li>500/s: FAILED") && page.contains("'outage'"));
    assert!(page.contains("never sent: the server did not answer"));
}

#[test]
fn the_plot_by_load_needs_two_rates_and_marks_those_not_achieved() {
    let page = |achieved| html::page(&[run(&[(Some(1e3), 1e3), (Some(2e3), achieved)])]);
    assert!(page(1_500.0).contains("'cross'") && !page(1_990.0).contains("'cross'"));
    let page = html::page(&[run(&[(None, 2e3), (Some(1e3), 1e3)])]);
    assert!(!page.contains("by offered load") && page.contains(">50 %<"));
}

/// The expected texts are those of `date -u`.
#[test]
fn dates_are_those_of_the_calendar() {
    assert_eq!(units::date(951_868_799), "2000-02-29 23:59 UTC");
    assert_eq!(units::date(1_798_264_340), "2026-12-26 05:52 UTC");
    assert_eq!(units::date(4_107_542_400), "2100-03-01 00:00 UTC");
}
