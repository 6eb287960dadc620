//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, Subcommand, ValueEnum, value_parser};

use crate::net::tls::TlsFlags;
use crate::workload::Settings;

/// Load generator for servers that speak the protocol of Redis
#[derive(Parser)]
#[command(name = "quoring-bench", version, args_conflicts_with_subcommands = true)]
pub struct Options {
    #[command(subcommand)]
    pub command: Option<Command>,
    /// Server address; given several, the client follows the leader across failovers
    #[arg(long, value_name = "HOST:PORT,…", default_value = "127.0.0.1:6379")]
    #[arg(value_delimiter = ',')]
    pub at: Vec<String>,
    /// The user to log in as
    #[arg(long, env = "QUORING_USER", requires = "password")]
    pub user: Option<String>,
    /// The password
    #[arg(long, env = "QUORING_PASSWORD", hide_env_values = true)]
    pub password: Option<String>,
    /// The database
    #[arg(long, default_value_t = 0)]
    pub db: u16,
    /// A TOML file, or a name that `quoring-bench workloads` prints
    #[arg(long, short, value_name = "NAME|FILE", default_value = "mixed")]
    pub workload: String,
    /// A command in place of a workload, as 'SET <key> <value>'; several share the load evenly
    #[arg(long = "command", value_name = "WORDS", conflicts_with = "workload")]
    pub commands: Vec<String>,
    #[command(flatten)]
    pub settings: Settings,
    /// Do not write the workload's keys first
    #[arg(long, conflicts_with = "verify")]
    pub no_load: bool,
    /// Check each value that is read, and at the end that no acknowledged write is lost
    #[arg(long)]
    pub verify: bool,
    /// Clients, each with a connection to each node that it needs
    #[arg(long, short, default_value_t = 50, value_parser = parse_up_to::<100_000>)]
    pub clients: u32,
    /// Operations in flight per client
    #[arg(long, short = 'P', default_value_t = 1)]
    #[arg(value_parser = parse_up_to::<10_000>)]
    pub pipeline: u32,
    /// Number of threads [default: one per CPU, or half as many if the server is local]
    #[arg(long, value_parser = value_parser!(u32).range(1..=1024))]
    pub threads: Option<u32>,
    /// One stage per rate: `max` is closed-loop; 20000, 20k or 50% of the last `max` is open-loop
    #[arg(long, value_name = "RATE,…", default_value = "max", value_delimiter = ',')]
    #[arg(value_parser = parse_rate)]
    pub rate: Vec<Rate>,
    /// Measured time of each stage
    #[arg(long, short, value_name = "TIME", default_value = "10s", value_parser = parse_time)]
    pub duration: Duration,
    /// Load before each stage that is not measured
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_time)]
    pub warm_up: Duration,
    /// Timeout of an operation
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_time)]
    pub timeout: Duration,
    /// The seed of keys and values
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// I/O backend [default: uring, or epoll where io_uring is forbidden]
    #[arg(long, env = "QUORING_IO")]
    pub io: Option<Io>,
    /// The run's name in reports; the server's name and version if left out
    #[arg(long)]
    pub name: Option<String>,
    /// Show no progress
    #[arg(long, short)]
    pub quiet: bool,
    #[command(flatten)]
    pub outputs: Outputs,
    #[command(flatten)]
    pub tls: TlsFlags,
}

#[derive(Subcommand)]
pub enum Command {
    /// Print the workloads that are built in
    Workloads,
    /// Show a run that was saved with --json
    Report {
        run: PathBuf,
        #[command(flatten)]
        outputs: Outputs,
    },
    /// Compare two runs that were saved with --json, stage by stage
    Compare {
        first: PathBuf,
        second: PathBuf,
        #[command(flatten)]
        outputs: Outputs,
    },
}

#[derive(Args)]
pub struct Outputs {
    /// Write all results
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Write a row for each stage and operation
    #[arg(long, value_name = "FILE")]
    pub csv: Option<PathBuf>,
    /// Write a report with plots
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

impl Outputs {
    /// A long run must not end with nowhere to put its results.
    pub(crate) fn check(&self) -> Result<()> {
        for path in [&self.json, &self.csv, &self.html].into_iter().flatten() {
            let failure = || format!("cannot write {}", path.display());
            let folder = std::path::absolute(path).with_context(failure)?.with_file_name("");
            ensure!(!path.is_dir(), "{}: it is a directory", failure());
            rustix::fs::access(&folder, rustix::fs::Access::EXISTS).with_context(failure)?;
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Io {
    Uring,
    Epoll,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rate {
    Max,
    PerSecond(f64),
    /// Of the throughput of the last closed loop.
    Share(f64),
}

const COUNTS: [(&str, f64); 3] = [("", 1.0), ("k", 1e3), ("m", 1e6)];

pub(crate) fn parse_count(text: &str) -> Result<u64, &'static str> {
    let count = quantity(text, &COUNTS).filter(|it| (it - it.round()).abs() < 1e-3);
    count.map(|it| it.round() as u64).ok_or("a count is a whole number such as 500, 20k or 1.5m")
}

fn parse_up_to<const MOST: u32>(text: &str) -> Result<u32, String> {
    let count = u32::try_from(parse_count(text)?).ok().filter(|it| (1..=MOST).contains(it));
    count.ok_or_else(|| format!("it must be from 1 to {MOST}"))
}

pub(crate) fn parse_share(text: &str) -> Result<f64, &'static str> {
    let share = text.trim().parse().ok().or(quantity(text, &[("%", 1.0)]).map(|it| it / 100.0));
    let share = share.filter(|it| *it > 0.0 && *it < 1.0);
    share.ok_or("a share lies between 0 and 1, and looks like 0.2 or 20%")
}

pub fn parse_rate(text: &str) -> Result<Rate, &'static str> {
    let rate = match text.trim() {
        "max" => Some(Rate::Max),
        text if text.ends_with('%') => {
            quantity(text, &[("%", 0.01)]).filter(|it| *it > 0.0 && *it <= 100.0).map(Rate::Share)
        }
        text => quantity(text, &COUNTS).filter(|it| (0.01..=1e9).contains(it)).map(Rate::PerSecond),
    };
    rate.ok_or("a rate is `max`, operations a second such as 20000 or 20k, or a share such as 50%")
}

pub fn parse_time(text: &str) -> Result<Duration, &'static str> {
    let units = [("", 1.0), ("ms", 1e-3), ("s", 1.0), ("m", 60.0), ("h", 3600.0)];
    let seconds = quantity(text, &units).filter(|seconds| *seconds <= 365.0 * 86_400.0);
    seconds.map(Duration::from_secs_f64).ok_or("a time looks like 500ms, 10s, 5m or 1h")
}

/// A number that is not negative, times the factor of its unit.
pub(crate) fn quantity(text: &str, units: &[(&str, f64)]) -> Option<f64> {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (_, factor) =
        units.iter().find(|(unit, _)| unit.eq_ignore_ascii_case(text[end..].trim()))?;
    Some(text[..end].parse::<f64>().ok()? * factor)
}
