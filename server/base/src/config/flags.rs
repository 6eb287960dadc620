//! The command line and the configuration file. A flag wins over the file, the file over the
//! default.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use clap::builder::OsStringValueParser;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches};
use engine::command::glob;

use super::access::USER;
use super::cluster::{Cluster, Token};
use super::disabled_commands::RENAME_COMMAND;
use super::fixed::FIXED;
use super::join::Join;
use super::nearest::nearest;
use super::redis_conf::{self, is_redis_conf};
use super::redis_files::{self, RedisFiles};
use super::redis_flags::{self, Words};
use super::settings::{self, PASSWORD, Setting, TOPICS};
use super::{ClusterOptions, Config, Durability, rewrite};
use crate::limits::CORES_MAX;
use crate::limits::MEMBER_ENTRY;
use crate::machine::toml_fault::toml_fault;
use crate::text::read_text;

/// Names and values of settings. A value need not be text.
type NamedValues = Vec<(String, Vec<u8>)>;

/// The parsed command line.
#[derive(Debug, Default)]
pub struct Flags {
    file: Option<PathBuf>,
    values: NamedValues,
    from_env: NamedValues,
    /// Ignored redis-server flags.
    ignored: Vec<String>,
    /// The patterns of `--include`.
    includes: Vec<String>,
    /// Some settings were written for Redis, whose default `dir` is the working directory.
    is_for_redis: bool,
}

/// An invalid setting, with the remedy.
#[derive(Debug, PartialEq, Eq)]
pub struct ConfigError(pub String);

impl std::fmt::Display for ConfigError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ConfigError {}

impl Flags {
    /// Parses the command line. Prints and exits on `--help` or an error.
    pub fn from_command_line() -> Flags {
        let command = command();
        let (arguments, ignored) = redis_flags::split(std::env::args_os(), flag_arity)
            .unwrap_or_else(|why| command.clone().error(ErrorKind::InvalidValue, why).exit());
        let is_for_redis = !ignored.is_empty() || std::env::args_os().any(is_persistence_flag);
        Flags { ignored, is_for_redis, ..Flags::from_matches(&command.get_matches_from(arguments)) }
    }

    fn from_matches(matches: &ArgMatches) -> Flags {
        let names =
            settings::rows().filter(|setting| setting.is_told()).map(|setting| setting.name);
        let words = |name: &str| {
            let words: Vec<&OsStr> = matches.get_many::<OsString>(name)?.map(|w| &**w).collect();
            Some((name.to_owned(), words.join(OsStr::new(" ")).into_vec()))
        };
        let names = names.chain(redis_files::SETTINGS.map(|(name, _)| name));
        let values = names.chain(FIXED.iter().map(|fixed| fixed.name)).filter_map(words);
        let file = matches.get_one::<OsString>("config").map(PathBuf::from);
        let repeated = [USER, RENAME_COMMAND].into_iter().flat_map(|name| {
            let lines = matches.get_many::<OsString>(name).into_iter().flatten();
            lines.map(move |line| (name.into(), line.clone().into_vec()))
        });
        let values: NamedValues = values.chain(repeated).collect();
        let is_from_env = |name: &str| matches.value_source(name) == Some(ValueSource::EnvVariable);
        let from_env = values.iter().filter(|(name, _)| is_from_env(name)).cloned().collect();
        let includes = matches.get_many::<OsString>(INCLUDE).into_iter().flatten();
        let includes = includes.map(|pattern| pattern.to_string_lossy().into()).collect();
        Flags { file, values, from_env, includes, ..Flags::default() }
    }

    /// Builds the effective configuration; `processors` is the number of available CPUs.
    pub fn into_config(self, processors: usize) -> Result<Config, ConfigError> {
        self.into_config_with(|_| processors)
    }

