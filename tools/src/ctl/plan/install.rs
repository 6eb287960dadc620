//! `quoring-ctl install`: sets a machine up from its bundle, or gives a member new files.
//!
//! Invariant: nothing is deleted, and a member is never restarted. Only `apply` reconfigures one.

mod outcome;

use std::fs;
use std::io::Write;
use std::net::{TcpListener, ToSocketAddrs};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, anyhow, bail, ensure};
use base::config::Config;
use base::directory::identity::Identity;
use toml::{Table, Value};

use super::bundle::{Bundle, CERTIFICATE, FIXED, Files, TLS_KEY};
use super::certificates::Validity;
use super::credentials::{file_name, file_variable};
use super::folder::encryption_by;
use super::kit::{DATA_KEY, Texts, config_of, read_as_server};
use super::{files, store};
use crate::ctl::client::{Server, command};
use crate::ctl::status::Info;

/// The lines of `--compare`.
pub(super) const DIFFERS: &str = "differs: ";
pub(super) const COMPARED: &str = "compared";

const CONFIG: &str = "quoring.toml";
const PACKAGE_CONFIG: &str = include_str!("../../../package/quoring.toml");
const PACKAGE_DIRECTORY: &str = "/etc/quoring";
const PACKAGE_DATA: &str = "/var/lib/quoring";
const UNIT: &str = "quoring.service";
const UNIT_DIRECTORY: &str = "/etc/systemd/system/quoring.service.d";

#[derive(clap::Args)]
pub struct Options {
    /// This machine's file from `plan`, or - for standard input
    bundle: PathBuf,
    /// Without the package: put all files here, and print the command that starts the server
    #[arg(long, value_name = "DIRECTORY")]
    prefix: Option<PathBuf>,
    #[arg(long, hide = true)]
    try_store: bool,
    /// For `apply`: name the files and settings of a member that differ, and change nothing
    #[arg(long, hide = true)]
    compare: bool,
    /// For `apply`: also write the plan's settings into a member's configuration file
    #[arg(long, hide = true)]
    reconfigure: bool,
}

struct Installation {
    bundle: Bundle,
    directory: PathBuf,
    is_packaged: bool,
    settings: Texts,
    config: Config,
    /// The machine's configuration, unless that is the package's.
    present: Option<Table>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Empty,
    /// The standalone server that the package has started, without keys.
    UnusedServer,
    Member,
}

pub fn run(options: &Options, out: &mut impl Write) -> Result<bool> {
    let bundle: Result<Bundle> = match options.bundle == Path::new("-") {
        true => files::parse_toml(&std::io::read_to_string(std::io::stdin())?),
        false => files::read_toml(&options.bundle),
    };
    let bundle = bundle.context("expected a whole HOST.bundle of quoring-ctl plan")?;
    if options.try_store {
        return store::try_requests(&bundle).map(|()| true);
    }
    let installation = Installation::new(bundle, options)?;
    let state = installation.check().and_then(|it| installation.check_store(it).map(|()| it));
    let state = state.map_err(|why| anyhow!("{why:#}. Nothing was changed"))?;
    let is_for_apply = options.compare || options.reconfigure;
    ensure!(state == State::Member || !is_for_apply, "this machine is not a member of the cluster");
    if options.compare {
        return installation.print_differences(out).map(|()| true);
    }
    installation.write_files()?;
    match state {
        State::Member if options.reconfigure => installation.reconfigure()?,
        State::Member => installation.report_update(out)?,
        _ => return installation.set_up(state, out),
    }
    Ok(true)
}

impl Installation {
    fn new(bundle: Bundle, options: &Options) -> Result<Installation> {
        let prefix = options.prefix.as_ref().map(std::path::absolute).transpose()?;
        let is_packaged = prefix.is_none();
        let data = prefix.as_ref().map_or(PACKAGE_DATA.into(), |prefix| prefix.join("data"));
        let directory = prefix.unwrap_or(PACKAGE_DIRECTORY.into());
        if is_packaged {
            ensure!(
                directory.exists() && Path::new("/run/systemd/system").exists(),
                "this needs Quoring's package and systemd. Without them, give --prefix"
            );
            ensure!(rustix::process::geteuid().is_root(), "run this as root, or give --prefix");
        }
        let settings = bundle.settings_in(&directory, &data);
        let config = config_of(&settings)?;
        let path = directory.join(CONFIG);
        let present = path.exists().then(|| files::read_toml(&path)).transpose()?;
        let packaged: Table = files::parse_toml(PACKAGE_CONFIG)?;
        let present = present.filter(|table| *table != packaged);
        Ok(Installation { bundle, directory, is_packaged, settings, config, present })
    }

