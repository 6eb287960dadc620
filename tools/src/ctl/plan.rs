//! `quoring-ctl plan`: everything that a cluster with TLS, a password, encryption and an archive
//! needs. It changes no machine.
//!
//! - `kit`: the plan and its secrets. `certificates`: its authority. `files`: private files.
//! - `bundle`: what one node gets. [`install`]: sets a machine up from it, and tries the `store`.
//! - [`profile`]: the tool's connection. [`init`]: forms the cluster, and rehearses a restore.
//!
//! Invariant: bundles and the profile follow from the kit alone.

mod bundle;
mod certificates;
mod files;
pub mod init;
pub mod install;
mod kit;
pub mod profile;
mod store;

use std::io::Write;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bundle::Bundle;
use kit::{Kit, Plan};
use profile::Profile;

use super::client::{Link, Server};
use super::operator::require_consent;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub struct Options {
    /// Names or addresses by which clients and nodes reach the machines; added to an existing plan
    #[arg(value_name = "HOST", value_parser = parse_host, value_delimiter = ',')]
    hosts: Vec<String>,
    /// An unused s3://BUCKET/PREFIX, or a directory that all nodes mount
    #[arg(long, value_name = "URL")]
    archive: Option<String>,
    /// The nodes' access key for S3, as the [default] profile of an AWS credentials file
    #[arg(long, value_name = "FILE")]
    archive_credentials: Option<PathBuf>,
    /// A setting of the server, such as maxmemory=6gb or archive-region=eu-west-1; may be repeated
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
    /// Plan the successor of a lost cluster. Any hosts replace the earlier ones
    #[arg(long, requires = "archive")]
    recover: bool,
    /// With --recover: replace the plan although its nodes still answer
    #[arg(long, requires = "recover")]
    yes: bool,
    /// The plan's directory
    #[arg(long, value_name = "DIRECTORY", default_value = "quoring-plan")]
    out: PathBuf,
}

pub fn run(options: &Options, out: &mut impl Write) -> Result<bool> {
    let kit = Kit(options.out.join(kit::DIRECTORY));
    let before = kit.load()?;
    let is_new = before.is_none();
    let plan = options.apply(before.clone())?;
    plan.check()?;
    let mut given = certificates::check(options, &kit, &plan)?;
    given.extend(kit.check_credentials(&plan, options.archive_credentials.as_deref())?);
    let replaced = before.filter(|it| it.archive != plan.archive);
    if let Some(lost) = replaced.as_ref().filter(|_| !options.yes) {
        check_lost(lost)?;
    }

    kit.create_secrets()?;
    kit.check_secrets()?;
    given.iter().try_for_each(|(name, text)| files::supersede(&kit.path(name), text))?;
    certificates::issue(&kit, &plan, options.renew)?;
    // These bundles would no longer be renewed.
    for host in replaced.iter().flat_map(|it| it.hosts.difference(&plan.hosts)) {
        files::set_aside(&options.out.join(format!("{host}.bundle")))?;
    }
    kit.save(&plan)?;
    for host in &plan.hosts {
        let path = options.out.join(format!("{host}.bundle"));
        files::replace(&path, &toml::to_string(&Bundle::of(&kit, &plan, host)?)?)?;
        let expiry = certificates::expiry(&kit, host)?;
        writeln!(out, "bundle   {}, with a certificate until {expiry}", path.display())?;
    }
    let profile = options.out.join("profile.toml");
    files::replace(&profile, &toml::to_string(&Profile::of(&kit, &plan)?)?)?;
    writeln!(out, "profile  {}\nkit      {}\n", profile.display(), kit.0.display())?;

    if plan.hosts.len() < 3 {
        writeln!(out, "warning: with fewer than three nodes, the loss of one stops the cluster")?;
    }
    writeln!(out, "Keep a copy of the kit elsewhere: the archive cannot be read without it.")?;
    writeln!(out, "On each machine:  sudo quoring-ctl install HOST.bundle")?;
    let last_step = match plan.earlier_archives.last() {
        Some(archive) if options.recover => format!("restore {archive} --latest --cluster"),
        _ if is_new => "init".into(),
        _ => "nodes    # or init, if the cluster is not formed yet".into(),
    };
    writeln!(out, "Then here:        quoring-ctl --profile {} {last_step}", profile.display())?;
    Ok(true)
}

/// A recovery replaces the plan, which a cluster that still runs would need.
fn check_lost(plan: &Plan) -> Result<()> {
    let port = plan.config()?.tls.port;
    let answers = |host: &&String| {
        let server = Server { host: host.to_string(), port, user: None, password: None, tls: None };
        Link::connect(&server, PROBE_TIMEOUT).is_ok()
    };
    let Some(host) = plan.hosts.iter().find(answers) else { return Ok(()) };
    let harm = format!(
        "{host} still answers, and --recover replaces the plan of its cluster. For a drill, use a \
         copy of the kit with --out"
    );
    require_consent(false, &harm)
}

impl Options {
    fn apply(&self, before: Option<Plan>) -> Result<Plan> {
        let archive = self.archive.as_deref().map(|it| it.trim_end_matches('/'));
        let mut plan = match (before, archive) {
            (Some(plan), _) => plan,
            (None, Some(archive)) if !self.recover && !self.renew => Plan::new(archive),
            (None, _) => anyhow::bail!(
                "{} has no plan. Put your kit there, or begin one: plan HOST… --archive URL",
                self.out.join(kit::DIRECTORY).display()
            ),
        };
        let archive = archive.unwrap_or(&plan.archive).to_owned();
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
        } else {
            ensure!(
                archive == plan.archive,
                "this plan's archive is {}. For another cluster give --out, and for a lost one \
                 --recover. Correct a mistake in {}",
                plan.archive,
                self.out.join(kit::DIRECTORY).join(kit::PLAN).display()
            );
        }
        plan.hosts.extend(self.hosts.iter().cloned());
        plan.shared_names.extend(self.shared_name.iter().cloned());
        plan.settings.extend(self.set.iter().cloned());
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
