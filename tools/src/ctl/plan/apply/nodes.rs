//! The members of a planned cluster: their running settings, and their machines.

use std::fmt;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Error, Result, bail, ensure};
use base::config::settings;
use base::config::shared::is_protection;
use base::proxy::{self, ProxyNetworks};

use super::super::bundle::{Bundle, FIXED, NOT_COMPARED};
use super::super::folder::{Folder, setting};
use super::super::install::{COMPARED, DIFFERS};
use super::super::kit::{self, read_as_server};
use super::report;
use crate::ctl::can_stop::{obstacle, unhealthy_reason};
use crate::ctl::client::{Link, Server, UNEXPECTED, command, refusal_of};
use crate::ctl::loading;
use crate::ctl::members::{Addresses, node_of};
use crate::ctl::nodes::{READ_REPLICA, list};
use crate::ctl::shards::placement::{field, number};
use crate::ctl::status::Info;
use crate::ctl::wait::wait_until;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Args)]
pub(super) struct Access {
    /// Shell command that runs `quoring-ctl install` on $HOST; it gets further arguments
    #[arg(long, value_name = "COMMAND", env = "QUORING_INSTALL_COMMAND")]
    #[arg(default_value = r#"ssh "$HOST" sudo quoring-ctl install"#)]
    install_command: String,
    /// Shell command that restarts the node on $HOST
    #[arg(long, value_name = "COMMAND", env = "QUORING_RESTART_COMMAND")]
    #[arg(default_value = r#"ssh "$HOST" sudo systemctl restart quoring"#)]
    restart_command: String,
    /// Time to wait for a node that may not stop yet, or has not caught up after its restart
    #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
    pub wait: u64,
}

pub(super) struct Member {
    pub host: String,
    pub server: Server,
    pub info: Info,
}

/// A running value that is not the plan's.
pub(super) struct Mismatch {
    pub name: String,
    pub planned: String,
    running: String,
    pub needs_restart: bool,
}

/// All members, the leader last, so that it restarts only once. Fails unless the plan's hosts are
/// exactly the members, and all are up. Corrects the login if a pending password has taken effect.
pub(crate) fn survey(folder: &Folder, login: &mut Server) -> Result<Vec<Member>> {
    let (port, mut members) = (folder.plan.config()?.tls.port, Vec::new());
    for host in &folder.plan.hosts {
        let fetch = |host: &String, login: &Server| {
            command(&Server { host: host.clone(), port, ..login.clone() }, &["INFO"])
        };
        let mut info = fetch(host, login);
        if info.as_ref().is_err_and(is_wrong_password) && login.user.is_none() {
            let Ok(next) = folder.kit.read(&kit::pending(kit::PASSWORD)) else {
                let is_member =
                    |other| fetch(other, login).is_ok_and(|it| it.contains("master_replid"));
                ensure!(
                    folder.plan.hosts.iter().any(is_member),
                    "the cluster's password is not the kit's, so this kit is outdated"
                );
                bail!("{host} has another password than the cluster. Install its current bundle");
            };
            login.password = Some(next);
            info = fetch(host, login);
        }
        let advice =
            || format!("{host} does not answer. Start it, or take it out with plan --remove");
        let info = Info::parse(&info.with_context(advice)?);
        if let Some(work) = info.unfinished_work() {
            bail!(loading::advice(work));
        } else if let Ok(why) = info.text("quoring_waits_for") {
            bail!("{host} is not ready: {why}");
        }
        let server = Server { host: host.clone(), port, ..login.clone() };
        members.push(Member { host: host.clone(), server, info });
    }
    let cluster = members[0].info.data_id()?;
    if let Some(other) = members.iter().find(|it| it.info.data_id().ok() != Some(cluster)) {
        bail!("{} and {} belong to different clusters", members[0].host, other.host);
    }
    for node in list(&members[0].server)?.lines().filter_map(|line| number(line, "node")) {
        ensure!(
            members.iter().any(|member| node_of(&member.info) == node),
            "node {node} is not among the plan's hosts. Add its host with plan, or run remove-node"
        );
    }
    members.sort_by_key(|it| it.info.number("quoring_leader").ok() == Some(node_of(&it.info)));
    Ok(members)
}

/// The members whose vote is not as planned. `apply` can change neither kind.
pub(super) fn duty_faults(folder: &Folder, members: &[Member]) -> Result<Vec<String>> {
    let roster = list(&members[0].server)?;
    let fault = |Member { host, info, .. }: &Member| {
        let line = roster.lines().find(|line| number(line, "node") == Some(node_of(info)))?;
        let is_planned_voter = folder.plan.voters().any(|voter| voter == host);
        (is_planned_voter == (field(line, "duty") == Some(READ_REPLICA))).then(|| {
            let (is, value) = if is_planned_voter { ("is", "yes") } else { ("is not", "no") };
            format!(
                "{host} {is} a read replica, unlike in the plan. If that is right, give --set \
                 {host}/read-replica={value}"
            )
        })
    };
    Ok(members.iter().filter_map(fault).collect())
}

