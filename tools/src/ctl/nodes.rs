//! Membership commands of `quoring-ctl`. `init`, `nodes`, `remove-node`, `drain`, `undrain` and
//! `raise-version` use a running server's client port. `force-quorum`, `detach` and `moved` modify
//! a stopped server's directory.

use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use replication::version::Version;

use super::client::{Server, command};
use super::masters::are_spread;
use super::owner::write_as_owner_of;
use super::shards::{Change, Patience};

const RETRY: Duration = Duration::from_millis(100);
const RETRIES_MAX: Duration = Duration::from_secs(10);

/// Sends a command and prints the reply. Retries during a membership or leader change.
pub fn tell(server: &Server, words: &[&str], out: &mut impl Write) -> Result<bool> {
    let began = Instant::now();
    let reply = loop {
        match command(server, words) {
            Err(why)
                if format!("{why:#}").contains("ask again") && began.elapsed() < RETRIES_MAX =>
            {
                std::thread::sleep(RETRY);
            }
            other => break other?,
        }
    };
    writeln!(out, "{}", reply.trim_end().replace('\r', ""))?;
    Ok(true)
}

/// As [`tell`], and waits until NODES shows that it `holds`.
fn tell_until(
    server: &Server,
    words: &[&str],
    holds: impl Fn(&str) -> bool,
    out: &mut impl Write,
) -> Result<bool> {
    tell(server, words, out)?;
    let began = Instant::now();
    while began.elapsed() < RETRIES_MAX {
        match command(server, &["NODES"]) {
            Ok(nodes) if holds(&nodes) => return Ok(true),
            // The queried node is the one that was removed.
            Err(why) if format!("{why:#}").contains("was removed from") => return Ok(true),
            _ => std::thread::sleep(RETRY),
        }
    }
    writeln!(out, "the change is still in progress: see quoring-ctl nodes")?;
    Ok(true)
}

/// Prints a line for each node.
pub fn print(server: &Server, out: &mut impl Write) -> Result<bool> {
    tell(server, &["NODES"], out)?;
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
    node.parse().or_else(|_| find_node(&command(server, &["NODES"])?, node))
}

