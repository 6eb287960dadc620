//! Gathers the load of all nodes, as rates between two readings. The console uses it too.
//!
//! A node counts the calls, bytes and connections of its own clients, and the time of the commands
//! that it runs. So the sum over all nodes counts nothing twice (ADR 138).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use anyhow::Result;
use serde::Serialize;

use crate::ctl::client::refusal_of;
use crate::ctl::console::activity::{SlowCommand, parse_map, slow_command, take_number};
use crate::ctl::console::names::printable;
use crate::ctl::console::nodes::Nodes;
use crate::ctl::status::Info;

/// A client's id begins with the number of its node.
const NODE_SHIFT: u32 = 40;

const KEYS_DENIED: &str = "keys: this user needs +hotkeys|start +hotkeys|get";

#[derive(Default)]
pub(in crate::ctl) struct Sampler {
    previous: BTreeMap<u64, Reading>,
    /// The nodes at which [`Sampler::track_keys`] has started HOTKEYS.
    tracking: BTreeSet<u64>,
    /// The user may not use HOTKEYS. Each further attempt would add to the ACL log.
    is_denied_keys: bool,
    notes: BTreeSet<String>,
}

/// Rates are per second. Each table begins with its busiest row.
#[derive(Default, Serialize)]
pub(in crate::ctl) struct Load {
    /// The nodes that the rates cover.
    pub nodes: Vec<u64>,
    /// The members that have not answered, and why.
    pub missing: BTreeMap<u64, String>,
    /// What a node has refused to tell.
    pub notes: BTreeSet<String>,
    pub users: Vec<UserLoad>,
    pub clients: Vec<ClientLoad>,
    pub commands: Vec<CommandLoad>,
    pub keys: Vec<KeyLoad>,
    /// Newest first.
    pub slow: Vec<Slow>,
}

#[derive(Default, Serialize)]
pub(in crate::ctl) struct UserLoad {
    pub user: String,
    pub connections: u64,
    pub calls: u64,
    pub usec: u64,
    pub input_bytes: u64,
    pub output_bytes: u64,
    pub delayed_calls: u64,
    /// The rules, which hold for each node. 0 is no limit.
    pub maxclients: u64,
    pub maxrate: u64,
}

#[derive(Serialize)]
pub(in crate::ctl) struct ClientLoad {
    pub id: u64,
    pub node: u64,
    pub address: String,
    pub name: String,
    pub user: String,
    pub last_command: String,
    pub calls: u64,
    pub input_bytes: u64,
    pub output_bytes: u64,
}

#[derive(Default, Serialize)]
pub(in crate::ctl) struct CommandLoad {
    pub command: String,
    pub calls: u64,
    pub usec: u64,
}

#[derive(Default, Serialize)]
pub(in crate::ctl) struct KeyLoad {
    pub key: String,
    pub usec: u64,
    pub bytes: u64,
}

#[derive(Serialize)]
pub(in crate::ctl) struct Slow {
    #[serde(flatten)]
    pub entry: SlowCommand,
    /// Known only while the client is connected.
    pub user: Option<String>,
}

/// One node's counters.
struct Reading {
    at: Instant,
    users: BTreeMap<String, Fields>,
    commands: BTreeMap<String, Fields>,
    clients: BTreeMap<u64, Fields>,
}

/// The pairs `name=value` of a line.
struct Fields(BTreeMap<String, String>);

/// The rows of all nodes, by what they describe.
#[derive(Default)]
struct Sums {
    users: BTreeMap<String, UserLoad>,
    clients: BTreeMap<u64, ClientLoad>,
    commands: BTreeMap<String, CommandLoad>,
    keys: BTreeMap<Vec<u8>, KeyLoad>,
    slow: Vec<SlowCommand>,
}

impl Sampler {
    /// Lets all nodes track their keys for some seconds. A run that is under way stays.
    pub(in crate::ctl) fn track_keys(&mut self, nodes: &mut Nodes, seconds: u64) {
        let command = format!("HOTKEYS START METRICS 2 CPU NET COUNT 64 DURATION {seconds}");
        for node in answering(nodes) {
            if self.is_denied_keys {
                break;
            }
            match nodes.query(node, &Vec::from_iter(command.split(' '))) {
                Ok(_) => _ = self.tracking.insert(node),
                Err(error) if refusal_of(&error).is_some_and(|it| it.contains("in progress")) => {}
                Err(error) if is_denial(&error) => self.is_denied_keys = true,
                Err(error) => _ = self.notes.insert(format!("keys: {error:#}")),
            }
        }
        self.notes.extend(self.is_denied_keys.then(|| KEYS_DENIED.into()));
    }

