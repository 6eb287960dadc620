//! `quoring-ctl init` with a profile: forms the cluster if needed, and proves its archive.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::folder::Folder;
use crate::ctl::archive::orders::rehearse;
use crate::ctl::client::{Server, command};
use crate::ctl::loading;
use crate::ctl::members::{Addresses, node_of};
use crate::ctl::restore::cluster;
use crate::ctl::status::Info;
use crate::ctl::wait::wait_until;

const ARCHIVE_WAIT: Duration = Duration::from_secs(60);
const SILENT_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Every node rehearses, because each has its own key file and its own access to the store.
pub fn run(server: &Server, out: &mut impl Write) -> Result<bool> {
    // A node closes its connections when it enters the cluster, as after an interrupted init.
    if cluster::awaits_init(server).or_else(|_| cluster::awaits_init(server))? {
        match cluster::form(server, out) {
            Err(error) if cluster::awaits_init(server).unwrap_or(true) => return Err(error),
            // The cluster exists, even if slow nodes do not serve yet.
            _ => out.flush()?,
        }
    }
    if let Some(work) = loading::unfinished_work(server).ok().flatten() {
        bail!(loading::advice(&work));
    }
    let mut has_reported = false;
    let nodes = wait_until(POLL_INTERVAL, |waited| match archived_nodes(server) {
        Err(why) if waited <= ARCHIVE_WAIT => {
            if waited > SILENT_WAIT && !std::mem::replace(&mut has_reported, true) {
                writeln!(out, "archive     waiting: {why:#}")?;
                out.flush()?;
            }
            Ok(None)
        }
        nodes => Ok(Some(nodes)),
    })?;
    let nodes = match nodes {
        Ok(nodes) => nodes,
        Err(why) => {
            writeln!(out, "archive     NOT PROVEN: {why:#}. Correct that, and repeat init")?;
            return Ok(false);
        }
    };
    let mut is_proven = true;
    for node in nodes {
        write!(out, "rehearsal   {} ", node.address())?;
        is_proven &= rehearse(&node, out)?;
        out.flush()?;
    }
    // The nodes' own keys say nothing about the kit, which a recovery would use.
    if let Some(folder) = Folder::for_server(server)? {
        for fault in folder.faults(server).into_iter().chain(folder.archive_fault()) {
            writeln!(out, "kit         NOT PROVEN: {fault}")?;
            is_proven = false;
        }
    }
    Ok(is_proven)
}

/// All members, once they serve and the archive has a base. Followers learn of that only later.
fn archived_nodes(seed: &Server) -> Result<Vec<Server>> {
    let info = |server: &Server| command(server, &["INFO"]).map(|text| Info::parse(&text));
    let members = command(seed, &["NODES"])?;
    let mut nodes = Vec::new();
    for (number, node) in Addresses::default().resolve(seed, node_of(&info(seed)?), &members) {
        let node = node.with_context(|| format!("node {number} is down"))?;
        let info = info(&node)?;
        let is_leader = info.number("quoring_leader")? == number;
        match info.text("archive_status").unwrap_or("off") {
            _ if info.number("quoring_ready")? == 0 => bail!("{} is not ready", node.address()),
            "failing" if is_leader => bail!("{}", info.text("archive_last_error")?),
            status if is_leader && status != "ok" => bail!("its status is {status}"),
            // Its rehearsal forces a cut, for which a follower would wait up to a minute.
            _ if is_leader => nodes.insert(0, node),
            _ => nodes.push(node),
        }
    }
    Ok(nodes)
}