fn is_wrong_password(error: &anyhow::Error) -> bool {
    refusal_of(error).is_some_and(|text| text.starts_with("WRONGPASS"))
}

/// A machine skips an address with `-` that it lacks. Only that machine can resolve a host name.
fn is_bound_as_planned(planned: &str, running: &str) -> bool {
    let parse = |word: &str| match word.trim_start_matches('-') {
        "*" => Some(IpAddr::from([0; 4])),
        "::*" => Some(IpAddr::from([0_u16; 8])),
        address => address.parse().ok(),
    };
    let planned = Vec::from_iter(planned.split_whitespace().map(|it| (parse(it), it)));
    let running = Vec::from_iter(running.split_whitespace().map(parse));
    planned.iter().all(|(it, word)| it.is_none() || word.starts_with('-') || running.contains(it))
        && running.iter().all(|bound| planned.iter().any(|(it, _)| it.is_none() || it == bound))
}

impl Member {
    /// Fails for a setting that cannot be changed one node at a time.
    pub(crate) fn mismatches(&self, bundle: &Bundle) -> Result<Vec<Mismatch>> {
        let (mut link, mut found) = (Link::open(&self.server)?, Vec::new());
        let defaults = bundle
            .dropped
            .iter()
            .filter_map(|name| Some((name.clone(), settings::find(name)?.fixed_default()?)));
        let wanted = Vec::from_iter(bundle.settings.clone().into_iter().chain(defaults));
        for (name, value) in wanted.iter().filter(|it| !NOT_COMPARED.contains(&&*it.0)) {
            let row = settings::find(name).filter(|row| row.counts_at_start());
            let Some((row, expected)) = row.zip(read_as_server(name, value)) else { continue };
            let Ok([_, running]) = link.ask(&["CONFIG", "GET", name])?.pair() else {
                bail!("{} does not know the setting {name}: upgrade it first", self.host);
            };
            let running = running.text()?;
            let is_same = match name.as_str() {
                "bind" => is_bound_as_planned(value, &running),
                _ => read_as_server(name, &running).is_some_and(|it| it == expected),
            };
            if is_same || bundle.dropped.contains(name) && is_protection(name, &running) {
                continue;
            }
            let (name, planned) = (name.clone(), value.clone());
            let mismatch = Mismatch { name, planned, running, needs_restart: !row.is_changeable() };
            ensure!(
                !FIXED.contains(&&*mismatch.name),
                "{}: {mismatch}. apply cannot change this setting. Nothing was changed",
                self.host
            );
            if mismatch.name == proxy::SETTING {
                self.check_own_address(&mut link, &mismatch.planned)?;
            }
            found.push(mismatch);
        }
        Ok(found)
    }

    /// The node refuses networks that include the tool. In its file, they would lock the tool out.
    fn check_own_address(&self, link: &mut Link, networks: &str) -> Result<()> {
        let line = link.ask(&["CLIENT", "INFO"])?.text()?;
        let address: SocketAddr = field(&line, "addr").context(UNEXPECTED)?.parse()?;
        ensure!(
            !ProxyNetworks::parse(networks).map_err(Error::msg)?.contains(address),
            "{}: {} includes this machine's address {}, which could then not connect. List only \
             the load balancers. Nothing was changed",
            self.host,
            proxy::SETTING,
            address.ip()
        );
        Ok(())
    }

    /// Describes the dropped settings that `apply` removes from the files without resetting them.
    pub(super) fn notes(&self, bundle: &Bundle) -> Result<Vec<String>> {
        let mut notes = Vec::new();
        for row in bundle.dropped.iter().filter_map(|name| settings::find(name)) {
            let name = row.name;
            if is_protection(name, &setting(&self.server, name).context("CONFIG GET fails")?) {
                notes.push(format!(
                    "note: {name} keeps its value until you send CONFIG RESET {name}"
                ));
            } else if row.fixed_default().is_none() {
                notes.push(format!("note: {name} returns to its default when the nodes restart"));
            }
        }
        Ok(notes)
    }

    pub(super) fn set(&self, name: &str, value: &str) -> Result<()> {
        command(&self.server, &["CONFIG", "SET", name, value]).map(drop)
    }

