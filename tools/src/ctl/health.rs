//! Judges a node by its INFO. `status`, `can-stop` and the console all act on these findings.

use base::machine::host::RestartObstacle;
use replication::version::Version;

use super::cluster;
use super::members::node_of;
use super::status::{Info, bytes, duration};

const CERTIFICATE_WARNING_S: i64 = 14 * 86_400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Problem {
    /// The node or its cluster has no leader with a majority, or is still starting.
    NotServing,
    /// The node was upgraded before its cluster had the version that a rolling upgrade needs.
    UpgradedTooEarly,
    WritesRefused,
    CheckpointsFail,
    RestartWouldFail,
    ValuesUnreadable,
    ValueWritesFailed,
    TieringUneven,
    EventsLost,
    FarOverMemoryLimit,
    NearlyOutOfMemory,
    NearlyOutOfDisk,
    VolatileDisk,
    NearlyOutOfConnections,
    CoresWithoutShards,
    UnfitToLead,
    ClientsDrained,
    CertificateExpires,
    TokenRotationUnfinished,
    StartedWithOldToken,
    RehearsalFailed,
    NoArchive,
    ArchiveFails,
    ArchiveAwaitsBase,
    ArchiveBehind,
    ArchiveHasGaps,
    /// A standby that follows its source.
    ReadOnly,
    StandbyUnhealthy,
    SourceIsReplica,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// `status` exits with 1.
    Failure,
    Warning,
    Notice,
}

pub(super) struct Finding {
    pub problem: Problem,
    pub detail: String,
}

impl Problem {
    pub(crate) fn severity(self) -> Severity {
        use Problem::*;
        match self {
            NotServing | WritesRefused | CheckpointsFail | RestartWouldFail | RehearsalFailed
            | ArchiveFails | ArchiveAwaitsBase | ArchiveBehind | StandbyUnhealthy
            | FarOverMemoryLimit | ValuesUnreadable | UpgradedTooEarly => Severity::Failure,
            NearlyOutOfMemory
            | NearlyOutOfDisk
            | VolatileDisk
            | NearlyOutOfConnections
            | UnfitToLead
            | ClientsDrained
            | TieringUneven
            | EventsLost
            | CertificateExpires
            | TokenRotationUnfinished
            | SourceIsReplica => Severity::Warning,
            NoArchive | ArchiveHasGaps | ReadOnly | StartedWithOldToken | CoresWithoutShards
            | ValueWritesFailed => Severity::Notice,
        }
    }
}

/// Whether the node cannot store entries, and so counts towards no majority for a write.
pub(crate) fn cannot_log(info: &Info) -> bool {
    // A healthy leader also refuses writes with `disk_full` if its followers have no space.
    matches!(info.text("quoring_unfit_to_lead"), Ok("disk_full"))
        || matches!(info.text("writes_refused"), Ok("log_removed" | "disk_hangs"))
}

/// All findings of one node.
pub(crate) fn findings(info: &Info) -> Vec<Finding> {
    node_findings(info).into_iter().chain(database_findings(info)).collect()
}

