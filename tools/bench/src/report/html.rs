//! The HTML report: one self-contained page without scripts.

use super::plot::{Axis, DASH_OF_GUIDES, GAP, Line, Mark, Plot, Scale, Span, escape};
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
.plot { width: 100%; display: none; margin: auto } .plot.wide { display: block }
.plot text { font-size: 12px; fill: currentColor }
.grid { stroke: #8884 } .warm-up { fill: #8882 } .outage { fill: #e0203030 } .stage { fill: none }
.cross { stroke: currentColor; stroke-width: 1.5 }
ul { font-size: .9em; padding-left: 1.2em } h1, li, .setup { overflow-wrap: anywhere }
.alarms { font-weight: 600; background: #e0203026; border-left: 4px solid #e02030;
  padding: .5em .5em .5em 1.6em }
.legend { margin: 0; text-align: center; font-size: .9em }
.legend span { display: inline-block; margin: 0 .8em }
@media (max-width: 880px) {
  .plot.wide { display: none } .plot.middle { display: block }
  th, td { padding: .2em .3em } th, td:nth-child(-n+2) { white-space: normal }
  table { font-size: .85em }
  .cards tr { display: grid; grid-template-columns: repeat(5, 1fr); padding: .3em 0 }
  .cards tr:first-child, .cards td:empty { display: none }
  .cards td:nth-child(-n+2) { grid-column: 1 / -1; font-weight: 600 }
  .cards td:nth-child(n+3)::before { content: attr(data-name); display: block; opacity: .65 }
}
@media (max-width: 560px) {
  .plot.middle { display: none } .plot.narrow { display: block; max-width: 440px }
}
";

const LATENCY: Axis = Axis { title: "latency", scale: Scale::Logarithmic, show: time };

pub(crate) fn page(runs: &[Run]) -> String {
    let names = tables::names(runs);
    let title = escape(&names.join(" and "));
    let mut body = format!("<h1>{title}</h1>\n");
    body += &list("alarms", &tables::all_alarms(runs));
    if let Some((rows, notes)) = tables::comparison(runs) {
        body += &(table(&rows) + &list("notes", &notes));
    }
    for (run, name) in runs.iter().zip(&names) {
        if runs.len() > 1 {
            body += &format!("<h2>{}</h2>\n", escape(name));
        }
        body += &format!("<p class='setup'>{}</p>\n", escape(&tables::setup(run)));
        body += &(table(&tables::stages(run)) + &list("notes", &tables::notes(run)));
    }
    let labelled = runs.iter().zip(names).map(|(run, name)| match runs.len() {
        1 => (run, String::new()),
        _ => (run, name + ", "),
    });
    let runs: Vec<(&Run, String)> = labelled.collect();
    let plots =
        [by_percentile(&runs), by_load(&runs), throughput(&runs), latency(&runs), errors(&runs)];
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
    let x = Axis { title: "percentile", scale: Scale::Nines, show };
    Plot::new("Latency by percentile", x, LATENCY, lines)
}

/// Plots the open-loop stages. A curve needs more than one rate.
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
    lines.retain(|_| runs.iter().any(|(run, _)| has_two_rates(run)));
    let mut plot = Plot::new("Latency by offered load", x, LATENCY, lines);
    for stage in runs.iter().flat_map(|(run, _)| &run.stages) {
        let (Some(rate), all) = (stage.offered_per_second, &stage.all) else { continue };
        plot.x_most = plot.x_most.max(rate * 1.02);
        if stage.falls_short() {
            plot.crosses.extend([all.p50_us, all.p99_us, all.p99_9_us].map(|us| (rate, us)));
            plot.caption = "Crossed out: the offered rate was not achieved.".into();
        }
    }
    plot
}

fn has_two_rates(run: &Run) -> bool {
    let mut rates = run.stages.iter().filter_map(|stage| stage.offered_per_second);
    rates.next().is_some_and(|first| rates.any(|rate| rate != first))
}

fn throughput(runs: &[(&Run, String)]) -> Plot {
    let y = Axis { title: "ops/s", scale: Scale::Linear, show: count };
    over_time(runs, "Throughput over time", y, |run| {
        let done = run.timeline.iter().map(|it| (it.at_s, it.per_second));
        let offered = run.stages.iter().flat_map(|stage| {
            let rate = stage.offered_per_second.unwrap_or(f64::NAN);
            [(stage.from_s, rate), (stage.until_s(), rate), GAP]
        });
        vec![("done", 0, done.collect()), ("offered", DASH_OF_GUIDES, offered.collect())]
    })
}

