//! `--profile`: a file that stands for the flags of a cluster's connection and archive.
//!
//! The tool runs itself again with their environment variables. So a flag overrides the profile,
//! and no secret appears among the arguments.
//!
//! Invariant: the profile never silently replaces a variable of the caller's environment.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base::config::archive::Service;
use base::machine::tls::TlsSettings;
use base::refusal::RefusalKind;
use clap::ArgMatches;
use clap::parser::ValueSource;
use runtime::tls::client::Connector;
use serde::{Deserialize, Serialize};

use super::folder::{Folder, ON_CALL, PROFILE};
use super::kit::{self, Kit, Plan, Texts};
use super::{credentials, files};
use crate::ctl::client::{Link, Server};
use crate::ctl::members::node_of;
use crate::ctl::parallel;
use crate::ctl::status::Info;

/// For the second run: the path of the profile.
const APPLIED: &str = "QUORING_PROFILE_APPLIED";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// These would take the place of the kit's access to S3.
const AWS_OVERRIDES: [&str; 7] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
];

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
    google_credentials_file: Option<PathBuf>,
    azure_credentials_file: Option<PathBuf>,
    #[serde(default)]
    store: Texts,
}

/// What a command takes from a profile. Each includes the earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    Archive,
    Login,
    Address,
}

/// How useful a node is for a command, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Unreachable,
    /// It is frozen, was removed, or refuses this probe.
    Listens,
    Waits,
    Member,
    Ready,
    Leader,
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

/// The path of the profile that this process runs with.
pub(super) fn applied() -> Option<PathBuf> {
    std::env::var_os(APPLIED).map(PathBuf::from)
}

pub(in crate::ctl) fn is_applied() -> bool {
    applied().is_some()
}

/// The archive of a command that names none: the plan's own, or for a recovery the lost cluster's.
pub fn default_archive(profile: &Path, is_recovery: bool) -> Option<String> {
    let mut plan = Folder::beside(profile).ok()??.plan;
    if is_recovery { plan.earlier_archives.pop() } else { Some(plan.archive) }
}

/// Returns only in the second run, or with an error.
pub fn apply(path: &Path, scope: Scope) -> Result<()> {
    if is_applied() {
        return Ok(());
    }
    let profile = Profile::load(path).context("the profile of --profile or QUORING_PROFILE")?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(runtime::arguments::original().iter().skip(1)).env(APPLIED, path);
    for (name, value) in profile.variables(scope) {
        ensure!(
            variable(&name).is_none_or(|own| is_same(&own, &value)),
            "{name} is set, and differs from the profile's value. Unset it or QUORING_PROFILE, or \
             give the value as a flag"
        );
        command.env(name, value);
    }
    let Profile { aws_credentials_file, google_credentials_file, azure_credentials_file, .. } =
        &profile;
    let all = [aws_credentials_file, google_credentials_file, azure_credentials_file];
    for (service, file) in credentials::by_service(all) {
        command.env(credentials::file_variable(service), file);
    }
    if aws_credentials_file.is_some() {
        let ignored = Vec::from_iter(AWS_OVERRIDES.into_iter().filter(|it| variable(it).is_some()));
        if !ignored.is_empty() {
            eprintln!("note: using the profile's access to S3, not {}", ignored.join(", "));
        }
        AWS_OVERRIDES.iter().for_each(|name| _ = command.env_remove(name));
        command.env("AWS_PROFILE", "default").env("AWS_CONFIG_FILE", "/dev/null");
    }
    let login = profile.login()?;
    if scope >= Scope::Login {
        let own = variable("QUORING_PASSWORD")
            .filter(|it| profile.password().ok().flatten().as_ref() != Some(it));
        if own.is_some() {
            eprintln!("note: logging in with QUORING_PASSWORD, not with the profile's password");
        }
        command.envs(login.user.iter().map(|user| ("QUORING_USER", user)));
        command.envs(login.password.iter().map(|password| ("QUORING_PASSWORD", password)));
    }
    // An incomplete kit matters only to the commands that use it.
    let folder = Folder::beside(path).ok().flatten();
    if folder.as_ref().is_some_and(|it| it.plan.drill) {
        command.env("QUORING_DRILL", "yes");
    }
    if scope != Scope::Login {
        let (node, standing) = profile.choose_node(&login, scope)?;
        if scope == Scope::Address {
            command.env("QUORING_AT", node.address());
        }
        let folder = folder.filter(|_| standing >= Standing::Member);
        for fault in folder.iter().flat_map(|folder| folder.recovery_faults(&node)) {
            eprintln!("warning: {fault}");
        }
    }
    Err(command.exec()).context("cannot apply the profile")
}

