//! `quoring-ctl can-stop`: whether every shard keeps a majority of synced voters without a node,
//! and whether that node could start again.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result};

use super::client::{Link, Server, command, refusal_of};
use super::health::{Problem, cannot_log, node_findings};
use super::members::Addresses;
use super::nodes::{field, find_node, list};
use super::status::Info;
use crate::ctl::wait::wait_until;

const POLL_PERIOD: Duration = Duration::from_millis(200);

#[derive(clap::Args)]
pub struct Options {
    /// The node's number or name
    node: String,
    /// Time to wait until the node can stop [default: 0; without a value: 3600]
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "3600")]
    wait: Option<u64>,
    #[command(flatten)]
    addresses: Addresses,
}

/// Prints the verdict, and each new obstacle while waiting. Returns whether the node can stop.
pub fn run(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    let mut printed = String::new();
    wait_until(POLL_PERIOD, |waited| {
        let is_last = waited.as_secs() >= options.wait.unwrap_or(0);
        let why = match list(server) {
            Ok(nodes) if !nodes.starts_with("node=") => {
                let why = restart_obstacle(&ask_members(&options.addresses, server, &nodes)?, 1);
                Some(why.context("this server is not part of a cluster")?)
            }
            Ok(nodes) => {
                obstacle(&options.addresses, server, &nodes, find_node(&nodes, &options.node)?)?
            }
            Err(error) if !is_last && is_temporary(&error) => Some(format!("{error:#}")),
            Err(error) => return Err(error),
        };
        let Some(why) = why else {
            writeln!(out, "node {} can stop: every shard keeps a majority", options.node)?;
            return Ok(Some(true));
        };
        if why != printed {
            writeln!(out, "node {} cannot stop: {why}", options.node)?;
            out.flush()?;
            printed = why;
        }
        if is_last {
            return Ok(Some(false));
        }
        Ok(None)
    })
}

/// Why a member must keep running, given the reply to NODES.
pub(super) fn obstacle(
    addresses: &Addresses,
    server: &Server,
    nodes: &str,
    node: u64,
) -> Result<Option<String>> {
    let replies = command(server, &["NODES", "SHARDS"])
        .and_then(|shards| Ok((shards, ask_members(addresses, server, nodes)?)));
    let (shards, members) = match replies {
        Err(error) if is_temporary(&error) => return Ok(Some(format!("{error:#}"))),
        replies => replies?,
    };
    // The leader notices a frozen node only after seconds. A refusal is a sign of life too.
    let is_silent = |error| refusal_of(error).is_none();
    // Such a node adds nothing to a majority for writes, and may need a stop to get more space.
    let is_unfit = matches!(members.get(&node), Some(Ok((_, info))) if cannot_log(info));
    let observed = nodes.lines().map(|line| {
        // A node without a known client address cannot be asked.
        let has_address = field(line, "clients").is_some_and(|it| it != "unknown");
        let member = field(line, "node").and_then(|it| members.get(&it.parse::<u64>().ok()?));
        let link = match member {
            Some(Err(error)) if has_address && is_silent(error) => " link=unanswered ",
            Some(Ok((_, info))) if cannot_log(info) && !is_unfit => " link=cannot-log ",
            _ => " link=up ",
        };
        line.replace(" link=up ", link) + "\n"
    });
    let blocker = find_blocker(&observed.collect::<String>(), &shards, node);
    Ok(blocker
        .or_else(|| drain_obstacle(&members, node))
        .or_else(|| restart_obstacle(&members, node)))
}

type Members = BTreeMap<u64, Result<(Link, Info)>>;

/// Empty if the user may not send INFO.
fn ask_members(addresses: &Addresses, seed: &Server, nodes: &str) -> Result<Members> {
    match command(seed, &["INFO"]) {
        Err(error) if refusal_of(&error).is_some_and(|it| it.starts_with("NOPERM")) => {
            eprintln!("warning: NOT CHECKED: whether the nodes answer. The user needs +info");
            Ok(Members::new())
        }
        info => Ok(addresses.survey((seed, &Info::parse(&info?)), nodes)),
    }
}

/// Why a load balancer would have no node left without `node`.
fn drain_obstacle(members: &Members, node: u64) -> Option<String> {
    let has_drained = |id: &u64| members[id].as_ref().is_ok_and(|(_, info)| info.drains_clients());
    let (drained, others): (Vec<u64>, Vec<u64>) = members.keys().copied().partition(has_drained);
    (others == [node] && !drained.is_empty())
        .then(|| "all other nodes have drained their clients: run quoring-ctl undrain".into())
}