    /// The node would do so within seconds. This way a certificate that it refuses is an error.
    pub(crate) fn reload_certificate(&self) -> Result<()> {
        let path = setting(&self.server, "tls-cert-file").context("CONFIG GET fails")?;
        self.set("tls-cert-file", &path)
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Mismatch { name, planned, running, .. } = self;
        let restart = if self.needs_restart { " (needs a restart)" } else { "" };
        write!(f, "{name} is {running:?}, and the kit has {planned:?}{restart}")
    }
}

impl Access {
    /// The names of the files and settings in which a machine differs from its bundle.
    pub(super) fn compare(&self, bundle: &Bundle) -> Result<Vec<String>> {
        let output = self.install(bundle, "--compare")?;
        ensure!(
            output.lines().any(|line| line.trim_end() == COMPARED),
            "{}: --install-command has not run quoring-ctl install",
            bundle.host
        );
        Ok(output
            .lines()
            .filter_map(|line| Some(line.strip_prefix(DIFFERS)?.trim().into()))
            .collect())
    }

    pub(super) fn reconfigure(&self, bundle: &Bundle) -> Result<()> {
        self.install(bundle, "--reconfigure").map(drop)
    }

    /// Restarts a node once the cluster can spare it, and waits until it counts again.
    pub(super) fn restart(&self, member: &Member, out: &mut impl Write) -> Result<()> {
        let (Member { host, server, .. }, node) = (member, node_of(&member.info));
        let run_id = || {
            anyhow::Ok(
                Info::parse(&command(server, &["INFO", "server"])?).text("run_id")?.to_owned(),
            )
        };
        let before = run_id()?;
        // One or two nodes never keep a majority, so waiting would not help.
        ensure!(
            list(server)?.lines().filter(|line| line.starts_with("node=")).count() > 2,
            "{host} needs a restart, which interrupts a cluster of fewer than three nodes. Restart \
             it yourself"
        );
        self.wait_until(&format!("{host} cannot stop"), out, || {
            obstacle(&Addresses::default(), server, &list(server)?, node)?
                .map_or(Ok(()), |why| bail!(why))
        })?;
        report(out, &format!("{host}: restarting"))?;
        let status = shell(&self.restart_command, host).stdin(Stdio::null()).status()?;
        ensure!(status.success(), "{host}: --restart-command has failed ({status})");
        self.wait_until(&format!("{host} is not back"), out, || {
            ensure!(run_id()? != before, "it has not restarted");
            let nodes = list(server)?;
            ensure!(nodes.contains(" leads=yes "), "no node leads");
            let line = nodes.lines().find(|line| number(line, "node") == Some(node));
            unhealthy_reason(line).map_or(Ok(()), |why| bail!("it {why}"))
        })
    }

    /// Reports each new obstacle, once the wait has become noticeable.
    fn wait_until(
        &self,
        subject: &str,
        out: &mut impl Write,
        mut check: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        let mut shown = String::new();
        wait_until(POLL_INTERVAL, |waited| {
            let Err(why) = check() else { return Ok(Some(())) };
            let line = format!("{subject}: {why:#}");
            ensure!(waited.as_secs() < self.wait, line);
            if waited.as_secs() >= 5 && line != shown {
                report(out, &format!("waiting: {line}"))?;
                shown = line;
            }
            Ok(None)
        })
    }

    /// The bundle goes through standard input, so no secret is among the arguments.
    fn install(&self, bundle: &Bundle, mode: &str) -> Result<String> {
        let mut command = shell(&format!("{} - {mode}", self.install_command), &bundle.host);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        // A command that fails early closes its input. Its exit status says more.
        let _ =
            child.stdin.take().expect("it is piped").write_all(toml::to_string(bundle)?.as_bytes());
        let output = child.wait_with_output()?;
        ensure!(
            output.status.success(),
            "{}: --install-command has failed ({})",
            bundle.host,
            output.status
        );
        Ok(String::from_utf8_lossy(&output.stdout).into())
    }
}

fn shell(script: &str, host: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script]).env("HOST", host);
    command
}

#[cfg(test)]
mod tests {
    #[test]
    fn bind_differs_unless_only_optional_addresses_are_missing() {
        for (planned, running, expected) in [
            ("0.0.0.0 -::*", "0.0.0.0", true),
            ("* -::*", "0.0.0.0 ::", true),
            ("db1", "10.0.0.1", true),
            ("10.0.0.1", "0.0.0.0", false),
            ("10.0.0.1", "10.0.0.1 10.0.0.2", false),
            ("10.0.0.1 10.0.0.2", "10.0.0.1", false),
        ] {
            assert_eq!(super::is_bound_as_planned(planned, running), expected, "{planned}");
        }
    }
}
