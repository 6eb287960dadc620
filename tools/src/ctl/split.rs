//! `quoring-ctl split`: gives a running cluster more shards, and waits until all nodes serve them.

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::client::{Server, command};
use super::nodes::tell;

const POLL_PERIOD: Duration = Duration::from_millis(100);

#[derive(clap::Args)]
pub struct Options {
    /// New number of shards: at least the total number of cores planned for the cluster
    #[arg(long, value_name = "COUNT")]
    shards: u16,
    /// Time to wait for every node to finish the split
    #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
    wait: u64,
}

/// Returns false on timeout.
pub fn split(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    let count = options.shards;
    let poll = || command(server, &["NODES", "SPLIT"]);
    if !poll()?.starts_with(&format!("shards={count} ")) {
        let sent = tell(server, &["NODES", "SPLIT", &count.to_string()], &mut std::io::sink());
        sent.map_err(|why| match format!("{why:#}").contains("closed the connection") {
            true => why.context("another split may be under way. See NODES SPLIT in a moment"),
            false => why,
        })?;
        writeln!(out, "once all nodes agree they restart, and answer LOADING for a while")?;
        out.flush()?;
    }
    let (began, mut was_requested) = (Instant::now(), false);
    loop {
        // The node may be down or loading.
        let reply = poll();
        let state = reply.as_deref().unwrap_or_default();
        if let Some(why) = state.split_once(" split=given-up why=").map(|(_, why)| why.trim_end()) {
            bail!("the split was aborted, and the cluster serves as before: {why}");
        }
        was_requested |= state.contains(" split=asked ");
        let is_split = state.starts_with(&format!("shards={count} "));
        if was_requested && !is_split && state.contains(" split=none") {
            bail!("the split was aborted, or another one was made: see the logs of the nodes");
        }
        let are_all_back = || command(server, &["NODES"]).is_ok_and(|nodes| are_linked(&nodes));
        if is_split && are_all_back() {
            writeln!(out, "the cluster has {count} shards")?;
            return Ok(true);
        }
        if began.elapsed().as_secs() >= options.wait {
            let node_list = reply.and_then(|_| command(server, &["NODES"]));
            let node_list = node_list.unwrap_or_else(|why| format!("{why:#}")).replace('\r', "");
            writeln!(out, "not all nodes are back yet; see their logs\n{}", node_list.trim_end())?;
            return Ok(false);
        }
        std::thread::sleep(POLL_PERIOD);
    }
}

/// Nodes link only if their shard counts match.
fn are_linked(nodes: &str) -> bool {
    let mut lines = nodes.lines().filter(|line| line.starts_with("node="));
    nodes.contains(" leads=yes ") && lines.all(|line| line.contains(" link=up "))
}
