//! `quoring-ctl plan`: everything that a cluster with TLS, a password, encryption and an archive
//! needs. It changes no machine.
//!
//! - `kit`: the plan and its secrets. `certificates`: its authority. `files`: private files.
//! - `credentials`: the nodes' access to the archive's store.
//! - `bundle`: what one node gets. [`install`]: sets a machine up from it, and tries the `store`.
//! - [`profile`]: the tool's connection. [`init`]: forms the cluster, and rehearses a restore.
//! - `folder`: the plan's directory, and its comparison with the cluster. [`apply`]: brings the
//!   cluster into line with the kit. `standby`: the kit of a standby.
//!
//! Invariant: bundles and the profile follow from the kit alone.

pub mod apply;
mod bundle;
mod certificates;
mod credentials;
mod files;
pub(super) mod folder;
pub mod init;
pub mod install;
mod kit;
pub mod profile;
mod standby;
mod store;

use std::io::Write;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use folder::Folder;
use kit::{AWAITS_RESTORE, Kit, Plan, READ_REPLICA, STANDBY_OF, Texts};
use profile::Profile;

use super::client::{Link, Server};
use super::operator::require_consent;
use super::status::Info;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub struct Options {
    /// Names or addresses by which clients and nodes reach the machines; added to an existing plan
    #[arg(value_name = "HOST", value_parser = parse_host, value_delimiter = ',')]
    hosts: Vec<String>,
    /// An unused prefix with s3://, gs:// or az://, or a directory that all nodes mount
    #[arg(long, value_name = "URL")]
    archive: Option<String>,
    #[command(flatten)]
    changes: Changes,
    /// A further host that neither votes nor leads; may be repeated
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    read_replica: Vec<String>,
    /// Take a host out of the plan, after `remove-node`; may be repeated
    #[arg(long, value_name = "HOST", value_parser = parse_host)]
    remove: Vec<String>,
    /// Plan a standby of the cluster with this kit. It shares key, password and authority
    #[arg(long, value_name = "KIT", requires = "archive", conflicts_with = "recover")]
    standby_of: Option<PathBuf>,
    /// Plan the successor of a lost cluster. Any hosts replace the earlier ones
    #[arg(long, requires = "archive")]
    recover: bool,
    /// With --recover: this is a drill, so its restore leaves the old cluster as it is
    #[arg(long, requires = "recover")]
    drill: bool,
    /// With --recover: replace the plan although its cluster still answers, as a drill
    #[arg(long, requires = "recover")]
    yes: bool,
    /// The plan's directory
    #[arg(long, value_name = "DIRECTORY", default_value = "quoring-plan")]
    out: PathBuf,
}

/// The changes of a kit that both `plan` and `apply` take.
#[derive(clap::Args)]
struct Changes {
    /// The nodes' key for the store: an AWS credentials file with a [default] profile, a Google
    /// service account's JSON key, or Azure's variables as lines of NAME=VALUE
    #[arg(long, value_name = "FILE")]
    archive_credentials: Option<PathBuf>,
    /// A setting of the server, such as maxmemory=6gb, or db1/zone=a for one host; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,
    /// A further name in every certificate, such as that of a load balancer; may be repeated
    #[arg(long, value_name = "NAME", value_parser = parse_host)]
    shared_name: Vec<String>,
    /// Use ca.crt, HOST.crt and HOST.key from your own authority
    #[arg(long, value_name = "DIRECTORY", conflicts_with = "renew")]
    certificates: Option<PathBuf>,
    /// Issue new certificates for all nodes
    #[arg(long)]
    renew: bool,
}

