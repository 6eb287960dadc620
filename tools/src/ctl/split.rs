//! `quoring-ctl split`: gives a running server or cluster more shards, and waits for all nodes.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use archive::split::source_count_in;

use super::client::{Link, Server, command, is_closed};
use super::members::{Addresses, node_of};
use super::nodes::tell;
use super::operator::require_consent;
use super::plan::folder::Folder;
use super::rules;
use super::status::{Info, bytes};
use super::wait::wait_until;

const POLL_PERIOD: Duration = Duration::from_millis(100);
/// A request that has not appeared by then was lost in a restart or failover.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(clap::Args)]
pub struct Options {
    /// New number of shards, at least that of the cores planned. Clients are served throughout if
    /// it is a multiple of the current number; otherwise the nodes of a cluster restart
    #[arg(long, value_name = "COUNT")]
    shards: u16,
    /// Time to wait for every node to finish the split
    #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
    wait: u64,
    /// Split even a standby, shards whose compaction rules would then span spread leaders, or nodes
    /// that lack the memory for a second copy of their search indexes
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    addresses: Addresses,
}

/// Returns false on timeout.
pub fn split(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    let count = options.shards;
    let poll = || command(server, &["NODES", "SPLIT"]);
    let has_count = |state: &str| state.starts_with(&format!("shards={count} "));
    let (before, info) = (poll()?, Info::parse(&command(server, &["INFO"])?));
    // A detached server has a Raft log, but no peer port.
    let has_raft = info.text("quoring_node").is_ok();
    let is_member = has_raft && info.text("quoring_link_protection").ok() != Some("none");
    let subject = if is_member { "cluster" } else { "server" };
    if !has_count(&before) {
        if !options.yes {
            check_harmless(server, &info, count)?;
            // A split that is under way has taken part of that memory already.
            if !before.contains(" split=asked ") {
                check_index_memory(options, server, &info, is_member)?;
            }
        }
        let sent = tell(server, &["NODES", "SPLIT", &count.to_string()], &mut std::io::sink());
        sent.map_err(|why| match is_closed(&why) {
            true => why.context("another split may be under way. See NODES SPLIT in a moment"),
            false => why,
        })?;
    }
    let is_online = info.number("shards").is_ok_and(|it| u64::from(count).is_multiple_of(it));
    // Without Raft, a server shows the request at once, and forgets it at a restart.
    let mut was_requested = !has_raft;
    let mut shown = None;
    wait_until(POLL_PERIOD, |waited| {
        // The node may be down or loading.
        let reply = poll();
        let state = reply.as_deref().unwrap_or_default();
        if let Some(why) = state.split_once(" split=given-up why=").map(|(_, why)| why.trim_end()) {
            bail!("the split was aborted, and the {subject} serves as before: {why}");
        }
        was_requested |= state.contains(" split=asked ") || waited > REQUEST_TIMEOUT;
        if was_requested && !has_count(state) && state.contains(" split=none") {
            bail!("the split was aborted, or another one was made: see the logs of the {subject}");
        }
        let progress = match &reply {
            Ok(state) if has_count(state) && !state.contains(" checkpoints=pending") => {
                let Some(Err(why)) = is_member.then(|| check_members(options, server, &info))
                else {
                    writeln!(out, "the {subject} has {count} shards")?;
                    Folder::update_for(server, out, |folder| folder.set_shards(count.into()))?;
                    return Ok(Some(true));
                };
                Some(format!("waiting: {why:#}"))
            }
            Ok(state) => describe_progress(state, is_online),
            Err(_) => Some(format!("waiting for {}, which does not answer", server.address())),
        };
        if let Some(line) = progress.as_ref().filter(|_| progress != shown) {
            writeln!(out, "{line}")?;
            out.flush()?;
            shown = progress;
        }
        if waited.as_secs() >= options.wait {
            let node_list = reply.and_then(|_| command(server, &["NODES"]));
            let node_list = node_list.unwrap_or_else(|why| format!("{why:#}")).replace('\r', "");
            writeln!(
                out,
                "the split is not finished; see the nodes' logs\n{}",
                node_list.trim_end()
            )?;
            return Ok(Some(false));
        }
        Ok(None)
    })
}

