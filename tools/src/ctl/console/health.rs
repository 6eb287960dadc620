//! Judges a snapshot: availability, the loss that the cluster tolerates, and what needs attention.

use serde::Serialize;

use super::nodes::Nodes;
use super::snapshot::{NodeView, Snapshot};
use crate::ctl::status::{Info, duration, write_refusal};

const CERTIFICATE_WARNING_S: i64 = 14 * 86_400;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Bad,
    Warn,
    Note,
    #[default]
    Good,
}

use super::nodes::is_denied;
use Level::{Bad, Good, Note, Warn};

#[derive(Default, Serialize)]
pub struct Health {
    level: Level,
    title: &'static str,
    /// Any this many nodes may fail. `None`: a shard lacks its majority already.
    spare_nodes: Option<usize>,
    survives_zone: bool,
    archive: Option<Archive>,
    findings: Vec<Finding>,
}

#[derive(Serialize)]
struct Archive {
    /// The newest range without a gap, in Unix seconds.
    range: Option<(i64, i64)>,
    lag_s: u64,
    is_current: bool,
}

#[derive(Serialize)]
struct Finding {
    level: Level,
    title: String,
    detail: String,
    command: String,
}

impl Health {
    pub fn of(snapshot: &Snapshot, nodes: &Nodes) -> Health {
        let (spare_nodes, survives_zone) = tolerance(snapshot);
        let mut health = Health { spare_nodes, survives_zone, ..Health::default() };
        let tls = if nodes.seed.tls.is_some() { " --tls" } else { "" };
        let at = |address: &str| format!("--at {}{tls}", quote(address));
        let source = at(&snapshot.at);
        let leaderless = snapshot.shards.iter().filter(|shard| shard.leader.is_none()).count();
        if snapshot.shards.is_empty() {
            let detail = "The nodes are down or starting, or the console cannot reach them.";
            health.add(Bad, "No node reports the cluster's state", detail, "status", &source);
        } else if leaderless > 0 {
            health.explain_outage(snapshot, leaderless, &source);
        }
        let has_leaders = leaderless == 0 && !snapshot.shards.is_empty();
        for node in &snapshot.nodes {
            health.check_member(node, has_leaders, &source, &at(&node.address));
            if let Some(info) = &nodes.peers[&node.id].info {
                health.check_server(node.id, info, has_leaders, &at(&node.address));
            }
        }
        for (kind, text) in &snapshot.differences {
            match kind.as_str() {
                "drift" => health.add(Note, "A configuration has drifted", text, "status", &source),
                "unmet" => health.add(Warn, "A cluster setting is unmet", text, "status", &source),
                _ => {}
            }
        }
        health.check_archive(nodes, has_leaders, &source);
        if let Some((state, is_well)) =
            nodes.source_info().and_then(crate::ctl::status::standby_state)
        {
            let level = if is_well { Note } else { Warn };
            health.add(level, "This database is read-only", &state, "status", &source);
        }
        health.check_procedures(nodes, &source);
        health.findings.sort_by_key(|finding| finding.level);
        (health.level, health.title) = match health.findings.first().map(|it| it.level) {
            _ if snapshot.shards.is_empty() => (Bad, "Unreachable"),
            _ if leaderless == snapshot.shards.len() => (Bad, "Unavailable"),
            _ if leaderless > 0 => (Bad, "Partly unavailable"),
            Some(Bad) => (Bad, "Impaired"),
            Some(Warn) => (Warn, "Degraded"),
            _ => (Good, "Healthy"),
        };
        health
    }

    fn add(&mut self, level: Level, title: &str, detail: &str, action: &str, at: &str) {
        let command = format!("quoring-ctl {action} {at}").trim_end().into();
        self.findings.push(Finding { level, title: title.into(), detail: detail.into(), command });
    }

    fn explain_outage(&mut self, snapshot: &Snapshot, leaderless: usize, at: &str) {
        let is_up = |id: &&u64| snapshot.nodes.iter().any(|node| node.id == **id && node.is_up);
        let known = snapshot.shards.iter().filter(|shard| !shard.voters.is_empty());
        let mut counted = known.map(|shard| (shard, shard.voters.iter().filter(is_up).count()));
        let scope = match snapshot.shards.len() {
            all if all == leaderless => "No node leads".into(),
            all => format!("{leaderless} of {all} shards have no leader"),
        };
        let Some((shard, up)) = counted.find(|(shard, up)| *up <= shard.voters.len() / 2) else {
            let detail = "An election normally ends within seconds. If this lasts, check the \
                disks and the network between the nodes.";
            return self.add(Bad, &scope, detail, "nodes", at);
        };
        let absent = shard.voters.iter().filter(|id| !is_up(id)).map(u64::to_string);
        let (absent, voters) = (absent.collect::<Vec<_>>().join(", "), shard.voters.len());
        let subject =
            if snapshot.is_spread { format!("Shard {}", shard.id) } else { "The cluster".into() };
        let detail = format!(
            "{subject} has {up} of {voters} voters connected, and needs {}. Clients get \
             CLUSTERDOWN. Bring back the missing nodes ({absent}) with their data: service then \
             resumes by itself, and no acknowledged write is lost.",
            voters / 2 + 1
        );
        self.add(Bad, &format!("{scope}: the majority is lost"), &detail, "nodes", at);
        let (runbook, action) = match snapshot.is_spread {
            true => ("Lost shard", "restore-shard ARCHIVE --lost-nodes NODES --at HOST:PORT"),
            false => ("Lost majority", "force-quorum DIRECTORY"),
        };
        let detail = format!("Follow the runbook “{runbook}”. It can lose acknowledged writes.");
        self.add(Note, "Only if those nodes are gone for good", &detail, action, "");
    }

