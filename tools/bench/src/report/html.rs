//! The report: one page that needs no other file and no script.

use super::plot::{Axis, Line, Mark, Plot, Scale, escape};
use super::results::{EventKind, Point, Run, Stage};
use super::tables::{self, Table};
use super::units::{count, digits, time};

const STYLE: &str = "
:root { color-scheme: light dark }
body { font: 15px/1.5 system-ui, sans-serif; max-width: 980px; margin: 2em auto; padding: 0 1em }
h1 { font-size: 1.6em; margin: 0 } h2 { font-size: 1.1em; margin: 1.8em 0 .4em }
.setup { white-space: pre-line; opacity: .75; margin: .3em 0 1em } .table { overflow-x: auto }
table { border-collapse: collapse; width: 100%; font-variant-numeric: tabular-nums }
th, td { padding: .2em .5em; text-align: right; white-space: nowrap }
th:nth-child(-n+2), td:nth-child(-n+2) { text-align: left }
tr:has(td:first-child:not(:empty)) { border-top: 1px solid #8886 }
.plot { width: 100% } .plot text { font-size: 12px; fill: currentColor }
.grid { stroke: #8884 } .shade { fill: #8882 } ul { font-size: .9em; padding-left: 1.2em }
.legend { margin: 0; text-align: center; font-size: .9em }
.legend span { display: inline-block; margin: 0 .8em }
";

const LATENCY: Axis = Axis { title: "latency", scale: Scale::Logarithmic, show: time };

pub fn page(runs: &[Run]) -> String {
    let names = tables::names(runs);
    let title = escape(&names.join(" and "));
    let mut body = format!("<h1>{title}</h1>\n");
    if let Some((rows, notes)) = tables::comparison(runs) {
        body += &(table(&rows) + &list(&notes));
    }
    for (run, name) in runs.iter().zip(&names) {
        if runs.len() > 1 {
            body += &format!("<h2>{}</h2>\n", escape(name));
        }
        body += &format!("<p class='setup'>{}</p>\n", escape(&tables::setup(run)));
        body += &(table(&tables::stages(run)) + &list(&tables::notes(run)));
    }
    let labelled = runs.iter().zip(names).map(|(run, name)| match runs.len() {
        1 => (run, String::new()),
        _ => (run, name + ", "),
    });
    let runs: Vec<(&Run, String)> = labelled.collect();
    let throughput = Axis { title: "ops/s", scale: Scale::Linear, show: count };
    let latencies: [Series; 2] = [("p99", |it| it.p99_us), ("max", |it| it.max_us)];
    let plots = [
        by_percentile(&runs),
        by_load(&runs),
        over_time(&runs, "Throughput over time", throughput, &[("done", |it| Some(it.per_second))]),
        over_time(&runs, "Latency over time", LATENCY, &latencies),
    ];
    format!(
        "<!doctype html>\n<html lang='en'>\n<meta charset='utf-8'>\n\
         <meta name='viewport' content='width=device-width'>\n\
         <title>{title} · quoring-bench</title>\n<style>{STYLE}</style>\n{body}{}</html>\n",
        plots.map(Plot::html).concat()
    )
}

fn by_percentile(runs: &[(&Run, String)]) -> Plot {
    let mut lines = Vec::new();
    for (dash, (run, label)) in runs.iter().enumerate() {
        for (colour, stage) in run.stages.iter().enumerate() {
            let nines = |percent: f64| 2.0 - (100.0 - percent).log10();
            let points = stage.curve.iter().map(|(percent, us)| (nines(*percent), *us)).collect();
            // With one stage each, the colour is free to tell the runs apart.
            let colour = if run.stages.len() == 1 { dash } else { colour };
            lines.push(Line {
                name: format!("{label}{}", tables::title(stage)),
                colour,
                dash,
                points,
            });
        }
    }
    let show = |nines: f64| {
        let places = (nines.ceil() - 2.0).max(0.0) as usize;
        format!("{:.places$} %", 100.0 - 100.0 * 0.1_f64.powf(nines))
    };
    let x = Axis { title: "percentile", scale: Scale::Whole, show };
    Plot::new("Latency by percentile", x, LATENCY, lines)
}

/// Of the open loops.
fn by_load(runs: &[(&Run, String)]) -> Plot {
    let mut lines = Vec::new();
    for (dash, (run, label)) in runs.iter().enumerate() {
        for (colour, name) in ["p50", "p99", "p99.9"].into_iter().enumerate() {
            let point = |Stage { offered_per_second, all, .. }: &Stage| {
                Some(((*offered_per_second)?, [all.p50_us, all.p99_us, all.p99_9_us][colour]))
            };
            let mut points: Vec<(f64, f64)> = run.stages.iter().filter_map(point).collect();
            points.sort_by(|a, b| a.0.total_cmp(&b.0));
            lines.push(Line { name: format!("{label}{name}"), colour, dash, points });
        }
    }
    let x = Axis { title: "offered operations a second", scale: Scale::Linear, show: count };
    Plot::new("Latency by offered load", x, LATENCY, lines)
}

type Series = (&'static str, fn(&Point) -> Option<f64>);

fn over_time(runs: &[(&Run, String)], title: &'static str, y: Axis, series: &[Series]) -> Plot {
    let x = Axis { title: "seconds; warm-ups are grey", scale: Scale::Linear, show: digits };
    let mut plot = Plot::new(title, x, y, Vec::new());
    for (colour, (run, label)) in runs.iter().enumerate() {
        for (dash, (name, value)) in series.iter().enumerate() {
            let points = run.timeline.iter().filter_map(|it| Some((it.at_s, value(it)?))).collect();
            plot.lines.push(Line {
                name: format!("{label}{name}"),
                colour,
                dash: dash * 2,
                points,
            });
        }
        plot.marks.extend(run.events.iter().map(|event| Mark {
            x: event.at_s,
            label: event.kind.name(),
            text: format!("{label}{}", event.text),
            colour: match event.kind {
                _ if runs.len() > 1 => colour,
                EventKind::Failover => 1,
                EventKind::Checkpoint => 2,
            },
        }));
    }
    // Where there is no room for all labels, failovers have theirs.
    plot.marks.sort_by_key(|mark| mark.label != EventKind::Failover.name());
    let mut end_s = 0.0;
    for stage in runs.iter().take(1).flat_map(|(run, _)| &run.stages) {
        plot.shades
            .push((std::mem::replace(&mut end_s, stage.from_s + stage.seconds), stage.from_s));
    }
    plot
}

fn table(rows: &Table) -> String {
    let row = |(place, row): (usize, &Vec<String>)| {
        let tag = if place == 0 { "th" } else { "td" };
        let cells: String = row.iter().map(|it| format!("<{tag}>{}</{tag}>", escape(it))).collect();
        format!("<tr>{cells}</tr>\n")
    };
    let rows: String = rows.iter().enumerate().map(row).collect();
    format!("<div class='table'><table>\n{rows}</table></div>\n")
}

fn list(notes: &[String]) -> String {
    let items: String = notes.iter().map(|note| format!("<li>{}</li>\n", escape(note))).collect();
    format!("<ul>\n{items}</ul>\n")
}
