//! The watcher polls each node's INFO ten times a second without blocking. It finds the leader or
//! the slots, and records checkpoints, failovers and the servers' processor time.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};

use crate::load::Access;
use crate::net::process::now_ns;
use crate::probe::{self, Answer, Question};
use crate::report::results::EventKind;
use crate::resp::Value;
use crate::routes::{Node, Routes, SLOTS};

const PERIOD_NS: u64 = 100_000_000;

/// Poll interval while a slot owner is down: finding its successor adds to the outage.
const SEARCH_PERIOD: Duration = Duration::from_millis(10);

/// A node that is silent this long counts as down until it replies.
pub(crate) const SILENCE_NS: u64 = 100_000_000;

/// How long startup waits for other nodes after the first reply.
const START_NS: u64 = 1_000_000_000;

/// Events of one kind within this time are merged, such as checkpoints of several shards.
const MERGE_WINDOW_NS: u64 = 1_000_000_000;

pub(crate) struct Watcher {
    pub routes: Routes,
    pub server: Server,
    pub events: Vec<Seen>,
    /// Times, and the cumulative CPU seconds of all nodes while watched.
    pub cpu: Vec<(u64, f64)>,
    cpu_s: f64,
    /// The time of the last round of queries.
    round_ns: u64,
    nodes: Vec<WatchedNode>,
    /// Number of nodes given on the command line.
    seed_count: usize,
    /// The last leader that a Quoring node reported.
    leader: String,
    access: Arc<Access>,
    answer_sender: Sender<(usize, Result<Answer>)>,
    answers: Receiver<(usize, Result<Answer>)>,
}

/// The leader's self-description at startup.
#[derive(Default)]
pub(crate) struct Server {
    /// With its version.
    pub name: String,
    pub durability: Option<String>,
    pub cores: Option<usize>,
}

pub(crate) struct Seen {
    /// For a failover: the old leader's last reply as leader.
    pub from_ns: Option<u64>,
    pub at_ns: u64,
    pub kind: EventKind,
    pub text: String,
}

/// The fields of INFO.
#[derive(Default)]
struct Info(HashMap<String, String>);

impl Info {
    fn field(&self, name: &str) -> &str {
        // With `replica-read-only no`, a follower calls itself a master.
        if name == "role" && self.0.contains_key("master_host") {
            return "slave";
        }
        self.0.get(name).map_or("", String::as_str)
    }

    fn number(&self, name: &str) -> f64 {
        self.field(name).parse().unwrap_or(0.0)
    }

    fn server(&self) -> Server {
        let kinds = [("Quoring", "quoring"), ("Valkey", "valkey"), ("Redis", "redis")];
        let known = kinds.iter().find_map(|(name, field)| {
            Some(format!("{name} {}", self.0.get(&format!("{field}_version"))?))
        });
        let aof = match (self.field("aof_enabled"), self.field("appendfsync")) {
            ("", _) => None,
            ("0", _) => Some("no AOF".into()),
            (_, "") => Some("AOF".into()),
            (_, when) => Some(format!("AOF {when}")),
        };
        Server {
            name: known.unwrap_or("unknown server".into()),
            durability: self.0.get("durability").cloned().or(aof),
            cores: self.field("cores").parse().ok(),
        }
    }
}

#[derive(Default)]
struct WatchedNode {
    probe: Option<Sender<Question>>,
    /// When the pending query was sent.
    queried_ns: Option<u64>,
    /// The last completed query succeeded.
    is_up: bool,
    was_follower: bool,
    /// The time of its last answer as a leader.
    last_leader_ns: Option<u64>,
    /// The last INFO, kept while the node is down.
    info: Info,
}

impl WatchedNode {
    fn is_unreachable(&self, now_ns: u64) -> bool {
        !self.is_up || self.queried_ns.is_some_and(|it| now_ns > it + SILENCE_NS)
    }

    fn claims_leadership(&self) -> bool {
        self.is_up && self.info.field("role") == "master"
    }
}

