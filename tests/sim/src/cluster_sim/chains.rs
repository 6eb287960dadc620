//! Checks that a connection's writes appear as a prefix: to readers at any node, and in restores.
//!
//! A chain is the writes of one connection. Write `n` stores `n` in key `n % KEYS` of its chain. So
//! a reader that has seen `n` must find more than `n - KEYS` in every key from then on.

use std::collections::BTreeMap;

use engine::keyspace::{Shards, ValueRef};

use super::archives::value_of;
use super::probes::Probe;
use super::wires::End;
use super::world::World;
use crate::features::Feature;
use crate::sim::client::Reply;

const KEYS: u64 = 5;
const VIOLATION: &str = "out of order";

#[derive(Default)]
pub(super) struct Chains {
    /// By the writer's connection.
    chains: BTreeMap<u64, Chain>,
    readers: BTreeMap<u64, Reader>,
    /// Writers and readers never pause.
    pub is_busy: bool,
}

#[derive(Default)]
struct Chain {
    length: u64,
    /// For each write of a transaction, the last one of it.
    transaction_ends: BTreeMap<u64, u64>,
    /// The first write of its latest pipeline.
    pipeline_start: u64,
    /// From this write on some may have been refused, which leaves gaps.
    refused_from: Option<u64>,
    /// The first write that was seen without an earlier one.
    violation: Option<(u64, String)>,
}

#[derive(Default)]
struct Reader {
    chain: u64,
    /// The keys of each operation in flight.
    operations: Vec<Vec<u64>>,
    /// By chain: the last write that it has seen.
    seen: BTreeMap<u64, u64>,
    read_order: Vec<(bool, u64)>,
}

impl Chain {
    fn last_implied_by(&self, write: u64) -> u64 {
        self.transaction_ends.get(&write).copied().unwrap_or(write)
    }

    fn has_no_gap_before(&self, write: u64) -> bool {
        self.refused_from.is_none_or(|refused| write < refused)
    }
}

/// Whether a key's value includes the writes up to `seen`. 0 stands for an absent key.
fn includes(key: u64, value: u64, seen: u64) -> bool {
    (value + 1..=seen).all(|write| write % KEYS != key)
}

impl World {
    pub(super) fn extend_chain(&mut self, connection: u64) -> String {
        let chain = self.probes.chains.chains.entry(connection).or_default();
        let writes = chain.length + 1..=chain.length + [1, 1, 3, 7][self.rng.below(4) as usize];
        chain.pipeline_start = *writes.start();
        chain.length = *writes.end();
        let sets = writes.clone().map(|n| format!("SET chain{connection}:{} {n}", n % KEYS));
        let separator = if self.rng.below(4) == 0 { ";PING;" } else { ";" };
        let text = sets.collect::<Vec<_>>().join(separator);
        if self.rng.below(3) > 0 {
            return text;
        }
        chain.transaction_ends.extend(writes.map(|write| (write, chain.length)));
        format!("MULTI;{text};EXEC")
    }

    /// Notes a refusal when its node sends it, since the writer may never receive it.
    pub(super) fn note_chain_refusal(&mut self, wire: u64, bytes: &[u8]) {
        if let Some(End::Client(client)) = self.wires.get_mut(wire).map(|it| it.ends[0])
            && let Some(chain) = self.probes.chains.chains.get_mut(&self.clients[client].connection)
            && bytes.contains(&b'-')
        {
            chain.refused_from.get_or_insert(chain.pipeline_start);
        }
    }

    pub(super) fn read_chain(&mut self, connection: u64) -> String {
        self.note_read_order(connection);
        let (Chains { chains, readers, .. }, rng) = (&mut self.probes.chains, &mut self.rng);
        let reader = readers.entry(connection).or_default();
        let age = rng.below(8).saturating_sub(5) as usize;
        reader.chain = chains.keys().rev().nth(age).copied().unwrap_or(0);
        reader.operations.clear();
        let mut text = String::from("READONLY");
        for position in 0..1 + rng.below(6) {
            let keys = [rng.below(KEYS), rng.below(KEYS)];
            let [a, b] = keys.map(|key| format!("chain{}:{key}", reader.chain));
            let (count, command) = match rng.below(10) {
                0 => (2, format!("MGET {a} {b}")),
                1 => (2, format!("MULTI;GET {a};GET {b};EXEC")),
                2 => (1, format!("EVAL_RO return(redis.call('GET',ARGV[1])) 1 {b} {a}")),
                3 if position == 0 => (1, format!("READWRITE;GET {a};READONLY")),
                _ => (1, format!("GET {a}")),
            };
            reader.operations.push(keys[..count].into());
            text = format!("{text};{command}");
        }
        text
    }

