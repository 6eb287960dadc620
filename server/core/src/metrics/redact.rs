//! Identifies secret command arguments, which must not be stored or shown.

use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::spec::CommandSpec;

/// Settings whose values are secrets.
const SECRET_SETTINGS: &[&str] = &[
    "requirepass",
    "masterauth",
    "masteruser",
    "primaryauth",
    "primaryuser",
    "cluster-token",
    "tls-key-file-pass",
    "tls-client-key-file-pass",
];

pub fn is_secret(spec: &CommandSpec, args: Args<'_>, at: usize) -> bool {
    match spec.run {
        Run::Server(ServerCommand::Auth) => at > 0,
        Run::Server(ServerCommand::Hello) => {
            (at.saturating_sub(2)..at).any(|before| before >= 1 && args.is(before, "auth"))
        }
        Run::Server(ServerCommand::Nodes) => {
            at > 1 && (args.is(1, "grow") || args.is(1, "restore"))
        }
        Run::Server(ServerCommand::NodeToken) => at > 1,
        Run::Server(ServerCommand::Migrate) => {
            at > 6 && (args.is(at - 1, "auth") || (at - 2..at).any(|at| args.is(at, "auth2")))
        }
        Run::Server(ServerCommand::Config) if spec.name == "set" => {
            at >= 3 && at % 2 == 1 && SECRET_SETTINGS.iter().any(|name| args.is(at - 1, name))
        }
        _ if matches!(spec.full_name, "acl|setuser" | "acl|getuser" | "acl|deluser") => at > 1,
        // The tested command may itself contain secrets.
        _ if spec.full_name == "acl|dryrun" => at > 3,
        _ => false,
    }
}