impl Watcher {
    /// Fails unless some node accepts the connection.
    pub(crate) fn start(at: &[String], access: Arc<Access>, timeout: Duration) -> Result<Watcher> {
        let mut routes = Routes { nodes: Vec::new(), owners: vec![0], abandoned: Vec::new() };
        for text in at {
            routes.place_of(&Node::named(text)?);
        }
        let mut watcher = Watcher::new(routes, access);
        let mut failure = anyhow!("--at names no server");
        watcher.send_queries(|_| Question::First(timeout))?;
        watcher.await_answers(&mut failure);
        let first = watcher.nodes.iter().position(|node| node.is_up).ok_or(failure)?;
        watcher.routes.owners = vec![first];
        watcher.update_routes(now_ns());
        watcher.server = watcher.nodes[watcher.routes.owners[0]].info.server();
        if watcher.is_cluster() {
            watcher.query_all()?;
            watcher.await_answers(&mut anyhow!("the threads follow MOVED"));
        }
        Ok(watcher)
    }

    fn new(routes: Routes, access: Arc<Access>) -> Watcher {
        let (seed_count, (answer_sender, answers)) = (routes.nodes.len(), channel());
        let (server, events, cpu, cpu_s, round_ns, nodes, leader) = Default::default();
        Watcher {
            routes,
            server,
            events,
            cpu,
            cpu_s,
            round_ns,
            nodes,
            seed_count,
            leader,
            access,
            answer_sender,
            answers,
        }
    }

    /// Sends due queries and handles one reply. Returns within [`SEARCH_PERIOD`].
    pub(crate) fn step(&mut self) {
        let mut nodes = self.nodes.iter().zip(self.routes.in_use());
        let is_searching = nodes.any(|(node, is_used)| is_used && node.is_unreachable(now_ns()));
        let period_ns = if is_searching { SEARCH_PERIOD.as_nanos() as u64 } else { PERIOD_NS };
        if now_ns() >= self.round_ns + period_ns {
            self.cpu.push((self.round_ns, self.cpu_s));
            // If a probe thread cannot start, the next round retries.
            let _ = self.query_all();
        }
        if let Ok((index, answer)) = self.answers.recv_timeout(SEARCH_PERIOD) {
            self.on_answer(index, answer.ok(), now_ns());
        }
        self.update_routes(now_ns());
    }

    fn is_cluster(&self) -> bool {
        self.nodes.iter().any(|node| node.info.field("cluster_enabled") == "1")
    }

    /// Query slots from one node only: nodes may disagree for a while.
    fn query_all(&mut self) -> Result<()> {
        let reporter = self.nodes.iter().position(|node| !node.is_unreachable(now_ns()));
        let reporter = reporter.filter(|_| self.is_cluster());
        self.send_queries(|it| {
            if Some(it) == reporter { Question::InfoAndSlots } else { Question::Info }
        })
    }

    /// Queries the nodes that have no pending query.
    fn send_queries(&mut self, question: impl Fn(usize) -> Question) -> Result<()> {
        self.round_ns = now_ns();
        self.nodes.resize_with(self.routes.nodes.len(), WatchedNode::default);
        for (index, node) in self.nodes.iter_mut().enumerate() {
            if node.probe.is_none() {
                let (to, access) = (self.routes.nodes[index].clone(), self.access.clone());
                let probe = probe::start(index, to, access, self.answer_sender.clone());
                node.probe = Some(probe.context("cannot start a thread")?);
            }
            if let (Some(probe), None) = (&node.probe, node.queried_ns) {
                node.queried_ns = probe.send(question(index)).ok().map(|()| self.round_ns);
            }
        }
        Ok(())
    }

    /// Waits for replies before the run. `failure` receives the last error.
    fn await_answers(&mut self, failure: &mut anyhow::Error) {
        while self.nodes.iter().any(|node| node.queried_ns.is_some())
            && (now_ns() < self.round_ns + START_NS || !self.nodes.iter().any(|node| node.is_up))
        {
            let Ok((index, answer)) = self.answers.recv_timeout(SEARCH_PERIOD) else { continue };
            let address = self.routes.nodes[index].address;
            let answer =
                answer.map_err(|it| *failure = it.context(format!("cannot use {address}")));
            self.on_answer(index, answer.ok(), now_ns());
        }
    }

