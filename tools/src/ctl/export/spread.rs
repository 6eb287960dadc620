//! Exports a cluster with spread (per-shard) leaders, one leader at a time.
//!
//! A shard is done only once it is fully read. A leader change before its turn is harmless. An
//! interrupted transfer has left keys in the file, so the export restarts.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use engine::slot::first_slot_of;

use super::session::Session;
use super::{Output, Snapshot, begin};
use crate::ctl::client::{Server, command};
use crate::ctl::masters::Masters;
use crate::ctl::status::Info;
use crate::ctl::wait::wait_until;

/// Longer than an election with the longest timeout.
const LEADER_WAIT: Duration = Duration::from_secs(30);
const POLL_PERIOD: Duration = Duration::from_millis(100);

/// Exports the shards that are still missing, each from its leader.
pub(crate) fn export_remaining(server: &Server, output: &mut Output<'_>) -> Result<()> {
    let cluster = data_id(server)?;
    while let Some(shard) = output.is_done.iter().position(|is_done| !is_done) {
        wait_until(POLL_PERIOD, |waited| {
            let why = match begin_at_leader(server, &cluster, shard, output.is_done.len()) {
                Ok((mut session, snapshot)) => {
                    output.write_shards(&mut session, &snapshot)?;
                    if output.is_done[shard] {
                        return Ok(Some(()));
                    }
                    "the reported leader no longer leads it".into()
                }
                Err(error) => format!("{error:#}"),
            };
            ensure!(
                waited < LEADER_WAIT,
                "shard {shard} has no leader that answers (see quoring-ctl shards): {why}"
            );
            Ok(None)
        })?;
    }
    Ok(())
}

fn begin_at_leader(
    server: &Server,
    cluster: &str,
    shard: usize,
    shard_count: usize,
) -> Result<(Session, Snapshot)> {
    let masters = Masters::ask(server)?;
    let leader = &masters.servers[masters.place_of_slot(first_slot_of(shard, shard_count))];
    let name = format!("{}:{}", leader.host, leader.port);
    // Seen from this machine, the address may be that of another server.
    ensure!(data_id(leader)? == cluster, "{name} belongs to another cluster");
    let mut session = Session::open(leader)?;
    let snapshot = begin(&mut session).with_context(|| name.clone())?;
    ensure!(snapshot.shards.len() == shard_count, "{name} has another number of shards");
    Ok((session, snapshot))
}

fn data_id(server: &Server) -> Result<String> {
    Ok(Info::parse(&command(server, &["INFO", "replication"])?).data_id()?.into())
}
