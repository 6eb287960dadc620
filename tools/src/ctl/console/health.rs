//! Presents a snapshot: availability, the loss that the cluster tolerates, and the findings of
//! `ctl::health` with a command for each. A passing fault gets no irreversible command.

use base::refusal::RefusalKind;
use serde::Serialize;

use super::nodes::Nodes;
use super::snapshot::{NodeView, Snapshot, UNKNOWN_ADDRESS};
use crate::ctl::archive::time;
use crate::ctl::health::{self, Problem, Severity};
use crate::ctl::loading;
use crate::ctl::status::Info;

const EXPORT: &str = "export backup.rdb --format redis-8.8";

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    Bad,
    Warn,
    Note,
    #[default]
    Good,
}

use super::nodes::is_denied;
use Level::{Bad, Good, Note, Warn};

pub(crate) const UNFINISHED_UPGRADE: &str = "An upgrade is unfinished";

#[derive(Default, Serialize)]
pub(crate) struct Health {
    level: Level,
    pub title: &'static str,
    /// `status` exits with 1: a node or the database has a failure. An absent minority is none.
    pub has_failure: bool,
    /// Any this many nodes may fail. `None`: a shard lacks its majority already.
    pub spare_nodes: Option<usize>,
    survives_zone: bool,
    archive: Option<Archive>,
    /// The state of a database that is not a primary.
    standby: Option<String>,
    pub findings: Vec<Finding>,
}

