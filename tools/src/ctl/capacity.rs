//! Checks that data fits the memory and the disks of a database before it is sent there.

use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::Result;
use base::machine::totals::disk_bytes_min;
use engine::keyspace::Entry;
use engine::slot::{SLOT_COUNT, shard_of_slot, slot_of};
use engine::tier::Tiering;

use super::client::{Link, Server, Value, command};
use super::masters::Masters;
use super::members::{node_of, reachable_members};
use super::status::{Info, bytes};

/// A sample has between this and twice as many keys, for an error of about 3 %.
const SAMPLE_KEYS: usize = 256;

/// The size of the keys that are to be sent.
pub(super) struct Demand {
    tiering: Tiering,
    pub total_bytes: u64,
    movable_bytes: u64,
    /// By slot: the memory without tiering, and with it.
    slot_bytes: Vec<[u64; 2]>,
    /// The database and key at each multiple of `stride_bytes`, so all stand for equal sizes.
    sample: Vec<(u16, Rc<[u8]>)>,
    stride_bytes: u64,
}

impl Default for Demand {
    fn default() -> Demand {
        // The nodes may admit smaller values than the default.
        let tiering = Tiering { value_bytes_min: 0, ..Tiering::default() };
        Demand {
            tiering,
            total_bytes: 0,
            movable_bytes: 0,
            slot_bytes: vec![[0; 2]; SLOT_COUNT as usize],
            sample: Vec::new(),
            stride_bytes: 1,
        }
    }
}

impl Demand {
    pub(super) fn add(&mut self, db: u16, entry: &Entry) {
        self.add_as(db, entry.key(), entry);
    }

    /// Adds an entry that is sent under another name.
    pub(super) fn add_as(&mut self, db: u16, name: &[u8], entry: &Entry) {
        let (total, movable) = self.tiering.footprint(entry);
        self.total_bytes += total as u64;
        self.movable_bytes += movable as u64;
        let [all, fixed] = &mut self.slot_bytes[usize::from(slot_of(name))];
        *all += total as u64;
        *fixed += (total - movable) as u64;
        let mut key = None;
        while (self.sample.len() as u64 + 1) * self.stride_bytes <= self.total_bytes {
            self.sample.push((db, Rc::clone(key.get_or_insert_with(|| name.into()))));
            if self.sample.len() == 2 * SAMPLE_KEYS {
                self.sample = self.sample.drain(..).skip(1).step_by(2).collect();
                self.stride_bytes *= 2;
            }
        }
    }

    /// Describes why the keys cannot fit a database, beside those that it has.
    pub(crate) fn shortage(&self, server: &Server) -> Result<Option<String>> {
        let seed = Info::parse(&command(server, &["INFO"])?);
        let nodes = reachable_members(server, &seed);
        let find = |new_share| nodes.iter().find_map(|it| self.shortage_at(it, &nodes, new_share));
        if self.sample.is_empty() || find(1.0).is_none() {
            return Ok(None);
        }
        Ok(find(self.new_share(&Masters::of(server, &seed)?)?))
    }

    /// The database lacks the keys of `new_share` of the data. The rest frees as much as it adds.
    fn shortage_at(&self, info: &Info, nodes: &[Info], new_share: f64) -> Option<String> {
        let with_present = |present_bytes: u64, sent_bytes| {
            let sent_bytes = share_of(info, sent_bytes);
            sent_bytes.max(present_bytes + (sent_bytes as f64 * new_share) as u64)
        };
        let total_bytes = with_present(info.hot_and_cold_bytes().iter().sum(), self.total_bytes);
        let mut memory_bytes = total_bytes;
        if info.has_tiering() && info.number("maxmemory").ok()? > 0 {
            // With tiering, leaders report the memory that cannot move.
            let fixed = nodes.iter().filter_map(|it| it.number("used_memory_led").ok());
            let fixed_bytes = if info.is_spread() { fixed.sum() } else { fixed.max()? };
            memory_bytes =
                with_present(share_of(info, fixed_bytes), self.total_bytes - self.movable_bytes);
        }
        memory_shortage(info, memory_bytes)
            .or_else(|| self.shard_shortage(info, memory_bytes))
            .or_else(|| disk_shortage(info, total_bytes))
    }

    /// A spread shard can exceed its share only while its nodes are under three quarters full.
    /// The check leaves a margin for tables, which the sizes lack.
    fn shard_shortage(&self, info: &Info, node_bytes: u64) -> Option<String> {
        let limit = info.number("maxmemory").ok().filter(|it| *it > 0 && info.is_spread())?;
        let (held, count) = held_shards(info);
        let mut sizes = vec![0; count as usize];
        for (slot, size) in (0..).zip(&self.slot_bytes) {
            sizes[shard_of_slot(slot, count as usize)] += size[usize::from(info.has_tiering())];
        }
        let (share, (size, shard)) = (limit.checked_div(held)?, sizes.into_iter().zip(0..).max()?);
        (size > share && node_bytes.max(size) > limit / 10 * 7).then(|| {
            let [size, share] = [size, share].map(bytes);
            format!("shard {shard} needs {size} of memory, and its share of maxmemory is {share}")
        })
    }

    /// A key that cannot be looked up counts as present.
    fn new_share(&self, masters: &Masters) -> Result<f64> {
        let mut new_count = 0;
        for (place, server) in masters.servers.iter().enumerate() {
            let mut link = Link::open(server)?;
            let keys = || self.sample.iter().filter(|it| masters.place_of_key(&it.1) == place);
            for (db, key) in keys() {
                link.send(&["SELECT", &db.to_string()])?;
                link.send(&[&b"EXISTS"[..], key])?;
            }
            for _ in keys() {
                link.read()?;
                new_count += u32::from(link.read()? == Value::Text(b"0".into()));
            }
        }
        Ok(f64::from(new_count) / self.sample.len() as f64)
    }
}

/// The keys that each running node has evicted, by the ID of its run.
pub(crate) fn evictions(server: &Server) -> Result<BTreeMap<String, u64>> {
    let nodes = reachable_members(server, &Info::parse(&command(server, &["INFO"])?));
    nodes.iter().map(|it| Ok((it.text("run_id")?.into(), it.number("evicted_keys")?))).collect()
}

/// The keys that were evicted since [`evictions`] returned `before`.
pub(super) fn evictions_since(server: &Server, before: &BTreeMap<String, u64>) -> Result<u64> {
    let added = |(run, count): (String, u64)| count.saturating_sub(*before.get(&run).unwrap_or(&0));
    Ok(evictions(server)?.into_iter().map(added).sum())
}

/// The part of a database's `bytes` that a node holds, if they are spread evenly.
pub(crate) fn share_of(info: &Info, bytes: u64) -> u64 {
    let (held, all) = held_shards(info);
    bytes / all * held
}

/// The size of the whole database, judged by one node's shards.
pub(crate) fn database_bytes(info: &Info) -> u64 {
    let (held, all) = held_shards(info);
    info.hot_and_cold_bytes().iter().sum::<u64>() / held.max(1) * all
}

/// Describes a node whose disk cannot take it from its present data to `total_bytes`.
pub(crate) fn disk_shortage(info: &Info, total_bytes: u64) -> Option<String> {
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