pub fn run(options: &Options, out: &mut impl Write) -> Result<bool> {
    let kit = Kit(options.out.join(kit::DIRECTORY));
    let before = kit.load()?;
    let is_new = before.is_none();
    let primary = options.standby_of.as_deref().map(standby::Primary::load).transpose()?;
    let mut plan = options.apply(before.clone(), primary.as_ref())?;
    plan.check()?;
    ensure!(
        !is_new
            || primary.is_some()
            || kit.has(kit::DATA_KEY)
            || !plan.settings.contains_key(STANDBY_OF),
        "a standby needs the key of its primary: give --standby-of KIT"
    );
    let own_credentials = Some(credentials::file_name(plan.credentials_service()));
    let own_credentials = own_credentials.filter(|_| options.changes.archive_credentials.is_some());
    let is_given = |name: &str| own_credentials == Some(name);
    if let Some(primary) = primary.as_ref().filter(|_| is_new) {
        primary.share_secrets(&kit, &plan, is_given)?;
    }
    let given = options.changes.check(&kit, &plan)?;
    let replaced = before.as_ref().filter(|it| it.archive != plan.archive);
    if let Some(lost) = replaced {
        plan.drill = options.drill | check_lost(&kit, lost, options)?;
    }

    kit.create_secrets()?;
    options.changes.write(&kit, &plan, &given)?;
    // These bundles would no longer be renewed.
    for host in before.iter().flat_map(|it| it.hosts.difference(&plan.hosts)) {
        files::set_aside(&options.out.join(format!("{host}.bundle")))?;
    }
    let folder = Folder { path: options.out.clone(), kit, plan };
    folder.write(out)?;
    let Folder { kit, plan, .. } = &folder;
    writeln!(out, "kit      {}\n", kit.0.display())?;

    warnings(plan).iter().try_for_each(|warning| writeln!(out, "warning: {warning}"))?;
    writeln!(out, "Keep a copy of the kit elsewhere: the archive cannot be read without it.")?;
    writeln!(out, "On each machine:  sudo quoring-ctl install HOST.bundle")?;
    let last_step = match plan.earlier_archives.last() {
        Some(archive) if plan.settings.contains_key(AWAITS_RESTORE) => {
            format!(
                "restore {archive} --latest --cluster{}",
                if plan.drill { " --drill" } else { "" }
            )
        }
        _ if is_new => "init".into(),
        _ => "nodes    # or init, if the cluster is not formed yet".into(),
    };
    let profile = options.out.join(folder::PROFILE);
    writeln!(out, "Then here:        quoring-ctl --profile {} {last_step}", profile.display())?;
    Ok(true)
}

fn warnings(plan: &Plan) -> Vec<String> {
    let count = plan.voters().count();
    let of_count = match count {
        ..3 => Some("with fewer than three nodes, the loss of one stops the cluster".into()),
        _ if count.is_multiple_of(2) => {
            Some(format!("{count} nodes tolerate no more losses than {}", count - 1))
        }
        _ => None,
    };
    let names = plan.hosts.iter().chain(&plan.shared_names).filter(|name| name.contains('_'));
    let of_names = names.map(|name| format!("Java's TLS refuses the underscore in {name}"));
    of_count.into_iter().chain(of_names).collect()
}

/// A recovery replaces the plan, which a cluster that still runs would need. Returns whether one
/// runs. Nodes that have lost their data only wait, and do not count.
fn check_lost(kit: &Kit, plan: &Plan, options: &Options) -> Result<bool> {
    let port = plan.config()?.tls.port;
    let login = Profile::of(kit, plan)?.beside(&options.out.join(folder::PROFILE)).login()?;
    let runs = |host: &&String| {
        let server = Server { host: host.to_string(), port, ..login.clone() };
        let ask = || Link::open_within(&server, PROBE_TIMEOUT)?.ask(&["INFO"])?.text();
        Link::connect(&Server { tls: None, ..server.clone() }, PROBE_TIMEOUT).is_ok()
            && !ask().is_ok_and(|info| Info::parse(&info).awaits_cluster())
    };
    let Some(host) = plan.hosts.iter().find(runs) else { return Ok(false) };
    let harm = format!(
        "{host} still answers, and --recover replaces the plan of its cluster. For a drill, use a \
         copy of the kit with --out and --drill"
    );
    // A drill's copy of the kit has no bundles beside it.
    let is_copy = options.drill && !options.out.join(format!("{host}.bundle")).exists();
    require_consent(options.yes || is_copy, &harm).map(|()| true)
}

impl Changes {
    fn edit(&self, plan: &mut Plan) {
        plan.shared_names.extend(self.shared_name.iter().cloned());
        for (name, value) in &self.set {
            match name.split_once('/') {
                Some((host, name)) => plan
                    .host_settings
                    .entry(host.into())
                    .or_default()
                    .insert(name.into(), value.clone()),
                None => plan.settings.insert(name.clone(), value.clone()),
            };
        }
    }