#[derive(Serialize)]
struct Archive {
    /// The newest range without a gap, in Unix seconds.
    range: Option<(i64, i64)>,
    /// All ranges, newest first.
    ranges: Vec<(i64, i64)>,
    lag_s: u64,
    is_current: bool,
    base_count: u64,
    last_base_s: Option<u64>,
    rehearsal: Option<Rehearsal>,
    /// Why the archive does not grow.
    problem: Option<String>,
    location: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Rehearsal {
    ended_s: u64,
    has_passed: bool,
}

#[derive(Serialize)]
pub(crate) struct Finding {
    pub level: Level,
    pub title: String,
    pub detail: String,
    command: String,
}

impl Health {
    pub(crate) fn of(snapshot: &Snapshot, nodes: &Nodes) -> Health {
        let (spare_nodes, survives_zone) = tolerance(snapshot);
        let mut health = Health { spare_nodes, survives_zone, ..Health::default() };
        let tls = if nodes.seed.tls.is_some() { " --tls" } else { "" };
        let at = |address: &str| format!("--at {}{tls}", quote(address));
        let source = at(&snapshot.at);
        let leaderless = snapshot.shards.iter().filter(|shard| shard.leader.is_none()).count();
        if snapshot.shards.is_empty() {
            let detail = snapshot.shards_error.as_deref();
            let detail = detail
                .unwrap_or("The nodes are down or starting, or the console cannot reach them.");
            health.add(Bad, "No node reports the cluster's state", detail, "status", &source);
        } else if leaderless > 0 {
            health.explain_outage(snapshot, leaderless, &source);
        }
        let has_leaders = leaderless == 0 && !snapshot.shards.is_empty();
        for node in &snapshot.nodes {
            let info = nodes.peers[&node.id].info.as_ref();
            match info.and_then(|it| it.text("quoring_waits_for").ok()) {
                Some(why) if RefusalKind::Excluded.is_in(why) => {
                    let title = format!("Node {} is excluded", node.id);
                    let level = if RefusalKind::Diverged.is_in(why) { Bad } else { Warn };
                    health.add(level, &title, why, "status", &at(&node.address));
                }
                _ => health.check_member(node, has_leaders, &source, &at(&node.address)),
            }
            if let Some(info) = info {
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
        health.check_database(snapshot, nodes, has_leaders, &source);
        health.check_procedures(nodes, &source);
        health.findings.sort_by_key(|finding| finding.level);
        health.has_failure |= health.findings.iter().any(|finding| finding.level == Bad)
            || snapshot.differences.iter().any(|(kind, _)| kind == "unmet");
        (health.level, health.title) = match health.findings.first().map(|it| it.level) {
            _ if snapshot.shards_error.is_some() => (Bad, "Unknown"),
            _ if snapshot.shards.is_empty() => (Bad, "Unreachable"),
            _ if leaderless == snapshot.shards.len() => (Bad, "Unavailable"),
            _ if leaderless > 0 => (Bad, "Partly unavailable"),
            Some(Bad) => (Bad, "Impaired"),
            Some(Warn) => (Warn, "Degraded"),
            _ if health.findings.iter().any(|it| it.title == UNFINISHED_UPGRADE) => {
                (Good, "Upgrading")
            }
            _ => (Good, "Healthy"),
        };
        health
    }

    /// Adds a difference between the kit and the cluster, which the console cannot see.
    pub(crate) fn add_kit_fault(&mut self, detail: &str) {
        self.add(Warn, "The kit does not match the cluster", detail, "apply --dry-run", "");
        self.fail();
    }

    /// Records a failure that only `status` can see, so that the title agrees with its exit code.
    pub(crate) fn fail(&mut self) {
        self.has_failure = true;
        if self.level > Warn {
            self.level = Warn;
            self.title = "Degraded";
        }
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
        let runbook = if snapshot.is_spread { "Lost shard" } else { "Lost majority" };
        let detail = format!("Follow the runbook “{runbook}”. It can lose acknowledged writes.");
        self.add(Note, "Only if those nodes are gone for good", &detail, "nodes", at);
    }

    fn check_member(&mut self, node: &NodeView, has_leaders: bool, source: &str, node_flags: &str) {
        let NodeView { id, address, error, .. } = node;
        let mut add = |level, what: &str, detail: &str, action: &str, at: &str| {
            self.add(level, &format!("Node {id} {what}"), detail, action, at)
        };
        let cause = match address.as_str() {
            UNKNOWN_ADDRESS => "It has not reported its client address.".into(),
            _ => format!("{address}: {}.", error.trim_end_matches('.')),
        };
        match (node.is_up, error.is_empty()) {
            _ if node.is_starting => add(Warn, "is starting", &cause, "status", node_flags),
            (false, false) if error.contains("WRONGPASS") => {
                let detail = format!("{cause} Give it the current bundle or configuration.");
                add(Warn, "is down", &detail, "nodes", source);
            }
            (false, false) if has_leaders => {
                let detail = format!(
                    "{cause} Start it again. If it is gone for good, see “Replace a node”."
                );
                add(Warn, "is down", &detail, "nodes", source);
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
        if node.is_up && node.is_read_replica {
            if node.is_behind {
                add(Warn, "is catching up", "Its readers get old data.", "nodes", source);
            }
        } else if node.is_up && (node.is_behind || !node.is_voter) {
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
        let leads = info.number("quoring_shards_led").ok() != Some(0);
        let undrain = format!("undrain {id}");
        for finding in health::node_findings(info) {
            let (what, action) = match finding.problem {
                Problem::WritesRefused => ("takes no writes", "status"),
                Problem::UpgradedTooEarly if has_leaders => ("serves no clients", "nodes"),
                Problem::CheckpointsFail => ("cannot write checkpoints", "status"),
                Problem::RestartWouldFail => ("could not start again", "status"),
                Problem::ValuesUnreadable => ("cannot read some values", "status"),
                Problem::ValueWritesFailed => ("has failed to write values", "status"),
                Problem::FarOverMemoryLimit => ("is far over its memory limit", "status"),
                Problem::EventsLost => ("has lost keyspace events", "status"),
                Problem::NearlyOutOfMemory => ("is nearly out of memory", "status"),
                Problem::NearlyOutOfDisk => ("is nearly out of disk space", "status"),
                Problem::VolatileDisk => ("keeps its files in memory", "status"),
                Problem::NearlyOutOfConnections => ("is nearly out of connections", "status"),
                Problem::UnfitToLead if has_leaders => ("is unfit to lead", "status"),
                Problem::ClientsDrained => ("has drained its clients", undrain.as_str()),
                Problem::CertificateExpires => ("needs a new certificate", "status"),
                Problem::RehearsalFailed => ("failed a restore rehearsal", "archive rehearse"),
                Problem::TokenRotationUnfinished => {
                    ("still accepts an old token", "rotate-token --file NEW-TOKEN")
                }
                // The findings on shards and members explain a missing leader.
                _ => continue,
            };
            let level = match finding.problem {
                Problem::RestartWouldFail
                | Problem::FarOverMemoryLimit
                | Problem::UpgradedTooEarly => Bad,
                Problem::WritesRefused | Problem::ValuesUnreadable if leads => Bad,
                problem if problem.severity() == Severity::Notice => Note,
                _ => Warn,
            };
            self.has_failure |= finding.problem.severity() == Severity::Failure;
            self.add(level, &format!("Node {id} {what}"), &finding.detail, action, at);
        }
    }

    fn check_database(&mut self, snapshot: &Snapshot, nodes: &Nodes, has_leaders: bool, at: &str) {
        let Some(info) = nodes.source_info() else { return };
        self.standby = health::standby_state(info).map(|it| it.detail);
        if let Some(work) = info.unfinished_work() {
            self.add(Bad, "The database is incomplete", &loading::consequence(work), "status", at);
        }
        let uneven = health::uneven_tiering(nodes.infos());
        for finding in health::database_findings(info).into_iter().chain(uneven) {
            let (title, action) = match finding.problem {
                Problem::NoArchive => ("There is no continuous backup", EXPORT),
                Problem::ArchiveFails if has_leaders => ("The archive is failing", "status"),
                Problem::ArchiveAwaitsBase if has_leaders => {
                    ("The archive is incomplete", "status")
                }
                Problem::ArchiveBehind if has_leaders => ("The archive is behind", "status"),
                Problem::ArchiveHasGaps => ("The archive has gaps", "events --kind archive"),
                Problem::ReadOnly | Problem::StandbyUnhealthy => {
                    ("This database is read-only", "status")
                }
                Problem::TieringUneven => ("Tiering is off on some nodes", "nodes"),
                Problem::SourceIsReplica => ("The standby follows a copy", "status"),
                _ => continue,
            };
            let level = if finding.problem.severity() == Severity::Notice { Note } else { Warn };
            self.has_failure |= finding.problem.severity() == Severity::Failure;
            self.add(level, title, &finding.detail, action, at);
        }
        if info.text("archive_status").is_err() {
            return;
        }
        let range = |text: &str| {
            let (from, to) = text.split_once("..")?;
            from.parse().ok().zip(to.parse().ok())
        };
        let restorable = info.text("archive_restorable").unwrap_or_default();
        let ranges: Vec<_> = restorable.rsplit(' ').filter_map(range).collect();
        // A follower reads the catalogue only now and then.
        let is_current = health::archive_problem(info).is_none() && has_leaders;
        let rehearsal = last_rehearsal(snapshot, nodes);
        self.archive = Some(Archive {
            range: ranges.first().copied(),
            ranges,
            lag_s: info.number("archive_lag_seconds").unwrap_or(0),
            is_current,
            base_count: info.number("archive_bases").unwrap_or(0),
            last_base_s: info.number("archive_last_base_time").ok(),
            rehearsal,
            problem: health::archive_problem(info).map(|it| it.detail),
            location: info.text("archive_location").ok().filter(|it| !it.is_empty()).map(quote),
        });
        let is_history_hidden = snapshot.is_cluster && snapshot.events_error.is_some();
        if is_current && !is_history_hidden && rehearsal.is_none_or(|it| !it.has_passed) {
            let detail = "No recent rehearsal has shown that the archive restores its data.";
            self.add(Note, "The backup is untested", detail, "archive rehearse", at);
        }
    }

    fn check_procedures(&mut self, nodes: &Nodes, at: &str) {
        let is_newer = |(_, info): &(u64, &Info)| {
            let newest =
                info.text("quoring_applied_versions").unwrap_or_default().rsplit('-').next();
            newest.and_then(|it| it.parse().ok()) > info.number("quoring_cluster_version").ok()
        };
        if nodes.infos().filter(is_newer).count() == nodes.peers.len() {
            let raise = nodes.source_info().and_then(|it| it.text("quoring_version_raise").ok());
            self.add(
                Note,
                UNFINISHED_UPGRADE,
                &describe_raise(raise.unwrap_or_default()),
                "raise-version",
                at,
            );
        }
    }
}

/// A node forgets its rehearsals at a restart, but the cluster's events remain.
fn last_rehearsal(snapshot: &Snapshot, nodes: &Nodes) -> Option<Rehearsal> {
    let remembered = nodes.infos().filter_map(|(_, info)| {
        let has_passed = info.text("archive_rehearsal_status").ok()? == "ok";
        Some(Rehearsal { ended_s: info.number("archive_rehearsal_time").ok()?, has_passed })
    });
    let events = snapshot.events.iter().take_while(|it| !it.message.starts_with("archive changed"));
    let recorded = events.filter_map(|event| {
        let has_passed = event.message.strip_suffix(" a restore rehearsal")?.ends_with("passed");
        Some(Rehearsal { ended_s: event.unix_ms as u64 / 1000, has_passed })
    });
    remembered.chain(recorded).max()
}

/// Explains the leader's `quoring_version_raise`.
fn describe_raise(state: &str) -> String {
    let plan = match (state, state.parse::<i64>()) {
        (_, Ok(seconds)) => format!(
            "The cluster raises it at {}, unless you send CONFIG SET version-raise-delay no",
            time::utc((time::now_ms() / 1000 + seconds) * 1000)
        ),
        ("held", _) => {
            "version-raise-delay holds it until you run quoring-ctl raise-version".into()
        }
        _ => "Upgrade and raise any standbys first, and then run quoring-ctl raise-version".into(),
    };
    format!("All nodes support a newer cluster version. Raising it is irreversible. {plan}.")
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
    match word.chars().all(|sign| sign.is_ascii_alphanumeric() || ".:-_/".contains(sign)) {
        true => word.into(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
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