fn latency(runs: &[(&Run, String)]) -> Plot {
    over_time(runs, "Latency over time", LATENCY, |run| {
        let outages = run.outages();
        let outage_at = |at_s: f64| outages.iter().find(|it| (it.0..it.1).contains(&at_s));
        // A line crosses the empty intervals of a low rate, and not those of an outage.
        let line = |value: fn(&Point) -> Option<f64>| {
            let point =
                |it: &Point| value(it).map(|us| (it.at_s, us)).or(outage_at(it.at_s).map(|_| GAP));
            run.timeline.iter().filter_map(point).collect()
        };
        // Operations that wait have no latency yet.
        let wait = |at_s: f64| outage_at(at_s).map_or(GAP, |it| (at_s, (at_s - it.0) * 1e6));
        let waits = run.timeline.iter().map(|it| wait(it.at_s)).collect();
        vec![
            ("p99", 0, line(|it| it.p99_us)),
            ("max", 2, line(|it| it.max_us)),
            ("time without a success", DASH_OF_GUIDES, waits),
        ]
    })
}

/// Empty if there are none.
fn errors(runs: &[(&Run, String)]) -> Plot {
    let y = Axis { title: "errors/s", scale: Scale::Linear, show: count };
    let has_any = runs.iter().flat_map(|(run, _)| &run.timeline).any(|it| it.errors > 0);
    over_time(runs, "Errors over time", y, |run| {
        let points = run.timeline.iter().map(|it| (it.at_s, it.errors as f64 / run.interval_s()));
        vec![("errors", 0, points.filter(|_| has_any).collect())]
    })
}

/// The name, the dash and the points of a line.
type Series = (&'static str, usize, Vec<(f64, f64)>);

fn over_time(
    runs: &[(&Run, String)],
    title: &'static str,
    y: Axis,
    series: impl Fn(&Run) -> Vec<Series>,
) -> Plot {
    let x = Axis { title: "seconds", scale: Scale::Linear, show: digits };
    let mut plot = Plot::new(title, x, y, Vec::new());
    plot.spans = stage_spans(runs);
    for (colour, (run, label)) in runs.iter().enumerate() {
        for (name, dash, points) in series(run) {
            plot.lines.push(Line { name: format!("{label}{name}"), colour, dash, points });
        }
        let ends = run
            .timeline
            .iter()
            .map(|it| it.at_s)
            .chain(run.stages.iter().map(|it| it.until_s() - run.interval_s()));
        plot.x_most = ends.fold(plot.x_most, f64::max);
        let outage = |range| Span { range, class: "outage", label: String::new() };
        plot.spans.extend(run.outages().into_iter().map(outage));
        plot.marks.extend(run.events.iter().map(|event| Mark {
            from: event.from_s,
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
    // Failover labels have priority when space is short.
    plot.marks.sort_by_key(|mark| mark.label != EventKind::Failover.name());
    let backgrounds = [("warm-up", "Grey: warm-up. "), ("outage", "Red: no operation succeeded.")];
    let is_drawn = |class: &str| {
        plot.spans.iter().any(|it| it.class == class && it.range.1 - it.range.0 > 0.01)
    };
    plot.caption = backgrounds.iter().filter(|it| is_drawn(it.0)).map(|it| it.1).collect();
    plot
}

/// The stages of the first run, and their warm-ups.
fn stage_spans(runs: &[(&Run, String)]) -> Vec<Span> {
    let (mut spans, mut end_s) = (Vec::new(), 0.0);
    let Some((run, _)) = runs.first() else { return spans };
    for (index, stage) in run.stages.iter().enumerate() {
        let begin_s = run.warm_up_s.map_or(end_s, |it| stage.from_s - it);
        end_s = stage.until_s();
        let title = tables::title(stage);
        let mut others = runs.iter().filter_map(|(run, _)| run.stages.get(index));
        let is_common = others.all(|other| tables::title(other) == title);
        let label = if is_common { title } else { format!("stage {}", index + 1) };
        spans.push(Span { range: (begin_s, stage.from_s), class: "warm-up", label: String::new() });
        spans.push(Span { range: (stage.from_s, end_s), class: "stage", label });
    }
    spans
}

/// On a narrow screen, each row of a wide table becomes a card with the names of its columns.
fn table(rows: &Table) -> String {
    let Some((head, rows)) = rows.split_first() else { return String::new() };
    let class = if head.len() > 5 { "table cards" } else { "table" };
    let mut html = format!("<div class='{class}'><table>\n<tr>");
    html.extend(head.iter().map(|name| format!("<th>{}</th>", escape(name))));
    for row in rows {
        html += "</tr>\n<tr>";
        for (name, text) in head.iter().zip(row) {
            html += &format!("<td data-name=\"{}\">{}</td>", escape(name), escape(text));
        }
    }
    html + "</tr>\n</table></div>\n"
}

fn list(class: &str, notes: &[String]) -> String {
    let items: String = notes.iter().map(|note| format!("<li>{}</li>\n", escape(note))).collect();
    if notes.is_empty() { items } else { format!("<ul class='{class}'>\n{items}</ul>\n") }
}
