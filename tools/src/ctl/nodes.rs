//! Membership commands of `quoring-ctl`. `init`, `nodes`, `remove-node`, `drain`, `undrain` and
//! `raise-version` use a running server's client port. `force-quorum`, `detach` and `moved` modify
//! a stopped server's directory.

use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use base::directory::identity::Identity;
use base::refusal::RefusalKind;
use replication::version::Version;
use runtime::disk::is_in_use;

use super::client::{Server, command, refusal_of};
use super::masters::are_spread;
use super::owner::write_as_owner_of;
use super::parallel;
use super::shards::{Change, WaitFlags};
use crate::ctl::wait::wait_until;

/// The duty of a node that stays a learner.
pub(super) const READ_REPLICA: &str = "read-replica";

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends a command and prints the reply. Retries during a membership or leader change.
pub(crate) fn tell(server: &Server, args: &[&str], out: &mut impl Write) -> Result<bool> {
    let reply = wait_until(RETRY_INTERVAL, |waited| match command(server, args) {
        Err(why)
            if RefusalKind::Busy.is_in(&why.root_cause().to_string()) && waited < RETRY_TIMEOUT =>
        {
            Ok(None)
        }
        reply => reply.map(Some),
    })?;
    writeln!(out, "{}", reply.trim_end().replace('\r', ""))?;
    Ok(true)
}

/// As [`tell`], and waits until the reply to NODES satisfies `is_done`. False on timeout.
fn send_and_await(
    server: &Server,
    args: &[&str],
    is_done: impl Fn(&str) -> bool,
    timeout: Duration,
    out: &mut impl Write,
) -> Result<bool> {
    tell(server, args, out)?;
    let mut answered_at = Instant::now();
    let mut is_reported = false;
    wait_until(RETRY_INTERVAL, |waited| {
        match list(server) {
            Ok(nodes) if is_done(&nodes) => return Ok(Some(true)),
            Ok(_) => answered_at = Instant::now(),
            // The queried node is the one that was removed.
            Err(why) if RefusalKind::Removed.is_in(&why.root_cause().to_string()) => {
                return Ok(Some(true));
            }
            Err(why) if answered_at.elapsed() >= RETRY_TIMEOUT => {
                return Err(why.context("the change was accepted, but its outcome is unknown"));
            }
            Err(_) => {}
        }
        if !is_reported && waited >= timeout.min(RETRY_TIMEOUT) {
            is_reported = true;
            writeln!(out, "the change is still in progress: see quoring-ctl nodes")?;
            out.flush()?;
        }
        Ok((waited >= timeout).then_some(false))
    })
}

/// Prints a line for each node.
pub fn print(server: &Server, out: &mut impl Write) -> Result<bool> {
    writeln!(out, "{}", list(server)?.trim_end().replace('\r', ""))?;
    if is_spread(server) {
        writeln!(
            out,
            "leaders are spread: leads and lag concern one leader; see quoring-ctl shards"
        )?;
    }
    Ok(true)
}

/// The number of the node that the operator gave by number or by name.
pub fn resolve(server: &Server, node: &str) -> Result<u64> {
    node.parse().or_else(|_| find_node(&list(server)?, node))
}

/// Looks up a number, a name or a host in the reply to NODES.
pub(super) fn find_node(nodes: &str, node: &str) -> Result<u64> {
    let key = if node.parse::<u64>().is_ok() { "node" } else { "name" };
    let mut lines = Vec::from_iter(nodes.lines().filter(|line| field(line, key) == Some(node)));
    if lines.is_empty() {
        // By default a node's name is its host and its peer port.
        let host_of = |name| Some(str::rsplit_once(name, ':')?.0.trim_matches(['[', ']']));
        lines.extend(
            nodes.lines().filter(|line| field(line, "name").and_then(host_of) == Some(node)),
        );
    }
    let lines = lines.into_iter();
    match lines.filter_map(|line| field(line, "node")).collect::<Vec<_>>()[..] {
        [] => bail!("there is no node {node}: see quoring-ctl nodes"),
        [number] => Ok(number.parse()?),
        ref several => bail!("nodes {} are named {node}: give a number", several.join(" and ")),
    }
}