    /// Returns the user's files, by their names in the kit.
    fn check(&self, kit: &Kit, plan: &Plan) -> Result<Texts> {
        let mut given = certificates::check(self, kit, plan)?;
        given.extend(kit.check_credentials(plan, self.archive_credentials.as_deref())?);
        Ok(given)
    }

    fn write(&self, kit: &Kit, plan: &Plan, given: &Texts) -> Result<()> {
        kit.check_secrets()?;
        given.iter().try_for_each(|(name, text)| files::supersede(&kit.path(name), text))?;
        certificates::issue(kit, plan, self.renew)
    }
}

impl Options {
    fn apply(&self, before: Option<Plan>, primary: Option<&standby::Primary>) -> Result<Plan> {
        let archive = self.archive.as_deref().map(|it| it.trim_end_matches('/'));
        let mut plan = match (before, archive) {
            (Some(plan), _) => plan,
            (None, Some(archive)) if !self.recover && !self.changes.renew => match primary {
                Some(primary) => primary.plan_standby(archive)?,
                None => Plan::new(archive),
            },
            (None, _) => anyhow::bail!(
                "{} has no plan. Put your kit there, or begin one: plan HOST… --archive URL",
                self.out.join(kit::DIRECTORY).display()
            ),
        };
        let archive = archive.unwrap_or(&plan.archive).to_owned();
        primary.map_or(Ok(()), |primary| primary.check_follower(&plan))?;
        if self.recover {
            if let Some(lost) = plan.earlier_archives.last().filter(|_| archive == plan.archive) {
                anyhow::bail!(
                    "the recovery into {archive} is planned already: install the bundles, and run \
                     `restore {lost} --latest --cluster`. If that cluster is lost too, give an \
                     unused --archive"
                );
            }
            ensure!(
                archive != plan.archive && !plan.earlier_archives.contains(&archive),
                "the plan has {archive} already. A recovery needs an unused --archive"
            );
            plan.earlier_archives.push(std::mem::replace(&mut plan.archive, archive));
            plan.hosts.retain(|_| self.hosts.is_empty());
            plan.settings.retain(|name, _| !name.starts_with("standby-"));
            plan.settings.insert(AWAITS_RESTORE.into(), "yes".into());
        } else {
            ensure!(
                archive == plan.archive,
                "this plan's archive is {}. For another cluster give --out, and for a lost one \
                 --recover. Correct a mistake in {}",
                plan.archive,
                self.out.join(kit::DIRECTORY).join(kit::PLAN).display()
            );
        }
        plan.hosts.extend(self.hosts.iter().chain(&self.read_replica).cloned());
        for host in &self.read_replica {
            let settings = plan.host_settings.entry(host.clone()).or_default();
            settings.insert(READ_REPLICA.into(), "yes".into());
        }
        for host in &self.remove {
            ensure!(plan.hosts.remove(host), "the plan has no host {host}");
        }
        plan.host_settings.retain(|host, _| plan.hosts.contains(host));
        self.changes.edit(&mut plan);
        // An earlier release planned a standby by a recovery with this setting.
        if plan.settings.contains_key(STANDBY_OF) {
            plan.settings.remove(AWAITS_RESTORE);
        }
        Ok(plan)
    }
}

/// The result is safe as a file name.
fn parse_host(text: &str) -> Result<String> {
    if let Ok(address) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        ensure!(!address.is_unspecified(), "no machine can be reached at {address}");
        return Ok(address.to_string());
    }
    let is_label = |label: &str| {
        label.starts_with(|it: char| it.is_ascii_alphanumeric())
            && label.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it))
    };
    ensure!(
        text.split('.').all(is_label) && text.contains(char::is_alphabetic),
        "'{text}' is not a host name or an IP address. A port goes in --set tls-port=PORT"
    );
    Ok(text.to_lowercase())
}

fn parse_setting(text: &str) -> Result<(String, String)> {
    let (name, value) = text.split_once('=').context("expected NAME=VALUE")?;
    Ok((name.trim().to_lowercase(), value.trim().into()))
}