    fn on_answer(&mut self, index: usize, answer: Option<Answer>, now_ns: u64) {
        let node = &mut self.nodes[index];
        node.queried_ns = None;
        node.is_up = answer.is_some();
        let Some(Answer { info, slots }) = answer else { return };
        let before = std::mem::replace(&mut node.info, Info(info));
        node.was_follower |= node.info.field("role") == "slave";
        node.last_leader_ns = node.claims_leadership().then_some(now_ns).or(node.last_leader_ns);
        self.detect_failover(index, &before, now_ns);
        self.record_activity(index, &before, now_ns);
        // Without slots the threads follow MOVED.
        let _ = slots.and_then(|slots| self.apply_slots(index, &slots));
    }

    fn update_routes(&mut self, now_ns: u64) {
        if let ([owner], false) = (&self.routes.owners[..], self.is_cluster()) {
            let (nodes, owner) = (&self.nodes, *owner);
            // Leave a merely slow leader only for its successor, not for an unrelated server.
            let is_gone = !nodes[owner].claims_leadership();
            let is_successor = |index: &usize| {
                let node = &nodes[*index];
                node.claims_leadership()
                    && !node.is_unreachable(now_ns)
                    && (is_gone || node.was_follower)
            };
            if is_gone || nodes[owner].is_unreachable(now_ns) {
                self.routes.owners[0] = (0..self.seed_count).find(is_successor).unwrap_or(owner);
            }
        }
        let nodes = self.nodes.iter().zip(self.routes.in_use()).zip(&self.routes.nodes);
        let lost = nodes.filter(|((node, is_used), _)| !is_used && node.is_unreachable(now_ns));
        self.routes.abandoned = lost.map(|(_, node)| node.address).collect();
    }

    fn detect_failover(&mut self, index: usize, before: &Info, at_ns: u64) {
        let info = &self.nodes[index].info;
        let nodes = || self.nodes.iter().zip(self.routes.nodes.iter().map(|it| it.address));
        let leader = info.field("quoring_leader");
        let is_new = !["", "0", before.field("quoring_leader"), &self.leader].contains(&leader);
        let (text, from_ns) = if is_new {
            if std::mem::replace(&mut self.leader, leader.into()).is_empty() {
                return;
            }
            let is_leader = |node: &WatchedNode| node.info.field("quoring_node") == leader;
            let address = nodes().find(|it| is_leader(it.0)).map(|it| it.1.to_string());
            let reported = info.0.get("master_host").zip(info.0.get("master_port"));
            let address = address.or(reported.map(|(host, port)| format!("{host}:{port}")));
            let at = address.map(|it| format!(" at {it}")).unwrap_or_default();
            let others = nodes().filter(|it| !is_leader(it.0));
            (format!("node {leader}{at} leads"), others.filter_map(|it| it.0.last_leader_ns).max())
        } else if leader.is_empty()
            && (before.field("role"), info.field("role")) == ("slave", "master")
        {
            let host = before.field("master_host").parse::<IpAddr>().ok();
            let old = nodes().filter(|(_, address)| {
                before.field("master_port").parse() == Ok(address.port())
                    && host.is_none_or(|host| host == address.ip())
            });
            let from_ns = old.filter_map(|it| it.0.last_leader_ns).min();
            (format!("{} leads", self.routes.nodes[index].address), from_ns)
        } else {
            return;
        };
        self.events.push(Seen { from_ns, at_ns, kind: EventKind::Failover, text });
    }

