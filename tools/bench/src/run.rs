//! Drives a run: connect, load keys, run stages, read back. This thread only assigns tasks, shows
//! progress and sums results.

use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};

use crate::keys::Random;
use crate::load::tally::{Tally, Timeline};
use crate::load::verify::{Findings, check_workload};
use crate::load::worker::Worker;
use crate::load::{Access, Shared, Task, Window, lock};
use crate::net::process::{self, cpu_ns, is_interrupted, now_ns};
use crate::net::tls::Connector;
use crate::options::{Io, Options, Rate};
use crate::report::results::{Event, FORMAT, Run, Stage, points_of, timeline_end_s};
use crate::report::units::{count, time};
use crate::routes::Routes;
use crate::watch::{Seen, Watcher};
use crate::workload::Workload;
use crate::{net, resp};

/// Maximum number and minimum spacing of timeline points.
const POINTS_MAX: u64 = 600;
const INTERVAL_NS_MIN: u64 = 100_000_000;

/// Maximum total operations in flight, at about 100 bytes each.
const IN_FLIGHT_MAX: u64 = 10_000_000;

pub(crate) fn run(options: &Options) -> Result<Run> {
    let workload = Workload::new(options)?;
    check(options, &workload)?;
    let access_with = |scripts: &[String]| -> Result<_> {
        Ok(Arc::new(Access {
            tls: Connector::new(&options.tls)?,
            greeting: greeting(options, scripts),
        }))
    };
    let access = access_with(&workload.scripts)?;
    let mut watcher = Watcher::start(&options.at, access_with(&[])?, options.timeout)?;
    process::prepare();
    let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let shared = &build_shared(options, workload, access, &watcher.routes, started);
    let (mut stages, findings) = std::thread::scope(|scope| {
        let (_watching, ended) = channel::<()>();
        let watcher = &mut watcher;
        scope.spawn(move || {
            while ended.try_recv() == Err(TryRecvError::Empty) {
                watcher.step();
                shared.publish(&watcher.routes);
            }
        });
        let (reporter, reports) = channel();
        let mut pool = WorkerPool { shared, options, tasks: Vec::new(), reports };
        for index in 0..shared.threads {
            let ((sender, tasks), reporter) = (channel(), reporter.clone());
            let thread = std::thread::Builder::new().name(format!("load-{index}"));
            thread.spawn_scoped(scope, move || run_worker(shared, index, &tasks, &reporter))?;
            pool.tasks.push(sender);
        }
        drop(reporter);
        pool.run_all()
    })?;
    let timeline = lock(&shared.timeline);
    stages.iter_mut().for_each(|stage| stage.note_server_cpu(&watcher.cpu, timeline.origin_ns));
    let end_s = timeline_end_s(&timeline, stages.last().map_or(0.0, Stage::until_s));
    let seconds = |ns: u64| ns.saturating_sub(timeline.origin_ns) as f64 / 1e9;
    let events = watcher.events.into_iter().filter_map(|Seen { from_ns, at_ns, kind, text }| {
        let (from_s, at_s) = (from_ns.map(seconds), seconds(at_ns));
        (at_s > 0.0 && at_s <= end_s).then_some(Event { from_s, at_s, kind, text })
    });
    let arrivals = if options.settings.poisson { ", Poisson arrivals" } else { "" };
    Ok(Run {
        format: FORMAT,
        name: options.name.clone().unwrap_or(watcher.server.name.clone()),
        server: watcher.server.name,
        durability: watcher.server.durability,
        cores: watcher.server.cores,
        warm_up_s: Some(options.warm_up.as_secs_f64()),
        addresses: options.at.clone(),
        started_unix_s: started.as_secs(),
        workload: format!("{}: {}{arrivals}", shared.workload.name, shared.workload.description),
        clients: shared.clients,
        pipeline: shared.pipeline,
        threads: shared.threads,
        io: if shared.io == Io::Uring { "io_uring" } else { "epoll" }.into(),
        tls: shared.access.tls.is_some(),
        interrupted: is_interrupted(),
        timeline: points_of(&timeline, end_s),
        events: events.collect(),
        stages,
        verification: options.verify.then_some(findings),
    })
}

