//! `quoring-ctl status`: a read-only health summary of a running server, from its INFO.

pub(super) mod tiers;
mod verdict;

use std::collections::{BTreeMap, HashMap};
use std::io::Write;

use anyhow::{Context, Result, bail};
use base::refusal::RefusalKind;

use super::client::command;
pub use super::client::{Server, read_reply};
use super::cluster;
use super::health::{self, Finding, Problem, Severity};
use super::members::{node_of, reachable_members};
use super::unfinished::{self, Survey};
use verdict::Verdict;

/// Prints the status of one node. Returns false if there is a failure, or a cluster setting is
/// unmet.
pub fn print(server: &Server, out: &mut impl Write) -> Result<bool> {
    let info = fetch_info(server)?;
    print_node(server, &info, out)
}

/// Prints the status of one node, its unfinished work, and the verdict on the whole cluster.
/// Returns false if any of them has a failure.
pub fn print_cluster(server: &Server, as_json: bool, out: &mut impl Write) -> Result<bool> {
    if as_json { print_json(server, out) } else { print_text(server, out) }
}

fn print_text(server: &Server, out: &mut impl Write) -> Result<bool> {
    let mut info = fetch_info(server)?;
    let is_serving = Info::parse(&info).text("master_replid").is_ok();
    let verdict = is_serving.then(|| Verdict::of(server));
    // A follower reads the archive only now and then. Of two lines, the later one counts.
    let source = verdict.iter().flatten().find_map(|verdict| verdict.source.as_ref());
    let status = info.contains("archive_status:awaits_base").then_some("archive_status");
    for name in ["archive_lag_seconds", "archive_behind"].into_iter().chain(status) {
        info.extend(source.and_then(|it| it.text(name).ok()).map(|it| format!("\n{name}:{it}")));
    }
    let is_healthy = print_node(server, &info, out)? & unfinished::print(server, out)?;
    let Some(verdict) = verdict else { return Ok(is_healthy) };
    match verdict {
        Ok(mut verdict) => {
            if !is_healthy {
                verdict.health.fail();
            }
            verdict.print(out).map(|()| !verdict.health.has_failure)
        }
        Err(why) => {
            writeln!(out, "{:<17} only this node was judged: {why:#}", "verdict")?;
            out.flush()?;
            if is_healthy { Err(why.context("the cluster was not judged")) } else { Ok(false) }
        }
    }
}

/// Prints the verdict, the findings, the nodes and the shards as one JSON document.
fn print_json(server: &Server, out: &mut impl Write) -> Result<bool> {
    let mut verdict = Verdict::of(server).inspect_err(|error| {
        let _ =
            writeln!(out, "{:#}", serde_json::json!({"ok": false, "error": format!("{error:#}")}));
    })?;
    let Survey { lines, not_checked } = unfinished::survey(server);
    if !lines.is_empty() {
        verdict.health.fail();
    }
    let is_healthy = !verdict.health.has_failure;
    let mut document = serde_json::to_value(&verdict)?;
    (document["ok"], document["unfinished"]) = (is_healthy.into(), lines.into());
    document["unfinished_not_checked"] = not_checked.into();
    writeln!(out, "{document:#}")?;
    Ok(is_healthy)
}

fn print_node(server: &Server, info: &str, out: &mut impl Write) -> Result<bool> {
    let is_healthy = report(&format!("{}:{}", server.host, server.port), info, out)?;
    for finding in survey_members(server, &Info::parse(info)) {
        writeln!(out, "{:<17} {}", "WARNING", finding.detail)?;
    }
    let are_settings_met =
        !info.contains("quoring_settings_shared:1") || super::nodes::print_settings(server, out)?;
    Ok(is_healthy && are_settings_met)
}

/// Prints the status from `info`, the INFO reply of the server at `address`. Returns whether it is
/// healthy.
pub fn report(address: &str, info: &str, out: &mut impl Write) -> Result<bool> {
    let info = Info::parse(info);
    if !info.fields.contains_key("quoring_version") {
        bail!("{address} is not a Quoring server");
    }
    if let Some(why) = info.fields.get("quoring_waits_for")
        && !info.fields.contains_key("uptime_in_seconds")
    {
        writeln!(out, "{:<17} {why}", "not ready")?;
        return Ok(false);
    }
    let state = cluster::standing(&info.fields);
    let cluster_lines = state.iter().flat_map(|state| state.lines.clone());
    let not_ready = info.fields.get("quoring_waits_for").map(|why| ("NOT READY", why.clone()));
    let node_lines = lines(&info)?.into_iter().chain(tiers::describe(&info).into_iter().flatten());
    for (name, value) in node_lines.chain(cluster_lines).chain(not_ready.clone()) {
        writeln!(out, "{name:<17} {value}")?;
    }
    print_archive(&info, out)?;
    let findings = health::findings(&info);
    for Finding { problem, detail } in &findings {
        let label = match problem {
            Problem::ReadOnly | Problem::StandbyUnhealthy => "standby",
            Problem::TokenRotationUnfinished | Problem::StartedWithOldToken => "token",
            Problem::CoresWithoutShards => "idle cores",
            Problem::ValuesUnreadable | Problem::ValueWritesFailed => "value files",
            Problem::FarOverMemoryLimit => "OVER LIMIT",
            Problem::UnfitToLead => "UNFIT TO LEAD",
            Problem::RestartWouldFail => "NEXT RESTART",
            Problem::ClientsDrained => "DRAINED",
            _ if problem.severity() == Severity::Warning => "WARNING",
            // The lines above show the others.
            _ => continue,
        };
        writeln!(out, "{label:<17} {detail}")?;
    }
    Ok(findings.iter().all(|it| it.problem.severity() != Severity::Failure))
}