/// What concerns this node alone.
pub(crate) fn node_findings(info: &Info) -> Vec<Finding> {
    let text = |name| info.text(name).unwrap_or_default();
    let number = |name| info.number(name).unwrap_or(0);
    let is_near = |used, max| number(max) > 0 && number(used) as f64 > number(max) as f64 * 0.9;
    let percent = |used, max| number(used).saturating_mul(100) / number(max).max(1);
    let mut all = Vec::from_iter(write_refusal(info));
    let mut add = |is_found: bool, problem, detail: &str| {
        all.extend(is_found.then(|| Finding { problem, detail: detail.into() }))
    };
    let is_unwell = cluster::standing(info.fields()).is_some_and(|state| !state.is_well);
    add(is_unwell, Problem::NotServing, "it knows of no leader with a majority");
    let is_unraised = info
        .number("quoring_cluster_version")
        .is_ok_and(|version| version < u64::from(Version::OLDEST_SERVED.0));
    let problem = if is_unraised { Problem::UpgradedTooEarly } else { Problem::NotServing };
    add(info.text("quoring_waits_for").is_ok(), problem, text("quoring_waits_for"));
    add(info.drains_clients(), Problem::ClientsDrained, "load balancers send it no clients");
    for obstacle in RestartObstacle::ALL {
        let is_found = text("quoring_restart_obstacle") == obstacle.name();
        add(is_found, Problem::RestartWouldFail, obstacle.advice());
    }
    let is_failing = !["", "ok"].contains(&text("rdb_last_bgsave_status"));
    add(is_failing, Problem::CheckpointsFail, "check its disk and its log");
    let is_full =
        is_near("used_memory_led", "maxmemory_led") && !info.evicts() && !info.has_tiering();
    let detail = format!(
        "memory is {} % full: raise maxmemory, or delete keys",
        percent("used_memory_led", "maxmemory_led")
    );
    add(is_full, Problem::NearlyOutOfMemory, &detail);
    // The next checkpoints, and the cleaning of value files, need up to as much as the data.
    let free = info.number("disk_available_bytes").unwrap_or(u64::MAX);
    let detail = format!("only {} of disk are free: enlarge the volume", bytes(free));
    let needed = info.hot_and_cold_bytes().iter().sum::<u64>();
    let garbage = number("tiered_garbage_bytes").min(number("tiered_entries_bytes") / 2);
    add(free < needed - garbage, Problem::NearlyOutOfDisk, &detail);
    let detail = "the data directory is on tmpfs, so a reboot loses all data: move it to a disk";
    add(number("disk_is_volatile") == 1, Problem::VolatileDisk, detail);
    let is_full = is_near("connected_clients", "maxclients");
    let used = percent("connected_clients", "maxclients");
    let detail = format!("{used} % of maxclients are used: raise it");
    add(is_full, Problem::NearlyOutOfConnections, &detail);
    let why = text("quoring_unfit_to_lead");
    add(!["", "no"].contains(&why), Problem::UnfitToLead, &format!("{why}: see the server's log"));
    if let Ok(left_s @ ..CERTIFICATE_WARNING_S) = text("tls_server_cert_expires_in_seconds").parse()
    {
        let detail = format!("the certificate expires in {}", duration(left_s.max(0) as u64));
        add(true, Problem::CertificateExpires, &detail);
    }
    let tokens = number("quoring_cluster_tokens");
    let remedy = "repeat quoring-ctl rotate-token, or quoring-ctl token at each node";
    let detail = format!("CHANGE UNFINISHED: {tokens} tokens are valid; {remedy}");
    add(tokens > 1, Problem::TokenRotationUnfinished, &detail);
    let detail = "this node was started with an earlier --cluster-token. Its configuration needs \
        the current one to rejoin after a lost disk";
    add(number("quoring_started_with_old_token") == 1, Problem::StartedWithOldToken, detail);
    let has_failed = text("archive_rehearsal_status") == "failed";
    add(has_failed, Problem::RehearsalFailed, text("archive_rehearsal_error"));
    all.extend(cores_without_shards(info));
    all.extend(far_over_limit(info));
    all.extend(lost_events(info));
    all.extend(tiering_findings(info));
    all
}

/// Only a primary's leader evicts, so other nodes can hold much more than their limit.
fn far_over_limit(info: &Info) -> Option<Finding> {
    let limit = bytes(info.number("maxmemory").ok().filter(|_| info.is_far_over_limit())?);
    let used = bytes(info.hot_and_cold_bytes()[0]);
    let remedy = if info.has_tiering() { "check the disk" } else { "set tiering yes" };
    let detail = format!("the data takes {used}, and maxmemory is {limit}: raise it, or {remedy}");
    Some(finding(Problem::FarOverMemoryLimit, detail))
}