    fn check_member(&mut self, node: &NodeView, has_leaders: bool, source: &str, node_flags: &str) {
        let NodeView { id, address, error, .. } = node;
        let mut add = |level, what: &str, detail: &str, action: &str, at: &str| {
            self.add(level, &format!("Node {id} {what}"), detail, action, at)
        };
        let cause = format!("{address}: {error}.");
        match (node.is_up, error.is_empty()) {
            (false, false) if has_leaders => {
                let detail =
                    format!("{cause} Start it again. Remove it only if it is gone for good.");
                add(Warn, "is down", &detail, &format!("remove-node {id}"), source);
            }
            (false, false) => add(Warn, "is down", &cause, "nodes", source),
            (false, true) => {
                let detail = "It runs, but has no link to its peers. Check its peer port and log.";
                add(Warn, "is cut off", detail, "status", node_flags);
            }
            (true, false) if is_denied(error) => {
                let detail = format!("{cause} Log in again.");
                add(Note, "refuses your login", &detail, "nodes", source);
            }
            (true, false) => {
                let detail =
                    format!("{cause} Its peers reach it, but its figures are missing here.");
                add(
                    Note,
                    "does not answer the console",
                    &detail,
                    &format!("console --node-at {id}=HOST:PORT"),
                    source,
                );
            }
            (true, true) => {}
        }
        if node.is_up && (node.is_behind || !node.is_voter) {
            let level = if node.is_voter { Warn } else { Note };
            add(
                level,
                "is catching up",
                "Stop no other node until it has finished.",
                "nodes",
                source,
            );
        }
        if node.duty == "drained" {
            add(
                Note,
                "is drained",
                "It votes, but does not lead.",
                &format!("undrain {id}"),
                source,
            );
        }
    }

    fn check_server(&mut self, id: u64, info: &Info, has_leaders: bool, at: &str) {
        let mut add = |level, what: &str, detail: &str, action: &str| {
            self.add(level, &format!("Node {id} {what}"), detail, action, at)
        };
        let (text, number) =
            (|it| info.text(it).unwrap_or_default(), |it| info.number(it).unwrap_or(0));
        let is_near = |used, max| number(max) > 0 && number(used) as f64 > number(max) as f64 * 0.9;
        if let Some(why) = write_refusal(info).filter(|why| !why.starts_with("NOT TAKEN")) {
            add(
                if text("quoring_shards_led") == "0" { Warn } else { Bad },
                "takes no writes",
                why,
                "status",
            );
        } else if is_near("used_memory_led", "maxmemory_led") && !info.evicts() {
            add(Warn, "is nearly out of memory", "Raise maxmemory, or delete keys.", "status");
        }
        if is_near("connected_clients", "maxclients") {
            add(Warn, "is nearly out of connections", "Raise maxclients.", "status");
        }
        if has_leaders && !["", "no"].contains(&text("quoring_unfit_to_lead")) {
            add(Warn, "is unfit to lead", text("quoring_unfit_to_lead"), "status");
        }
        if text("rdb_last_bgsave_status") == "err" {
            add(Warn, "cannot write checkpoints", "Check its disk and its log.", "status");
        }
        if text("archive_rehearsal_status") == "failed" {
            add(
                Warn,
                "failed a restore rehearsal",
                text("archive_rehearsal_error"),
                "archive rehearse",
            );
        }
        if let Ok(left_s @ ..CERTIFICATE_WARNING_S) =
            text("tls_server_cert_expires_in_seconds").parse()
        {
            let detail = format!("It has {} left.", duration(left_s.max(0) as u64));
            add(Warn, "needs a new certificate", &detail, "status");
        }
    }