/// The value of `name=value` in a line of NODES.
pub(super) fn field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    line.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
}

/// Removes a node, and waits until it is gone.
pub fn remove(server: &Server, node: u64, wait: WaitFlags, out: &mut impl Write) -> Result<bool> {
    if is_spread(server) {
        return Change::new(server, wait, out).remove(node);
    }
    send_and_await(
        server,
        &["NODES", "REMOVE", &node.to_string()],
        |nodes| is_gone(nodes, node),
        wait.duration(),
        out,
    )
}

/// Waits until the node leads nothing.
pub fn drain(server: &Server, node: u64, wait: WaitFlags, out: &mut impl Write) -> Result<bool> {
    if is_spread(server) {
        return Change::new(server, wait, out).drain(node);
    }
    send_and_await(
        server,
        &["NODES", "DRAIN", &node.to_string()],
        |nodes| is_drained(nodes, node),
        wait.duration(),
        out,
    )
}

/// Lets the node lead again.
pub fn undrain(server: &Server, node: u64, out: &mut impl Write) -> Result<bool> {
    let is_full = |nodes: &str| ["full", READ_REPLICA].iter().any(|it| has_duty(nodes, node, it));
    send_and_await(server, &["NODES", "UNDRAIN", &node.to_string()], is_full, RETRY_TIMEOUT, out)
}

/// Makes a read replica a voter, and waits until it votes in all shards.
pub fn promote(server: &Server, node: u64, wait: WaitFlags, out: &mut impl Write) -> Result<bool> {
    let is_voter = |line: &str| !is_gone(line, node) && field(line, "role") == Some("voter");
    let args = ["NODES", "PROMOTE", &node.to_string()];
    send_and_await(server, &args, |nodes| nodes.lines().any(is_voter), wait.duration(), out)
}

/// A user may be allowed NODES but not INFO.
fn is_spread(server: &Server) -> bool {
    are_spread(server).unwrap_or_else(|_| {
        command(server, &["NODES", "SHARDS"]).is_ok_and(|text| text.starts_with("leaders=spread "))
    })
}

/// Forms a cluster, and waits until it serves clients.
pub fn init(server: &Server, out: &mut impl Write) -> Result<bool> {
    let reply = command(server, &["NODES", "INIT"])?;
    await_formed(server)?;
    writeln!(out, "{}", reply.trim_end())?;
    Ok(true)
}

/// Waits until a new cluster serves clients, or lacks only its restore.
pub(super) fn await_formed(server: &Server) -> Result<()> {
    wait_until(RETRY_INTERVAL, |waited| {
        let is_ready = command(server, &["INFO", "server"]).is_ok_and(|info| {
            info.contains("quoring_ready:1") || RefusalKind::Incomplete.is_in(&info)
        });
        anyhow::ensure!(
            is_ready || waited <= RETRY_TIMEOUT,
            "the cluster is formed, and does not serve clients after {} s: see the logs of its \
             nodes, and quoring-ctl nodes",
            RETRY_TIMEOUT.as_secs()
        );
        Ok(is_ready.then_some(()))
    })
}

/// The reply to NODES. A user who may only look has NODES LIST.
pub(super) fn list(server: &Server) -> Result<String> {
    command(server, &["NODES"]).or_else(|error| match refusal_of(&error) {
        Some(text) if text.starts_with("NOPERM") => {
            command(server, &["NODES", "LIST"]).map_err(|_| error)
        }
        _ => Err(error),
    })
}

/// Whether NODES shows a node with this duty.
fn has_duty(nodes: &str, node: u64, duty: &str) -> bool {
    let prefix = format!("node={node} ");
    let duty = format!(" duty={duty} ");
    nodes.lines().any(|line| line.starts_with(&prefix) && line.contains(&duty))
}

/// Whether NODES shows a node as drained, and another one as the leader.
fn is_drained(nodes: &str, node: u64) -> bool {
    let leader = nodes.lines().find(|line| line.contains(" leads=yes "));
    has_duty(nodes, node, "drained") && leader.is_some_and(|line| is_gone(line, node))
        || has_duty(nodes, node, READ_REPLICA)
}

