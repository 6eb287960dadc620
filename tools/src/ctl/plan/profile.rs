//! `--profile`: a file that stands for the flags of a cluster's connection and archive.
//!
//! The tool runs itself again with their environment variables. So a flag overrides the profile,
//! and no secret appears among the arguments.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ArgMatches;
use clap::parser::ValueSource;
use serde::{Deserialize, Serialize};

use super::files;
use super::kit::{self, Kit, Plan, Texts};
use crate::ctl::client::{Link, Server};

/// Set for the second run.
const APPLIED: &str = "QUORING_PROFILE_APPLIED";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings that are also flags of the tool.
const STORE_SETTINGS: [&str; 8] = [
    "archive-ca-file",
    "archive-checksum",
    "archive-endpoint",
    "archive-instance-metadata",
    "archive-path-style",
    "archive-region",
    "archive-sse",
    "archive-sse-kms-key-id",
];

/// Relative paths start in the profile's directory.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Profile {
    nodes: Vec<String>,
    user: Option<String>,
    password_file: Option<PathBuf>,
    cacert: Option<PathBuf>,
    encryption_key_file: Option<PathBuf>,
    aws_credentials_file: Option<PathBuf>,
    #[serde(default)]
    store: Texts,
}

/// What a command takes from a profile. Each includes the earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Scope {
    Archive,
    Login,
    Address,
}

impl Scope {
    /// By the command's `--at`.
    pub fn of(matches: &ArgMatches) -> Scope {
        match matches.subcommand() {
            Some((_, inner)) => Scope::of(inner),
            None if matches.ids().all(|id| id != "at") => Scope::Archive,
            None if matches.value_source("at") == Some(ValueSource::CommandLine) => Scope::Login,
            None => Scope::Address,
        }
    }
}

/// Returns only in the second run, or with an error.
pub fn apply(path: &Path, scope: Scope) -> Result<()> {
    if std::env::var_os(APPLIED).is_some() {
        return Ok(());
    }
    let profile: Profile = files::read_toml(path)?;
    let locate = |file: &Option<PathBuf>| file.as_ref().map(|file| path.with_file_name(file));
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args_os().skip(1)).env(APPLIED, "1");
    for (name, value) in &profile.store {
        ensure!(STORE_SETTINGS.contains(&&**name), "{}: unknown setting {name}", path.display());
        command.env(format!("QUORING_{}", name.to_uppercase().replace('-', "_")), value);
    }
    if let Some(file) = locate(&profile.encryption_key_file) {
        command.env("QUORING_ENCRYPTION_KEY", format!("file:{}", file.display()));
    }
    if let Some(file) = locate(&profile.aws_credentials_file) {
        command.env("AWS_SHARED_CREDENTIALS_FILE", file).env("AWS_PROFILE", "default");
        command.env("AWS_CONFIG_FILE", "/dev/null");
    }
    if scope >= Scope::Login {
        if let Some(file) = locate(&profile.password_file) {
            command.env("QUORING_PASSWORD", files::read(&file)?).env_remove("QUORING_USER");
        }
        command.envs(profile.user.iter().map(|user| ("QUORING_USER", user)));
        command.envs(locate(&profile.cacert).map(|file| ("QUORING_CACERT", file)));
    }
    if scope == Scope::Address {
        command.env("QUORING_AT", profile.choose_node()?);
    }
    Err(command.exec()).context("cannot apply the profile")
}

impl Profile {
    pub fn of(kit: &Kit, plan: &Plan) -> Result<Profile> {
        let file = |name| kit.has(name).then(|| Path::new(kit::DIRECTORY).join(name));
        let mut store = plan.settings.clone();
        store.retain(|name, _| STORE_SETTINGS.contains(&&**name));
        Ok(Profile {
            nodes: plan.addresses(plan.config()?.tls.port),
            user: None,
            password_file: file(kit::PASSWORD),
            cacert: file(kit::CA_CERTIFICATE),
            encryption_key_file: file(kit::DATA_KEY),
            aws_credentials_file: file(kit::CREDENTIALS),
            store,
        })
    }

    /// The first that takes a connection. If none does, the command may still work offline.
    fn choose_node(&self) -> Result<&str> {
        let first = self.nodes.first().context("the profile has no nodes")?;
        let plain = Server { host: String::new(), port: 0, user: None, password: None, tls: None };
        let listens = |node: &&String| {
            plain.at(node).is_some_and(|server| Link::connect(&server, CONNECT_TIMEOUT).is_ok())
        };
        let node = self.nodes.iter().find(listens).unwrap_or(first);
        if node != first {
            eprintln!("note: {first} is unreachable; using {node}");
        }
        Ok(node)
    }
}