    fn check(&self) -> Result<State> {
        let host = &self.bundle.host;
        let path = self.directory.join(CONFIG);
        let has_key = self.check_data_key()?;
        let advertised = self.present.as_ref().and_then(|it| it.get("advertise")?.as_str());
        if let Some(own) = advertised.filter(|_| has_key && self.differs("advertise")) {
            bail!(
                "this machine is set up as {own}, and the bundle is for {host}. Give it its own \
                 bundle. If it is not {own} and has no data, move {} away",
                path.display()
            );
        }
        self.check_certificate_age()?;
        ensure!(
            self.present.is_none() || has_key && advertised.is_some(),
            "{} is not that of this plan's node {host}. Move it away if it is unused",
            path.display()
        );
        let present_data = match &self.present {
            Some(table) => table.get("dir").and_then(Value::as_str).map(Path::new),
            None => self.is_packaged.then_some(Path::new(PACKAGE_DATA)),
        };
        let present_data = present_data.filter(|data| Identity::exists(data));
        if let Some(data) = present_data.filter(|_| self.present.is_some()) {
            ensure!(
                !self.differs("archive"),
                "{} belongs to a cluster with another archive. For a recovery, stop this node and \
                 move that directory away. Otherwise correct the kit's plan.toml",
                data.display()
            );
            self.check_directory_key(data)?;
            return Ok(State::Member);
        }
        let data = &*self.config.dir;
        ensure!(
            !Identity::exists(data) || Some(data) == present_data,
            "{} has the data of another server",
            data.display()
        );
        (&**host, 0).to_socket_addrs().with_context(|| format!("cannot resolve {host}"))?;
        if TcpListener::bind((&**host, 0)).is_err() {
            eprintln!("warning: {host} is not an address of this machine. Is this its bundle?");
        }
        if let Some(volume) = self.archive_directory().and_then(Path::parent) {
            ensure!(volume.is_dir(), "mount the archive's volume at {}", volume.display());
        }
        let own_port = present_data.map(|_| self.check_unused_server()).transpose()?;
        // A node of this plan may hold its ports already.
        if self.present.is_none() {
            self.check_ports(own_port)?;
        }
        Ok(if own_port.is_some() { State::UnusedServer } else { State::Empty })
    }

    /// Whether the machine has a key. The bundle must include the one that it uses.
    fn check_data_key(&self) -> Result<bool> {
        let path = self.directory.join(DATA_KEY);
        if !path.exists() {
            return Ok(false);
        }
        let present = files::read(&path)?;
        let used = present.split_whitespace().next();
        ensure!(
            self.bundle.files.data_key.split_whitespace().any(|key| Some(key) == used),
            "{} has a key that the bundle lacks. This is another plan, or the kit has missed a \
             key rotation and CANNOT RESTORE the archive. If the machine got a wrong bundle and \
             has no data, move this file and {CONFIG} away",
            path.display()
        );
        Ok(true)
    }

    /// The first line of the machine's key file may be a key that no rotation has put to use yet.
    fn check_directory_key(&self, data: &Path) -> Result<()> {
        let mut keys = tempfile::NamedTempFile::new_in(&self.directory)?;
        keys.write_all(self.bundle.files.data_key.as_bytes())?;
        let unlocked = storage::keys::unlock(data, &encryption_by(keys.path()));
        unlocked.map(drop).map_err(|why| {
            anyhow!(
                "the node could not start with the bundle's keys: {why}. Keep the old key in the \
                 kit until rotate-key is done"
            )
        })
    }

    /// A stale bundle must not undo a renewal.
    fn check_certificate_age(&self) -> Result<()> {
        let path = self.directory.join(CERTIFICATE);
        let (Some(_), Ok(present)) = (&self.present, Validity::read(&path)) else { return Ok(()) };
        ensure!(
            Validity::of_pem(&self.bundle.files.certificate)?.begins_unix_s
                >= present.begins_unix_s,
            "the bundle's certificate is older than {}. Use the bundle of the latest plan. To go \
             back on purpose, move that file away",
            path.display()
        );
        Ok(())
    }