    /// The load since the last call, with up to `rows_max` rows in each table. The first call has
    /// no rates. `nodes` must have been refreshed.
    pub(in crate::ctl) fn sample(&mut self, nodes: &mut Nodes, rows_max: usize) -> Load {
        let mut load = Load { notes: std::mem::take(&mut self.notes), ..Load::default() };
        let silent = nodes.peers.iter().filter(|(_, peer)| peer.info.is_none());
        load.missing.extend(silent.map(|(node, peer)| (*node, peer.error.clone())));
        let (mut sums, previous) = (Sums::default(), std::mem::take(&mut self.previous));
        for node in answering(nodes) {
            let reading = match Reading::take(nodes, node, &mut load.notes) {
                Ok(reading) => reading,
                Err(error) => {
                    load.missing.insert(node, format!("{error:#}"));
                    continue;
                }
            };
            if let Some(earlier) = previous.get(&node) {
                sums.add_rates(node, earlier, &reading);
                load.nodes.push(node);
            }
            self.previous.insert(node, reading);
            let is_own_run = self.tracking.remove(&node);
            if !self.is_denied_keys
                && let Err(error) = sums.add_keys(nodes, node, is_own_run)
            {
                self.is_denied_keys = is_denial(&error);
                load.notes.extend(is_own_run.then(|| format!("keys: {error:#}")));
            }
            if let Err(error) = sums.add_slow(nodes, node, rows_max) {
                load.notes.insert(format!("slow commands: {error:#}"));
            }
        }
        let slow = busiest(sums.slow, rows_max, |it| (it.unix_s, it.duration_us));
        let with_user = |entry: SlowCommand| Slow { user: self.user_at(&entry.client), entry };
        let active = sums.clients.into_values().filter(|it| it.calls + it.output_bytes > 0);
        let called = sums.commands.into_values().filter(|it| it.calls + it.usec > 0);
        Load {
            users: busiest(sums.users.into_values(), rows_max, |it| (it.usec, it.calls)),
            clients: busiest(active, rows_max, |it| (it.calls, it.output_bytes)),
            commands: busiest(called, rows_max, |it| (it.usec, it.calls)),
            keys: busiest(sums.keys.into_values(), rows_max, |it| (it.usec, it.bytes)),
            slow: slow.into_iter().map(with_user).collect(),
            ..load
        }
    }

    fn user_at(&self, address: &str) -> Option<String> {
        let mut clients = self.previous.values().flat_map(|reading| reading.clients.values());
        let client = clients.find(|it| it.0.get("addr").is_some_and(|it| it == address));
        client.map(|client| client.text("user"))
    }
}

impl Reading {
    fn take(nodes: &mut Nodes, node: u64, notes: &mut BTreeSet<String>) -> Result<Reading> {
        let text = nodes.query(node, &["INFO", "userstats", "commandstats"])?.text()?;
        let (at, info) = (Instant::now(), Info::parse(&text));
        if !text.contains("# Userstats") {
            notes.insert(format!("users: node {node} runs a release that does not count them"));
        }
        let section = |prefix: &str| {
            let row = |(name, value): (&String, &String)| {
                let (name, _) =
                    form_urlencoded::parse(name.strip_prefix(prefix)?.as_bytes()).next()?;
                Some((printable(name.as_bytes()), Fields::parse(value, ',')))
            };
            info.fields().iter().filter_map(row).collect()
        };
        let list = nodes.query(node, &["CLIENT", "LIST"]).and_then(|reply| reply.text());
        let list = list.inspect_err(|error| _ = notes.insert(format!("clients: {error:#}")));
        let list = list.unwrap_or_default();
        let clients = list.lines().map(|line| Fields::parse(line, ' '));
        let clients = clients.map(|fields| (fields.number("id"), fields)).collect();
        Ok(Reading { at, users: section("userstat_"), commands: section("cmdstat_"), clients })
    }
}

impl Fields {
    fn parse(line: &str, separator: char) -> Fields {
        let pairs = line.split(separator).filter_map(|pair| pair.split_once('='));
        Fields(pairs.map(|(name, value)| (name.into(), value.into())).collect())
    }

    fn number(&self, name: &str) -> u64 {
        self.0.get(name).and_then(|value| value.parse().ok()).unwrap_or(0)
    }

    fn text(&self, name: &str) -> String {
        self.0.get(name).map(|value| printable(value.as_bytes())).unwrap_or_default()
    }

    /// Rounded up, so that no activity vanishes. A counter that has fallen was reset.
    fn rate(&self, earlier: Option<&Fields>, name: &str, seconds: f64) -> u64 {
        let (now, before) = (self.number(name), earlier.map_or(0, |it| it.number(name)));
        (now.checked_sub(before).unwrap_or(now) as f64 / seconds).ceil() as u64
    }
}