pub(crate) fn lost_events(info: &Info) -> Option<Finding> {
    let count = info.number("event_stream_lost_events").ok().filter(|count| *count > 0)?;
    let detail = format!(
        "event streams have lost {count} events at node {}: check their consumers and \
         event-stream-max-length. CONFIG RESETSTAT there clears this",
        node_of(info)
    );
    Some(finding(Problem::EventsLost, detail))
}

fn tiering_findings(info: &Info) -> impl Iterator<Item = Finding> {
    let number = |name| info.number(name).unwrap_or(0);
    // Tiering keeps the memory of all shards, led or not, at 97 % of the limit.
    let used = number("used_memory").saturating_sub(number("mem_aof_buffer"));
    let is_full = (1..used).contains(&(number("maxmemory") / 100 * 99));
    let full = (is_full && info.has_tiering() && !info.evicts()).then(|| {
        let detail = "memory is 99 % full despite tiering: raise maxmemory, or check the disk";
        finding(Problem::NearlyOutOfMemory, detail)
    });
    let counted = [
        ("tiered_unreadable_entries", Problem::ValuesUnreadable, "UNREADABLE values"),
        ("tiered_missing_files", Problem::RestartWouldFail, "do not restart: removed value files"),
        ("tiered_write_errors", Problem::ValueWritesFailed, "failed writes since the start"),
    ];
    let counted = counted.map(|(name, problem, what)| {
        let detail = format!("{what}: {}; check the disk and the server's log", number(name));
        (number(name) > 0).then(|| finding(problem, detail))
    });
    counted.into_iter().flatten().chain(full)
}

/// Finds nodes that must hold in memory what others have moved to disk.
pub(crate) fn uneven_tiering<'a>(nodes: impl Iterator<Item = (u64, &'a Info)>) -> Option<Finding> {
    let (on, off): (Vec<_>, Vec<_>) = nodes.partition(|(_, info)| info.has_tiering());
    let (cold, _) = on.iter().find(|(_, info)| info.has_cold_values())?;
    let off = off.iter().map(|(node, _)| format!("node {node}")).reduce(|a, b| a + ", " + &b)?;
    let detail = format!(
        "node {cold} has cold values, and tiering is off at {off}. The data may not fit into \
         memory there: set tiering yes"
    );
    Some(finding(Problem::TieringUneven, detail))
}

fn cores_without_shards(info: &Info) -> Option<Finding> {
    let cores = info.number("cores").ok()?;
    let idle = cores.checked_sub(info.number("shards").ok()?).filter(|idle| *idle > 0)?;
    let remedy = match standby_state(info) {
        Some(_) => "A standby has the shards of its primary".into(),
        None => format!(
            "To use them, run quoring-ctl split --shards {}",
            cores.checked_next_multiple_of(cores - idle)?
        ),
    };
    Some(finding(Problem::CoresWithoutShards, format!("{idle} of {cores} own no shard. {remedy}")))
}

/// What concerns the whole database. The leader's view is the most current.
pub(crate) fn database_findings(info: &Info) -> Vec<Finding> {
    let has_gaps = info.number("archive_gaps").is_ok_and(|count| count > 0);
    let gaps =
        has_gaps.then(|| finding(Problem::ArchiveHasGaps, "some periods cannot be restored"));
    let replica = (info.number("standby_source_is_replica").ok() == Some(1)).then(|| {
        let detail = "the source is a replicated copy of a bucket, so promote --force cannot \
            fence the primary. Follow the bucket that the primary writes to";
        finding(Problem::SourceIsReplica, detail)
    });
    [archive_problem(info), gaps, standby_state(info), replica].into_iter().flatten().collect()
}