    /// A renewal of certificates does not depend on the store.
    fn check_store(&self, state: State) -> Result<()> {
        let is_present = |(service, text): (_, &String)| {
            files::read(&self.directory.join(file_name(service))).is_ok_and(|it| it == *text)
        };
        let is_proven = state == State::Member && self.bundle.files.credentials().all(is_present);
        match is_proven || self.archive_directory().is_some() {
            true => Ok(()),
            false => store::check(&self.bundle),
        }
    }

    /// Returns its port.
    fn check_unused_server(&self) -> Result<u16> {
        let port = Config::default().port;
        let server =
            Server { host: "127.0.0.1".into(), port, user: None, password: None, tls: None };
        let info = Info::parse(&command(&server, &["INFO"]).unwrap_or_default());
        let path = self.directory.join(CONFIG);
        ensure!(
            info.text("config_file").is_ok_and(|file| Path::new(file) == path),
            "{PACKAGE_DATA} has a database, and its server does not say whether that is empty. \
             Start it, or move the directory away"
        );
        ensure!(
            info.keys()? == 0 && info.text("quoring_node").is_err(),
            "this machine's server is in use. Make a cluster of it with quoring-ctl grow, or stop \
             it and move {PACKAGE_DATA} away"
        );
        Ok(port)
    }

    fn check_ports(&self, except: Option<u16>) -> Result<()> {
        let Config { bind, tls, peer_port, .. } = &self.config;
        for (name, port) in [("tls-port", tls.port), ("peer-port", *peer_port)] {
            let mut addresses = bind.iter().filter(|_| Some(port) != except);
            if let Some(error) = addresses.find_map(|it| TcpListener::bind((*it, port)).err()) {
                bail!("port {port}: {error}. Free it, or plan again with --set {name}=PORT");
            }
        }
        Ok(())
    }

    fn archive_directory(&self) -> Option<&Path> {
        Some(Path::new(&self.config.archive.location)).filter(|path| path.is_absolute())
    }

    /// Values count as equal if the server reads them alike, as `6gb` and `6442450944`.
    fn differs(&self, name: &str) -> bool {
        let value = self.present.as_ref().and_then(|table| table.get(name));
        let text = value.map(|value| match value {
            Value::String(text) => text.clone(),
            Value::Boolean(is_on) => if *is_on { "yes" } else { "no" }.into(),
            other => other.to_string(),
        });
        let planned = self.settings.get(name);
        let read = |text: &String| read_as_server(name, text);
        text.as_ref() != planned
            && text.as_ref().and_then(read).is_none_or(|it| Some(it) != planned.and_then(read))
    }

    fn differing_settings(&self) -> impl Iterator<Item = &String> {
        self.settings.keys().filter(|name| self.differs(name))
    }

    fn dropped_settings(&self) -> impl Iterator<Item = &String> {
        let is_present = |name: &&String| self.present.iter().any(|it| it.contains_key(*name));
        self.bundle.dropped.iter().filter(is_present).filter(|name| !FIXED.contains(&name.as_str()))
    }

    fn files(&self) -> impl Iterator<Item = (&str, &String)> {
        let Files { certificate, tls_key, data_key, .. } = &self.bundle.files;
        let credentials = self.bundle.files.credentials().map(|(it, text)| (file_name(it), text));
        let others = [(DATA_KEY, data_key), (TLS_KEY, tls_key), (CERTIFICATE, certificate)];
        others.into_iter().chain(credentials)
    }

    fn write_files(&self) -> Result<()> {
        files::create_directory(&self.directory)?;
        self.files().try_for_each(|(name, text)| files::supersede(&self.directory.join(name), text))
    }

    /// The last line shows that the list is whole. No value is printed.
    fn print_differences(&self, out: &mut impl Write) -> Result<()> {
        for (name, text) in self.files() {
            if files::read(&self.directory.join(name)).ok().as_ref() != Some(text) {
                writeln!(out, "{DIFFERS}{name}")?;
            }
        }
        let mut names = self.differing_settings().chain(self.dropped_settings());
        names.try_for_each(|name| writeln!(out, "{DIFFERS}{name}"))?;
        Ok(writeln!(out, "{COMPARED}")?)
    }