fn check(options: &Options, workload: &Workload) -> Result<()> {
    ensure!(!options.duration.is_zero(), "--duration must be above 0");
    ensure!(!options.timeout.is_zero(), "--timeout must be above 0");
    let in_flight = u64::from(options.clients) * u64::from(options.pipeline);
    ensure!(in_flight <= IN_FLIGHT_MAX, "--clients times --pipeline is over {IN_FLIGHT_MAX}");
    let mut before_max = options.rate.iter().take_while(|rate| **rate != Rate::Max);
    let is_early = before_max.any(|rate| matches!(rate, Rate::Share(_)));
    ensure!(!is_early, "a share needs `max` before it, as in --rate max,50%");
    if options.verify { check_workload(workload) } else { Ok(()) }
}

fn greeting(options: &Options, scripts: &[String]) -> Vec<Vec<u8>> {
    let mut commands = Vec::new();
    if let Some(password) = options.password.as_deref().filter(|it| !it.is_empty()) {
        let words = [Some("AUTH"), options.user.as_deref(), Some(password)];
        commands.push(resp::command(&words.into_iter().flatten().collect::<Vec<_>>()));
    }
    if options.db != 0 {
        commands.push(resp::command(&["SELECT", &options.db.to_string()]));
    }
    commands.extend(scripts.iter().map(|source| resp::command(&["SCRIPT", "LOAD", source])));
    commands.push(resp::command(&["PING"]));
    commands
}

fn build_shared(
    options: &Options,
    workload: Workload,
    access: Arc<Access>,
    routes: &Routes,
    started: Duration,
) -> Shared {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let is_local = routes.nodes.iter().any(|node| node.address.ip().is_loopback());
    let default_threads = if is_local { processors.div_ceil(2) } else { processors };
    let threads =
        options.threads.map_or(default_threads, |it| it as usize).min(options.clients as usize);
    let total_ns =
        (options.warm_up + options.duration).as_nanos() as u64 * options.rate.len() as u64;
    let interval_ns = (total_ns / POINTS_MAX).max(1).next_multiple_of(INTERVAL_NS_MIN);
    Shared {
        access,
        pool: workload.value_pool(options.seed),
        io: net::choose(options.io),
        // Each thread needs a key of its own.
        threads: if options.verify { threads.min(workload.key_count as usize) } else { threads },
        clients: options.clients as usize,
        pipeline: options.pipeline as usize,
        timeout_ns: options.timeout.as_nanos() as u64,
        seed: options.seed,
        is_poisson: options.settings.poisson,
        stamp: options.verify.then(|| Random(started.as_nanos() as u64).next()),
        routes: Mutex::new(routes.clone()),
        routes_version: AtomicU64::new(0),
        keys_begun: AtomicU64::new(workload.key_count),
        keys_ended: AtomicU64::new(workload.key_count),
        swept: AtomicU64::new(0),
        timeline: Mutex::new(Timeline { origin_ns: 0, interval_ns, intervals: Default::default() }),
        workload,
    }
}

/// Runs a load thread until there are no more tasks.
fn run_worker(
    shared: &Shared,
    index: usize,
    tasks: &Receiver<Task>,
    reporter: &Sender<Result<Tally>>,
) {
    process::prepare_thread(index, shared.threads);
    let (mut net, mut worker) = (net::start(shared.io), Worker::new(shared, index));
    for task in tasks {
        let report = match &mut net {
            Ok(net) => worker.carry_out(&mut **net, task),
            Err(error) => Err(anyhow::anyhow!("{error:#}")),
        };
        // Another thread may have failed.
        let _ = reporter.send(report);
    }
}

struct WorkerPool<'a> {
    shared: &'a Shared,
    options: &'a Options,
    tasks: Vec<Sender<Task>>,
    reports: Receiver<Result<Tally>>,
}