/// An empty variable counts as unset.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Whether two values are equal, or name files with the same content.
fn is_same(own: &str, planned: &OsString) -> bool {
    let read = |value: &str| files::read(Path::new(value.trim_start_matches("file:"))).ok();
    own == planned || read(own).is_some_and(|text| planned.to_str().and_then(read) == Some(text))
}

impl Profile {
    pub(super) fn of(kit: &Kit, plan: &Plan) -> Result<Profile> {
        let file = |name| kit.has(name).then(|| Path::new(kit::DIRECTORY).join(name));
        let mut store = plan.settings.clone();
        store.retain(|name, _| STORE_SETTINGS.contains(&&**name));
        Ok(Profile {
            nodes: plan.addresses(plan.config()?.tls.port),
            user: None,
            password_file: file(kit::PASSWORD),
            cacert: file(kit::CA_CERTIFICATE),
            encryption_key_file: file(kit::DATA_KEY),
            aws_credentials_file: file(credentials::file_name(Service::S3)),
            google_credentials_file: file(credentials::file_name(Service::Google)),
            azure_credentials_file: file(credentials::file_name(Service::Azure)),
            store,
        })
    }

    /// Keeps a user that the operator has put into an earlier profile.
    pub(crate) fn with_login_of(self, earlier: Option<Profile>) -> Profile {
        match earlier {
            Some(Profile { user: user @ Some(_), password_file, .. }) => {
                Profile { user, password_file, ..self }
            }
            _ => self,
        }
    }

    /// Fills a directory with a profile that has none of the kit's other secrets.
    pub(crate) fn write_for_on_call(kit: &Kit, plan: &Plan, directory: &Path) -> Result<()> {
        let profile = Profile {
            user: Some(ON_CALL.into()),
            password_file: Some(kit::PASSWORD.into()),
            cacert: Some(kit::CA_CERTIFICATE.into()),
            encryption_key_file: None,
            aws_credentials_file: None,
            google_credentials_file: None,
            azure_credentials_file: None,
            store: Texts::new(),
            ..Profile::of(kit, plan)?
        };
        files::create_directory(directory)?;
        files::replace(&directory.join(kit::PASSWORD), &kit.read(kit::ON_CALL_PASSWORD)?)?;
        files::replace(&directory.join(kit::CA_CERTIFICATE), &kit.read(kit::CA_CERTIFICATE)?)?;
        files::replace(&directory.join(PROFILE), &toml::to_string(&profile)?)
    }

    /// Reads a profile, and resolves its relative paths.
    pub(super) fn load(path: &Path) -> Result<Profile> {
        let profile: Profile = files::read_toml(path)?;
        for name in profile.store.keys() {
            ensure!(
                STORE_SETTINGS.contains(&&**name),
                "{}: unknown setting {name}",
                path.display()
            );
        }
        Ok(profile.beside(path))
    }

    /// Resolves the relative paths of a profile that is stored at `path`.
    pub(crate) fn beside(self, path: &Path) -> Profile {
        let locate = |file: Option<PathBuf>| file.map(|file| path.with_file_name(file));
        Profile {
            password_file: locate(self.password_file),
            cacert: locate(self.cacert),
            encryption_key_file: locate(self.encryption_key_file),
            aws_credentials_file: locate(self.aws_credentials_file),
            google_credentials_file: locate(self.google_credentials_file),
            azure_credentials_file: locate(self.azure_credentials_file),
            ..self
        }
    }