    /// Keeps the settings that the plan has never named.
    fn reconfigure(&self) -> Result<()> {
        let mut table = self.present.clone().unwrap_or_default();
        let changed = self
            .differing_settings()
            .map(|name| (name.clone(), self.settings[name].clone().into()));
        table.extend(changed);
        self.dropped_settings().for_each(|name| _ = table.remove(name));
        match Some(&table) == self.present.as_ref() {
            true => Ok(()),
            false => files::supersede(&self.directory.join(CONFIG), &toml::to_string(&table)?),
        }
    }

    fn report_update(&self, out: &mut impl Write) -> Result<()> {
        let until = Validity::read(&self.directory.join(CERTIFICATE))?.last_day;
        let host = &self.bundle.host;
        writeln!(out, "{host} has the bundle's certificate, valid until {until}, and its keys.")?;
        let path = self.directory.join(CONFIG);
        for name in self.differing_settings().filter(|name| *name != "join") {
            writeln!(
                out,
                "note: {name} differs from the plan, and stays as in {} until quoring-ctl apply",
                path.display()
            )?;
        }
        Ok(())
    }

    fn set_up(&self, state: State, out: &mut impl Write) -> Result<bool> {
        if self.is_packaged {
            systemctl(&["stop", UNIT])?;
        }
        if state == State::UnusedServer {
            let kept = set_aside(Path::new(PACKAGE_DATA))?;
            writeln!(out, "The package's empty database is now in {}.", kept.display())?;
        }
        let mut directories = self.archive_directory().into_iter().chain([&*self.config.dir]);
        directories.try_for_each(|path| self.provide(path))?;
        let path = self.directory.join(CONFIG);
        files::supersede(&path, &toml::to_string(&self.settings)?)?;
        let variables = String::from_iter(self.bundle.files.credentials().map(|(service, _)| {
            format!("{}={:?} ", file_variable(service), self.directory.join(file_name(service)))
        }));
        if !self.is_packaged {
            writeln!(out, "Start the node with:\n{variables}quoring --config {path:?}")?;
            return Ok(true);
        }
        let mut unit = format!("[Unit]\nRequiresMountsFor={:?}\n", self.config.dir);
        if !variables.is_empty() {
            unit += &format!("[Service]\nEnvironment={variables}\n");
        }
        fs::create_dir_all(UNIT_DIRECTORY)?;
        let mut file = fs::File::create(Path::new(UNIT_DIRECTORY).join("plan.conf"))?;
        file.write_all(unit.as_bytes()).and_then(|()| file.sync_all())?;
        systemctl(&["daemon-reload"])?;
        systemctl(&["enable", "--now", UNIT])?;
        let host = &self.bundle.host;
        match outcome::await_start(&self.config) {
            Ok(state) => {
                writeln!(out, "{host} runs. It joins its cluster, or waits for init.\n{state}")?
            }
            Err(why) => {
                writeln!(out, "{host} is installed, but DOES NOT WORK: {why:#}")?;
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Gives the server a directory that is missing or empty.
    fn provide(&self, path: &Path) -> Result<()> {
        let attempt = || {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            files::create_directory(path)?;
            let owner = self.directory.metadata()?;
            if rustix::process::geteuid().is_root()
                && path.metadata()?.uid() != owner.uid()
                && contents(path)?.is_empty()
            {
                lchown(path, Some(owner.uid()), Some(owner.gid()))?;
            }
            anyhow::Ok(())
        };
        attempt().with_context(|| format!("create {} for the server's user", path.display()))
    }
}

/// Moves a directory's files into a subdirectory, since it may be a mount point.
fn set_aside(data: &Path) -> Result<PathBuf> {
    let entries = contents(data)?;
    let kept = files::unused_name(&data.join("standalone"));
    fs::create_dir(&kept)?;
    entries.iter().try_for_each(|it| fs::rename(it.path(), kept.join(it.file_name())))?;
    Ok(kept)
}

fn contents(directory: &Path) -> Result<Vec<fs::DirEntry>> {
    let mut entries = fs::read_dir(directory)?.collect::<Result<Vec<_>, _>>()?;
    entries.retain(|entry| entry.file_name() != "lost+found");
    Ok(entries)
}

fn systemctl(arguments: &[&str]) -> Result<()> {
    let status = Command::new("systemctl").args(arguments).status().context("systemctl")?;
    ensure!(
        status.success(),
        "systemctl {} failed: see journalctl -u quoring",
        arguments.join(" ")
    );
    Ok(())
}