/// Contacts the other members only if this one has cold values or event streams.
fn survey_members(server: &Server, info: &Info) -> Vec<Finding> {
    if !info.has_cold_values() && !info.has_event_streams() {
        return Vec::new();
    }
    let all = reachable_members(server, info);
    let losses =
        all.iter().filter(|it| node_of(it) != node_of(info)).filter_map(health::lost_events);
    losses.chain(health::uneven_tiering(all.iter().map(|it| (node_of(it), it)))).collect()
}

fn print_archive(info: &Info, out: &mut impl Write) -> Result<()> {
    let line = match health::archive_problem(info) {
        Some(Finding { problem: Problem::NoArchive, detail }) => {
            return Ok(writeln!(out, "{:<17} {detail}", "archive")?);
        }
        Some(finding) => finding.detail,
        None => format!("restorable up to {} s ago", info.text("archive_lag_seconds")?),
    };
    writeln!(out, "{:<17} {line}; {} gaps", "archive", info.text("archive_gaps")?)?;
    let rehearsal = info.text("archive_rehearsal_status")?;
    Ok(writeln!(out, "{:<17} {rehearsal} {}", "rehearsal", info.text("archive_rehearsal_error")?)?)
}

/// Reports whether the node serves clients, for container probes.
pub fn ready(server: &Server, out: &mut impl Write) -> Result<bool> {
    let info = Info::parse(&command(server, &["INFO", "server"])?);
    let is_ready = info.text("quoring_ready")? == "1";
    let why = info.fields.get("quoring_waits_for");
    match is_ready {
        true => writeln!(out, "ready")?,
        false => writeln!(out, "not ready: {}", why.map_or("it does not say why", |why| why))?,
    }
    Ok(is_ready)
}

fn lines(info: &Info) -> Result<Vec<(&'static str, String)>> {
    let turns = format!(
        "longest {:.1} ms ({:.1} ms of processor time), 99.9 % within {:.1} ms, {} over 5 ms",
        info.number("turn_usec_longest")? as f64 / 1e3,
        info.number("turn_usec_longest_cpu")? as f64 / 1e3,
        info.number("turn_usec_p99.9")? as f64 / 1e3,
        info.number("turns_over_5ms")?,
    );
    let writes = if health::standby_state(info).is_some() { "refused: read-only" } else { "taken" };
    let scope = if info.is_spread() { " in the shards that this node leads" } else { "" };
    let cores = match (info.text("active_cores"), info.text("cores")?) {
        (Ok(active), all) if active != all => format!("{active} of {all} active"),
        (_, all) => all.to_owned(),
    };
    Ok(vec![
        ("version", info.text("quoring_version")?.to_owned()),
        ("uptime", duration(info.number("uptime_in_seconds")?)),
        ("cores", cores),
        ("durability", info.text("durability")?.to_owned()),
        ("encryption", encryption(info)),
        ("clients", clients(info)?),
        ("memory", memory(info)?),
        ("keys", format!("{}{scope}", info.keys()?)),
        ("writes", health::write_refusal(info).map_or(writes.into(), |it| it.detail)),
        ("log on disk", bytes(info.number("log_segment_bytes_on_disk")?)),
        ("disk free", info.number("disk_available_bytes").map_or("unknown".into(), bytes)),
        ("checkpoint", checkpoint(info)?),
        ("last checkpoint", last_checkpoint(info)?),
        ("turns", turns),
    ])
}

fn clients(info: &Info) -> Result<String> {
    let blocked = info.number("blocked_clients")?;
    let (clients, max) = (info.number("connected_clients")?, info.number("maxclients")?);
    Ok(format!("{clients} of at most {max}, {blocked} of them blocked"))
}

