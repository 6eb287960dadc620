//! The tables and sentences that the terminal and the HTML report share.

use super::results::{Figures, Run, Stage};
use super::units::{count, date, digits, time};

/// The first row is the header. The first two columns are names, the others figures.
pub(super) type Table = Vec<Vec<String>>;

/// Above this CPU share, the load generator may be the bottleneck.
const BUSY_SHARE: f64 = 0.9;

/// In place of a figure that was not measured.
const NONE: &str = "-";

pub(crate) fn setup(run: &Run) -> String {
    let Run { server, workload, clients, pipeline, threads, io, .. } = run;
    let (at, tls) = (run.addresses.join(", "), if run.tls { " with TLS" } else { "" });
    let (clients, threads) = (counted(*clients, "client"), counted(*threads, "thread"));
    let durability = run.durability.iter().map(|it| format!(", durability {it}"));
    let cores = run.cores.iter().map(|it| format!(", {}", counted(*it, "core")));
    let properties: String = durability.chain(cores).collect();
    let seconds = digits(run.stages.iter().map(|stage| stage.seconds).sum());
    format!(
        "{server} at {at}{tls}{properties}\n{workload}\n\
         {clients}, pipeline {pipeline}, {threads} on {io}\n{}, {seconds} s measured in {}",
        date(run.started_unix_s),
        counted(run.stages.len(), "stage")
    )
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

pub(crate) fn title(stage: &Stage) -> String {
    stage.offered_per_second.map_or("closed loop".into(), |rate| format!("{}/s", count(rate)))
}

pub(super) fn stages(run: &Run) -> Table {
    let head = [&["load", "operation", "ops/s"][..], &Figures::LATENCIES, &["misses", "errors"]];
    let mut table = vec![head.concat().into_iter().map(Into::into).collect()];
    for stage in &run.stages {
        let sum = (stage.operations.len() > 1).then_some(&stage.all);
        for (index, figures) in sum.into_iter().chain(&stage.operations).enumerate() {
            let load = if index == 0 { title(stage) } else { String::new() };
            let mut row = vec![load, figures.name.clone(), count(figures.per_second)];
            row.extend(figures.latencies_us().map(|it| it.map_or(NONE.into(), time)));
            row.extend([figures.misses, figures.errors].map(|it| it.to_string()));
            table.push(row);
        }
    }
    table
}

/// Further facts about a run, one sentence each.
pub(crate) fn notes(run: &Run) -> Vec<String> {
    let mut notes = Vec::new();
    for stage in &run.stages {
        let mut note = |text: String| notes.push(format!("{}: {text}", title(stage)));
        if let Some(client_cpu) = stage.cpu_us(Some(stage.client_processors)) {
            let server_cpu = stage.cpu_us(stage.server_processors).map_or("unknown".into(), time);
            note(format!("CPU an operation: server {server_cpu}, generator {}", time(client_cpu)));
        }
        if stage.client_processors > BUSY_SHARE * run.threads as f64 {
            note("the generator was busy all the time; more --threads may show more".into());
        }
        if stage.unsent > 0 {
            let why = why_unsent(run, stage);
            note(format!("{} operations were due and never sent: {why}", stage.unsent));
        }
        let Stage { redirects, retries, disconnects, .. } = stage;
        if redirects + retries + disconnects > 0 {
            note(format!(
                "{redirects} redirects, {retries} retries, {disconnects} lost connections"
            ));
        }
        for (text, count) in &stage.errors {
            note(format!("{}: {text}", counted(*count as usize, "error")));
        }
    }
    for event in run.events.iter().take(20) {
        let when = match event.from_s {
            Some(from_s) => format!("from {from_s:.2} to {:.2} s", event.at_s),
            None => format!("at {:.1} s", event.at_s),
        };
        notes.push(format!("{when}: {}, {}", event.kind.name(), event.text));
    }
    notes.extend(run.events.get(20).map(|_| format!("{} events in all", run.events.len())));
    notes.extend(verify_result(run).filter(|it| it.0).map(|it| it.1));
    notes
}

fn why_unsent(run: &Run, stage: &Stage) -> &'static str {
    let end_s = stage.until_s() - 1.5 * run.interval_s();
    let is_down = run.outages().iter().any(|it| it.0 < stage.until_s() && it.1 > end_s);
    match is_down || stage.down_since_s.is_some() {
        true => "the server did not answer",
        false => "all clients waited for earlier answers",
    }
}

/// Whether `--verify` has passed, and its sentence.
fn verify_result(run: &Run) -> Option<(bool, String)> {
    let findings = run.verification.as_ref()?;
    let verdict = match (findings.violations, findings.keys_unread) {
        (0, 0) => "ok".into(),
        (0, unread) => format!("INCOMPLETE, {unread} keys were not read back"),
        (violations, _) => format!("FAILED, {violations} wrong values"),
    };
    let (reads, writes) = (findings.reads_checked, findings.writes_in_doubt);
    let text = format!("verify: {verdict}; {reads} reads checked, {writes} writes in doubt");
    Some((verdict == "ok", text))
}

