//! `quoring-ctl grow`: converts a running standalone server into the first node of a cluster, and
//! reports nodes as they join.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;

use super::client::{Server, command};
use super::nodes::tell;
use super::token::read_token;
use crate::ctl::wait::wait_until;

const POLL_PERIOD: Duration = Duration::from_millis(100);
/// The fewest voters that tolerate a failure.
const VOTERS: usize = 3;
const VOTES: &str = "votes";

#[derive(clap::Args)]
pub struct Options {
    /// Host name or address advertised to peers [default: the listen address]
    #[arg(long, value_name = "HOST")]
    advertise: Option<String>,
    /// Port for peer connections [default: the server's peer-port, 16379]
    #[arg(long, value_name = "PORT")]
    peer_port: Option<u16>,
    /// File with the cluster's token; QUORING_CLUSTER_TOKEN, or else standard input, if left out
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Time to wait for three voters; 0: return once other nodes can join
    #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
    wait: u64,
}

/// Returns false on timeout.
pub fn grow(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    let token = match std::env::var("QUORING_CLUSTER_TOKEN") {
        Ok(token) if !token.is_empty() && options.token_file.is_none() => token,
        _ => read_token(options.token_file.as_deref(), "--token-file")?,
    };
    anyhow::ensure!(!token.is_empty(), "grow needs a cluster token: set QUORING_CLUSTER_TOKEN");
    let port = options.peer_port.map(|port| port.to_string());
    let mut args = vec!["NODES", "GROW", &token];
    args.extend(options.advertise.iter().flat_map(|host| ["ADVERTISE", host]));
    args.extend(port.iter().flat_map(|port| ["PEER-PORT", port]));
    // Probe first: another server's unknown-command error would echo the arguments.
    command(server, &["NODES"])?;
    tell(server, &args, &mut std::io::sink())?;
    if command(server, &["INFO", "archive"]).is_ok_and(|info| info.contains("archive_enabled:1")) {
        writeln!(
            out,
            "each new node needs access to the archive, and to its key if it is encrypted"
        )?;
    }
    let mut printed = Vec::new();
    wait_until(POLL_PERIOD, |waited| {
        let nodes = command(server, &["NODES"])?;
        for line in nodes.lines().filter_map(describe) {
            if !printed.contains(&line) {
                writeln!(out, "{line}")?;
                printed.push(line);
            }
        }
        out.flush()?;
        let voters = nodes.lines().filter_map(describe).filter(|it| it.ends_with(VOTES)).count();
        if voters >= VOTERS {
            writeln!(out, "the cluster has {voters} voters")?;
            return Ok(Some(true));
        }
        if let Some(reason) = nodes.lines().find_map(|line| line.strip_prefix("refused: ")) {
            anyhow::bail!("a machine was not added: {reason}");
        }
        if waited.as_secs() >= options.wait {
            writeln!(out, "machines with --join come in by themselves: see quoring-ctl nodes")?;
            return Ok(Some(options.wait == 0));
        }
        Ok(None)
    })
}

/// Describes a line of NODES for the operator.
fn describe(line: &str) -> Option<String> {
    let field = |name| line.split(' ').find_map(|field| field.strip_prefix(name));
    let activity = match (field("role=")?, field("link=")) {
        ("voter", Some("up")) => VOTES,
        ("voter", _) => "is down",
        _ if field("duty=") == Some(super::nodes::READ_REPLICA) => "is a read replica",
        _ => "is catching up",
    };
    Some(format!("node {} at {} {activity}", field("node=")?, field("address=")?))
}

#[cfg(test)]
mod tests {
    #[test]
    fn voter_counts_only_while_it_is_up() {
        for (link, expected) in [("up", "votes"), ("silent", "is down"), ("down", "is down")] {
            let line = super::describe(&format!("node=2 address=a role=voter link={link}"));
            assert_eq!(line, Some(format!("node 2 at a {expected}")));
        }
    }
}