fn memory(info: &Info) -> Result<String> {
    let (used, max) = (info.number("used_memory")?, info.number("maxmemory")?);
    let limit = match max {
        0 => "no limit".to_owned(),
        max => format!("{} % of {}", u128::from(used) * 100 / u128::from(max), bytes(max)),
    };
    Ok(format!("{} ({limit}); resident {}", bytes(used), bytes(info.number("used_memory_rss")?)))
}

fn checkpoint(info: &Info) -> Result<String> {
    if info.number("rdb_bgsave_in_progress")? == 0 {
        return Ok("none under way".into());
    }
    let saved = info.number("current_save_keys_processed")?;
    let total = info.number("current_save_keys_total")?;
    Ok(match (u128::from(saved) * 100).checked_div(total.into()) {
        Some(percent) => format!("under way: {percent} % ({saved} of {total} keys)"),
        None => "asked for, not begun".into(),
    })
}

fn last_checkpoint(info: &Info) -> Result<String> {
    let at_unix_s = info.number("rdb_last_save_time")?;
    let failed = info.number("checkpoints_failed")?;
    let ago_s = (info.number("server_time_usec")? / 1_000_000).saturating_sub(at_unix_s);
    let when = match info.number("rdb_saves")? {
        0 => "none since the start".to_owned(),
        _ => format!("{} ago", duration(ago_s)),
    };
    Ok(match (info.text("rdb_last_bgsave_status")?, failed) {
        ("ok", 0) => when,
        ("ok", failed) => format!("{when}; {failed} failed before"),
        _ => format!("FAILED ({failed} since the start; see the server's log); {when}"),
    })
}

pub(super) fn duration(seconds: u64) -> String {
    let (days, hours) = (seconds / 86_400, seconds / 3_600 % 24);
    let (minutes, seconds) = (seconds / 60 % 60, seconds % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds} s"),
        (0, 0, _) => format!("{minutes} min {seconds} s"),
        (0, ..) => format!("{hours} h {minutes} min"),
        _ => format!("{days} d {hours} h"),
    }
}

pub(super) fn bytes(count: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    let power = (count.max(1).ilog2() / 10).min(4);
    match power {
        0 => format!("{count} bytes"),
        _ => {
            let size = count as f64 / 1024_f64.powi(power as i32);
            format!("{size:.1} {}", UNITS[power as usize - 1])
        }
    }
}

/// The fields of INFO.
#[derive(Clone)]
pub(super) struct Info {
    fields: HashMap<String, String>,
}

impl Info {
    pub(super) fn parse(text: &str) -> Info {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Info { fields: fields.map(|(name, value)| (name.into(), value.into())).collect() }
    }

    pub(super) fn fields(&self) -> &HashMap<String, String> {
        &self.fields
    }

    /// The same on all nodes of a cluster. Without a data directory it changes at each start.
    pub(crate) fn data_id(&self) -> Result<&str> {
        let id = self.text("master_replid")?;
        if id.bytes().all(|digit| digit == b'0') { self.text("run_id") } else { Ok(id) }
    }

    /// Whether the node has started without data, and belongs to no cluster yet.
    pub(crate) fn awaits_cluster(&self) -> bool {
        self.text("quoring_waits_for").is_ok_and(|why| RefusalKind::AwaitsCluster.is_in(why))
    }

    /// The restore or copy that keeps applications out.
    pub(crate) fn unfinished_work(&self) -> Option<&str> {
        self.fields.get("quoring_unfinished").map(String::as_str)
    }

    /// The databases that an import or a migration keeps closed, with the name of that work.
    pub(super) fn closed_databases(&self) -> BTreeMap<u16, &str> {
        let number = |name: &str| name.strip_prefix("quoring_closed_db")?.parse().ok();
        self.fields.iter().filter_map(|(name, work)| Some((number(name)?, &**work))).collect()
    }

    /// Forgets the keys of all other databases. `None` keeps all.
    pub(super) fn limited_to(mut self, databases: Option<&[u16]>) -> Info {
        let number = |name: &str| name.strip_prefix("db")?.parse().ok();
        self.fields.retain(|name, _| {
            number(name).zip(databases).is_none_or(|(db, databases)| databases.contains(&db))
        });
        self
    }

    /// Whether each shard has a leader of its own.
    pub(super) fn is_spread(&self) -> bool {
        cluster::is_spread(&self.fields)
    }

    pub(crate) fn has_tiering(&self) -> bool {
        self.number("tiering_enabled").ok() == Some(1)
    }

    pub(crate) fn drains_clients(&self) -> bool {
        self.text("quoring_client_drain").is_ok_and(|state| state != "none")
    }

    pub(crate) fn has_cold_values(&self) -> bool {
        self.number("tiered_entries").is_ok_and(|count| count > 0)
    }

    /// The size of the data in memory, and of the values on disk.
    pub(crate) fn hot_and_cold_bytes(&self) -> [u64; 2] {
        ["used_memory_dataset", "tiered_entries_bytes"].map(|name| self.number(name).unwrap_or(0))
    }

