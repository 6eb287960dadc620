//! Latency percentiles, slow commands, hot keys, big keys and the lag of stream groups.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use serde::Serialize;

use super::names::printable;
use super::nodes::{Nodes, Peer, explain, subfield};
use super::plots::STAGES;
use crate::ctl::access::{SCAN_PROBE, require_visible};
use crate::ctl::archive::time;
use crate::ctl::client::{UNEXPECTED, Value, encode, is_transient};

const ROWS_MAX: usize = 20;
const STREAMS_MAX: usize = 200;
/// The work of one page refresh: at most 20 batches of 250 keys.
const SCAN_BATCHES_MAX: usize = 20;
const SCAN_COUNT: &str = "250";
const SCAN_TIME_MAX: Duration = Duration::from_millis(300);
/// A finished scan begins again after this time, or after ten times its own duration.
const RESCAN_MS_MIN: i64 = 10_000;
const SCAN_RIGHTS: &str = "+scan +type +memory|usage +select";

/// Rows from several nodes, and the errors of the others.
#[derive(Serialize)]
pub(super) struct Table<T> {
    rows: Vec<T>,
    /// The number of further rows, which rank lower.
    omitted: usize,
    errors: BTreeSet<String>,
}

#[derive(Serialize)]
pub(crate) struct SlowCommand {
    pub node: u64,
    pub unix_s: i64,
    pub duration_us: i64,
    pub command: String,
    pub client: String,
    pub client_name: String,
}

#[derive(Serialize)]
pub(super) struct HotKey {
    node: u64,
    key: String,
    cpu_us: Option<i64>,
    bytes: Option<i64>,
}

/// A leader's latest run of HOTKEYS.
#[derive(Serialize)]
pub(super) struct HotRun {
    node: u64,
    is_active: bool,
    began_s: Option<i64>,
    duration_s: Option<i64>,
}

#[derive(Serialize)]
struct BigKey {
    db: u16,
    #[serde(skip)]
    name: Vec<u8>,
    key: String,
    kind: String,
    bytes: i64,
}

#[derive(Serialize)]
pub(super) struct Group {
    db: u16,
    stream: String,
    name: String,
    consumers: Option<i64>,
    pending: Option<i64>,
    lag: Option<i64>,
}

/// One pass over all keys, which advances only while its page is open.
#[derive(Default, Serialize)]
pub(super) struct Scan {
    /// Node and shard count of each leader. A change restarts the pass.
    leaders: Vec<(u64, u64)>,
    /// Node, database and cursor.
    remaining: Vec<(u64, u16, String)>,
    began_ms: i64,
    ended_ms: Option<i64>,
    /// HOTKEYS is running, and would count the scan's commands.
    is_paused: bool,
    scanned: usize,
    /// Keys that the user may not inspect.
    denied: usize,
    biggest: Vec<BigKey>,
    #[serde(skip)]
    streams: BTreeMap<(u64, u16), BTreeSet<Vec<u8>>>,
    has_more_streams: bool,
    error: Option<String>,
}

/// The latency of one stage of a node's writes, since its start or CONFIG RESETSTAT.
#[derive(Serialize)]
pub(super) struct Percentiles {
    node: u64,
    stage: &'static str,
    /// The median, the 99th and 99.9th percentiles, and the maximum.
    microseconds: [Option<u64>; 4],
}

pub(super) fn percentiles(nodes: &Nodes) -> Vec<Percentiles> {
    let writers = nodes.leaders().filter(|(_, info)| info.number("stage_batches").unwrap_or(0) > 0);
    let rows = writers.flat_map(|(node, info)| {
        STAGES.map(|stage| {
            let value = |name| subfield(info, &format!("stage_usec_{stage}"), name)?.parse().ok();
            Percentiles { node, stage, microseconds: ["p50", "p99", "p99.9", "longest"].map(value) }
        })
    });
    rows.collect()
}

/// The newest ones, or else the slowest of any age.
pub(super) fn slow_commands(nodes: &mut Nodes, are_newest: bool) -> Table<SlowCommand> {
    let all = nodes.peers.keys().copied().collect();
    let fetch = |node| {
        let entries = nodes.query_known(node, &["SLOWLOG", "GET", "128"])?.items()?;
        entries.into_iter().map(|entry| slow_command(node, entry)).collect()
    };
    // The sort is stable, and each node lists its newest entry first.
    let weight = |row: &SlowCommand| if are_newest { row.unix_s } else { row.duration_us };
    Table::collect(all, "+slowlog|get", fetch, weight)
}

