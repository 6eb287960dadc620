//! The command line. Every constant of the model is a flag.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, ValueEnum, value_parser};
use quoring_bench::options::{Rate, parse_rate, parse_time};
use quoring_bench::workload::Settings;
use serde::Serialize;

const LOADS: &str = "get,set,mget,mset,cache,sessions,rate-limiter,queues,queues-tagged,hot-key";

/// Predicts Quoring's throughput and latency on many cores
#[derive(Parser)]
pub(crate) struct Options {
    /// Cores per node
    #[arg(long, default_value = "1,2,16,64", value_delimiter = ',')]
    #[arg(value_parser = value_parser!(u16).range(1..=64))]
    pub cores: Vec<u16>,
    /// Shards [default: one for each core]
    #[arg(long, value_parser = value_parser!(u16).range(1..=1024))]
    pub shards: Option<u16>,
    /// Workloads of quoring-bench: names or files
    #[arg(long, default_value = LOADS, value_delimiter = ',')]
    pub loads: Vec<String>,
    #[arg(long, default_value = "none")]
    pub mode: Mode,
    /// Clients per core
    #[arg(long, default_value_t = 50, value_parser = value_parser!(u16).range(1..))]
    pub clients: u16,
    /// Clients in total, for any number of cores
    #[arg(long, conflicts_with = "clients", value_parser = value_parser!(u16).range(1..))]
    pub total_clients: Option<u16>,
    /// Send all requests of an open loop over one connection, without waiting for replies
    #[arg(long, requires = "rate", conflicts_with_all = ["clients", "total_clients"])]
    pub shared: bool,
    /// Requests per write of a client, in a closed loop
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    #[arg(conflicts_with = "rate")]
    pub pipeline: u16,
    /// `max` is a closed loop; 20k, or 50% of the first load's maximum, is an open loop
    #[arg(long, default_value = "max", value_parser = parse_rate)]
    pub rate: Rate,
    /// Minimum real processor time of a measurement; the warm-up adds a third
    #[arg(long, default_value = "600ms", value_parser = parse_time)]
    pub duration: Duration,
    /// Minimum round trips per client in a measurement; the warm-up adds a third
    #[arg(long, default_value_t = 12, value_parser = value_parser!(u16).range(1..))]
    pub round_trips: u16,
    /// Run without the archive and its cuts
    #[arg(long)]
    pub no_archive: bool,
    /// Let cores sleep at once, as they do on shared processors
    #[arg(long)]
    pub no_polling: bool,
    /// Write all results
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    #[command(flatten, next_help_heading = "Workload")]
    pub settings: Settings,
    #[command(flatten, next_help_heading = "Hardware")]
    pub hardware: Hardware,
    #[command(flatten, next_help_heading = "Processor time of the kernel and the runtime")]
    pub costs: Costs,
}

impl Options {
    pub(crate) fn has_archive(&self) -> bool {
        self.mode != Mode::None && !self.no_archive
    }

    pub(crate) fn is_cluster(&self) -> bool {
        matches!(self.mode, Mode::Cluster | Mode::Follower)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mode {
    /// One node without persistence
    None,
    /// One node with `durability sync`
    Durable,
    /// Three durable nodes, with all clients at the leader
    Cluster,
    /// Three durable nodes, with all clients at one follower
    Follower,
}

/// The defaults describe a datacenter NVMe drive, and a network within one zone.
#[derive(Args, Clone, Copy, Serialize)]
pub(crate) struct Hardware {
    /// Latency of a durable write, after its turn in the disk's queue
    #[arg(long, default_value_t = 50)]
    pub disk_latency_us: u64,
    #[arg(long, default_value_t = 200_000, value_parser = value_parser!(u64).range(1..))]
    pub disk_writes_per_second: u64,
    #[arg(long, default_value_t = 2_000, value_parser = value_parser!(u64).range(1..))]
    pub disk_mb_per_second: u64,
    /// One-way delay to clients and between nodes
    #[arg(long, default_value_t = 50)]
    pub network_us: u64,
    /// Idle time between a wake-up and the sleeper's first instruction
    #[arg(long, default_value_t = 50_000)]
    pub wake_latency_ns: u64,
}

/// `benches/README.md` has the source of each default.
#[derive(Args, Clone, Copy, Serialize)]
pub(crate) struct Costs {
    /// Per turn
    #[arg(long, default_value_t = 500)]
    pub turn_ns: u64,
    /// Per turn and other core, for contention on the mesh's counter
    #[arg(long, default_value_t = 5)]
    pub counter_ns: u64,
    /// Per receive
    #[arg(long, default_value_t = 1_500)]
    pub receive_ns: u64,
    /// Per send
    #[arg(long, default_value_t = 5_500)]
    pub send_ns: u64,
    /// Per 1,000 bytes received or sent
    #[arg(long, default_value_t = 300)]
    pub kilobyte_ns: u64,
    /// Per mesh message, half at each end
    #[arg(long, default_value_t = 1_000)]
    pub message_ns: u64,
    /// To wake another core
    #[arg(long, default_value_t = 4_000)]
    pub wake_ns: u64,
    /// To sleep and resume
    #[arg(long, default_value_t = 4_500)]
    pub sleep_ns: u64,
    /// Per log write
    #[arg(long, default_value_t = 20_000)]
    pub log_write_ns: u64,
}
