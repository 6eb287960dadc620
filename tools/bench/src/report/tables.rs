//! The tables and sentences that the terminal and the HTML report share.

use super::results::{Figures, Run, Stage};
use super::units::{count, time};

/// Its first row is its head. The first two columns are names, the others figures.
pub type Table = Vec<Vec<String>>;

/// A generator that uses more of its processors may be what limits the run.
const BUSY_SHARE: f64 = 0.9;

pub fn setup(run: &Run) -> String {
    let Run { server, workload, clients, pipeline, threads, io, .. } = run;
    let (at, tls) = (run.addresses.join(", "), if run.tls { " with TLS" } else { "" });
    let threads = if *threads == 1 { "1 thread".into() } else { format!("{threads} threads") };
    format!(
        "{server} at {at}{tls}\n{workload}\n\
         {clients} clients, pipeline {pipeline}, {threads} on {io}"
    )
}

pub fn title(stage: &Stage) -> String {
    stage.offered_per_second.map_or("closed loop".into(), |rate| format!("{}/s", count(rate)))
}

pub fn stages(run: &Run) -> Table {
    let head = [&["load", "operation", "ops/s"][..], &Figures::LATENCIES, &["misses", "errors"]];
    let mut table = vec![head.concat().into_iter().map(Into::into).collect()];
    for stage in &run.stages {
        let sum = (stage.operations.len() > 1).then_some(&stage.all);
        for (place, figures) in sum.into_iter().chain(&stage.operations).enumerate() {
            let load = if place == 0 { title(stage) } else { String::new() };
            let mut row = vec![load, figures.name.clone(), count(figures.per_second)];
            row.extend(figures.latencies_us().map(time));
            row.extend([figures.misses, figures.errors].map(|it| it.to_string()));
            table.push(row);
        }
    }
    table
}

/// What else there is to know of a run, a sentence each.
pub fn notes(run: &Run) -> Vec<String> {
    let mut notes = Vec::new();
    for stage in &run.stages {
        let mut note = |text: String| notes.push(format!("{}: {text}", title(stage)));
        if let Some(here) = stage.cpu_us(Some(stage.client_processors)) {
            let there = stage.cpu_us(stage.server_processors).map_or("unknown".into(), time);
            note(format!("CPU an operation: server {there}, generator {}", time(here)));
        }
        if stage.client_processors > BUSY_SHARE * run.threads as f64 {
            note("the generator was busy all the time; more --threads may show more".into());
        }
        if stage.unsent > 0 {
            note(format!(
                "{} operations were due and never sent: all clients were busy",
                stage.unsent
            ));
        }
        let Stage { redirects, retries, disconnects, .. } = stage;
        if redirects + retries + disconnects > 0 {
            note(format!(
                "{redirects} redirects, {retries} retries, {disconnects} lost connections"
            ));
        }
        stage.errors.iter().for_each(|(text, count)| note(format!("{count} errors: {text}")));
    }
    for event in run.events.iter().take(20) {
        notes.push(format!("at {:.1} s: {}, {}", event.at_s, event.kind.name(), event.text));
    }
    notes.extend(run.events.get(20).map(|_| format!("{} events in all", run.events.len())));
    notes.extend(run.interrupted.then(|| "the run was interrupted".into()));
    if let Some(found) = &run.verification {
        let verdict = match (found.violations, found.keys_unread) {
            (0, 0) => "ok".into(),
            (0, unread) => format!("INCOMPLETE, {unread} keys were not read back"),
            (violations, _) => format!("FAILED, {violations} wrong values"),
        };
        let (reads, writes) = (found.reads_checked, found.writes_in_doubt);
        notes.push(format!("verify: {verdict}; {reads} reads checked, {writes} writes in doubt"));
        notes.extend(found.examples.iter().map(|example| format!("verify: {example}")));
    }
    notes
}

/// The names of the runs, told apart if they are equal.
pub fn names(runs: &[Run]) -> Vec<String> {
    match runs {
        [a, b] if a.name == b.name => vec![format!("{} (1)", a.name), format!("{} (2)", b.name)],
        _ => runs.iter().map(|run| run.name.clone()).collect(),
    }
}

/// For two runs: their figures side by side, and what makes them unlike.
pub fn comparison(runs: &[Run]) -> Option<(Table, Vec<String>)> {
    let [first, second] = runs else { return None };
    let head = [vec!["load".into(), "figure".into()], names(runs), vec!["second / first".into()]];
    let mut table = vec![head.concat()];
    for (a, b) in first.stages.iter().zip(&second.stages) {
        let mut load = if title(a) == title(b) { title(a) } else { title(a) + ", " + &title(b) };
        let mut row = |name: &str, a: f64, b: f64, show: fn(f64) -> String| {
            let ratio = if a > 0.0 { format!("{:.2}", b / a) } else { String::new() };
            table.push(vec![std::mem::take(&mut load), name.into(), show(a), show(b), ratio]);
        };
        row("ops/s", a.all.per_second, b.all.per_second, count);
        for (place, name) in Figures::LATENCIES.iter().enumerate() {
            row(name, a.all.latencies_us()[place], b.all.latencies_us()[place], time);
        }
        if let Some((a, b)) = a.cpu_us(a.server_processors).zip(b.cpu_us(b.server_processors)) {
            row("server CPU an operation", a, b, time);
        }
        row("errors", a.all.errors as f64, b.all.errors as f64, count);
    }
    let loads = |run: &Run| run.stages.iter().map(title).collect::<Vec<_>>();
    let differences = [
        ("workload", first.workload != second.workload),
        ("clients", first.clients != second.clients),
        ("pipeline", first.pipeline != second.pipeline),
        ("threads", first.threads != second.threads),
        ("TLS", first.tls != second.tls),
        ("stages", loads(first) != loads(second)),
    ];
    let unlike =
        differences.iter().filter(|it| it.1).map(|it| format!("the runs differ in {}", it.0));
    Some((table, unlike.collect()))
}