    /// Like [`Flags::into_config`]. `default_cores` is asked unless `cores` or `cpus` is set.
    pub fn into_config_with(
        mut self,
        default_cores: impl FnOnce(&Config) -> usize,
    ) -> Result<Config, ConfigError> {
        let mut config = Config { cores: 0, fits_segments: true, ..Config::default() };
        check_variable_names()?;
        log_ignored_settings("command line", &self.ignored);
        let mut redis_files = RedisFiles::default();
        redis_files.take_from(&mut self.values);
        let names_dir = |values: &NamedValues| values.iter().any(|(name, _)| name == "dir");
        let mut has_dir = names_dir(&self.values);
        for path in &self.files()? {
            let (mut values, is_for_redis) = read_file(path)?;
            redis_files.take_from(&mut values);
            self.is_for_redis |= is_for_redis;
            has_dir |= names_dir(&values);
            let secrets = [PASSWORD, USER, settings::PASSPHRASE, settings::TOKEN];
            if values.iter().any(|(name, _)| secrets.contains(&name.as_str())) {
                warn_if_public(path);
            }
            // These come last, so that no later `disabled-commands` replaces them.
            self.values.extend(values.extract_if(.., |(name, _)| name == RENAME_COMMAND));
            settings::take_all(&mut config, values).map_err(ConfigError)?;
        }
        config.file = self.file.map(|path| std::path::absolute(&path).unwrap_or(path));
        let dir_of_files = config.dir.clone();
        let rows = self.values.iter().filter_map(|(name, _)| settings::find_cluster_row(name));
        config.overrides.flag_names = rows.map(|setting| setting.name).collect();
        settings::take_all(&mut config, self.values).map_err(ConfigError)?;
        config.cores_min = (config.cores == 0 && config.cpus.is_empty()).then_some(1);
        config.cores = match (config.cores, config.cpus.len()) {
            (0, 0) if config.cores_max > 0 => config.cores_max,
            (0, 0) => default_cores(&config).clamp(1, CORES_MAX),
            (0, 1) => {
                tracing::warn!("cpus names one CPU, so there is one core. For a count, set cores");
                1
            }
            (0, listed) => listed.min(CORES_MAX),
            (cores, _) => cores,
        };
        config.of_environment = self.from_env;
        config.merge_cluster_options().map_err(ConfigError)?;
        config.access.read_users(&config.dir).map_err(ConfigError)?;
        check(&config)?;
        if config.durability != Durability::None && !config.dir.join("node.toml").exists() {
            redis_files.require_absent(&config.dir).map_err(ConfigError)?;
            let here = Path::new(".");
            if !has_dir && self.is_for_redis {
                redis_files.require_absent(here).map_err(ConfigError)?;
            } else if let Some(found) =
                redis_files.describe(if has_dir { &dir_of_files } else { here })
            {
                tracing::warn!("starting empty: {found}");
            }
        }
        Ok(config)
    }

    /// The configuration file, then the included ones.
    fn files(&self) -> Result<Vec<PathBuf>, ConfigError> {
        let mut files = Vec::from_iter(self.file.clone());
        for pattern in &self.includes {
            let explain = |error| ConfigError(format!("--include {pattern}: {error}"));
            files.extend(expand_include(pattern).map_err(explain)?);
        }
        Ok(files)
    }
}

fn is_persistence_flag(argument: OsString) -> bool {
    let starts = |start: &&str| argument.as_encoded_bytes().starts_with(start.as_bytes());
    ["--save", "--append", "--dbfilename"].iter().any(starts)
}

const INCLUDE: &str = "include";

const ABOUT: &str =
    "A Redis-compatible in-memory database that acknowledges a write once it cannot be lost";

/// Builds a flag for each setting. Flags of fixed settings are accepted but hidden.
fn command() -> clap::Command {
    let to_arg = |setting: &'static Setting| {
        let default = match setting.default_text() {
            text if text.is_empty() => "none".into(),
            text => text,
        };
        let argument = flag(setting.name)
            .value_name(setting.form)
            .help(format!("{} [default: {default}]", setting.help))
            .hide(setting.second_name_of.is_some());
        if setting.form.ends_with('…') { argument.num_args(1..) } else { argument }
    };
    let topics = TOPICS.iter().flat_map(|(topic, rows)| {
        let settable = rows.iter().filter(|setting| setting.is_told());
        settable.map(move |setting| to_arg(setting).help_heading(*topic))
    });
    clap::Command::new("quoring")
        // The last of repeated flags wins, so users can override a container image's flags.
        .args_override_self(true)
        .version(env!("CARGO_PKG_VERSION"))
        .about(ABOUT)
        .arg(flag("config").value_name("FILE").help(
            "Configuration file; its keys are the flag names below. A redis.conf or valkey.conf \
             is read too",
        ))
        .args(topics)
        .arg(
            flag(USER)
                .value_name("NAME RULE…")
                .action(ArgAction::Append)
                .help_heading("Users")
                .help("Initial ACL user; may be repeated"),
        )
        .args([INCLUDE, RENAME_COMMAND].map(|name| flag(name).action(ArgAction::Append).hide(true)))
        .args(redis_files::SETTINGS.map(|(name, _)| flag(name).hide(true)))
        .args(FIXED.iter().map(|fixed| flag(fixed.name).hide(true)))
}

fn flag(name: &'static str) -> Arg {
    // Some settings accept -1 or -2.
    let argument = Arg::new(name).long(name).value_parser(OsStringValueParser::new());
    let argument = argument.allow_negative_numbers(true);
    match variable_of(name) {
        Some(variable) => argument.env(&*variable.leak()).hide_env(true),
        None => argument,
    }
}