/// Raises the cluster to `version`, or to the one that [`next_version`] chooses. The number is
/// always sent: a leader on an older release would use its own newest, and reply OK.
pub fn raise_version(server: &Server, version: Option<u16>, out: &mut impl Write) -> Result<bool> {
    let version = match version {
        Some(version) => version,
        None => next_version(&command(server, &["NODES"])?).unwrap_or(Version::NEWEST.0),
    };
    let wanted = format!("cluster version={version}");
    let is_done = |nodes: &str| nodes.lines().any(|line| line == wanted);
    let args = ["NODES", "RAISE-VERSION", &version.to_string()];
    if !send_and_await(server, &args, is_done, RETRY_TIMEOUT, out)? {
        return Ok(false);
    }
    wait_until(RETRY_INTERVAL, |waited| match command(server, &["NODES", "SETTINGS"]) {
        Ok(text) if !RefusalKind::NoClusterSettings.is_in(&text) => {
            Ok(Some(write!(out, "{}", text.replace('\r', ""))?))
        }
        _ => Ok((waited >= RETRY_TIMEOUT).then_some(())),
    })?;
    Ok(true)
}

/// The lines of `status` about all nodes' drains and settings. False if a setting is unmet.
pub(super) fn print_settings(server: &Server, out: &mut impl Write) -> Result<bool> {
    // A monitoring user may not be allowed NODES.
    let nodes = list(server).unwrap_or_default();
    let differences = command(server, &["NODES", "SETTINGS"]).unwrap_or_default();
    for line in nodes.lines() {
        let Some(node) = field(line, "node") else { continue };
        if field(line, "duty") == Some("drained") {
            writeln!(out, "{:<17} node {node}, until quoring-ctl undrain {node}", "drained")?;
        }
        if let Some(zone) = field(line, "zone") {
            let files = if field(line, "encrypted") == Some("yes") { "encrypted" } else { "plain" };
            writeln!(out, "{:<17} zone {zone}, {files} files", format!("node {node} has"))?;
        }
    }
    for (kind, text) in differences.lines().filter_map(|line| line.split_once(": ")) {
        let label =
            if kind == "unmet" { "SETTING UNMET".into() } else { format!("setting {kind}") };
        writeln!(out, "{label:<17} {text}")?;
    }
    Ok(!differences.lines().any(|line| line.starts_with("unmet: ")))
}

/// The newest version that any node supports. A cluster that an upgrade has yet to begin from is
/// raised only that far, since its nodes of the previous release support no more.
fn next_version(nodes: &str) -> Option<u16> {
    let current = nodes.lines().find_map(|line| line.strip_prefix("cluster version="));
    if current?.parse::<u16>().ok()? < Version::OLDEST_SERVED.0 {
        return Some(Version::OLDEST_SERVED.0);
    }
    let ranges = nodes.split_whitespace().filter_map(|field| field.strip_prefix("applies="));
    ranges.filter_map(|range| range.rsplit('-').next()?.parse().ok()).max()
}

/// Whether the node is absent from NODES.
fn is_gone(nodes: &str, node: u64) -> bool {
    let prefix = format!("node={node} ");
    !nodes.lines().any(|line| line.starts_with(&prefix))
}

/// Only prints instructions: a new node requests membership itself.
pub fn say_how_to_add(out: &mut impl Write) -> Result<bool> {
    writeln!(
        out,
        "To add a node, start quoring with an empty --dir, --join HOST:PEERPORT of any node of \
         the cluster, and the cluster's --cluster-token. It catches up as a learner, \
         then becomes a voter; `quoring-ctl nodes` shows the progress. With --read-replica yes \
         it stays a learner.\n\
         With a plan: run `quoring-ctl plan NEW-HOST`, and install its bundle there."
    )?;
    Ok(true)
}