impl Sums {
    fn add_rates(&mut self, node: u64, earlier: &Reading, reading: &Reading) {
        let seconds = (reading.at - earlier.at).as_secs_f64();
        for (name, fields) in &reading.users {
            let rate = |counter| fields.rate(earlier.users.get(name), counter, seconds);
            let row = self.users.entry(name.clone()).or_default();
            row.user.clone_from(name);
            row.connections += fields.number("connections");
            row.calls += rate("calls");
            row.usec += rate("usec");
            row.input_bytes += rate("net_input_bytes");
            row.output_bytes += rate("net_output_bytes");
            row.delayed_calls += rate("delayed_calls");
            (row.maxclients, row.maxrate) = (fields.number("maxclients"), fields.number("maxrate"));
        }
        for (name, fields) in &reading.commands {
            let rate = |counter| fields.rate(earlier.commands.get(name), counter, seconds);
            let row = self.commands.entry(name.clone()).or_default();
            row.command.clone_from(name);
            row.calls += rate("calls");
            row.usec += rate("usec");
        }
        for (&id, fields) in &reading.clients {
            // The leader lists the clients of followers too, but only with what they forward.
            if id >> NODE_SHIFT != node && self.clients.contains_key(&id) {
                continue;
            }
            let rate = |counter| fields.rate(earlier.clients.get(&id), counter, seconds);
            let row = ClientLoad {
                id,
                node,
                address: fields.text("addr"),
                name: fields.text("name"),
                user: fields.text("user"),
                last_command: fields.text("cmd"),
                calls: rate("tot-cmds"),
                input_bytes: rate("tot-net-in"),
                output_bytes: rate("tot-net-out"),
            };
            self.clients.insert(id, row);
        }
    }

    /// The results of another's run count only while it is under way.
    fn add_keys(&mut self, nodes: &mut Nodes, node: u64, is_own_run: bool) -> Result<()> {
        let report = nodes.query(node, &["HOTKEYS", "GET"])?.items().unwrap_or_default().pop();
        let mut report = parse_map(report);
        if !is_own_run && take_number(&mut report, "tracking-active") != Some(1) {
            return Ok(());
        }
        let elapsed_ms = take_number(&mut report, "collection-duration-ms").unwrap_or(0).max(1);
        for (metric, is_time) in [("by-cpu-time-us", true), ("by-net-bytes", false)] {
            for (key, amount) in parse_map(report.remove(metric.as_bytes())) {
                let row = self.keys.entry(key.clone()).or_default();
                row.key = printable(&key);
                let sum = if is_time { &mut row.usec } else { &mut row.bytes };
                *sum += (amount.number()? as u64).saturating_mul(1000).div_ceil(elapsed_ms as u64);
            }
        }
        Ok(())
    }

    fn add_slow(&mut self, nodes: &mut Nodes, node: u64, count: usize) -> Result<()> {
        for entry in nodes.query(node, &["SLOWLOG", "GET", &count.to_string()])?.items()? {
            self.slow.push(slow_command(node, entry)?);
        }
        Ok(())
    }
}

fn is_denial(error: &anyhow::Error) -> bool {
    refusal_of(error).is_some_and(|text| text.starts_with("NOPERM"))
}

fn answering(nodes: &Nodes) -> Vec<u64> {
    nodes.infos().map(|(node, _)| node).collect()
}

fn busiest<T, K: Ord>(
    rows: impl IntoIterator<Item = T>,
    count: usize,
    weight: impl Fn(&T) -> K,
) -> Vec<T> {
    let mut rows = Vec::from_iter(rows);
    rows.sort_by_key(|row| Reverse(weight(row)));
    rows.truncate(count);
    rows
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn reading(at: Instant, user: &str, client: &str) -> Reading {
        let client = Fields::parse(&format!("id={} {client}", 2_u64 << NODE_SHIFT), ' ');
        let users = [("shop".into(), Fields::parse(user, ','))].into();
        let clients = [(client.number("id"), client)].into();
        Reading { at, users, commands: BTreeMap::new(), clients }
    }

    /// Node 2 is the client's own. Node 3 was restarted between the readings.
    #[test]
    fn users_add_up_over_the_nodes_and_a_client_counts_at_its_own() {
        let (began, mut sums) = (Instant::now(), Sums::default());
        let ended = began + Duration::from_secs(2);
        for (node, before, after) in [
            (1, ["usec=100", "tot-cmds=5"], ["usec=700", "tot-cmds=9"]),
            (2, ["calls=10", "tot-cmds=10"], ["calls=50,connections=1", "tot-cmds=50"]),
            (3, ["calls=900", "tot-cmds=0"], ["calls=6,connections=2", "tot-cmds=2"]),
        ] {
            let earlier = reading(began, before[0], before[1]);
            sums.add_rates(node, &earlier, &reading(ended, after[0], after[1]));
        }
        let user = &sums.users["shop"];
        assert_eq!((user.calls, user.usec, user.connections), (20 + 3, 300, 3));
        assert_eq!(Vec::from_iter(sums.clients.values().map(|it| (it.node, it.calls))), [(2, 20)]);
    }
}