/// Looks up a number or a name in the reply to NODES.
pub(super) fn find_node(nodes: &str, node: &str) -> Result<u64> {
    let key = if node.parse::<u64>().is_ok() { "node" } else { "name" };
    let lines = nodes.lines().filter(|line| field(line, key) == Some(node));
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
pub fn remove(server: &Server, node: u64, wait: Patience, out: &mut impl Write) -> Result<bool> {
    if is_spread(server) {
        return Change::new(server, wait, out).remove(node);
    }
    tell_until(server, &["NODES", "REMOVE", &node.to_string()], |nodes| is_gone(nodes, node), out)
}

/// Waits until the node leads nothing.
pub fn drain(server: &Server, node: u64, wait: Patience, out: &mut impl Write) -> Result<bool> {
    if is_spread(server) {
        return Change::new(server, wait, out).drain(node);
    }
    tell_until(server, &["NODES", "DRAIN", &node.to_string()], |nodes| is_drained(nodes, node), out)
}

/// Lets the node lead again.
pub fn undrain(server: &Server, node: u64, out: &mut impl Write) -> Result<bool> {
    let is_full = |nodes: &str| has_duty(nodes, node, "full");
    tell_until(server, &["NODES", "UNDRAIN", &node.to_string()], is_full, out)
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
    let began = Instant::now();
    let is_ready = || {
        let info = command(server, &["INFO", "server"]);
        // An older server lacks the field, and answers INFO only once it is a node.
        info.is_ok_and(|info| !info.contains("quoring_ready:0"))
    };
    while !is_ready() {
        if began.elapsed() > RETRIES_MAX {
            bail!(
                "the cluster is formed, and does not serve clients after {} s: see the logs of its \
                 nodes, and quoring-ctl nodes",
                RETRIES_MAX.as_secs()
            );
        }
        std::thread::sleep(RETRY);
    }
    writeln!(out, "{}", reply.trim_end())?;
    Ok(true)
}

/// Whether NODES shows a node with this duty.
fn has_duty(nodes: &str, node: u64, duty: &str) -> bool {
    let begin = format!("node={node} ");
    let duty = format!(" duty={duty} ");
    nodes.lines().any(|line| line.starts_with(&begin) && line.contains(&duty))
}

/// Whether NODES shows a node as drained, and another one as the leader.
fn is_drained(nodes: &str, node: u64) -> bool {
    let leader = nodes.lines().find(|line| line.contains(" leads=yes "));
    has_duty(nodes, node, "drained") && leader.is_some_and(|line| is_gone(line, node))
}

/// Raises the cluster to `version`, or to the newest that any node supports. The number is always
/// sent: a leader on an older release would use its own newest, and reply OK.
pub fn raise_version(server: &Server, version: Option<u16>, out: &mut impl Write) -> Result<bool> {
    let version = match version {
        Some(version) => version,
        None => newest_version(&command(server, &["NODES"])?).unwrap_or(Version::NEWEST.0),
    };
    let wanted = format!("cluster version={version}");
    let holds = |nodes: &str| nodes.lines().any(|line| line == wanted);
    tell_until(server, &["NODES", "RAISE-VERSION", &version.to_string()], holds, out)?;
    let began = Instant::now();
    while version >= Version::SETTINGS.0 && began.elapsed() < RETRIES_MAX {
        match command(server, &["NODES", "SETTINGS"]) {
            Ok(text) if !text.starts_with("no cluster settings") => {
                write!(out, "{}", text.replace('\r', ""))?;
                break;
            }
            _ => std::thread::sleep(RETRY),
        }
    }
    Ok(true)
}

/// The lines of `status` about all nodes' settings. False if a node cannot honour one.
pub(super) fn print_settings(server: &Server, out: &mut impl Write) -> Result<bool> {
    // A monitoring user may not be allowed NODES.
    let [nodes, differences] = [&["NODES"][..], &["NODES", "SETTINGS"]]
        .map(|words| command(server, words).unwrap_or_default());
    for line in nodes.lines() {
        let field = |name: &str| line.split(' ').find_map(|word| word.strip_prefix(name));
        if let (Some(node), Some(zone)) = (field("node="), field("zone=")) {
            let files = if field("encrypted=") == Some("yes") { "encrypted" } else { "plain" };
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

fn newest_version(nodes: &str) -> Option<u16> {
    let ranges = nodes.split_whitespace().filter_map(|field| field.strip_prefix("applies="));
    ranges.filter_map(|range| range.rsplit('-').next()?.parse().ok()).max()
}

/// Whether the node is absent from NODES.
fn is_gone(nodes: &str, node: u64) -> bool {
    let begin = format!("node={node} ");
    !nodes.lines().any(|line| line.starts_with(&begin))
}

/// Only prints instructions: a new node requests membership itself.
pub fn say_how_to_add(out: &mut impl Write) -> Result<bool> {
    writeln!(
        out,
        "To add a node, start quoring with an empty --dir, --join HOST:PEERPORT of any node of \
         the cluster, the cluster's --cluster-token and --shards. It catches up as a learner, \
         then becomes a voter; `quoring-ctl nodes` shows the progress."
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
    write_as_owner_of(directory)?;
    let identity = storage::alone::force_quorum(directory)
        .map_err(|error| anyhow::anyhow!("{}: {error}", directory.display()))?;
    writeln!(
        out,
        "node {} is the only voter from its next start (epoch {}). Nodes {:?} are excluded. Make \
         sure that none of them starts with its directory: a majority of them that does not \
         reach this node would serve clients too. Give them empty directories, and start them \
         with --join",
        identity.node, identity.epoch, identity.lost
    )?;
    Ok(true)
}

/// Converts a copy of a node's directory for a standalone server.
pub fn detach(directory: &Path, out: &mut impl Write) -> Result<bool> {
    write_as_owner_of(directory)?;
    let shown = directory.display();
    let was =
        storage::alone::detach(directory).map_err(|error| anyhow::anyhow!("{shown}: {error}"))?;
    writeln!(
        out,
        "{shown} is of no cluster any more: it was the directory of node {}. It has the data that \
         it had; quoring --dir {shown} serves it",
        was.node
    )?;
    Ok(true)
}

/// Marks a copy of a node's directory as replacing the original.
pub fn adopt_moved(directory: &Path, sure: bool, out: &mut impl Write) -> Result<bool> {
    if !sure {
        bail!(
            "this lets the directory take part in its cluster although it is a copy. If its \
             server ran when it was copied, or was started anywhere since, acknowledged writes \
             can be lost. Only if it was stopped, and the original will never be started again, \
             pass --yes-the-original-is-stopped-for-good"
        );
    }
    write_as_owner_of(directory)?;
    let identity = storage::alone::adopt_moved(directory)
        .map_err(|error| anyhow::anyhow!("{}: {error}", directory.display()))?;
    let (node, shown) = (identity.node, directory.display());
    writeln!(out, "{shown} is the directory of node {node} from now on")?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_newest_version_may_be_that_of_a_follower() {
        let nodes = "leads=yes applies=1-2\r\nleads=no applies=1-3\r\nleads=no applies=unknown\r\n";
        assert_eq!(super::newest_version(nodes), Some(3));
    }

    #[test]
    fn drain_holds_once_another_node_leads() {
        let holds = |first, second| {
            let nodes = format!("node=1 duty=drained leads={first} \r\nnode=2 leads={second} \r\n");
            super::is_drained(&nodes, 1)
        };
        assert_eq!(
            [holds("yes", "no"), holds("no", "no"), holds("no", "yes")],
            [false, false, true]
        );
    }
}
