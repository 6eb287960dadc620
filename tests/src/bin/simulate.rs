//! Runs simulator seeds, and prints the command that reproduces a violation. Simulates a cluster
//! with --nodes, otherwise one node. `QUORING_LOG=debug` shows the nodes' logs.

use std::fmt::{Debug, Display};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Parser;
use replication::fault::Fault;
use server::config::log_filter::log_targets;
use tests::cluster_sim::plan::{Plan, Trouble};
use tests::planted::Table;
use tests::{cluster_sim, sim, tiering};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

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
    /// made for that: one to keep in `planted.rs` of the simulator.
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
    if let Some(faults) = &options.renew {
        let all_found =
            renew(sim::planted::TABLE, faults)? & renew(cluster_sim::planted::TABLE, faults)?;
        return Ok(if all_found { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    if let Ok(size) = options.crowd[..].try_into() {
        return cluster_sim::crowd::run(size)
            .map(|()| ExitCode::SUCCESS)
            .map_err(anyhow::Error::msg);
    }
    if let Some(fault) = options.find {
        let table = options.nodes.map_or(sim::planted::TABLE, |_| cluster_sim::planted::TABLE);
        let finding = table.find(fault, options.seed.unwrap_or(0));
        println!("{fault:?}: {finding:?}");
        return Ok(if finding.is_some() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    let (clients, operations) = (options.clients, options.operations);
    Ok(match options.nodes {
        Some(nodes) => run_seeds(
            &options,
            |seed| {
                let wide = (seed % 29 == 28).then_some(16);
                let shards = options.shards.or(wide).unwrap_or(1 + (seed % 3) as u16 * 2);
                let cores = options.cores.or(wide).unwrap_or(1 + (seed / 3 % 3) as u16);
                let (drawn_ms, retimed) = Plan::timeouts_of(seed);
                let plan = Plan {
                    seed,
                    nodes,
                    shards,
                    cores,
                    clients,
                    operations,
                    kinds: Trouble::ALL.len(),
                    only: options.only,
                    election_timeout_ms: options.election_timeout_ms.unwrap_or(drawn_ms),
                    retimed: retimed && options.election_timeout_ms.is_none(),
                    buggify: options.buggify.unwrap_or_else(|| Plan::buggifies(seed)),
                    upgrades: options.upgrades || !options.grows && Plan::upgrades_of(seed),
                    waits: Plan::waits_of(seed),
                    ending_keys: Plan::ending_keys_of(seed),
                    tells: Plan::tells_of(seed),
                    caches: seed % 11 > 2,
                    rights: seed % 13 < 4,
                    probes: seed % 23 < 10,
                    searches: (10..22).contains(&(seed % 37)),
                    events: (14..26).contains(&(seed % 29)),
                    archives: seed % 17 < 5,
                    archive_mistakes: seed % 17 < 3,
                    encrypts: options.encrypts || seed % 19 < 9,
                    tallies: Plan::tallies_of(seed),
                    documents: Plan::documents_of(seed),
                    ends: Plan::ends_of(seed),
                    proves: Plan::proves_of(seed),
                    redirects: Plan::redirects_of(seed),
                    named: Plan::named_of(seed),
                    hesitates: false,
                    grows: options.grows || nodes > 2 && !options.upgrades && Plan::grows_of(seed),
                    transactions_percent: Plan::transactions_of(seed),
                    forgetful: options.forgetful,
                    spreads: false,
                    splits: false,
                    heals: seed % 39 > 13,
                    loses_node: false,
                    wipes_many: seed.is_multiple_of(3),
                    all_huge: seed % 7 == 3,
                };
                let plan = if options.splits { plan.split() } else { plan };
                let plan = if options.loses_node { plan.with_loss() } else { plan };
                if options.spreads { plan.spread() } else { plan }
            },
            if options.standby { cluster_sim::standby::run } else { cluster_sim::world::run },
            cluster_sim::outcome::Outcome::add,
            cluster_flags,
        )?,
        None => run_seeds(
            &options,
            |seed| {
                let crashes = options.crashes.unwrap_or((seed % 4) as usize);
                let buggify = options.buggify.unwrap_or_else(|| Plan::buggifies(seed));
                let streams = seed % 7 < 3;
                sim::world::Plan {
                    seed,
                    clients,
                    operations,
                    crashes,
                    cut: None,
                    buggify,
                    caches: seed % 11 > 2,
                    streams,
                    encrypts: options.encrypts || seed % 19 < 9,
                }
            },
            sim::world::run,
            sim::outcome::Outcome::add,
            |plan| format!("--crashes {} --buggify {}", plan.crashes, plan.buggify),
        )?,
    })
}

/// Renews the stale seeds of these faults, or of all if none is named.
fn renew(table: Table, faults: &[Fault]) -> Result<bool> {
    let named = table.kept.iter().filter(|(fault, _)| faults.is_empty() || faults.contains(fault));
    Table { kept: named.copied().collect::<Vec<_>>().leak(), ..table }.renew()
}

/// The flags that repeat a plan.
fn cluster_flags(plan: &Plan) -> String {
    let only = plan.only.map(|only| format!(" --only {only:?}")).unwrap_or_default();
    let (nodes, shards, cores) = (plan.nodes, plan.shards, plan.cores);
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
fn run_seeds<P, O>(
    options: &Options,
    plan_of: impl Fn(u64) -> P,
    run: impl Fn(P) -> Result<O, String>,
    add: impl Fn(&mut O, &O),
    flags: impl Fn(&P) -> String + Copy + Send + Sync + 'static,
) -> Result<ExitCode>
where
    P: Copy + Debug + Send + Sync + 'static,
    O: Default + Display,
{
    let first = match options.seed {
        Some(seed) => seed,
        None => std::time::SystemTime::UNIX_EPOCH.elapsed()?.as_nanos() as u64,
    };
    let start = Instant::now();
    let (mut seeds, mut sum) = (0, O::default());
    let should_continue = |seeds| match options.seconds {
        Some(seconds) => start.elapsed() < Duration::from_secs(seconds),
        None => seeds < options.seeds,
    };
    while should_continue(seeds) {
        let seed = first.wrapping_add(seeds);
        let plan = plan_of(seed);
        let command = format!(
            "--seed {seed} --clients {} --operations {} {}{}{}{}",
            options.clients,
            options.operations,
            flags(&plan),
            if options.standby { " --standby" } else { "" },
            if options.tiers { " --tiers" } else { "" },
            if options.encrypts { " --encrypts" } else { "" }
        );
        let report = move |violation: &str| {
            println!("{}", cluster_sim::history::last_lines());
            println!("VIOLATION with {plan:?}: {violation}");
            println!("repeat: cargo run -p tests --bin simulate -- {command}");
        };
        // A release build aborts on panic, so the hook must print the command.
        let report_panic = report.clone();
        std::panic::set_hook(Box::new(move |panic| {
            eprintln!("{}", std::backtrace::Backtrace::capture());
            report_panic(&panic.to_string());
        }));
        match tiering::enabled_if(options.tiers, || run(plan)) {
            Ok(outcome) => add(&mut sum, &outcome),
            Err(violation) => {
                report(&violation);
                return Ok(ExitCode::FAILURE);
            }
        }
        seeds += 1;
    }
    println!("{seeds} seeds from {first}: {sum}\nnothing violated");
    Ok(ExitCode::SUCCESS)
}