    /// Whether the data in memory exceeds `maxmemory` by more than a quarter.
    pub(crate) fn is_far_over_limit(&self) -> bool {
        let [hot_bytes, _] = self.hot_and_cold_bytes();
        self.number("maxmemory").is_ok_and(|limit| (1..hot_bytes / 5 * 4).contains(&limit))
    }

    pub(crate) fn has_event_streams(&self) -> bool {
        self.number("event_streams_enabled").ok() == Some(1)
    }

    pub(super) fn evicts(&self) -> bool {
        self.number("maxmemory").is_ok_and(|bytes| bytes > 0)
            && self.text("maxmemory_policy").is_ok_and(|policy| policy != "noeviction")
    }

    pub(super) fn text(&self, name: &str) -> Result<&str> {
        let value = self.fields.get(name);
        value.map(String::as_str).with_context(|| {
            format!("the server's INFO has no {name}: use the quoring-ctl of the server's version")
        })
    }

    pub(super) fn number(&self, name: &str) -> Result<u64> {
        let text = self.text(name)?;
        text.parse().with_context(|| format!("the server's INFO says {name}:{text}"))
    }

    /// The Unix second of the newest cut that this node has seen in its archive.
    pub(crate) fn newest_cut_s(&self) -> Option<i64> {
        self.text("archive_restorable").ok()?.rsplit('.').next()?.parse().ok()
    }

    /// The databases that have keys.
    pub(super) fn databases(&self) -> impl Iterator<Item = u16> {
        self.fields.keys().filter_map(|name| name.strip_prefix("db")?.parse().ok())
    }

    /// Keys of all databases.
    pub(super) fn keys(&self) -> Result<u64> {
        self.sum_of_databases("keys=")
    }

    /// Keys without a deadline.
    pub(crate) fn lasting_keys(&self) -> Result<u64> {
        Ok(self.keys()?.saturating_sub(self.sum_of_databases("expires=")?))
    }

    fn sum_of_databases(&self, label: &str) -> Result<u64> {
        let databases = self
            .fields
            .iter()
            .filter(|(name, value)| name.starts_with("db") && value.starts_with("keys="));
        let mut counts = databases.map(|(_, value)| {
            let count =
                value.split(',').find_map(|part| part.strip_prefix(label)).unwrap_or_default();
            count.parse::<u64>().with_context(|| format!("the server's INFO says {value}"))
        });
        counts.try_fold(0, |sum: u64, count| Ok(sum.saturating_add(count?)))
    }
}

/// The server's INFO.
fn fetch_info(server: &Server) -> Result<String> {
    command(server, &["INFO"])
}

fn encryption(info: &Info) -> String {
    let oldest = info.number("encryption_oldest_data_key_age_seconds");
    let oldest = oldest.map(|age_s| format!("; the oldest is of {} ago", duration(age_s)));
    match (info.text("encryption_data_key"), info.number("encryption_data_key_age_seconds")) {
        (Ok(key), Ok(age_s)) => format!(
            "at rest, by data key {key} of {} ago{}",
            duration(age_s),
            oldest.unwrap_or_default()
        ),
        _ => "none at rest".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_sizes_and_durations() {
        let sizes =
            [(0, "0 bytes"), (1_023, "1023 bytes"), (1_536, "1.5 KiB"), (3 << 30, "3.0 GiB")];
        for (count, text) in sizes {
            assert_eq!(bytes(count), text);
        }
        let times = [(59, "59 s"), (61, "1 min 1 s"), (7_260, "2 h 1 min"), (90_000, "1 d 1 h")];
        for (seconds, text) in times {
            assert_eq!(duration(seconds), text);
        }
    }

    #[test]
    fn reports_running_and_failed_checkpoints() {
        let text = "rdb_bgsave_in_progress:1\r\ncurrent_save_keys_processed:30\r\n\
                    current_save_keys_total:120\r\nrdb_last_save_time:100\r\nrdb_saves:3\r\n\
                    server_time_usec:160000000\r\nrdb_last_bgsave_status:err\r\n\
                    checkpoints_failed:2\r\ndb0:keys=5,expires=0\r\ndb9:keys=7,expires=1\r\n";
        let info = Info::parse(text);
        assert_eq!(checkpoint(&info).unwrap(), "under way: 25 % (30 of 120 keys)");
        let asked = Info::parse(&text.replace("_total:120", "_total:0"));
        assert_eq!(checkpoint(&asked).unwrap(), "asked for, not begun");
        let last = last_checkpoint(&info).unwrap();
        assert!(last.starts_with("FAILED (2 since the start") && last.ends_with("1 min 0 s ago"));
        assert_eq!(info.keys().unwrap(), 12);
        assert!(info.number("maxmemory").unwrap_err().to_string().contains("no maxmemory"));
    }
}