fn check_harmless(server: &Server, info: &Info, count: u16) -> Result<()> {
    // After a split with a restart, a standby stops, and its error names the new count.
    let error = info.text("standby_last_error").unwrap_or_default();
    let is_awaited = source_count_in(error) == Some(count);
    if info.text("standby_role").ok() == Some("standby") && !is_awaited {
        require_consent(
            false,
            "this is a standby, which can follow only a primary with as many shards",
        )?;
    }
    if info.is_spread() {
        rules::check_within_shards(server, info, count.into())?;
    }
    Ok(())
}

/// An online split builds the new shards' search indexes beside the old ones.
fn check_index_memory(
    options: &Options,
    seed: &Server,
    info: &Info,
    is_member: bool,
) -> Result<()> {
    if !info.number("shards").is_ok_and(|it| u64::from(options.shards).is_multiple_of(it)) {
        return Ok(());
    }
    let nodes = if is_member {
        let list = command(seed, &["NODES"])?;
        options.addresses.survey((seed, info), &list).into_values().flatten().collect()
    } else {
        vec![(Link::open(seed)?, info.clone())]
    };
    match nodes.into_iter().find_map(|(link, info)| index_shortage(link, &info)) {
        Some(shortage) => require_consent(false, &shortage),
        None => Ok(()),
    }
}

fn index_shortage(mut node: Link, info: &Info) -> Option<String> {
    let number = |name| info.number(name).ok();
    let search = Info::parse(&node.ask(&["INFO", "search"]).ok()?.text().ok()?);
    let needed = search.number("search_used_memory_bytes").ok()?;
    let free = number("total_system_memory")
        .filter(|it| *it > 0)?
        .saturating_sub(number("used_memory_rss")?);
    (needed > free).then(|| {
        let [needed, free] = [needed, free].map(bytes);
        format!(
            "the split needs {needed} of memory for search indexes, and node {} has {free} left",
            node_of(info)
        )
    })
}

fn describe_progress(state: &str, is_online: bool) -> Option<String> {
    let percent = state.split_once(" prepared=").and_then(|it| it.1.trim_end().strip_suffix('%'));
    Some(match percent.and_then(|it| it.parse::<u8>().ok()) {
        Some(100) => "switching, once no long command or script is running".into(),
        Some(percent) => {
            format!("dividing the keys while clients are served: {} %", percent / 10 * 10)
        }
        None if state.contains(" checkpoints=pending") => {
            "serving the new shards, and writing their checkpoints".into()
        }
        None if state.contains(" split=asked ") && is_online => {
            "waiting for all nodes to agree".into()
        }
        None if state.contains(" split=asked ") => {
            "once all nodes agree they restart, and answer LOADING for a while".into()
        }
        None => return None,
    })
}

/// Fails until every node is linked, has switched, and has checkpoints of its new shards.
fn check_members(options: &Options, seed: &Server, at_seed: &Info) -> Result<()> {
    let nodes = command(seed, &["NODES"])?;
    ensure!(nodes.contains(" leads=yes "), "no node leads");
    let mut lines = nodes.lines().filter(|line| line.starts_with("node="));
    ensure!(lines.all(|line| line.contains(" link=up ")), "a node is down");
    for (node, reply) in options.addresses.survey((seed, at_seed), &nodes) {
        let (mut link, info) =
            reply.with_context(|| format!("node {node} cannot be asked (see --node-at)"))?;
        let has_switched = info.number("shards")? == u64::from(options.shards);
        ensure!(has_switched, "node {node} has not switched");
        // Otherwise a follower forwards the query to its leader.
        link.ask(&["READONLY"])?;
        let state = link.ask(&["NODES", "SPLIT"])?.text()?;
        ensure!(!state.contains(" checkpoints=pending"), "node {node} is writing its checkpoints");
    }
    Ok(())
}