pub(crate) fn slow_command(node: u64, entry: Value) -> Result<SlowCommand> {
    let mut parts = entry.items()?.into_iter().skip(1);
    let mut next = || parts.next().context(UNEXPECTED);
    let (unix_s, duration_us) = (next()?.number()?, next()?.number()?);
    let words = next()?.items()?.into_iter().map(Value::bytes).collect::<Result<Vec<_>>>()?;
    let (client, client_name) = (next()?.text()?, printable(&next()?.bytes()?));
    Ok(SlowCommand {
        node,
        unix_s,
        duration_us,
        command: printable(&words.join(&b' ')),
        client,
        client_name,
    })
}

pub(super) fn hot_keys(nodes: &mut Nodes, leaders: Vec<u64>) -> (Vec<HotRun>, Table<HotKey>) {
    let mut runs = Vec::new();
    let fetch = |node| {
        let report =
            nodes.query_known(node, &["HOTKEYS", "GET"])?.items().unwrap_or_default().pop();
        let mut report = parse_map(report);
        let [is_active, began_ms, duration_ms] =
            ["tracking-active", "collection-start-time-unix-ms", "collection-duration-ms"]
                .map(|it| take_number(&mut report, it));
        let [began_s, duration_s] = [began_ms, duration_ms].map(|ms| Some(ms? / 1000));
        runs.extend(is_active.map(|it| HotRun { node, is_active: it == 1, began_s, duration_s }));
        let [mut cpu, mut net] =
            ["by-cpu-time-us", "by-net-bytes"].map(|it| parse_map(report.remove(it.as_bytes())));
        let keys: BTreeSet<Vec<u8>> = cpu.keys().chain(net.keys()).cloned().collect();
        let row = |key: Vec<u8>| HotKey {
            node,
            cpu_us: take_number(&mut cpu, &key),
            bytes: take_number(&mut net, &key),
            key: printable(&key),
        };
        Ok(keys.into_iter().map(row).collect())
    };
    let keys = Table::collect(leaders, "+hotkeys|get", fetch, |row| (row.cpu_us, row.bytes));
    (runs, keys)
}

impl<T> Table<T> {
    /// `rights` are those that `fetch` needs.
    fn collect<S, K: Ord>(
        sources: Vec<S>,
        rights: &str,
        fetch: impl FnMut(S) -> Result<Vec<T>>,
        weight: impl Fn(&T) -> K,
    ) -> Table<T> {
        let (mut rows, mut errors) = (Vec::new(), BTreeSet::new());
        for result in sources.into_iter().map(fetch) {
            match result {
                Ok(more) => rows.extend(more),
                Err(error) => _ = errors.insert(explain(&error, rights)),
            }
        }
        rows.sort_by_key(|row| Reverse(weight(row)));
        let omitted = rows.len().saturating_sub(ROWS_MAX);
        rows.truncate(ROWS_MAX);
        Table { rows, omitted, errors }
    }
}

impl Scan {
    pub(super) fn advance(&mut self, nodes: &mut Nodes) {
        let leaders =
            nodes.leaders().map(|(node, it)| (node, it.number("quoring_shards_led").unwrap_or(0)));
        let (leaders, now_ms) = (Vec::from_iter(leaders), time::now_ms());
        let is_paused =
            nodes.leaders().any(|it| it.1.number("hotkeys-tracking-active").ok() == Some(1));
        let is_old = self.ended_ms.is_some_and(|ended_ms| {
            now_ms - ended_ms > RESCAN_MS_MIN.max(10 * (ended_ms - self.began_ms))
        });
        if leaders != self.leaders || is_old && !is_paused {
            *self = Scan { leaders, began_ms: now_ms, ..Scan::default() };
            for (node, info) in nodes.leaders() {
                self.remaining.extend(info.databases().map(|db| (node, db, "0".into())));
            }
        }
        self.is_paused = is_paused;
        let began = Instant::now();
        for _ in (0..SCAN_BATCHES_MAX).take_while(|_| began.elapsed() < SCAN_TIME_MAX && !is_paused)
        {
            let Some((node, db, cursor)) = self.remaining.pop() else { break };
            match nodes.peer(node).and_then(|peer| self.scan_batch(peer, node, db, &cursor)) {
                Ok(next) => self.remaining.extend((next != "0").then_some((node, db, next))),
                Err(error) if is_transient(&error) => {
                    return self.remaining.push((node, db, cursor));
                }
                Err(error) => {
                    let cause = explain(&error, SCAN_RIGHTS);
                    let others = if self.error.is_some() { ", like others," } else { "" };
                    self.error = Some(format!("Database {db}{others} was not scanned. {cause}"));
                }
            }
        }
        if self.remaining.is_empty() {
            self.ended_ms.get_or_insert(now_ms);
        }
    }

