//! Checks that data fits the memory and the disks of a database before it is sent there.

use anyhow::Result;
use base::config::totals::disk_bytes_min;
use engine::keyspace::Entry;
use engine::tier::Tiering;

use super::client::{Server, command};
use super::members::{node_of, reachable_members};
use super::status::{Info, bytes};

/// Describes why these keys cannot fit a database. They may replace its own, so they alone count.
pub fn shortage<'e>(
    entries: impl Iterator<Item = &'e Entry>,
    server: &Server,
) -> Result<Option<String>> {
    let mut tiering = Tiering::default();
    // The nodes may admit smaller values than the default.
    tiering.value_bytes_min = 0;
    let (mut total_bytes, mut movable_bytes) = (0, 0);
    for (total, movable) in entries.map(|entry| tiering.footprint(entry)) {
        total_bytes += total as u64;
        movable_bytes += movable as u64;
    }
    let nodes = reachable_members(server, &Info::parse(&command(server, &["INFO"])?));
    Ok(nodes.iter().find_map(|info| {
        let is_tiered = info.has_tiering() && info.number("maxmemory").ok()? > 0;
        let needed = if is_tiered { total_bytes - movable_bytes } else { total_bytes };
        memory_shortage(info, share_of(info, needed))
            .or_else(|| disk_shortage(info, share_of(info, total_bytes)))
    }))
}

/// The part of a database's `bytes` that a node holds, if they are spread evenly.
pub fn share_of(info: &Info, bytes: u64) -> u64 {
    let (held, all) = held_shards(info);
    bytes / all * held
}

/// The size of the whole database, judged by one node's shards.
pub fn database_bytes(info: &Info) -> u64 {
    let (held, all) = held_shards(info);
    info.hot_and_cold_bytes().iter().sum::<u64>() / held.max(1) * all
}

/// Describes a node whose disk cannot take it from its present data to `total_bytes`.
pub fn disk_shortage(info: &Info, total_bytes: u64) -> Option<String> {
    let added = total_bytes.saturating_sub(info.hot_and_cold_bytes().iter().sum());
    let needed =
        if info.has_tiering() { disk_bytes_min(0, added) } else { disk_bytes_min(added, 0) };
    let free = info.number("disk_available_bytes").ok().filter(|free| *free < needed)?;
    Some(format!(
        "the data needs {} more disk space, and node {} has {} free",
        bytes(needed),
        node_of(info),
        bytes(free)
    ))
}

fn memory_shortage(info: &Info, needed: u64) -> Option<String> {
    let (name, limit) = ["maxmemory", "total_system_memory"].into_iter().find_map(|name| {
        Some((name, info.number(name).ok().filter(|limit| (1..needed).contains(limit))?))
    })?;
    let remedy = if info.has_tiering() { "" } else { ", or set tiering yes" };
    Some(format!(
        "the data needs {} of memory, and the {name} of node {} is {}. Raise it{remedy}",
        bytes(needed),
        node_of(info),
        bytes(limit)
    ))
}

fn held_shards(info: &Info) -> (u64, u64) {
    match (info.number("quoring_shards_held"), info.number("shards")) {
        (Ok(held), Ok(all @ 1..)) if info.is_spread() => (held, all),
        _ => (1, 1),
    }
}