/// Makes this directory's node continue without its peers.
pub fn force_quorum(directory: &Path, accepted: bool, out: &mut impl Write) -> Result<bool> {
    if !accepted {
        bail!(
            "forcing a quorum loses acknowledged writes that this node lacks, and excludes the \
             other nodes permanently. Only if they cannot be recovered, pass \
             --yes-i-accept-losing-acknowledged-writes"
        );
    }
    check_majority_lost(directory, out)?;
    write_as_owner_of(directory)?;
    let identity = storage::offline::force_quorum(directory)
        .map_err(|error| anyhow::anyhow!("{}: {error}", directory.display()))?;
    writeln!(
        out,
        "node {} is the only voter from its next start (epoch {}). Nodes {:?} are excluded. Make \
         sure that none of them runs with its directory: a majority of them would serve clients \
         too, as a second cluster. Give them empty directories, and start them with --join",
        identity.node, identity.epoch, identity.lost
    )?;
    writeln!(
        out,
        "If leaders were spread, this node may lack some shards. After its start, quoring-ctl \
         shards shows them without a leader, and quoring-ctl restore-shard restores them"
    )?;
    Ok(true)
}

/// Dials the members' peer ports. The node's own counts too, since the directory may be a copy.
fn check_majority_lost(directory: &Path, out: &mut impl Write) -> Result<()> {
    // The change itself refuses an unreadable directory, and one that is in use.
    let Some(Identity { mut addresses, lost, .. }) =
        Identity::load(directory).ok().filter(|_| !is_in_use(directory))
    else {
        return Ok(());
    };
    addresses.retain(|node, _| !lost.contains(node));
    let running = parallel::map(addresses.iter(), addresses.len(), |(node, address)| {
        let socket = TcpStream::connect_timeout(address, DIAL_TIMEOUT);
        socket.ok().map(|_| format!("node {node} at {address}"))
    });
    let running = Vec::from_iter(running.flatten());
    if running.len() > addresses.len() / 2 {
        bail!(
            "a majority of the nodes still answers ({}), so there would be two writable \
             clusters. Nothing was changed. If those servers have lost their data, stop them \
             first. To use this directory apart from its cluster, run quoring-ctl detach",
            running.join(", ")
        );
    }
    Ok(running.iter().try_for_each(|node| writeln!(out, "warning: {node} still answers"))?)
}

/// Converts a copy of a node's directory for a standalone server.
pub fn detach(directory: &Path, out: &mut impl Write) -> Result<bool> {
    write_as_owner_of(directory)?;
    let shown = directory.display();
    let former =
        storage::offline::detach(directory).map_err(|error| anyhow::anyhow!("{shown}: {error}"))?;
    writeln!(
        out,
        "{shown} is detached from its cluster, where it was node {}. Its data is unchanged. \
         Start a standalone server with quoring --dir {shown}",
        former.node
    )?;
    writeln!(out, "{}", super::access::SETTINGS_NOTE)?;
    Ok(true)
}

/// Marks a copy of a node's directory as replacing the original.
pub fn adopt_moved(directory: &Path, is_confirmed: bool, out: &mut impl Write) -> Result<bool> {
    if !is_confirmed {
        bail!(
            "this lets the directory take part in its cluster although it is a copy. If its \
             server ran when it was copied, or was started anywhere since, acknowledged writes \
             can be lost. Only if it was stopped, and the original will never be started again, \
             pass --yes-the-original-is-stopped-for-good"
        );
    }
    write_as_owner_of(directory)?;
    let identity = storage::offline::adopt_moved(directory)
        .map_err(|error| anyhow::anyhow!("{}: {error}", directory.display()))?;
    let (node, shown) = (identity.node, directory.display());
    writeln!(out, "{shown} is now the data directory of node {node}")?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_next_version_may_be_that_of_a_follower_but_skips_no_release() {
        let nodes = "leads=yes applies=1-11\r\nleads=no applies=1-12\r\napplies=unknown\r\n";
        let next = |current| super::next_version(&format!("{nodes}cluster version={current}\r\n"));
        assert_eq!([next(10), next(11), next(12)], [Some(11), Some(12), Some(12)]);
    }

    #[test]
    fn drain_is_done_once_another_node_leads() {
        let is_done = |first, second| {
            let nodes = format!("node=1 duty=drained leads={first} \r\nnode=2 leads={second} \r\n");
            super::is_drained(&nodes, 1)
        };
        assert_eq!(
            [is_done("yes", "no"), is_done("no", "no"), is_done("no", "yes")],
            [false, false, true]
        );
    }
}