    fn check_archive(&mut self, nodes: &Nodes, has_leaders: bool, at: &str) {
        let Some(info) = nodes.source_info() else { return };
        let Ok(status) = info.text("archive_status") else {
            let detail = "Restart each node with --archive. Until then, take exports.";
            return self.add(
                Note,
                "There is no continuous backup",
                detail,
                "export backup.rdb --format redis-8.8",
                at,
            );
        };
        let text = |name| info.text(name).unwrap_or_default();
        let range =
            text("archive_restorable").rsplit(' ').next().and_then(|it| it.split_once(".."));
        let range = range.and_then(|(from, to)| from.parse().ok().zip(to.parse().ok()));
        let is_current = status == "ok" && text("archive_behind") != "1";
        self.archive = Some(Archive {
            range,
            lag_s: info.number("archive_lag_seconds").unwrap_or(0),
            // A follower reads the catalogue only now and then.
            is_current: is_current && has_leaders,
        });
        let is_unrehearsed =
            |info: &Info| info.text("archive_rehearsal_status").ok() == Some("none");
        let waits = "Recent writes cannot be restored yet.";
        match status {
            _ if !has_leaders => {}
            "failing" => {
                self.add(Warn, "The archive is failing", text("archive_last_error"), "status", at)
            }
            "awaits_base" => {
                self.add(Warn, "The archive awaits a base backup", waits, "status", at)
            }
            _ if !is_current => self.add(Warn, "The archive is behind", waits, "status", at),
            _ if nodes.infos().all(|(_, info)| is_unrehearsed(info)) => {
                let detail = "No running node has tested that the archive restores its data.";
                self.add(Note, "The backup is untested", detail, "archive rehearse", at);
            }
            _ => {}
        }
        if text("archive_gaps") != "0" {
            self.add(
                Note,
                "The archive has gaps",
                "Some periods cannot be restored.",
                "archive list ARCHIVE",
                "",
            );
        }
    }

    fn check_procedures(&mut self, nodes: &Nodes, at: &str) {
        if nodes.infos().any(|(_, info)| info.number("quoring_cluster_tokens").unwrap_or(1) > 1) {
            let (title, detail) =
                ("A token rotation is unfinished", "The old token is still valid.");
            self.add(Warn, title, detail, "rotate-token --file NEW-TOKEN", at);
        }
        let is_newer = |(_, info): &(u64, &Info)| {
            let newest =
                info.text("quoring_applied_versions").unwrap_or_default().rsplit('-').next();
            newest.and_then(|it| it.parse().ok()) > info.number("quoring_cluster_version").ok()
        };
        if nodes.infos().filter(is_newer).count() == nodes.peers.len() {
            let detail = "All nodes support a newer cluster version. Raising it is irreversible.";
            self.add(Note, "An upgrade is unfinished", detail, "raise-version", at);
        }
    }
}

/// How many nodes may fail, and whether any one zone may.
fn tolerance(Snapshot { shards, nodes, zones, .. }: &Snapshot) -> (Option<usize>, bool) {
    let spare = |lost: &dyn Fn(u64) -> bool| shards.iter().map(|it| it.spare_voters(lost)).min()?;
    let survives = |zone: &String| {
        let is_in_zone = |id| nodes.iter().any(|node| node.id == id && node.zone == *zone);
        !zone.is_empty() && spare(&is_in_zone).is_some()
    };
    (spare(&|_| false), zones.iter().all(survives))
}

/// Quotes a word for a shell, into which operators paste the suggested commands.
fn quote(word: &str) -> String {
    match word.chars().all(|sign| sign.is_ascii_alphanumeric() || ".:-_".contains(sign)) {
        true => word.into(),
        false => format!("'{}'", word.replace('\'', "")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::snapshot::ShardView;
    use super::*;

    #[test]
    fn tolerance_is_that_of_the_weakest_shard() {
        let check = |shards: &[&[u64]], missing: &[u64]| {
            let mut snapshot = Snapshot::default();
            for (zone, id) in ["a", "b", "c", "a", "b"].into_iter().zip(1..) {
                snapshot.zones.insert(zone.into());
                snapshot.nodes.push(NodeView { id, zone: zone.into(), ..NodeView::default() });
            }
            let shard = |it: &&[u64]| ShardView {
                voters: it.to_vec(),
                missing: missing.into(),
                ..ShardView::default()
            };
            snapshot.shards = shards.iter().map(shard).collect();
            tolerance(&snapshot)
        };
        let all = &[1, 2, 3, 4, 5][..];
        assert_eq!(check(&[all], &[]), (Some(2), true));
        assert_eq!(check(&[all], &[3]), (Some(1), false));
        assert_eq!(check(&[all, &[1, 2, 3]], &[]), (Some(1), true));
        assert_eq!(check(&[all, &[1, 2, 4]], &[]), (Some(1), false));
        assert_eq!(check(&[all, &[1, 2, 3]], &[1, 2]), (None, false));
    }
}
