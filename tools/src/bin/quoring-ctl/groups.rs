//! The commands for shards, and those of `quoring-ctl archive`.

use std::io::Write;

use base::config::archive::parse_duration;
use clap::Subcommand;
use tools::ctl::archive::location::Location;
use tools::ctl::server_flags::ServerFlags;
use tools::ctl::shards::{self, Change, WaitFlags};
use tools::ctl::{archive, nodes};

#[derive(Subcommand)]
pub(crate) enum ShardAction {
    /// Spread the leaders of the shards over the nodes, or bring them together
    #[command(subcommand)]
    Leaders(LeadersAction),
    /// Show each shard's leader and replicas, and each node's share
    Shards(ServerFlags),
    /// Move a shard's replica or leadership to another node
    MoveShard {
        shard: u16,
        /// Node to move the replica from; omit it to transfer leadership
        #[arg(long, value_name = "NODE")]
        from: Option<String>,
        /// Node that receives the replica or the leadership
        #[arg(long, value_name = "NODE")]
        to: String,
        #[command(flatten)]
        wait: WaitFlags,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Turn leader and replica balancing on or off, or list its next moves
    Balance {
        #[arg(value_parser = ["on", "off"], required_unless_present = "dry_run")]
        state: Option<String>,
        /// List the next moves, and change nothing
        #[arg(long, conflicts_with = "state")]
        dry_run: bool,
        #[command(flatten)]
        wait: WaitFlags,
        #[command(flatten)]
        at: ServerFlags,
    },
}

#[derive(Subcommand)]
pub(crate) enum LeadersAction {
    /// Give each shard a leader of its own, or change the number of replicas
    Spread {
        /// Nodes that hold each shard [default: 3, or as before if leaders are spread]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
        replicas: Option<u8>,
        /// Spread even if that breaks compaction rules of time series
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        wait: WaitFlags,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Have one node lead all shards; every node must hold every shard
    Together {
        #[command(flatten)]
        wait: WaitFlags,
        #[command(flatten)]
        at: ServerFlags,
    },
}

impl ShardAction {
    pub(crate) fn run(self, out: &mut impl Write) -> anyhow::Result<bool> {
        match self {
            Self::Leaders(LeadersAction::Spread { replicas, yes, wait, at }) => {
                let server = at.server()?;
                if !yes {
                    shards::check_spread(&server)?;
                }
                Change::new(&server, wait, out).spread(replicas)
            }
            Self::Leaders(LeadersAction::Together { wait, at }) => {
                Change::new(&at.server()?, wait, out).together()
            }
            Self::Shards(at) => shards::print(&at.server()?, out),
            Self::MoveShard { shard, from, to, wait, at } => {
                let server = at.server()?;
                let from = from.map(|node| nodes::resolve(&server, &node)).transpose()?;
                let to = nodes::resolve(&server, &to)?;
                Change::new(&server, wait, out).move_shard(shard, from, to)
            }
            Self::Balance { state: None, at, .. } => shards::print_plan(&at.server()?, out),
            Self::Balance { state: Some(state), wait, at, .. } => {
                Change::new(&at.server()?, wait, out).balance(state == "on")
            }
        }
    }
}

#[derive(Subcommand)]
pub(crate) enum ArchiveAction {
    /// Show the restorable ranges, their gaps, and the marks
    List(Location),
    /// Like list, plus the base backups and the latest restore point
    Describe(Location),
    /// Check every object, and restore the latest point as a test
    Verify {
        #[command(flatten)]
        location: Location,
        #[command(flatten)]
        memory: tools::ctl::memory::MemoryFlags,
    },
    /// Create a named restore point, and wait until it is archived
    Mark {
        #[command(flatten)]
        location: Location,
        name: String,
        #[command(flatten)]
        at: Box<ServerFlags>,
    },
    /// Have a node restore the archive and compare it with its own data
    Rehearse(ServerFlags),
    /// Delete history older than the retention window, as a running server does
    Expire {
        #[command(flatten)]
        location: Location,
        /// Retention window, such as 7d [default: the server's archive-window]
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        window: Option<u64>,
        /// Allow a shorter window than the server's
        #[arg(long)]
        force: bool,
    },
}

impl ArchiveAction {
    pub(crate) fn run(self, out: &mut impl Write) -> anyhow::Result<bool> {
        match self {
            Self::List(location) => archive::list(&location.open()?.1, out),
            Self::Describe(location) => archive::describe(&location.open()?.1, out),
            Self::Verify { location, memory } => archive::verify_within(&location, &memory, out),
            Self::Mark { location, name, at } => {
                archive::orders::mark(&location, &name, &at.server()?, out)
            }
            Self::Rehearse(at) => archive::orders::rehearse(&at.server()?, out),
            Self::Expire { location, window, force } => {
                archive::expire(&location, window, force, out)
            }
        }
    }
}
