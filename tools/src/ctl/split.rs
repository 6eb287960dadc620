//! `quoring-ctl split`: gives a running server or cluster more shards, and waits for all nodes.

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use archive::standby::promotion::Status;

use super::client::{Server, command};
use super::nodes::tell;
use super::operator::confirm;

const POLL_PERIOD: Duration = Duration::from_millis(100);

#[derive(clap::Args)]
pub struct Options {
    /// New number of shards, at least that of the cores planned. Clients are served throughout if
    /// it is a multiple of the current number; otherwise the nodes of a cluster restart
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
        let is_standby = command(server, &["STANDBY", "STATUS"])
            .ok()
            .and_then(|it| serde_json::from_str::<Status>(&it).ok())
            .is_some_and(|it| it.role.standby().is_some());
        let question = "This is a standby, which needs the shard count of its primary. Split it?";
        if is_standby && !confirm(question)? {
            bail!("nothing was changed");
        }
        let sent = tell(server, &["NODES", "SPLIT", &count.to_string()], &mut std::io::sink());
        sent.map_err(|why| match format!("{why:#}").contains("closed the connection") {
            true => why.context("another split may be under way. See NODES SPLIT in a moment"),
            false => why,
        })?;
    }
    let (began, mut was_requested, mut shown) = (Instant::now(), false, None);
    loop {
        // The node may be down or loading.
        let reply = poll();
        let state = reply.as_deref().unwrap_or_default();
        if let Some(why) = state.split_once(" split=given-up why=").map(|(_, why)| why.trim_end()) {
            bail!("the split was aborted, and the cluster serves as before: {why}");
        }
        let progress = match &reply {
            Ok(state) => describe_progress(state),
            Err(_) => Some(format!("waiting for {}, which does not answer", server.address())),
        };
        if let Some(line) = progress.as_ref().filter(|_| progress != shown) {
            writeln!(out, "{line}")?;
            out.flush()?;
            shown = progress;
        }
        was_requested |= state.contains(" split=asked ");
        let is_split = state.starts_with(&format!("shards={count} "));
        if was_requested && !is_split && state.contains(" split=none") {
            bail!("the split was aborted, or another one was made: see the logs of the nodes");
        }
        if is_split
            && !state.contains(" checkpoints=pending")
            && let Some(subject) = if_all_are_up(server)
        {
            writeln!(out, "the {subject} has {count} shards")?;
            return Ok(true);
        }
        if began.elapsed().as_secs() >= options.wait {
            let node_list = reply.and_then(|_| command(server, &["NODES"]));
            let node_list = node_list.unwrap_or_else(|why| format!("{why:#}")).replace('\r', "");
            writeln!(
                out,
                "the split is not finished; see the nodes' logs\n{}",
                node_list.trim_end()
            )?;
            return Ok(false);
        }
        std::thread::sleep(POLL_PERIOD);
    }
}

fn describe_progress(state: &str) -> Option<String> {
    let percent = state.split_once(" prepared=").and_then(|it| it.1.trim_end().strip_suffix('%'));
    Some(match percent.and_then(|it| it.parse::<u8>().ok()) {
        Some(100) => "switching, once no long command or script is running".into(),
        Some(percent) => {
            format!("dividing the keys while clients are served: {} %", percent / 10 * 10)
        }
        None if state.contains(" checkpoints=pending") => {
            "serving the new shards, and writing their checkpoints".into()
        }
        None if state.contains(" split=asked ") => {
            "once all nodes agree they restart, and answer LOADING for a while".into()
        }
        None => return None,
    })
}

/// What to call the database, once all its nodes are up. Restarted nodes link only if their shard
/// counts match.
fn if_all_are_up(server: &Server) -> Option<&'static str> {
    let nodes = command(server, &["NODES"]).ok()?;
    if nodes.starts_with("no cluster") {
        return Some("server");
    }
    let mut lines = nodes.lines().filter(|line| line.starts_with("node="));
    (nodes.contains(" leads=yes ") && lines.all(|line| line.contains(" link=up ")))
        .then_some("cluster")
}