    /// Forgets what a reader has seen if its node has changed its role, or has had no leader for
    /// long. Otherwise returns whether the node is a follower.
    fn note_read_order(&mut self, connection: u64) -> Option<bool> {
        let wire = self.clients.iter().find(|it| it.connection == connection)?.wire?;
        let End::Node { machine, start, .. } = self.wires.get_mut(wire)?.ends[1] else {
            return None;
        };
        let node =
            self.machines[machine].node().filter(|_| self.machines[machine].start == start)?;
        let read_order = (0..node.cores()).map(|core| node.core(core).see().read_order()).collect();
        let reader = self.probes.chains.readers.entry(connection).or_default();
        if reader.read_order != read_order {
            reader.read_order = read_order;
            reader.seen = BTreeMap::new();
            return None;
        }
        Some(reader.read_order.iter().all(|(follows, _)| *follows))
    }

    /// Checks the replies of a [`Probe::ReadsChain`].
    pub(super) fn check_chain(&mut self, connection: u64, sent_ns: u64, replies: &[Reply]) {
        let is_certain = sent_ns >= self.history.leases_hold_ns();
        let Some(follows) = self.note_read_order(connection).filter(|_| is_certain) else { return };
        let Chains { chains, readers, .. } = &mut self.probes.chains;
        let reader = readers.entry(connection).or_default();
        let Some(chain) = chains.get_mut(&reader.chain) else { return };
        let seen = reader.seen.entry(reader.chain).or_default();
        let seen_before = *seen;
        let results =
            replies.iter().filter(|it| !matches!(it, Reply::Simple(_))).map_while(numbers);
        for (keys, values) in reader.operations.iter().zip(results) {
            let shown = chain.last_implied_by(values.iter().copied().max().unwrap_or(0));
            *seen = shown.max(*seen);
            // The leader runs the reads of one pipeline concurrently.
            let due = if follows { *seen } else { shown.max(seen_before) };
            if !keys.iter().zip(&values).all(|(key, value)| includes(*key, *value, due)) {
                let text =
                    format!("connection {connection} gets {values:?} for {keys:?} at {sent_ns}");
                chain.violation.get_or_insert((due, text));
            }
        }
    }

    /// Runs at the end, when all refusals are known.
    pub(super) fn audit_chains(&self) -> Result<(), String> {
        self.probes.chains.chains.iter().try_for_each(|(id, chain)| match &chain.violation {
            Some((write, text)) if chain.has_no_gap_before(*write) => {
                Err(format!("chain {id} is read {VIOLATION}: after write {write}, {text}"))
            }
            _ => Ok(()),
        })
    }

    pub(super) fn check_restored_chains(&self, shards: &Shards) -> Result<(), String> {
        for (id, chain) in &self.probes.chains.chains {
            let value = |key| match value_of(shards, &format!("chain{id}:{key}")) {
                Some(ValueRef::Integer(value)) => value as u64,
                Some(ValueRef::Raw(text)) => engine::number::parse_i64(text).unwrap_or(0) as u64,
                _ => 0,
            };
            let last = chain.last_implied_by((0..KEYS).map(value).max().unwrap_or(0));
            if chain.has_no_gap_before(last) && !(0..KEYS).all(|it| includes(it, value(it), last)) {
                return Err(format!("chain {id} is restored {VIOLATION}, with write {last}"));
            }
        }
        Ok(())
    }

    /// With spread leaders, order holds only within a slot.
    pub(super) fn add_chain_probes(&mut self) {
        let is_ordered = self.plan.features.choice(Feature::OrderedWrites).unwrap_or(true);
        if !self.plan.spreads && is_ordered && !self.plan.features.is_unordered {
            self.add_probes([Probe::WritesChain, Probe::ReadsChain, Probe::ReadsChain]);
        }
    }
}

/// `None` for an error.
fn numbers(reply: &Reply) -> Option<Vec<u64>> {
    match reply {
        Reply::Null => Some(vec![0]),
        Reply::Bulk(text) => Some(vec![engine::number::parse_i64(text)? as u64]),
        Reply::Array(parts) => parts.iter().map(|it| numbers(it)?.pop()).collect(),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