/// Warnings that cast doubt on a run's figures.
pub(crate) fn alarms(run: &Run) -> Vec<String> {
    let mut alarms = Vec::new();
    for stage in &run.stages {
        let alarm = match stage.down_since_s {
            _ if stage.all.done == 0 => "FAILED, no operation has succeeded".into(),
            Some(since_s) => format!("FAILED, no operation has succeeded after {since_s:.1} s"),
            None if stage.falls_short() => {
                format!("only {}/s were achieved", count(stage.all.per_second))
            }
            None => continue,
        };
        alarms.push(format!("{}: {alarm}", title(stage)));
    }
    alarms.extend(run.interrupted.then(|| "the run was interrupted".into()));
    alarms.extend(verify_result(run).filter(|it| !it.0).map(|it| it.1));
    let examples = run.verification.iter().flat_map(|findings| &findings.examples);
    alarms.extend(examples.map(|example| format!("verify: {example}")));
    alarms
}

/// With several runs, each warning starts with the run's name.
pub(crate) fn all_alarms(runs: &[Run]) -> Vec<String> {
    let named = |(run, name): (&Run, String)| {
        let label = if runs.len() > 1 { name + ": " } else { String::new() };
        alarms(run).into_iter().map(move |alarm| format!("{label}{alarm}"))
    };
    runs.iter().zip(names(runs)).flat_map(named).collect()
}

/// The names of the runs, told apart if they are equal.
pub(super) fn names(runs: &[Run]) -> Vec<String> {
    match runs {
        [a, b] if a.name == b.name => vec![format!("{} (1)", a.name), format!("{} (2)", b.name)],
        _ => runs.iter().map(|run| run.name.clone()).collect(),
    }
}

/// For two runs: their figures side by side, and how their setups differ.
pub(crate) fn comparison(runs: &[Run]) -> Option<(Table, Vec<String>)> {
    let [first, second] = runs else { return None };
    let head = [vec!["load".into(), "figure".into()], names(runs), vec!["second / first".into()]];
    let mut table = vec![head.concat()];
    for (a, b) in first.stages.iter().zip(&second.stages) {
        let mut load = if title(a) == title(b) { title(a) } else { title(a) + ", " + &title(b) };
        let mut row = |name: &str, both: [Option<f64>; 2], show: fn(f64) -> String| {
            let ratio = match both {
                [Some(a), Some(b)] if a > 0.0 => format!("{:.2}", b / a),
                _ => String::new(),
            };
            let [a, b] = both.map(|it| it.map_or(NONE.into(), show));
            table.push(vec![std::mem::take(&mut load), name.into(), a, b, ratio]);
        };
        row("ops/s", [a, b].map(|it| Some(it.all.per_second)), count);
        for (index, name) in Figures::LATENCIES.iter().enumerate() {
            row(name, [a, b].map(|it| it.all.latencies_us()[index]), time);
        }
        if let both @ [Some(_), Some(_)] = [a, b].map(|it| it.cpu_us(it.server_processors)) {
            row("server CPU an operation", both, time);
        }
        row("errors", [a, b].map(|it| Some(it.all.errors as f64)), count);
    }
    Some((table, [setup_differences(first, second), stage_differences(first, second)].concat()))
}

/// A name, and the value of a run if it is known.
type SetupProperty = (&'static str, fn(&Run) -> Option<String>);

fn setup_differences(first: &Run, second: &Run) -> Vec<String> {
    let properties: [SetupProperty; 8] = [
        ("durability", |it| it.durability.clone()),
        ("the server's cores", |it| Some(it.cores?.to_string())),
        ("workload", |it| Some(format!("`{}`", it.workload))),
        ("clients", |it| Some(it.clients.to_string())),
        ("pipeline", |it| Some(it.pipeline.to_string())),
        ("threads", |it| Some(it.threads.to_string())),
        ("TLS", |it| Some(if it.tls { "on" } else { "off" }.into())),
        ("duration", |it| {
            it.stages.first().filter(|_| !it.interrupted).map(|it| time(it.seconds * 1e6))
        }),
    ];
    let differences = properties.iter().filter_map(|(name, value)| {
        let (a, b) = (value(first)?, value(second)?);
        (a != b).then(|| format!("the runs differ in {name}: {a} and {b}"))
    });
    differences.collect()
}

/// Stages match if they have the same rate, or the same share of their last closed loop.
fn stage_differences(first: &Run, second: &Run) -> Vec<String> {
    let shorter = if first.stages.len() < second.stages.len() { first } else { second };
    let mut differ = first.stages.len() != second.stages.len() && !shorter.interrupted;
    let (mut notes, mut peaks) = (Vec::new(), [0.0; 2]);
    for (number, (a, b)) in (1..).zip(first.stages.iter().zip(&second.stages)) {
        match (a.offered_per_second, b.offered_per_second) {
            (None, None) => peaks = [a.all.per_second, b.all.per_second],
            (Some(a), Some(b)) if a == b => {}
            // The rate of a share is rounded to a whole number.
            (Some(a), Some(b))
                if (a * peaks[1] - b * peaks[0]).abs() < 0.51 * (peaks[0] + peaks[1]) =>
            {
                let share = digits(100.0 * (a + b) / (peaks[0] + peaks[1]));
                notes.push(format!("stage {number} is {share} % of each run's own closed loop"));
            }
            _ => differ = true,
        }
    }
    let loads = |run: &Run| run.stages.iter().map(title).collect::<Vec<_>>().join(", ");
    let (a, b) = (loads(first), loads(second));
    notes.extend(differ.then(|| format!("the runs differ in stages: ({a}) and ({b})")));
    notes
}