impl WorkerPool<'_> {
    fn run_all(&self) -> Result<(Vec<Stage>, Findings)> {
        let WorkerPool { shared: Shared { workload, .. }, options, .. } = self;
        let mut stages = Vec::new();
        let mut findings = Findings::default();
        let mut peak = 0.0;
        self.execute(Task::Connect, "connecting")?;
        if !options.no_load && !workload.operations[workload.loader()].commands.is_empty() {
            let tally = self.execute(Task::Sweep(workload.loader()), "loading")?;
            if let Some(error) = tally.errors.keys().next().filter(|_| !is_interrupted()) {
                bail!("cannot load the keys: {error}");
            }
        }
        lock(&self.shared.timeline).origin_ns = now_ns();
        for (index, rate) in options.rate.iter().enumerate().take_while(|_| !is_interrupted()) {
            let rate = match *rate {
                Rate::Max => None,
                Rate::PerSecond(rate) => Some(rate),
                Rate::Share(share) => Some(f64::round(peak * share).max(1.0)),
            };
            let (begin_ns, used_ns) = (now_ns(), cpu_ns());
            let from_ns = begin_ns + options.warm_up.as_nanos() as u64;
            let until_ns = from_ns + options.duration.as_nanos() as u64;
            let task = Task::Measure(Window { begin_ns, from_ns, until_ns, rate });
            let tally =
                self.execute(task, &format!("stage {} of {}", index + 1, options.rate.len()))?;
            let processors = (cpu_ns() - used_ns) as f64 / (now_ns() - begin_ns) as f64;
            let origin_ns = lock(&self.shared.timeline).origin_ns;
            if let Some(stage) = Stage::of(&tally, workload, origin_ns, processors) {
                peak = if rate.is_none() { stage.all.per_second } else { peak };
                stages.push(stage);
            }
            findings.add(tally.findings);
        }
        ensure!(!stages.is_empty(), "interrupted before anything was measured");
        if options.verify && is_interrupted() {
            findings.keys_unread = workload.key_count;
        } else if options.verify {
            findings.add(self.execute(Task::Sweep(workload.checker()), "reading back")?.findings);
            findings.keys_unread = workload.key_count - self.shared.swept.load(Ordering::Relaxed);
        }
        Ok((stages, findings))
    }

    /// The sum of all threads' tallies.
    fn execute(&self, task: Task, title: &str) -> Result<Tally> {
        self.shared.swept.store(0, Ordering::Relaxed);
        self.tasks
            .iter()
            .try_for_each(|thread| thread.send(task))
            .context("a worker thread has exited")?;
        let is_terminal = std::io::stderr().is_terminal();
        let period = Duration::from_millis(if is_terminal { 250 } else { 1_000 });
        let show = |line: &str| {
            let text = if is_terminal { format!("\r{line}\x1b[K") } else { format!("{line}\n") };
            if !self.options.quiet && (is_terminal || !line.is_empty()) {
                // Standard error may be closed.
                let _ = std::io::stderr().write_all(text.as_bytes());
            }
        };
        let mut tallies = Vec::new();
        while tallies.len() < self.tasks.len() {
            match self.reports.recv_timeout(period) {
                Ok(report) => tallies.push(report.inspect_err(|_| show(""))?),
                Err(RecvTimeoutError::Timeout) => show(&format!("{title}{}", self.progress(task))),
                Err(RecvTimeoutError::Disconnected) => bail!("a worker thread has exited"),
            }
        }
        show("");
        let mut sum = tallies.pop().context("there is no thread")?;
        for tally in tallies {
            sum.add(tally);
        }
        Ok(sum)
    }

    fn progress(&self, task: Task) -> String {
        let window = match task {
            Task::Connect => return String::new(),
            Task::Sweep(_) => {
                let swept = self.shared.swept.load(Ordering::Relaxed);
                return format!(": {swept} of {} keys", self.shared.workload.key_count);
            }
            Task::Measure(window) => window,
        };
        let (timeline, now_ns) = (lock(&self.shared.timeline), now_ns());
        if let Some(over_ns) = now_ns.checked_sub(window.until_ns) {
            let (over_s, timeout_s) = (over_ns as f64 / 1e9, self.options.timeout.as_secs_f64());
            return format!(
                " is over: waiting for answers, {over_s:.0} s of --timeout {timeout_s} s"
            );
        }
        let elapsed_text = match now_ns.checked_sub(window.from_ns) {
            None => ", warm-up".into(),
            Some(ns) => {
                format!(", {:.0} of {:.0} s", ns as f64 / 1e9, self.options.duration.as_secs_f64())
            }
        };
        // The newest interval that all threads have passed on.
        let number = ((now_ns - timeline.origin_ns) / timeline.interval_ns).checked_sub(2);
        match number.map(|number| timeline.intervals.get(&number)) {
            None => elapsed_text,
            Some(None) => format!("{elapsed_text}: no replies"),
            Some(Some(counts)) => format!(
                "{elapsed_text}: {} ops/s, p50 {}, p99 {}, {} errors",
                count(counts.done as f64 * 1e9 / timeline.interval_ns as f64),
                time(counts.latency.quantile(0.5) as f64 / 1e3),
                time(counts.latency.quantile(0.99) as f64 / 1e3),
                counts.errors
            ),
        }
    }
}
