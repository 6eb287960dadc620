//! `quoring-ctl`, the admin tool. Exit codes: 0 healthy, 1 problem found, 2 unable to check.

mod groups;

use std::ffi::OsString;
use std::io::{BufWriter, ErrorKind, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use groups::{ArchiveAction, ShardAction};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tools::ctl::encryption::KeyFlags;
use tools::ctl::members::Addresses;
use tools::ctl::plan::profile::{self, Scope};
use tools::ctl::server_flags::ServerFlags;
use tools::ctl::shards::{self, WaitFlags};
use tools::ctl::{
    client_drain, console, delete, dev, doctor, encryption, events, export, grow, import, log,
    migrate, nodes, plan, promote, rescue, restore, rotate, status, token, undo_flush, verify,
};

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator::new();

/// Administer Quoring servers, clusters, backups and data directories
#[derive(Parser)]
#[command(name = "quoring-ctl", version)]
struct Flags {
    #[command(subcommand)]
    action: Action,
    /// File with a cluster's nodes, login and keys, as `plan` writes it
    #[arg(long, global = true, env = "QUORING_PROFILE", value_name = "FILE")]
    profile: Option<OsString>,
}

#[derive(Subcommand)]
enum Action {
    /// Print the records of log segments and check that they form a chain
    Log {
        /// Segments, or directories of them (core-0)
        #[arg(required = true)]
        paths: Vec<PathBuf>,
        /// Do not truncate keys and values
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
        at: ServerFlags,
    },
    /// Follow a running Redis or Valkey, then cut over without a lost write
    Migrate {
        #[command(flatten)]
        options: Box<migrate::Options>,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Undo an interrupted import or migration with --map-db: empty its databases, and open them
    Discard {
        /// The target's databases; stop the command that was filling them first
        #[arg(long, value_name = "NUMBER", value_delimiter = ',', required = true)]
        db: Vec<u16>,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Keep the Redis or Valkey at --at equal to an archived database, then cut over to it
    #[command(mut_arg("at", |at| at.required(true).default_value(None).env(None)))]
    Mirror {
        #[command(flatten)]
        options: tools::ctl::mirror::Options,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Print an archive's committed changes as JSON lines
    Changes(tools::ctl::changes::Options),
    /// Write a running server's or cluster's data to an RDB file
    Export {
        #[command(flatten)]
        options: export::Options,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Restore a point in time from an archive, into a new directory or a running server
    Restore {
        #[command(flatten)]
        options: restore::Options,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Restore the keys that FLUSHALL or FLUSHDB deleted, keeping all later writes
    UndoFlush {
        #[command(flatten)]
        options: undo_flush::Options,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Delete the keys that match a pattern, in slices
    DeleteKeys {
        #[command(flatten)]
        options: delete::Options,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Make a standby the primary
    Promote {
        #[command(flatten)]
        options: promote::Options,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Point a standby at another archive, whose data replaces its own
    Follow {
        #[command(flatten)]
        options: promote::FollowOptions,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Restore the shards that have lost most of their replicas, while the others keep serving
    RestoreShard {
        #[command(flatten)]
        options: shards::restore::Options,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// List, verify, mark or expire an archive
    #[command(subcommand)]
    Archive(ArchiveAction),
    /// Rotate, rewrap or retire a node's encryption keys
    #[command(subcommand)]
    Encryption(encryption::Action),
    /// Show the health of a running server, and of all members of its cluster
    Status {
        /// Print the verdict, the findings, the nodes and the shards as JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Show the busiest users, clients, commands and keys, and slow commands, of all nodes
    Top {
        #[command(flatten)]
        options: tools::ctl::top::Options,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Run redis-cli or valkey-cli with this address, login and TLS
    Cli {
        #[command(flatten)]
        at: ServerFlags,
        /// A command, or flags for that program [default: an interactive session]
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Show the cluster's history: leaders, members, settings, flushes and the archive
    Events {
        #[command(flatten)]
        options: events::Options,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Serve a read-only web console; people log in there as ACL users
    Console {
        #[command(flatten)]
        options: console::Options,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Run a local cluster with its console, for trials
    Dev(dev::Options),
    /// Exit with 0 if the node serves clients; otherwise print the reason
    Ready(ServerFlags),
    /// Write the bundles, profile and recovery kit of a secure cluster
    Plan(plan::Options),
    /// Set this machine up from its bundle, or renew its certificate
    Install(plan::install::Options),
    /// Form a cluster from waiting nodes; with --profile, also rehearse a restore
    Init(ServerFlags),
    /// Compare a cluster with its kit, and apply the differences one node at a time
    Apply(Box<plan::apply::Options>),
    /// Convert a running standalone server into the first node of a cluster
    Grow {
        #[command(flatten)]
        options: grow::Options,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// List the cluster's members
    Nodes(ServerFlags),
    /// Exit with 0 if every shard keeps a majority without this node; otherwise print the reason
    CanStop {
        #[command(flatten)]
        options: tools::ctl::can_stop::Options,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Explain how to add a node with --join
    AddNode,
    /// Remove a node from the cluster; run it against any remaining node
    RemoveNode {
        /// The node's number or name
        node: String,
        #[command(flatten)]
        wait: WaitFlags,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Transfer leadership away from a node; it then leads only if no other node can
    Drain {
        /// The node's number or name
        node: String,
        /// Also make the node unready, and close its clients' connections when they are idle
        #[arg(long)]
        clients: bool,
        #[command(flatten)]
        addresses: Addresses,
        #[command(flatten)]
        wait: WaitFlags,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Allow a drained node to become leader again, and make it ready for clients
    Undrain {
        /// The node's number or name
        node: String,
        #[command(flatten)]
        addresses: Addresses,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Make a read replica a voter
    PromoteNode {
        /// The node's number or name
        node: String,
        #[command(flatten)]
        wait: WaitFlags,
        #[command(flatten)]
        at: ServerFlags,
    },
    #[command(flatten)]
    Shard(ShardAction),
    /// Increase the number of shards while clients are served
    Split {
        #[command(flatten)]
        options: tools::ctl::split::Options,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Raise the cluster version after upgrading all nodes; irreversible
    RaiseVersion {
        /// Target version [default: the newest that a node supports, or 11 from below that]
        version: Option<u16>,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Recover from permanent quorum loss with one surviving node; may lose writes
    ForceQuorum {
        /// The --dir of the survivor, whose server is stopped
        directory: PathBuf,
        #[arg(long)]
        yes_i_accept_losing_acknowledged_writes: bool,
    },
    /// Convert a copy of a node's data directory for use by a standalone server
    Detach {
        /// The --dir of the copy, whose server is stopped
        directory: PathBuf,
    },
    /// Confirm that a copied data directory replaces its original
    Moved {
        /// The --dir of the copy, whose server is stopped
        directory: PathBuf,
        #[arg(long)]
        yes_the_original_is_stopped_for_good: bool,
    },
    /// Replace the cluster token on all running nodes
    RotateToken {
        #[command(flatten)]
        options: rotate::TokenOptions,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Switch all running nodes and the archive to a new key-encrypting key
    RotateKey {
        #[command(flatten)]
        options: rotate::KeyOptions,
        #[command(flatten)]
        at: ServerFlags,
    },
    /// Set the cluster token in a stopped node's directory
    Token {
        /// The node's --dir, whose server is stopped
        directory: PathBuf,
        /// File with the new token on one line [default: standard input]
        #[arg(long)]
        file: Option<PathBuf>,
        /// Has no effect
        #[arg(long)]
        yes_all_nodes_run_this_program: bool,
        #[command(flatten)]
        key: KeyFlags,
    },
    /// Measure this machine's disk, and name what would slow a server
    Doctor {
        /// The server's --dir, or another directory on its volume
        directory: PathBuf,
    },
    /// Repair a corrupt or truncated log, and report what is lost
    Repair {
        /// The server's --dir, while it is stopped
        directory: PathBuf,
        #[arg(long)]
        yes_i_accept_losing_acknowledged_writes: bool,
        #[command(flatten)]
        key: KeyFlags,
    },
    /// Create a full-access login for a node's next start
    Rescue {
        /// The node's --dir
        directory: PathBuf,
        #[command(flatten)]
        key: KeyFlags,
    },
    /// Check a data directory for corruption
    Verify {
        /// The server's --dir
        directory: PathBuf,
        #[command(flatten)]
        key: KeyFlags,
    },
}

/// Bytes shown of a key or value, unless `--full`.
const SHOWN_BYTES_MAX: usize = 64;

/// The sections of `--help`. `tools/package/manual` finds them by the word "commands".
const GROUPS: [(&str, &[&str]); 9] = [
    ("Daily", &["status", "top", "events", "console", "cli", "can-stop", "apply"]),
    ("Backup", &["archive", "restore", "undo-flush", "restore-shard"]),
    ("Setup", &["plan", "install", "init", "doctor", "ready", "dev"]),
    (
        "Membership",
        &["nodes", "add-node", "remove-node", "promote-node", "drain", "undrain", "raise-version"],
    ),
    ("Scaling", &["grow", "split", "shards", "leaders", "move-shard", "balance"]),
    ("Data", &["import", "export", "migrate", "discard", "mirror", "changes", "delete-keys"]),
    ("Standby", &["promote", "follow"]),
    ("Security", &["rotate-token", "rotate-key", "encryption", "token", "rescue"]),
    ("Repair", &["verify", "log", "repair", "force-quorum", "detach", "moved"]),
];

/// Each command takes its consent as `--yes`. A longer flag that names the harm remains valid.
fn with_short_consent(command: clap::Command) -> clap::Command {
    let is_consent = |arg: &Arg| arg.get_long().is_some_and(|it| it.starts_with("yes-"));
    let has_short = command.get_arguments().any(|arg| arg.get_long() == Some("yes"));
    command
        .mut_args(|arg| if is_consent(&arg) && !has_short { arg.visible_alias("yes") } else { arg })
        .mut_subcommands(with_short_consent)
}

/// The parser, with grouped help: clap has only one heading for all subcommands.
fn command() -> clap::Command {
    let command = with_short_consent(Flags::command());
    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n");
    for (title, names) in GROUPS {
        template += &format!("\n{title} commands:\n");
        for name in names {
            let about = command.find_subcommand(name).and_then(clap::Command::get_about);
            template += &format!("  {name:<15}{}\n", about.cloned().unwrap_or_default());
        }
    }
    command.help_template(template + "\nOptions:\n{options}")
}

/// With a profile, a command that needs an archive defaults to the plan's.
fn with_planned_archive(command: clap::Command) -> clap::Command {
    fn set_default(command: clap::Command, archive: &'static str) -> clap::Command {
        let is_archive =
            |arg: &Arg| arg.get_id() == "archive" && arg.is_positional() && arg.is_required_set();
        let has_archive = command.get_arguments().any(is_archive);
        command
            .allow_missing_positional(has_archive)
            .mut_args(|arg| {
                if is_archive(&arg) { arg.required(false).default_value(archive) } else { arg }
            })
            .mut_subcommands(|inner| set_default(inner, archive))
    }
    // The help must show the default too, so --help may not end this pass.
    let help = Arg::new("help").short('h').long("help").action(ArgAction::SetTrue).global(true);
    let lenient = command.clone().disable_help_flag(true).arg(help).ignore_errors(true);
    let Ok(early) = lenient.try_get_matches() else { return command };
    let is_recovery = early
        .subcommand_matches("restore")
        .is_some_and(|restore| restore.value_source("cluster") == Some(ValueSource::CommandLine));
    let profile = early.get_one::<OsString>("profile").filter(|path| !path.is_empty());
    match profile.and_then(|path| profile::default_archive(path.as_ref(), is_recovery)) {
        Some(archive) => set_default(command, archive.leak()),
        None => command,
    }
}

impl Action {
    /// Whether the output is the command's only result.
    fn only_prints(&self) -> bool {
        matches!(
            self,
            Action::Log { .. }
                | Action::Changes(_)
                | Action::Events { .. }
                | Action::Top { .. }
                | Action::Restore { options: restore::Options { print: true, .. }, .. }
                | Action::DeleteKeys { options: delete::Options { dry_run: true, .. }, .. }
                | Action::Nodes(_)
                | Action::Shard(ShardAction::Shards(_))
                | Action::Archive(ArchiveAction::List(_) | ArchiveAction::Describe(_))
        )
    }
}

fn main() -> ExitCode {
    let matches = with_planned_archive(command()).get_matches();
    let flags = Flags::from_arg_matches(&matches).unwrap_or_else(|it| it.exit());
    if let Err(error) = runtime::arguments::hide_secrets(|flag| flag.ends_with("password")) {
        eprintln!("warning: the password stays visible in the process list: {error}");
    }
    // Each value file stays open.
    let maximum = getrlimit(Resource::Nofile).maximum;
    _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let mut out = BufWriter::new(std::io::stdout().lock());
    let only_prints = flags.action.only_prints();
    let result =
        run_with_profile(flags, &matches, &mut out).and_then(|is_healthy| match out.flush() {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.into()),
            _ => Ok(is_healthy),
        });
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        // The reader closed the pipe, as `head` does. Any other command would be left unfinished.
        Err(error) if only_prints && is_closed_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("quoring-ctl: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn run_with_profile(
    flags: Flags,
    matches: &ArgMatches,
    out: &mut impl Write,
) -> anyhow::Result<bool> {
    let Some(path) = flags.profile.filter(|path| !path.is_empty()) else {
        return run(flags.action, out);
    };
    let scope = match flags.action {
        Action::Plan(_) | Action::Install(_) | Action::Dev(_) => return run(flags.action, out),
        // Its --at is a Redis, which must not get the cluster's password.
        Action::Mirror { .. } => Scope::Archive,
        _ => Scope::of(matches),
    };
    profile::apply(path.as_ref(), scope)?;
    match flags.action {
        Action::Init(at) => plan::init::run(&at.server()?, out),
        action => run(action, out),
    }
}

fn run(action: Action, out: &mut impl Write) -> anyhow::Result<bool> {
    match action {
        Action::Restore { options, at } => restore::restore(&options, &at.server()?, out),
        Action::Discard { db, at } => tools::ctl::loading::discard(&db, &at.server()?, out),
        Action::UndoFlush { options, at } => undo_flush::run(&options, &at.server()?, out),
        Action::RestoreShard { options, at } => shards::restore::run(&options, &at.server()?, out),
        Action::DeleteKeys { options, at } => delete::run(&options, &at.server()?, out),
        Action::Promote { options, at } => promote::promote(&options, &at.server()?, out),
        Action::Follow { options, at } => promote::follow(&options, &at.server()?, out),
        Action::Events { options, at } => events::print(&options, &at.server()?, out),
        Action::Top { options, at } => tools::ctl::top::run(&options, at.server()?, out),
        Action::Cli { at, arguments } => tools::ctl::cli::run(&arguments, at),
        Action::Console { options, at } => console::run(&options, at.server()?, out),
        Action::Doctor { directory } => doctor::run(&directory, out),
        Action::Plan(options) => plan::run(&options, out),
        Action::Install(options) => plan::install::run(&options, out),
        Action::Apply(options) => Ok(plan::apply::run(&options, out)?),
        Action::Dev(options) => dev::run(&options, out),
        Action::RotateToken { options, at } => rotate::token(&options, &at.server()?, out),
        Action::RotateKey { options, at } => rotate::key(&options, &at.server()?, out),
        Action::Archive(action) => action.run(out),
        Action::Encryption(action) => action.run(out),
        Action::Log { paths, full, key } => {
            log::print(&paths, &key, if full { usize::MAX } else { SHOWN_BYTES_MAX }, out)
        }
        Action::Status { json, at } => {
            at.server().and_then(|it| status::print_cluster(&it, json, out))
        }
        Action::Import { options, at } => import::import(&options, &at.server()?, out),
        Action::Migrate { options, at } => migrate::migrate(&options, &at.server()?, out),
        Action::Mirror { options, at } => tools::ctl::mirror::run(&options, &at.server()?, out),
        Action::Changes(options) => tools::ctl::changes::run(&options, out),
        Action::Export { options, at } => export::export(&options, &at.server()?, out),
        Action::Ready(at) => status::ready(&at.server()?, out),
        Action::Init(at) => nodes::init(&at.server()?, out),
        Action::Grow { options, at } => grow::grow(&options, &at.server()?, out),
        Action::Nodes(at) => nodes::print(&at.server()?, out),
        Action::AddNode => nodes::say_how_to_add(out),
        Action::RemoveNode { node, wait, at } => {
            let server = at.server()?;
            let node = nodes::resolve(&server, &node)?;
            client_drain::before(&server, node, wait, out, |out| {
                nodes::remove(&server, node, wait, out)
            })
        }
        Action::CanStop { options, at } => tools::ctl::can_stop::run(&options, &at.server()?, out),
        Action::Drain { node, clients, addresses, wait, at } => {
            let server = at.server()?;
            let node = nodes::resolve(&server, &node)?;
            match clients {
                true => client_drain::drain(&server, &addresses, node, wait, out),
                false => nodes::drain(&server, node, wait, out),
            }
        }
        Action::Undrain { node, addresses, at } => {
            let server = at.server()?;
            let node = nodes::resolve(&server, &node)?;
            client_drain::undrain(&server, &addresses, node, out)?;
            nodes::undrain(&server, node, out)
        }
        Action::PromoteNode { node, wait, at } => {
            let server = at.server()?;
            nodes::promote(&server, nodes::resolve(&server, &node)?, wait, out)
        }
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
        Action::Token { directory, file, key, .. } => {
            token::replace(&directory, file.as_deref(), &key, out)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_lists_every_command_once() {
        let mut command = command();
        let help = command.render_help().to_string();
        let names = command.get_subcommands().map(clap::Command::get_name);
        for name in names.filter(|name| *name != "help") {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}: {help}");
        }
    }

    #[test]
    fn yes_gives_the_consent_of_each_longer_flag() {
        for flag in ["--yes", "--yes-the-original-is-stopped-for-good"] {
            let matches = command().get_matches_from(["quoring-ctl", "moved", "data", flag]);
            let action = Flags::from_arg_matches(&matches).unwrap().action;
            assert!(matches!(
                action,
                Action::Moved { yes_the_original_is_stopped_for_good: true, .. }
            ));
        }
        command().debug_assert();
    }
}