    /// The current state of the groups of the streams found so far.
    pub(super) fn groups(&self, nodes: &mut Nodes) -> Table<Group> {
        let fetch = |(&(node, db), keys): (&(u64, u16), &BTreeSet<Vec<u8>>)| {
            let mut rows = Vec::new();
            for (key, reply) in
                keys.iter().zip(query_each(nodes.peer(node)?, db, &["XINFO", "GROUPS"], keys)?)
            {
                // The stream may have been deleted.
                let groups = if is_denied(&reply) {
                    reply.items()?
                } else {
                    reply.items().unwrap_or_default()
                };
                for mut group in groups.into_iter().map(Some).map(parse_map) {
                    let name = printable(&group.remove(&b"name"[..]).context(UNEXPECTED)?.bytes()?);
                    let [consumers, pending, lag] =
                        ["consumers", "pending", "lag"].map(|it| take_number(&mut group, it));
                    rows.push(Group { db, stream: printable(key), name, consumers, pending, lag });
                }
            }
            Ok(rows)
        };
        // An unknown lag ranks below any known one, except 0.
        let weight = |row: &Group| (row.lag.unwrap_or(0), row.lag.is_none(), row.pending);
        let sources = self.streams.iter().filter(|_| !self.is_paused).collect();
        Table::collect(sources, "+xinfo|groups", fetch, weight)
    }

    /// Returns the next cursor.
    fn scan_batch(&mut self, peer: &mut Peer, node: u64, db: u16, cursor: &str) -> Result<String> {
        if cursor == "0" {
            let [command @ .., last] = SCAN_PROBE;
            require_visible(query_each(peer, db, &command, [last])?.remove(0).checked())?;
        }
        let [next, keys] =
            query_each(peer, db, &["SCAN", cursor, "COUNT"], [SCAN_COUNT])?.remove(0).pair()?;
        let keys = keys.items()?.into_iter().map(Value::bytes).collect::<Result<Vec<_>>>()?;
        let sizes = query_each(peer, db, &["MEMORY", "USAGE"], &keys)?;
        let kinds = query_each(peer, db, &["TYPE"], &keys)?;
        self.scanned += keys.len();
        for ((key, size), kind) in keys.into_iter().zip(sizes).zip(kinds) {
            self.denied += usize::from(is_denied(&size) || is_denied(&kind));
            let (Ok(bytes), Ok(kind)) = (size.number(), kind.text()) else { continue };
            let extension = engine::types::TYPES.iter().find(|it| it.name == kind);
            let kind = extension.map_or(kind, |it| it.label().into());
            let row = BigKey { db, name: key.clone(), key: printable(&key), kind, bytes };
            if row.kind == "stream" {
                self.has_more_streams =
                    self.streams.values().map(BTreeSet::len).sum::<usize>() >= STREAMS_MAX;
                self.streams
                    .entry((node, db))
                    .or_default()
                    .extend((!self.has_more_streams).then_some(key));
            }
            // SCAN may repeat a key.
            if !self.biggest.iter().any(|it| it.db == db && it.name == row.name) {
                self.biggest.insert(self.biggest.partition_point(|it| it.bytes >= bytes), row);
                self.biggest.truncate(ROWS_MAX);
            }
        }
        next.text()
    }
}

/// Runs a command once for each last argument. The connection is in database 0 afterwards.
fn query_each(
    peer: &mut Peer,
    db: u16,
    command: &[&str],
    arguments: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Result<Vec<Value>> {
    let (mut bytes, mut count) = (Vec::new(), 0);
    if db != 0 {
        encode(&mut bytes, &["SELECT", &db.to_string()]);
    }
    for last in arguments {
        let words = command.iter().map(|word| word.as_bytes()).chain([last.as_ref()]);
        encode(&mut bytes, &words.collect::<Vec<_>>());
        count += 1;
    }
    if db == 0 {
        return peer.pipeline(&bytes, count);
    }
    encode(&mut bytes, &["SELECT", "0"]);
    let mut replies = peer.pipeline(&bytes, count + 2)?;
    if replies.pop().is_some_and(|reply| is_denied(&reply)) {
        peer.disconnect();
    }
    replies.remove(0).checked().map(|_| replies)
}

fn is_denied(reply: &Value) -> bool {
    matches!(reply, Value::Error(refusal) if refusal.0.starts_with("NOPERM"))
}

/// Reads an array of alternating names and values.
pub(crate) fn parse_map(reply: Option<Value>) -> BTreeMap<Vec<u8>, Value> {
    let mut items = reply.and_then(|it| it.items().ok()).unwrap_or_default().into_iter();
    std::iter::from_fn(|| Some((items.next()?.bytes().ok()?, items.next()?))).collect()
}

pub(crate) fn take_number(
    map: &mut BTreeMap<Vec<u8>, Value>,
    name: impl AsRef<[u8]>,
) -> Option<i64> {
    map.remove(name.as_ref())?.number().ok()
}