    /// A server without an address. A login in the environment comes before the profile's.
    pub(super) fn login(&self) -> Result<Server> {
        let (user, password) = match (variable("QUORING_USER"), variable("QUORING_PASSWORD")) {
            (user, password @ Some(_)) => (user.or_else(|| self.user.clone()), password),
            (user, None) => {
                let planned = self.user.as_deref().unwrap_or("default");
                ensure!(
                    user.as_deref().is_none_or(|user| user == planned)
                        || self.password_file.is_none(),
                    "QUORING_USER is set, and the profile has the password of {planned}. Set \
                     QUORING_PASSWORD too, or unset QUORING_USER"
                );
                (user.or_else(|| self.user.clone()), self.password()?)
            }
        };
        let connect = |file: &PathBuf| {
            let settings =
                TlsSettings { ca_file: file.display().to_string(), ..Default::default() };
            Connector::new(&settings, None, false)
        };
        let tls = self.cacert.as_ref().map(connect).transpose()?;
        Ok(Server { host: String::new(), port: 0, user, password, tls })
    }

    fn password(&self) -> Result<Option<String>> {
        let Some(path) = &self.password_file else { return Ok(None) };
        let password = files::read(path)?;
        ensure!(!password.is_empty(), "the profile's password file {} is empty", path.display());
        Ok(Some(password))
    }

    /// The variables that must not contradict the caller's.
    fn variables(&self, scope: Scope) -> Vec<(String, OsString)> {
        let name_of =
            |setting: &str| format!("QUORING_{}", setting.to_uppercase().replace('-', "_"));
        let mut all =
            Vec::from_iter(self.store.iter().map(|(name, it)| (name_of(name), it.into())));
        let key = self.encryption_key_file.iter().map(|file| format!("file:{}", file.display()));
        all.extend(key.map(|source| (name_of("encryption-key"), source.into())));
        let cacert = self.cacert.iter().filter(|_| scope >= Scope::Login);
        all.extend(cacert.map(|file| (name_of("cacert"), file.into())));
        all
    }

    /// The leader, or else the most useful node. If none answers, the command may work offline.
    fn choose_node(&self, login: &Server, scope: Scope) -> Result<(Server, Standing)> {
        let own = variable("QUORING_AT").filter(|_| scope == Scope::Address);
        ensure!(
            own.iter().all(|own| self.nodes.contains(own)),
            "QUORING_AT is set, and is not one of the profile's nodes. Unset it or QUORING_PROFILE"
        );
        let nodes = self.nodes.iter().filter(|node| own.iter().all(|own| own == *node));
        let nodes =
            nodes.map(|node| login.at(node).with_context(|| format!("invalid node {node}")));
        let nodes = nodes.collect::<Result<Vec<_>>>()?;
        let standings = Vec::from_iter(parallel::map(nodes.iter(), nodes.len(), standing));
        let best = (0..nodes.len()).rev().max_by_key(|at| standings[*at]);
        let best = best.context("the profile has no nodes")?;
        if scope == Scope::Address && best > 0 && standings[0] == Standing::Unreachable {
            eprintln!(
                "note: {} is unreachable; using {}",
                nodes[0].address(),
                nodes[best].address()
            );
        }
        Ok((nodes[best].clone(), standings[best]))
    }
}

fn standing(server: &Server) -> Standing {
    let ask = || {
        Link::open_within(server, CONNECT_TIMEOUT)?.ask(&["INFO", "server", "replication"])?.text()
    };
    let Ok(info) = ask().map(|text| Info::parse(&text)) else {
        let plain = Server { tls: None, ..server.clone() };
        return Link::connect(&plain, CONNECT_TIMEOUT)
            .map_or(Standing::Unreachable, |_| Standing::Listens);
    };
    let obstacle =
        info.text("quoring_waits_for").ok().filter(|it| !RefusalKind::Incomplete.is_in(it));
    match obstacle {
        Some(why) if RefusalKind::Removed.is_in(why) => Standing::Listens,
        Some(_) if info.text("master_replid").is_err() => Standing::Waits,
        Some(_) => Standing::Member,
        None if info.number("quoring_leader").ok() == Some(node_of(&info)) => Standing::Leader,
        None => Standing::Ready,
    }
}
