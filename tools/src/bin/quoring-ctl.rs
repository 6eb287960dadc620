//! `quoring-ctl`: for operators. Exit code 0: all is well; 1: something is damaged; 2: it could not
//! be looked at.

use std::io::{BufWriter, ErrorKind, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use base::config::archive::parse_duration;
use clap::{Parser, Subcommand};
use tools::ctl::archive::location::Location;
use tools::ctl::encryption::KeyFlags;
use tools::ctl::shards::{self, Change, Patience};
use tools::ctl::{
    archive, encryption, export, grow, import, log, migrate, nodes, rescue, restore, status, tls,
    token, undo_flush, unfinished, verify,
};

#[global_allocator]
static ALLOCATOR: allocator::MiMalloc = allocator::MiMalloc;

/// Looks at a server or its data directory; forms and changes clusters
#[derive(Parser)]
#[command(name = "quoring-ctl", version)]
struct Flags {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Print the records of log segments and check that they form a chain
    Log {
        /// Segments, or directories of them (core-0)
        #[arg(required = true)]
        paths: Vec<PathBuf>,
        /// Show keys and values whole
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        key: KeyFlags,
    },
    /// Load RDB files or an AOF into a running server, or an RDB file into a new directory
    Import {
        #[command(flatten)]
        options: import::Options,
        #[command(flatten)]
        at: At,
    },
    /// Follow a running Redis or Valkey, then cut over without a lost write
    Migrate {
        #[command(flatten)]
        options: Box<migrate::Options>,
        #[command(flatten)]
        at: At,
    },
    /// Write a running server's or cluster's data to an RDB file
    Export {
        #[command(flatten)]
        options: export::Options,
        #[command(flatten)]
        at: At,
    },
    /// Bring back a moment of an archive, as a new directory or into a running server
    Restore {
        #[command(flatten)]
        options: restore::Options,
        #[command(flatten)]
        at: At,
    },
    /// Bring back the keys that FLUSHALL or FLUSHDB has removed, and keep all later writes
    UndoFlush {
        #[command(flatten)]
        options: undo_flush::Options,
        #[command(flatten)]
        at: At,
    },
    /// Look after an archive
    #[command(subcommand)]
    Archive(ArchiveAction),
    /// Change the keys of a running node's encryption at rest
    #[command(subcommand)]
    Encryption(EncryptionAction),
    /// Say how a running server is
    Status {
        #[command(flatten)]
        at: At,
        /// As in --at
        #[arg(long, hide = true)]
        host: Option<String>,
        #[arg(long, hide = true)]
        port: Option<u16>,
    },
    /// Exit with 0 if clients are served at this node, else say why not
    Ready(At),
    /// Form a cluster of the machines that wait for one (--join); say it to one of them
    Init(At),
    /// Make a running lone server the first node of a cluster, which machines with --join enter
    Grow {
        #[command(flatten)]
        options: grow::Options,
        #[command(flatten)]
        at: At,
    },
    /// Say who is in the cluster
    Nodes(At),
    /// Say how a node comes into the cluster: its machine adds itself
    AddNode,
    /// Take a node out of the cluster; say it to any node that stays
    RemoveNode {
        node: u64,
        #[command(flatten)]
        wait: Patience,
        #[command(flatten)]
        at: At,
    },
    /// Have a node lead nothing
    Drain {
        node: u64,
        #[command(flatten)]
        wait: Patience,
        #[command(flatten)]
        at: At,
    },
    /// Let a node lead again
    Undrain {
        node: u64,
        #[command(flatten)]
        at: At,
    },
    #[command(flatten)]
    Shard(ShardAction),
    /// Give a cluster more shards; all its nodes start again, and load their data twice
    Split {
        #[command(flatten)]
        options: tools::ctl::split::Options,
        #[command(flatten)]
        at: At,
    },
    /// Let the nodes use what newer programs can, once all run such ones; there is no way back
    RaiseVersion {
        /// The newest that the leading node's program applies, if left out
        version: Option<u16>,
        #[command(flatten)]
        at: At,
    },
    /// Let the node of this directory go on without the others, which are lost for good
    ForceQuorum {
        /// The --dir of the survivor, whose server is stopped
        directory: PathBuf,
        #[arg(long)]
        yes_i_accept_losing_acknowledged_writes: bool,
    },
    /// Make a server of its own out of a copy of a node's directory, with the data that it has
    Detach {
        /// The --dir of the copy, whose server is stopped
        directory: PathBuf,
    },
    /// Say that a directory was copied here to move it: it takes over as node and in the archive
    Moved {
        /// The --dir of the copy, whose server is stopped
        directory: PathBuf,
        #[arg(long)]
        yes_the_original_is_stopped_for_good: bool,
    },
    /// Give a node another token of its cluster: one node after the other, while service goes on
    Token {
        /// The node's --dir, whose server is stopped
        directory: PathBuf,
        /// Where the new token is, on one line; standard input if left out
        #[arg(long)]
        file: Option<PathBuf>,
        #[arg(long)]
        yes_all_nodes_run_this_program: bool,
        #[command(flatten)]
        key: KeyFlags,
    },
    /// Let a server start again whose logs lack their ends, and say what that costs
    Repair {
        /// The server's --dir, while it is stopped
        directory: PathBuf,
        #[arg(long)]
        yes_i_accept_losing_acknowledged_writes: bool,
        #[command(flatten)]
        key: KeyFlags,
    },
    /// Make a login that may do everything during a node's next start
    Rescue {
        /// The node's --dir
        directory: PathBuf,
        #[command(flatten)]
        key: KeyFlags,
    },
    /// Say whether every log of a data directory is sound
    Verify {
        /// The server's --dir
        directory: PathBuf,
        #[command(flatten)]
        key: KeyFlags,
    },
}

#[derive(Subcommand)]
enum ShardAction {
    /// Spread the leaders of the shards over the nodes, or bring them together
    #[command(subcommand)]
    Leaders(LeadersAction),
    /// Show each shard's leader and replicas, and each node's share
    Shards(At),
    /// Move a replica of a shard, or its lead
    MoveShard {
        shard: u16,
        /// The node that gives up its replica; the lead moves if left out
        #[arg(long, value_name = "NODE")]
        from: Option<u64>,
        /// The node that gets the replica, or the lead
        #[arg(long, value_name = "NODE")]
        to: u64,
        #[command(flatten)]
        wait: Patience,
        #[command(flatten)]
        at: At,
    },
    /// Start or stop the balancing of leads and replicas, or list its next moves
    Balance {
        #[arg(value_parser = ["on", "off"], required_unless_present = "dry_run")]
        state: Option<String>,
        /// List the next moves, and change nothing
        #[arg(long, conflicts_with = "state")]
        dry_run: bool,
        #[command(flatten)]
        wait: Patience,
        #[command(flatten)]
        at: At,
    },
}

#[derive(Subcommand)]
enum LeadersAction {
    /// Give each shard a leader of its own, or change the number of replicas
    Spread {
        /// Nodes that hold each shard [default: 3, or as before if leaders are spread]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
        replicas: Option<u8>,
        #[command(flatten)]
        wait: Patience,
        #[command(flatten)]
        at: At,
    },
    /// Have one node lead all shards; every node must hold every shard
    Together {
        #[command(flatten)]
        wait: Patience,
        #[command(flatten)]
        at: At,
    },
}

impl ShardAction {
    fn run(self, out: &mut impl Write) -> anyhow::Result<bool> {
        match self {
            Self::Leaders(LeadersAction::Spread { replicas, wait, at }) => {
                Change::new(&at.server()?, wait, out).spread(replicas)
            }
            Self::Leaders(LeadersAction::Together { wait, at }) => {
                Change::new(&at.server()?, wait, out).together()
            }
            Self::Shards(at) => shards::print(&at.server()?, out),
            Self::MoveShard { shard, from, to, wait, at } => {
                Change::new(&at.server()?, wait, out).move_shard(shard, from, to)
            }
            Self::Balance { state: None, at, .. } => shards::print_plan(&at.server()?, out),
            Self::Balance { state: Some(state), wait, at, .. } => {
                Change::new(&at.server()?, wait, out).balance(state == "on")
            }
        }
    }
}

#[derive(Subcommand)]
enum EncryptionAction {
    /// Make a new data key for what the node writes from now on
    Rotate(At),
    /// Wrap the data keys of the node and its archive by the present --encryption-key
    Rewrap(At),
}

#[derive(Subcommand)]
enum ArchiveAction {
    /// Show the restorable ranges, their gaps, and the marks
    List(Location),
    /// Show the bases and the newest cut too
    Describe(Location),
    /// Check every object, and restore the newest cut in memory
    Verify(Location),
    /// Name this moment of a running server, and wait until it is restorable
    Mark {
        #[command(flatten)]
        location: Location,
        name: String,
        #[command(flatten)]
        at: Box<At>,
    },
    /// Have a node restore the archive and compare it with its own data
    Rehearse(At),
    /// Remove what is older than the window, as a running server does by itself
    Expire {
        #[command(flatten)]
        location: Location,
        /// Such as 7d [default: the server's archive-window]
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        window: Option<u64>,
        /// Allow a shorter window than the server's
        #[arg(long)]
        force: bool,
    },
}

impl ArchiveAction {
    fn run(self, out: &mut impl Write) -> anyhow::Result<bool> {
        match self {
            Self::List(location) => archive::list(&location.open()?.1, out),
            Self::Describe(location) => archive::describe(&location.open()?.1, out),
            Self::Verify(location) => archive::verify(&location, out),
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

/// Where a server listens that was told nothing else.
const AT_DEFAULT: &str = "127.0.0.1:6379";

/// A running server.
#[derive(clap::Args)]
struct At {
    /// Its port for clients, as HOST:PORT
    #[arg(long, default_value = AT_DEFAULT, env = "QUORING_AT")]
    at: String,
    /// The user to log in as, if not `default`
    #[arg(long, env = "QUORING_USER")]
    user: Option<String>,
    /// The user's password; better in the environment as QUORING_PASSWORD, or as
    /// QUORING_REQUIREPASS, which the server reads too
    #[arg(long)]
    password: Option<String>,
    #[command(flatten)]
    tls: tls::TlsFlags,
}

impl At {
    fn server(self) -> anyhow::Result<status::Server> {
        // A variable that is set to nothing says nothing.
        let at = if self.at.is_empty() { AT_DEFAULT } else { &self.at };
        let (host, port) = at.rsplit_once(':').context("--at is HOST:PORT")?;
        let port = port.parse().context("--at is HOST:PORT")?;
        // An address of IPv6 is in brackets.
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let given = |name: &str| std::env::var(name).ok().filter(|text| !text.is_empty());
        let password = self.password.or_else(|| given("QUORING_PASSWORD"));
        let password = password.or_else(|| given("QUORING_REQUIREPASS"));
        let user = self.user.filter(|name| !name.is_empty());
        Ok(status::Server { host: host.into(), port, user, password, tls: self.tls.connector()? })
    }
}

/// Bytes shown of a key or value, unless `--full`.
const SHOWN_BYTES_MAX: usize = 64;

fn main() -> ExitCode {
    let flags = Flags::parse();
    let mut out = BufWriter::new(std::io::stdout().lock());
    let result = run(flags.action, &mut out);
    let result = result.and_then(|sound| Ok(out.flush().map(|()| sound)?));
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        // Who reads the output has seen enough.
        Err(error) if is_closed_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("quoring-ctl: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run(action: Action, out: &mut impl Write) -> anyhow::Result<bool> {
    match action {
        Action::Restore { options, at } => restore::restore(&options, &at.server()?, out),
        Action::UndoFlush { options, at } => undo_flush::run(&options, &at.server()?, out),
        Action::Archive(action) => action.run(out),
        Action::Encryption(EncryptionAction::Rotate(at)) => {
            encryption::order(&at.server()?, "ROTATE", out)
        }
        Action::Encryption(EncryptionAction::Rewrap(at)) => {
            encryption::order(&at.server()?, "REWRAP", out)
        }
        Action::Log { paths, full, key } => {
            log::print(&paths, &key, if full { usize::MAX } else { SHOWN_BYTES_MAX }, out)
        }
        Action::Status { at, host, port } => at.server().and_then(|mut server| {
            server.host = host.unwrap_or(server.host);
            server.port = port.unwrap_or(server.port);
            Ok(status::print(&server, out)? & unfinished::print(&server, out)?)
        }),
        Action::Import { options, at } => import::import(&options, &at.server()?, out),
        Action::Migrate { options, at } => migrate::migrate(&options, &at.server()?, out),
        Action::Export { options, at } => export::export(&options, &at.server()?, out),
        Action::Ready(at) => status::ready(&at.server()?, out),
        Action::Init(at) => nodes::init(&at.server()?, out),
        Action::Grow { options, at } => grow::grow(&options, &at.server()?, out),
        Action::Nodes(at) => nodes::print(&at.server()?, out),
        Action::AddNode => nodes::say_how_to_add(out),
        Action::RemoveNode { node, wait, at } => nodes::remove(&at.server()?, node, wait, out),
        Action::Drain { node, wait, at } => nodes::drain(&at.server()?, node, wait, out),
        Action::Undrain { node, at } => nodes::undrain(&at.server()?, node, out),
        Action::Shard(action) => action.run(out),
        Action::Split { options, at } => tools::ctl::split::split(&options, &at.server()?, out),
        Action::RaiseVersion { version, at } => nodes::raise_version(&at.server()?, version, out),
        Action::ForceQuorum { directory, yes_i_accept_losing_acknowledged_writes } => {
            nodes::force_quorum(&directory, yes_i_accept_losing_acknowledged_writes, out)
        }
        Action::Detach { directory } => nodes::detach(&directory, out),
        Action::Moved { directory, yes_the_original_is_stopped_for_good } => {
            nodes::adopt_moved(&directory, yes_the_original_is_stopped_for_good, out)
        }
        Action::Token { directory, file, yes_all_nodes_run_this_program, key } => {
            token::replace(&directory, file.as_deref(), yes_all_nodes_run_this_program, &key, out)
        }
        Action::Repair { directory, yes_i_accept_losing_acknowledged_writes, key } => {
            verify::repair(&directory, &key, yes_i_accept_losing_acknowledged_writes, out)
        }
        Action::Rescue { directory, key } => rescue::rescue(&directory, &key, out),
        Action::Verify { directory, key } => verify::verify(&directory, &key, out),
    }
}

fn is_closed_pipe(error: &anyhow::Error) -> bool {
    let io = error.downcast_ref::<std::io::Error>();
    io.is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}