/// Why writes are refused, if they are.
pub(crate) fn write_refusal(info: &Info) -> Option<Finding> {
    let number = |name| info.number(name).unwrap_or_default();
    let refused = |detail| Some(finding(Problem::WritesRefused, detail));
    let not_serving = |detail| Some(finding(Problem::NotServing, detail));
    if number("busy_shards") > 0 {
        return refused("BUSY: a long script holds up reads and writes; SCRIPT KILL ends it");
    }
    let evicts = info.text("maxmemory_policy").ok() != Some("noeviction");
    let [used, max] = match info.is_spread() || info.has_tiering() {
        true => ["used_memory_led", "maxmemory_led"].map(number),
        false => ["used_memory", "maxmemory"].map(number),
    };
    // With tiering, writes over the limit normally only wait for the disk.
    let may_refuse = !info.has_tiering() || info.text("errorstat_OOM").is_ok();
    if max > 0 && used > max && !evicts && may_refuse {
        return refused("REFUSED: maxmemory is reached; deletions are taken");
    }
    match info.text("writes_refused").ok()? {
        "no" if cluster::standing(info.fields()).is_some_and(|state| !state.is_well) => {
            not_serving(match info.is_spread() {
                true => "NOT TAKEN BY ALL SHARDS: see quoring-ctl shards",
                false => "NOT TAKEN: this node knows of no leader with a majority",
            })
        }
        "no" if info.text("quoring_waits_for").is_ok() => not_serving("NOT TAKEN: not ready"),
        "no" => None,
        "disk_full" => refused(
            "REFUSED: the disk is full, or too many other nodes cannot write their logs; \
                 deletions are taken as long as possible",
        ),
        "too_many_files" => refused("REFUSED: too many files are open (ulimit -n, maxclients)"),
        "disk_hangs" => refused("WAIT: the disk does not answer (see the server's log)"),
        "log_removed" => refused("REFUSED: the log's files were removed; export before any stop"),
        _ => refused("REFUSED: see the server's log"),
    }
}

/// `None` if recent writes can be restored.
pub(crate) fn archive_problem(info: &Info) -> Option<Finding> {
    let text = |name| info.text(name).unwrap_or_default();
    let lag = text("archive_lag_seconds");
    let is_behind = text("archive_behind") == "1";
    Some(match text("archive_status") {
        "" => finding(Problem::NoArchive, "none: there is no continuous backup"),
        "ok" if !is_behind => return None,
        "ok" => {
            finding(Problem::ArchiveBehind, format!("BEHIND: restorable only up to {lag} s ago"))
        }
        "failing" => {
            finding(Problem::ArchiveFails, format!("FAILS: {}", text("archive_last_error")))
        }
        _ => finding(
            Problem::ArchiveAwaitsBase,
            "awaits a base backup: new writes are NOT RESTORABLE yet",
        ),
    })
}

/// `None` for a primary.
pub(crate) fn standby_state(info: &Info) -> Option<Finding> {
    let text = |name| info.text(name).unwrap_or_default();
    let lag_s = text("standby_lag_seconds").parse().ok().filter(|lag_s: &f64| *lag_s >= 0.0);
    let lag = lag_s.map_or("nothing applied yet".into(), |it| format!("lag {it:.1} s"));
    let state = match (text("standby_role"), text("standby_status")) {
        ("" | "primary", _) => return None,
        ("sealed", _) => {
            let detail = "SEALED: a standby was promoted, or a recovery has replaced this \
                database; move the clients there. \
                quoring-ctl follow makes this its standby";
            return Some(finding(Problem::StandbyUnhealthy, detail));
        }
        (_, "failing") => format!("; FAILS: {}", text("standby_last_error")),
        (_, "loading") => "; LOADING".into(),
        (_, "promoting") => "; PROMOTION UNFINISHED: run quoring-ctl promote or follow".into(),
        _ if text("standby_switch_unfinished") == "1" => {
            "; SWITCH UNFINISHED: the other side has not been seen to take over. If this lasts, \
             repeat quoring-ctl promote there, or undo it with follow --primary"
                .into()
        }
        _ if text("standby_behind") == "1" => "; BEHIND".into(),
        _ => String::new(),
    };
    let delay = info.number("standby_delay_seconds").ok().filter(|seconds| *seconds > 0);
    let delay = delay.map_or(String::new(), |seconds| format!(", delay {}", duration(seconds)));
    let problem = if state.is_empty() { Problem::ReadOnly } else { Problem::StandbyUnhealthy };
    Some(finding(problem, format!("follows {}: {lag}{delay}{state}", text("standby_source"))))
}

