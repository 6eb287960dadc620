//! Runs simulator seeds, and prints the command that reproduces a violation. Simulates a cluster
//! with --nodes, what the seed chooses with --swarm, and otherwise one node. `QUORING_LOG=debug`
//! shows the nodes' logs.

use std::fmt::{Debug, Display};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, ensure};
use base::config::log_filter::log_targets;
use clap::Parser;
use faults::Fault;
use simulator::cluster_sim::plan::{Plan, Trouble};
use simulator::features::Features;
use simulator::planted::Table;
use simulator::swarm::{Coverage, Swarm};
use simulator::{cluster_sim, sim};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator::new();

/// Runs the real cores on a virtual disk, network and clock, with power cuts.
#[derive(Parser)]
struct Options {
    /// The first seed; the next ones are the numbers behind it. Fresh ones if left out.
    #[arg(long)]
    seed: Option<u64>,
    /// How many seeds, unless --seconds says how long.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Goes on with further seeds for so many seconds.
    #[arg(long)]
    seconds: Option<u64>,
    /// Each seed chooses its nodes and its features. The last lines count the active pairs.
    #[arg(long, conflicts_with_all = DIRECTING_FLAGS)]
    swarm: bool,
    /// Features that every seed of the swarm has, or `all`. Fails if one of them is never active.
    #[arg(long, requires = "swarm", value_name = "FEATURE,…")]
    with: Option<Features>,
    /// Features that no seed of the swarm has.
    #[arg(long, requires = "swarm", value_name = "FEATURE,…")]
    without: Option<Features>,
    /// Appends the active features of each seed of the swarm to this file.
    #[arg(long, requires = "swarm", value_name = "FILE")]
    record: Option<PathBuf>,
    /// Counts the active pairs in such a file. Fails if a pair was never active.
    #[arg(long, exclusive = true, value_name = "FILE")]
    pairs: Option<PathBuf>,
    /// Nodes of a cluster that is cut apart, paused and killed; one node alone if left out.
    #[arg(long)]
    nodes: Option<u64>,
    /// Shards of a cluster; the seed decides, up to 16, if left out.
    #[arg(long)]
    shards: Option<u16>,
    /// Cores of a node of a cluster, at most; the seed decides, up to 16, if left out.
    #[arg(long)]
    cores: Option<u16>,
    /// Election timeout of a cluster; the seed decides, and whether it changes, if left out.
    #[arg(long)]
    election_timeout_ms: Option<u64>,
    /// Programs of a cluster's nodes change, and its version; the seed decides if left out.
    #[arg(long)]
    upgrades: bool,
    /// A cluster begins as a lone server; the seed decides if left out.
    #[arg(long, conflicts_with = "upgrades")]
    grows: bool,
    /// The leaders of a cluster are spread for most of the time, and shards move.
    #[arg(long, conflicts_with = "upgrades")]
    spreads: bool,
    /// The shards of a cluster are split first
    #[arg(long)]
    splits: bool,
    /// A node of a cluster is lost for good, and is replaced without an operator.
    #[arg(long, conflicts_with_all = ["upgrades", "grows", "splits"])]
    loses_node: bool,
    /// A second cluster follows the first as its standby, and is promoted.
    #[arg(long, requires = "nodes", conflicts_with = "loses_node")]
    standby: bool,
    /// The one kind of troubles of a cluster, by its name in the code; all kinds if left out.
    #[arg(long, value_parser = trouble_named)]
    only: Option<Trouble>,
    /// Whether rare ways in production code are taken often; the seed decides if left out.
    #[arg(long)]
    buggify: Option<bool>,
    /// Nodes of a cluster keep little for others, and make checkpoints often.
    #[arg(long)]
    forgetful: bool,
    /// Files are encrypted; the seed decides if left out.
    #[arg(long)]
    encrypts: bool,
    /// Values become cold after each use, and some reads fail.
    #[arg(long)]
    tiers: bool,
    #[arg(long, default_value_t = 6)]
    clients: usize,
    #[arg(long, default_value_t = 400)]
    operations: usize,
    /// Power cuts of each run of one node; the seed decides, up to 3, if left out.
    #[arg(long)]
    crashes: Option<usize>,
    /// Switches a rule off, by its name in the code, and looks for a seed that finds it, with plans
    /// made for that. Begins at --seed, or at the hint in `planted.rs`, and ends after --seconds.
    #[arg(long, value_parser = fault_named)]
    find: Option<Fault>,
    /// Replaces, in `planted.rs` of both simulators, each seed that no longer finds its fault. With
    /// names of faults, it looks only at those.
    #[arg(long, exclusive = true, num_args = 0.., value_name = "FAULT", value_parser = fault_named)]
    renew: Option<Vec<Fault>>,
    /// A cluster grows to so many nodes, loses a zone, starts at once, and takes in more
    #[arg(long, exclusive = true, num_args = 4)]
    #[arg(value_names = ["NODES", "JOINING", "SHARDS", "CORES"])]
    crowd: Vec<u16>,
}