/// The name of the environment variable that gives this setting a value, if one does.
fn variable_of(name: &str) -> Option<String> {
    let variable = format!("QUORING_{}", name.to_uppercase().replace('-', "_"));
    // Compose files set empty variables for missing values.
    let value = std::env::var_os(&variable).filter(|value| !value.is_empty())?;
    // Kubernetes sets QUORING_PORT=tcp://… for a service named quoring, and so does Docker's link.
    let is_service = value.as_encoded_bytes().starts_with(b"tcp://") && name.ends_with("port");
    // QUORING_USER is the login of the tools.
    (!is_service && name != USER).then_some(variable)
}

/// Refuses a variable that differs from a setting's name only in its underscores. Ignoring
/// `QUORING_REQUIRE_PASS` would start a server without a password.
fn check_variable_names() -> Result<(), ConfigError> {
    for (variable, value) in std::env::vars_os() {
        let Some(given) = variable.to_str().and_then(|it| it.strip_prefix("QUORING_")) else {
            continue;
        };
        let mut names = settings::rows().map(|row| row.name.to_uppercase().replace('-', "_"));
        if let Some(name) = names.find(|name| name.replace('_', "") == given.replace('_', ""))
            && name != given
            && !value.is_empty()
        {
            return Err(ConfigError(format!("QUORING_{given} must be spelt QUORING_{name}")));
        }
    }
    Ok(())
}

/// Whether there is such a flag, and how many words it takes.
fn flag_arity(name: &str) -> Option<Words> {
    let setting = settings::find(name).filter(|setting| setting.is_told());
    let names_file = ["config", INCLUDE].contains(&name) || redis_files::is_setting(name);
    match name == USER || setting.is_some_and(|setting| setting.form.ends_with('…')) {
        true => Some(Words::Some),
        false => (names_file || setting.is_some()).then_some(Words::One),
    }
}

/// Whether this setting can be given at startup.
fn is_startup_setting(name: &str) -> bool {
    settings::find(name).is_some_and(Setting::is_told)
}

/// Warns if a file with secrets is world-readable.
fn warn_if_public(path: &Path) {
    if std::fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o007 != 0) {
        let file = path.display();
        tracing::warn!("{file} has secrets and is world-readable: chmod o= {file}");
    }
}

/// The settings, and whether the file has Redis's format.
fn read_file(path: &Path) -> Result<(NamedValues, bool), ConfigError> {
    let shown = path.display();
    let text = read_text(path)
        .map_err(|e| ConfigError(format!("cannot read the configuration file {shown}: {e}")))?;
    let parsed = match is_redis_conf(&text) {
        true => parse_redis_conf(&text).map(|values| (values, true)),
        false => parse_toml(&text).map(|values| (values, false)),
    };
    parsed.map_err(|e| ConfigError(format!("configuration file {shown}: {e}")))
}

fn log_ignored_settings(source: &str, ignored: &[String]) {
    if !ignored.is_empty() {
        tracing::info!(
            "ignoring unsupported Redis settings in the {source}: {}",
            ignored.join(", ")
        );
    }
}

fn parse_redis_conf(text: &str) -> Result<NamedValues, String> {
    let read = |pattern: &str| {
        let files = expand_include(pattern).map_err(|error| error.to_string())?;
        let text =
            |file: PathBuf| read_text(&file).map_err(|it| format!("{}: {it}", file.display()));
        files.into_iter().map(text).collect()
    };
    let is_setting = |name: &str| is_startup_setting(name) || redis_files::is_setting(name);
    let parsed = redis_conf::parse(text, &is_setting, &read)?;
    log_ignored_settings("configuration file", &parsed.passed_over);
    Ok(parsed.settings)
}

/// Expands an `include` path or glob, in sorted order. A glob may match nothing.
fn expand_include(pattern: &str) -> std::io::Result<Vec<PathBuf>> {
    let is_glob = |text: &OsStr| text.as_encoded_bytes().iter().any(|byte| b"*?[".contains(byte));
    if !is_glob(pattern.as_ref()) {
        return Ok(vec![pattern.into()]);
    }
    let mut paths = vec![PathBuf::from(".")];
    for part in Path::new(pattern) {
        if !is_glob(part) {
            paths.iter_mut().for_each(|path| path.push(part));
            continue;
        }
        for folder in std::mem::take(&mut paths).into_iter().filter(|path| path.is_dir()) {
            for entry in std::fs::read_dir(folder)? {
                let path = entry?.path();
                let name = path.file_name().unwrap_or_default().as_encoded_bytes();
                if !name.starts_with(b".") && glob::matches(part.as_encoded_bytes(), name) {
                    paths.push(path);
                }
            }
        }
    }
    paths.retain(|path| path.exists());
    paths.sort();
    Ok(paths)
}