    /// Checkpoints and processor time.
    fn record_activity(&mut self, index: usize, before: &Info, at_ns: u64) {
        let (info, kind) = (&self.nodes[index].info, EventKind::Checkpoint);
        if before.0.is_empty() || before.field("run_id") != info.field("run_id") {
            return;
        }
        let delta = |name: &str| info.number(name) - before.number(name);
        // A node's per-core ports report the same process.
        let is_same_process =
            |other: &WatchedNode| other.is_up && other.info.0.get("run_id") == info.0.get("run_id");
        if info.field("run_id").is_empty() || !self.nodes[..index].iter().any(is_same_process) {
            self.cpu_s += delta("used_cpu_sys") + delta("used_cpu_user");
        }
        let was_saving = before.number("rdb_bgsave_in_progress") > 0.0;
        let begun = delta("rdb_bgsave_in_progress").max(delta("aof_rewrite_in_progress")) > 0.0;
        let mut recent =
            self.events.iter().rev().take_while(|it| it.at_ns + MERGE_WINDOW_NS > at_ns);
        if (begun || !was_saving && delta("rdb_saves") > 0.0) && !recent.any(|it| it.kind == kind) {
            let text = format!("at {}", self.routes.nodes[index].address);
            self.events.push(Seen { from_ns: None, at_ns, kind, text });
        }
    }

    fn apply_slots(&mut self, reporter: usize, reply: &Value) -> Option<()> {
        for range in reply.elements() {
            let [first, last, nodes @ ..] = range.elements() else { return None };
            let (first, last) = (first.text().parse().ok()?, last.text().parse::<usize>().ok()?);
            for (rank, node) in nodes.iter().enumerate() {
                let [host, port, ..] = node.elements() else { return None };
                let Ok(index) = self.routes.learn(reporter, host.text(), port.text()) else {
                    continue;
                };
                if rank == 0 {
                    (first..=last.min(SLOTS - 1)).for_each(|slot| self.routes.assign(slot, index));
                }
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A watcher of two nodes, without probes or connections.
    fn watcher() -> Watcher {
        let nodes = ["127.0.0.1:1", "127.0.0.1:2"].map(|it| Node::named(it).unwrap()).to_vec();
        let routes = Routes { nodes, owners: vec![0], abandoned: Vec::new() };
        let mut watcher = Watcher::new(routes, Arc::new(Access { tls: None, greeting: vec![] }));
        watcher.nodes.resize_with(2, WatchedNode::default);
        watcher
    }

    fn hear(watcher: &mut Watcher, index: usize, fields: &str, now_ns: u64) {
        let fields = fields.split(' ').filter_map(|it| it.split_once(':'));
        let info = fields.map(|(name, value)| (name.into(), value.into())).collect();
        watcher.on_answer(index, Some(Answer { info, slots: None }), now_ns);
        watcher.update_routes(now_ns);
    }

    #[test]
    fn a_silent_leader_is_left_once_its_successor_answers() {
        let (watcher, old) = (&mut watcher(), "role:master quoring_node:1 quoring_leader:1");
        hear(watcher, 0, old, 5);
        hear(watcher, 1, "role:slave quoring_node:2 quoring_leader:1", 6);
        watcher.nodes[0].queried_ns = Some(10);
        hear(watcher, 1, "role:master quoring_node:2 quoring_leader:2", 2 * SILENCE_NS);
        assert_eq!(watcher.routes.owners, [1]);
        assert_eq!(watcher.routes.abandoned, [watcher.routes.nodes[0].address]);
        // The old leader resumes, unaware of the failover.
        hear(watcher, 0, old, 3 * SILENCE_NS);
        assert_eq!(watcher.routes.owners, [1]);
        let [event] = &watcher.events[..] else { panic!("{} events", watcher.events.len()) };
        assert_eq!((event.from_ns, &*event.text), (Some(5), "node 2 at 127.0.0.1:2 leads"));
    }

    #[test]
    fn a_slow_server_is_not_left_for_an_unrelated_one() {
        let watcher = &mut watcher();
        hear(watcher, 0, "role:master", 5);
        watcher.nodes[0].queried_ns = Some(10);
        hear(watcher, 1, "role:master", 2 * SILENCE_NS);
        assert!(watcher.routes.owners == [0] && watcher.routes.abandoned.is_empty());
    }
}