/// The flags whose values a swarm's seed chooses.
const DIRECTING_FLAGS: [&str; 19] = [
    "nodes",
    "shards",
    "cores",
    "election_timeout_ms",
    "upgrades",
    "grows",
    "spreads",
    "splits",
    "loses_node",
    "standby",
    "only",
    "buggify",
    "forgetful",
    "encrypts",
    "tiers",
    "clients",
    "operations",
    "crashes",
    "find",
];

fn trouble_named(name: &str) -> Result<Trouble, String> {
    let has_name = |trouble: &Trouble| format!("{trouble:?}").eq_ignore_ascii_case(name);
    let all = || format!("one of {:?}", Trouble::ALL);
    Trouble::ALL.into_iter().find(has_name).ok_or_else(all)
}

fn fault_named(name: &str) -> Result<Fault, String> {
    let all =
        || sim::planted::KEPT.iter().chain(cluster_sim::planted::KEPT).map(|(fault, _)| fault);
    let found = all().find(|fault| format!("{fault:?}").eq_ignore_ascii_case(name));
    found.copied().ok_or_else(|| format!("one of {:?}", all().collect::<Vec<_>>()))
}

fn main() -> Result<ExitCode> {
    let options = Options::parse();
    if let Ok(Ok(filter)) =
        std::env::var("QUORING_LOG").map(|it| log_targets(&it).parse::<Targets>())
    {
        let output = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
        tracing_subscriber::registry().with(output).with(filter).init();
    }
    let has_passed = if let Some(faults) = &options.renew {
        renew(sim::planted::TABLE, faults)? & renew(cluster_sim::planted::TABLE, faults)?
    } else if let Ok(size) = options.crowd[..].try_into() {
        cluster_sim::crowd::run(size).map(|()| true).map_err(Error::msg)?
    } else if let Some(fault) = options.find {
        find(&options, fault)
    } else if let Some(file) = &options.pairs {
        report_pairs(file)?
    } else if options.swarm {
        run_swarm(&options)?
    } else if let Some(nodes) = options.nodes {
        run_clusters(&options, nodes)?
    } else {
        run_nodes(&options)?
    };
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Renews the stale seeds of these faults, or of all if none is named.
fn renew(table: Table, faults: &[Fault]) -> Result<bool> {
    let named = table.kept.iter().filter(|(fault, _)| faults.is_empty() || faults.contains(fault));
    Table { kept: named.copied().collect::<Vec<_>>().leak(), ..table }.renew()
}

fn find(options: &Options, fault: Fault) -> bool {
    let table = options.nodes.map_or(sim::planted::TABLE, |_| cluster_sim::planted::TABLE);
    let hint = table.kept.iter().find(|(kept, _)| *kept == fault).map(|(_, seed)| *seed);
    let limit = options.seconds.map_or(Duration::MAX, Duration::from_secs);
    let finding = table.find_within(fault, options.seed.or(hint).unwrap_or(0), limit);
    println!("{fault:?}: {:.300}", format!("{finding:?}"));
    if finding.as_ref().is_some_and(|it| options.seed.is_none() && Some(it.seed) != hint) {
        println!("stale hint; renew it: cargo run -p simulator -- --renew {fault:?}");
    }
    finding.is_some()
}

fn report_pairs(file: &Path) -> Result<bool> {
    let text = std::fs::read_to_string(file).with_context(|| file.display().to_string())?;
    let coverage: Coverage = text.parse().map_err(Error::msg)?;
    println!("{coverage}");
    let missing = coverage.missing_pairs();
    missing.iter().for_each(|pair| println!("never active together: {pair}"));
    Ok(missing.is_empty())
}

fn run_swarm(options: &Options) -> Result<bool> {
    let excluded = options.without.unwrap_or_default();
    let required = options.with.unwrap_or_default().without(excluded);
    let open = |file| std::fs::File::options().create(true).append(true).open(file);
    let mut record = options.record.as_ref().map(open).transpose()?;
    let mut coverage = Coverage::default();
    let flag = |name, features: Features| match features.is_empty() {
        true => String::new(),
        false => format!(" --{name} {features}"),
    };
    let flags = format!("--swarm{}{}", flag("with", required), flag("without", excluded));
    for seed in seeds(options)? {
        let swarm = Swarm::new(seed, required, excluded);
        let description = format!("{}: {swarm:?}", swarm.features());
        let Some(active) = run_reported(seed, &flags, description, || swarm.run()) else {
            return Ok(false);
        };
        coverage.add(active);
        if let Some(file) = &mut record {
            // One write, since several processes may append.
            file.write_all(format!("{active}\n").as_bytes())?;
        }
    }
    println!("{coverage}\nnothing violated");
    let idle = required.without(coverage.active());
    ensure!(idle.is_empty(), "required but never active: {idle}");
    Ok(true)
}

fn run_clusters(options: &Options, nodes: u64) -> Result<bool> {
    let run = if options.standby { cluster_sim::standby::run } else { cluster_sim::world::run };
    let plan_of = |seed| {
        let mut drawn = Plan::of_seed(seed, nodes);
        // These kill nodes, which is another kind of trouble.
        if options.only.is_some() {
            (drawn.retimed, drawn.upgrades, drawn.grows) = (false, false, false);
        }
        let plan = Plan {
            shards: options.shards.unwrap_or(drawn.shards),
            cores: options.cores.unwrap_or(drawn.cores),
            clients: options.clients,
            operations: options.operations,
            only: options.only,
            election_timeout_ms: options.election_timeout_ms.unwrap_or(drawn.election_timeout_ms),
            retimed: drawn.retimed && options.election_timeout_ms.is_none(),
            buggify: options.buggify.unwrap_or(drawn.buggify),
            upgrades: options.upgrades || !options.grows && drawn.upgrades,
            encrypts: options.encrypts || drawn.encrypts,
            features: drawn.features.with_tiering(options.tiers),
            grows: options.grows || !options.upgrades && drawn.grows,
            forgetful: options.forgetful,
            ..drawn
        };
        let plan = if options.splits { plan.split() } else { plan };
        let plan = if options.loses_node { plan.with_loss() } else { plan };
        if options.spreads { plan.spread() } else { plan }
    };
    run_plans(options, plan_of, run, cluster_sim::outcome::Outcome::add, cluster_flags)
}

fn run_nodes(options: &Options) -> Result<bool> {
    let plan_of = |seed| {
        let drawn = sim::world::Plan::of_seed(seed);
        sim::world::Plan {
            clients: options.clients,
            operations: options.operations,
            crashes: options.crashes.unwrap_or(drawn.crashes),
            buggify: options.buggify.unwrap_or(drawn.buggify),
            encrypts: options.encrypts || drawn.encrypts,
            features: drawn.features.with_tiering(options.tiers),
            ..drawn
        }
    };
    let flags =
        |plan: &sim::world::Plan| format!("--crashes {} --buggify {}", plan.crashes, plan.buggify);
    run_plans(options, plan_of, sim::world::run, sim::outcome::Outcome::add, flags)
}

/// The flags that repeat a plan.
fn cluster_flags(plan: &Plan) -> String {
    let only = plan.only.map(|only| format!(" --only {only:?}")).unwrap_or_default();
    let nodes = plan.nodes;
    let shards = plan.shards;
    let cores = plan.cores;
    let timeouts = (plan.election_timeout_ms, plan.retimed);
    let timeout = match timeouts == Plan::timeouts_of(plan.seed) {
        true => String::new(),
        false => format!(" --election-timeout-ms {}", plan.election_timeout_ms),
    };
    let buggify = plan.buggify;
    let upgrades = if plan.upgrades { " --upgrades" } else { "" };
    let grows = if plan.grows { " --grows" } else { "" };
    let spreads = if plan.spreads { " --spreads" } else { "" };
    let splits = if plan.splits { " --splits" } else { "" };
    let loss = if plan.loses_node { " --loses-node" } else { "" };
    let forgetful = if plan.forgetful { " --forgetful" } else { "" };
    format!(
        "--nodes {nodes} --shards {shards} --cores {cores} --buggify \
         {buggify}{only}{timeout}{upgrades}{forgetful}{grows}{spreads}{splits}{loss}"
    )
}

/// Runs one simulator's seeds. `flags` gives the flags specific to a plan.
fn run_plans<P: Copy + Debug, O: Default + Display>(
    options: &Options,
    plan_of: impl Fn(u64) -> P,
    run: impl Fn(P) -> Result<O, String>,
    add: impl Fn(&mut O, &O),
    flags: impl Fn(&P) -> String,
) -> Result<bool> {
    let mut first = None;
    let mut count = 0;
    let mut sum = O::default();
    for seed in seeds(options)? {
        let plan = plan_of(seed);
        let flags = format!(
            "--clients {} --operations {} {}{}{}{}",
            options.clients,
            options.operations,
            flags(&plan),
            if options.standby { " --standby" } else { "" },
            if options.tiers { " --tiers" } else { "" },
            if options.encrypts { " --encrypts" } else { "" }
        );
        let run = || run(plan);
        let Some(outcome) = run_reported(seed, &flags, format!("{plan:?}"), run) else {
            return Ok(false);
        };
        add(&mut sum, &outcome);
        first.get_or_insert(seed);
        count += 1;
    }
    println!("{count} seeds from {}: {sum}\nnothing violated", first.unwrap_or(0));
    Ok(true)
}

/// The seeds that `--seed`, `--seeds` and `--seconds` ask for.
fn seeds(options: &Options) -> Result<impl Iterator<Item = u64>> {
    let first = match options.seed {
        Some(seed) => seed,
        None => std::time::SystemTime::UNIX_EPOCH.elapsed()?.as_nanos() as u64,
    };
    let start = Instant::now();
    let is_due = move |count: &u64| match options.seconds {
        Some(seconds) => start.elapsed() < Duration::from_secs(seconds),
        None => *count < options.seeds,
    };
    Ok((0..).take_while(is_due).map(move |count| first.wrapping_add(count)))
}

/// After a violation or a panic, prints the last events and the command that repeats the run.
fn run_reported<O>(
    seed: u64,
    flags: &str,
    description: String,
    run: impl FnOnce() -> Result<O, String>,
) -> Option<O> {
    let command = format!("cargo run -p simulator -- --seed {seed} {flags}");
    let report = move |violation: &str| {
        println!("{}", cluster_sim::history::last_lines());
        println!("VIOLATION: {violation}\nwith {description}\nrepeat: {command}");
    };
    // A release build aborts on panic, so the hook must print the command.
    let report_panic = report.clone();
    std::panic::set_hook(Box::new(move |panic| {
        eprintln!("{}", std::backtrace::Backtrace::capture());
        report_panic(&panic.to_string());
    }));
    run().inspect_err(|violation| report(violation)).ok()
}