/// Parses a TOML configuration file.
fn parse_toml(text: &str) -> Result<NamedValues, String> {
    let table: toml::Table = toml::from_str(text).map_err(|error| toml_fault(text, &error))?;
    let mut values = Vec::new();
    for (name, value) in table {
        if name == USER {
            let lines: Vec<String> =
                value.try_into().map_err(|_| "user must be a list of strings, one per user")?;
            values.extend(lines.into_iter().map(|line| (USER.to_owned(), line.into_bytes())));
            continue;
        }
        if !is_startup_setting(&name) && !settings::is_known(&name) {
            let known = settings::rows().filter(|setting| setting.is_told());
            return Err(match nearest(&name, known.map(|setting| setting.name)) {
                Some(suggestion) => {
                    format!("unknown setting '{name}'; did you mean '{suggestion}'?")
                }
                None => format!("unknown setting '{name}'"),
            });
        }
        let value = to_flag_value(&name, &value)?;
        values.push((name, value));
    }
    Ok(values)
}

/// Converts a TOML value to flag syntax. Accepts quoted numbers, booleans and address lists.
fn to_flag_value(name: &str, value: &toml::Value) -> Result<Vec<u8>, String> {
    if name == PASSWORD {
        let bytes = rewrite::bytes_of(value).filter(|_| !value.is_bool());
        return bytes.ok_or_else(|| "a password must be a quoted string or a list of bytes".into());
    }
    let words = |list: &Vec<toml::Value>| {
        let word = |item: &toml::Value| match item {
            toml::Value::Integer(cpu) if name == "cpus" => Some(cpu.to_string()),
            _ => item.as_str().map(str::to_owned),
        };
        let words: Option<Vec<String>> = list.iter().map(word).collect();
        words.map(|words| words.join(" ").into_bytes())
    };
    let bytes = value.as_array().map_or_else(|| rewrite::bytes_of(value), words);
    bytes.ok_or_else(|| format!("{name} must be a number, a string, true or false, not {value}"))
}

fn check(config: &Config) -> Result<(), ConfigError> {
    let refuse = |text: String| Err(ConfigError(text));
    // Stored users may protect the server, so an existing directory is checked after recovery.
    if !config.dir.join("node.toml").exists() {
        config.check_protection().map_err(ConfigError)?;
        if config.joins_as_read_replica && config.join.is_none() {
            return refuse("read-replica needs join, with the address of a member".into());
        }
    }
    if config.is_member() && config.client_ports().any(|port| port == config.peer_port && port != 0)
    {
        let port = config.peer_port;
        return refuse(format!("peer-port {port} is also the client port: choose another"));
    }
    config.check_core_ports().and_then(|()| config.check_replica_ports()).map_err(ConfigError)?;
    if config.is_member() || config.join.is_some() {
        check_member(config)?;
    }
    Ok(())
}

impl Config {
    /// Combines the cluster options from the file, environment and flags.
    fn merge_cluster_options(&mut self) -> Result<(), String> {
        let ClusterOptions { token, join, advertise, nodes, node } =
            std::mem::take(&mut self.given);
        let token = token.as_deref();
        self.join = Join::parse(token, join.as_deref(), advertise)?;
        self.given_token = token.map(Token::of);
        // With only a token, the data directory supplies the membership.
        if nodes.is_some() || node.is_some() {
            self.set_cluster(Cluster::parse_for(&self.bind, token, node, nodes.as_deref())?);
        }
        Ok(())
    }

    /// Applies the data directory's cluster membership, if any.
    pub fn take_part(&mut self, cluster: Option<Cluster>) -> Result<(), ConfigError> {
        self.set_cluster(cluster);
        self.adjust_after_growth();
        if self.is_member() { check_member(self) } else { Ok(()) }
    }

    fn set_cluster(&mut self, cluster: Option<Cluster>) {
        let Some(cluster) = cluster else { return };
        // An explicit `peer-port` overrides the port in the member list. A node that has joined
        // with port 0 must keep the port that it has announced.
        let has_announced_port = self.join.is_some() && self.peer_port == 0;
        if self.cluster.is_none() && (!self.is_peer_port_given || has_announced_port) {
            self.peer_port = cluster.own_port().unwrap_or(self.peer_port);
        }
        self.entry = MEMBER_ENTRY;
        self.cluster = Some(cluster);
    }
}

/// Rejects settings that cluster nodes do not support.
fn check_member(config: &Config) -> Result<(), ConfigError> {
    let refuse = |text: &str| Err(ConfigError(text.into()));
    if config.durability != Durability::Sync {
        return refuse("a cluster node supports --durability sync only");
    }
    if config.client_ports().next().is_none() {
        return refuse("a cluster node needs a port or a tls-port beside its unixsocket");
    }
    Ok(())
}

#[cfg(test)]
mod tests;