/// Why `node` could not start again. A node that cannot be asked may be down already, or be
/// closed to this user, so that is only a warning.
fn restart_obstacle(members: &Members, node: u64) -> Option<String> {
    let warn = |error: &&anyhow::Error| {
        eprintln!("warning: NOT CHECKED: whether node {node} could start again: {error:#}")
    };
    let (_, info) = members.get(&node)?.as_ref().inspect_err(warn).ok()?;
    let mut findings = node_findings(info).into_iter();
    findings.find(|it| it.problem == Problem::RestartWouldFail).map(|it| it.detail)
}

/// Why `node` must keep running, given the replies to NODES and NODES SHARDS.
pub(crate) fn find_blocker(nodes: &str, shards: &str, node: u64) -> Option<String> {
    let node = node.to_string();
    let line_of = |number: &str| nodes.lines().find(|line| field(line, "node") == Some(number));
    // While leaders are together, NODES SHARDS lists learners as voters.
    let is_voter =
        |number: &&str| line_of(number).is_none_or(|it| field(it, "role") == Some("voter"));
    shards.lines().find_map(|line| {
        let (shard, listed) = (field(line, "shard")?, field(line, "voters")?);
        let voters: Vec<&str> = listed.split(',').filter(is_voter).collect();
        if !listed.is_empty() && !voters.contains(&node.as_str()) {
            return None;
        }
        if field(line, "leader") == Some("0") {
            return Some(format!("shard {shard} has no leader"));
        }
        let describe = |it: &&str| Some(format!("; node {it} {}", unhealthy_reason(line_of(it))?));
        let faults: Vec<String> =
            voters.iter().filter(|it| **it != node).filter_map(describe).collect();
        let (total, needed) = (voters.len(), voters.len() / 2 + 1);
        let remaining = total.saturating_sub(1 + faults.len());
        (remaining < needed).then(|| {
            let faults = faults.concat();
            format!(
                "shard {shard} would have {remaining} of {total} voters, and needs {needed}{faults}"
            )
        })
    })
}

/// Why the node of this NODES line does not count towards a majority.
pub(super) fn unhealthy_reason(line: Option<&str>) -> Option<&'static str> {
    let field = |name| field(line?, name);
    match field("synced") {
        _ if field("link") == Some("unanswered") => {
            Some("is down, or is not reachable from here (see --node-at)")
        }
        _ if field("link") == Some("cannot-log") => Some("cannot write its log"),
        _ if field("link") != Some("up") => Some("is down"),
        _ if field("duty") == Some("leaving") => Some("is being removed"),
        Some("yes") => None,
        _ => Some("is not synced"),
    }
}

/// Whether the server is restarting, or has no leader at the moment.
fn is_temporary(error: &anyhow::Error) -> bool {
    let text = format!("{error:#}");
    super::client::is_transient(error)
        || ["LOADING", "CLUSTERDOWN"].iter().any(|it| text.contains(it))
}

#[cfg(test)]
mod tests {
    use super::find_blocker;

    /// Judges node 1. Nodes 1 and 2 are healthy.
    fn check(third: &str, shard: &str) -> String {
        let healthy = "role=voter link=up synced=yes";
        let nodes = format!("node=1 {healthy}\r\nnode=2 {healthy}\r\nnode=3 {third}\r\n");
        find_blocker(&nodes, &format!("leaders=spread\r\nshard=5 {shard}\r\n"), 1)
            .unwrap_or_default()
    }

    #[test]
    fn only_synced_voters_count() {
        let short = "shard 5 would have 1 of 3 voters, and needs 2; node 3";
        for (third, expected) in [
            ("role=voter link=up lag=900 synced=yes", String::new()),
            ("role=voter link=up lag=400", format!("{short} is not synced")),
            ("role=voter link=up lag=0 synced=no", format!("{short} is not synced")),
            ("role=voter link=silent synced=yes", format!("{short} is down")),
            ("role=voter duty=leaving link=up synced=yes", format!("{short} is being removed")),
            ("role=learner link=up", "shard 5 would have 1 of 2 voters, and needs 2".into()),
        ] {
            assert_eq!(check(third, "leader=2 voters=1,2,3"), expected, "{third}");
        }
    }

    #[test]
    fn only_shards_that_may_be_on_the_node_matter() {
        let down = "role=voter link=down";
        assert_eq!(check(down, "leader=0 voters=2,3"), "");
        assert_eq!(check(down, "leader=0 voters=1,3"), "shard 5 has no leader");
        assert_eq!(check(down, "leader=0 voters="), "shard 5 has no leader");
    }
}
