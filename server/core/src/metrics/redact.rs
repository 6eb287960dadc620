//! Identifies secret command arguments, which must not be stored or shown.

use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::property::Property;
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

pub(crate) fn is_secret(spec: &CommandSpec, args: Args<'_>, index: usize) -> bool {
    match spec.run {
        Run::Server(ServerCommand::Auth) => index > 0,
        Run::Server(ServerCommand::Hello) => {
            (index.saturating_sub(2)..index).any(|earlier| earlier >= 1 && args.is(earlier, "auth"))
        }
        Run::Server(ServerCommand::Nodes) => {
            index > 1 && (args.is(1, "grow") || args.is(1, "restore"))
        }
        Run::Server(ServerCommand::NodeToken) => index > 1,
        Run::Server(ServerCommand::Migrate) => {
            index > 6
                && (args.is(index - 1, "auth")
                    || (index - 2..index).any(|index| args.is(index, "auth2")))
        }
        _ if spec.is(Property::SecretSettings) => {
            index >= 3
                && index % 2 == 1
                && SECRET_SETTINGS.iter().any(|name| args.is(index - 1, name))
        }
        _ if spec.is(Property::SecretArguments) => index > 1,
        // The tested command may itself contain secrets.
        _ if spec.is(Property::SecretCommand) => index > 3,
        _ => false,
    }
}