fn finding(problem: Problem, detail: impl Into<String>) -> Finding {
    Finding { problem, detail: detail.into() }
}

#[cfg(test)]
mod tests {
    use super::Problem::*;
    use super::*;

    #[test]
    fn each_fault_is_found_by_its_fields() {
        let tiered = |used: u64, more: &str| {
            format!(
                "tiering_enabled:1 maxmemory_policy:noeviction maxmemory:100 maxmemory_led:100 \
                 used_memory_led:{used} mem_aof_buffer:9 used_memory:{} {more}",
                used + 9
            )
        };
        for (fields, expected) in [
            ("busy_shards:0", &[][..]),
            ("busy_shards:2", &[WritesRefused]),
            ("quoring_node:1 quoring_leader:0", &[NotServing]),
            ("quoring_cluster_version:10", &[]),
            ("quoring_cluster_version:10 quoring_waits_for:raise", &[NotServing, UpgradedTooEarly]),
            ("quoring_cluster_version:11 quoring_waits_for:leader", &[NotServing]),
            ("quoring_client_drain:none", &[]),
            ("quoring_client_drain:done", &[ClientsDrained]),
            ("quoring_restart_obstacle:none", &[]),
            ("quoring_restart_obstacle:encryption_key", &[RestartWouldFail]),
            ("disk_available_bytes:5 used_memory_dataset:6", &[NearlyOutOfDisk]),
            ("disk_is_volatile:1", &[VolatileDisk]),
            ("quoring_started_with_old_token:1", &[StartedWithOldToken]),
            (&tiered(97, "errorstat_OOM:count=1"), &[]),
            (&tiered(101, ""), &[NearlyOutOfMemory]),
            (&tiered(101, "errorstat_OOM:count=1"), &[WritesRefused, NearlyOutOfMemory]),
            ("tiered_unreadable_entries:1", &[ValuesUnreadable]),
            ("tiered_write_errors:1", &[ValueWritesFailed]),
            ("cores:4 shards:4", &[]),
            ("cores:16 shards:4", &[CoresWithoutShards]),
            ("archive_status:", &[NoArchive]),
            ("archive_behind:1 archive_gaps:2", &[ArchiveBehind, ArchiveHasGaps]),
            ("standby_role:standby standby_source_is_replica:1", &[ReadOnly, SourceIsReplica]),
            ("standby_role:standby standby_switch_unfinished:1", &[StandbyUnhealthy]),
        ] {
            let text = format!("writes_refused:no archive_status:ok archive_behind:0 {fields}");
            let found = findings(&Info::parse(&text.replace(' ', "\n")));
            let mut problems: Vec<_> = found.iter().map(|it| it.problem).collect();
            problems.dedup();
            assert_eq!(problems, expected, "{fields}");
        }
    }

    #[test]
    fn nearly_full_memory_is_reported_as_measured() {
        let found = node_findings(&Info::parse("used_memory_led:103\nmaxmemory_led:100"));
        assert!(found[0].detail.starts_with("memory is 103 % full"));
    }

    #[test]
    fn tiering_is_uneven_only_beside_cold_values() {
        let check = |nodes: [(u8, u8); 2]| {
            let text =
                nodes.map(|(on, cold)| format!("tiering_enabled:{on}\ntiered_entries:{cold}"));
            uneven_tiering((1..).zip(&text.map(|it| Info::parse(&it)))).map(|it| it.detail)
        };
        assert!(check([(1, 5), (0, 0)]).unwrap().contains("off at node 2."));
        for nodes in [[(1, 0), (0, 0)], [(1, 5), (1, 0)], [(0, 5), (0, 0)]] {
            assert_eq!(check(nodes), None);
        }
    }
}
