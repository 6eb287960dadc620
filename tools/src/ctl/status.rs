//! `quoring-ctl status`: a read-only health summary of a running server, from its INFO.

use std::collections::HashMap;
use std::io::Write;

use anyhow::{Context, Result, bail};
use archive::limits::LAG_MS_MAX;

use super::client::command;
pub use super::client::{Server, read_reply};
use super::cluster;

/// Prints the status. Returns false if writes are refused or the last checkpoint failed, or if the
/// cluster has no leader, or its leader no majority.
pub fn print(server: &Server, out: &mut impl Write) -> Result<bool> {
    let info = fetch_info(server)?;
    let is_healthy = report(&format!("{}:{}", server.host, server.port), &info, out)?;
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
    for (name, value) in lines(&info)?.into_iter().chain(cluster_lines).chain(not_ready.clone()) {
        writeln!(out, "{name:<17} {value}")?;
    }
    let is_backup_healthy = print_archive(&info, out)? & print_standby(&info, out)?;
    let tokens = info.number("quoring_cluster_tokens").unwrap_or(1);
    if tokens > 1 {
        let remedy = "repeat quoring-ctl rotate-token, or quoring-ctl token at each node";
        writeln!(out, "{:<17} CHANGE UNFINISHED: {tokens} tokens are valid; {remedy}", "token")?;
    }
    if let Some(why) = info.fields.get("quoring_unfit_to_lead").filter(|why| *why != "no") {
        writeln!(out, "{:<17} {why}: see the server's log", "UNFIT TO LEAD")?;
    }
    let is_healthy =
        is_backup_healthy && not_ready.is_none() && state.is_none_or(|state| state.is_well);
    Ok(is_healthy && write_refusal(&info).is_none() && info.text("rdb_last_bgsave_status")? == "ok")
}

/// Returns false if the archive fails or lags, or if its last test restore has failed.
fn print_archive(info: &Info, out: &mut impl Write) -> Result<bool> {
    let Ok(status) = info.text("archive_status") else { return Ok(true) };
    let lag = info.text("archive_lag_seconds")?;
    // Older servers do not judge their lag.
    let is_behind = match info.text("archive_behind") {
        Ok(flag) => flag == "1",
        Err(_) => !lag.parse().is_ok_and(|lag_s: u64| lag_s <= LAG_MS_MAX / 1000),
    };
    let line = match status {
        "ok" if is_behind => format!("BEHIND: restorable only up to {lag} s ago"),
        "ok" => format!("restorable up to {lag} s ago"),
        "failing" => format!("FAILS: {}", info.text("archive_last_error")?),
        _ => "awaits a base backup: new writes are NOT RESTORABLE yet".into(),
    };
    writeln!(out, "{:<17} {line}; {} gaps", "archive", info.text("archive_gaps")?)?;
    let rehearsal = info.text("archive_rehearsal_status")?;
    writeln!(out, "{:<17} {rehearsal} {}", "rehearsal", info.text("archive_rehearsal_error")?)?;
    Ok(status == "ok" && !is_behind && rehearsal != "failed")
}

fn print_standby(info: &Info, out: &mut impl Write) -> Result<bool> {
    let Some((line, is_healthy)) = standby_state(info) else { return Ok(true) };
    writeln!(out, "{:<17} {line}", "standby")?;
    Ok(is_healthy)
}

/// The state of a database that is not a primary, and whether it is healthy.
pub(super) fn standby_state(info: &Info) -> Option<(String, bool)> {
    let text = |name| info.text(name).unwrap_or_default();
    let lag_s = text("standby_lag_seconds").parse().ok().filter(|lag_s: &f64| *lag_s >= 0.0);
    let lag = lag_s.map_or("nothing applied yet".into(), |it| format!("lag {it:.1} s"));
    let state = match (text("standby_role"), text("standby_status")) {
        ("" | "primary", _) => return None,
        ("sealed", _) => {
            return Some(("SEALED: a standby was promoted; move the clients there".into(), false));
        }
        (_, "failing") => format!("; FAILS: {}", text("standby_last_error")),
        (_, "loading") => "; LOADING".into(),
        (_, "promoting") => "; PROMOTION UNFINISHED: run quoring-ctl promote or follow".into(),
        _ if text("standby_behind") == "1" => "; BEHIND".into(),
        _ => String::new(),
    };
    let delay = info.number("standby_delay_seconds").ok().filter(|seconds| *seconds > 0);
    let delay = delay.map_or(String::new(), |seconds| format!(", delay {}", duration(seconds)));
    Some((format!("follows {}: {lag}{delay}{state}", text("standby_source")), state.is_empty()))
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
    let writes = if standby_state(info).is_some() { "refused: read-only" } else { "taken" };
    let scope = if info.is_spread() { " in the shards that this node leads" } else { "" };
    Ok(vec![
        ("version", info.text("quoring_version")?.to_owned()),
        ("uptime", duration(info.number("uptime_in_seconds")?)),
        ("cores", info.text("cores")?.to_owned()),
        ("durability", info.text("durability")?.to_owned()),
        ("encryption", encryption(info)),
        ("clients", clients(info)?),
        ("memory", memory(info)?),
        ("keys", format!("{}{scope}", info.keys()?)),
        ("writes", write_refusal(info).unwrap_or(writes).to_owned()),
        ("log on disk", bytes(info.number("log_segment_bytes_on_disk")?)),
        ("checkpoint", checkpoint(info)?),
        ("last checkpoint", last_checkpoint(info)?),
        ("turns", turns),
    ])
}

/// Why writes are refused, if they are. Older servers do not report it.
pub(super) fn write_refusal(info: &Info) -> Option<&'static str> {
    let number = |name| info.number(name).unwrap_or_default();
    if number("busy_shards") > 0 {
        return Some("BUSY: a long script holds up reads and writes; SCRIPT KILL ends it");
    }
    let evicts = info.fields.get("maxmemory_policy").is_none_or(|policy| policy != "noeviction");
    let [used, max] = match info.is_spread() {
        true => ["used_memory_led", "maxmemory_led"].map(number),
        false => ["used_memory", "maxmemory"].map(number),
    };
    if max > 0 && used > max && !evicts {
        return Some("REFUSED: maxmemory is reached; deletions are taken");
    }
    match info.fields.get("writes_refused")?.as_str() {
        "no" if cluster::standing(&info.fields).is_some_and(|state| !state.is_well) => {
            Some(match info.is_spread() {
                true => "NOT TAKEN BY ALL SHARDS: see quoring-ctl shards",
                false => "NOT TAKEN: this node knows of no leader with a majority",
            })
        }
        "no" if info.fields.contains_key("quoring_waits_for") => Some("NOT TAKEN: not ready"),
        "no" => None,
        "disk_full" => Some("REFUSED: the disk is full; deletions are taken as long as possible"),
        "too_many_files" => Some("REFUSED: too many files are open (ulimit -n, maxclients)"),
        "disk_hangs" => Some("WAIT: the disk does not answer (see the server's log)"),
        "log_removed" => Some("REFUSED: the log's files were removed; export before any stop"),
        _ => Some("REFUSED: see the server's log"),
    }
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
    pub fn parse(text: &str) -> Info {
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Info { fields: fields.map(|(name, value)| (name.into(), value.into())).collect() }
    }

    /// The same on all nodes of a cluster. Without a data directory it changes at each start.
    pub fn data_id(&self) -> Result<&str> {
        let id = self.text("master_replid")?;
        if id.bytes().all(|digit| digit == b'0') { self.text("run_id") } else { Ok(id) }
    }

    /// Whether each shard has a leader of its own.
    pub fn is_spread(&self) -> bool {
        cluster::is_spread(&self.fields)
    }

    pub fn evicts(&self) -> bool {
        self.number("maxmemory").is_ok_and(|bytes| bytes > 0)
            && self.text("maxmemory_policy").is_ok_and(|policy| policy != "noeviction")
    }

    pub fn text(&self, name: &str) -> Result<&str> {
        let value = self.fields.get(name);
        value.map(String::as_str).with_context(|| {
            format!("the server's INFO has no {name}: use the quoring-ctl of the server's version")
        })
    }

    pub fn number(&self, name: &str) -> Result<u64> {
        let text = self.text(name)?;
        text.parse().with_context(|| format!("the server's INFO says {name}:{text}"))
    }

    /// The databases that have keys.
    pub fn databases(&self) -> impl Iterator<Item = u16> {
        self.fields.keys().filter_map(|name| name.strip_prefix("db")?.parse().ok())
    }

    /// Keys of all databases.
    pub fn keys(&self) -> Result<u64> {
        self.sum_of_databases("keys=")
    }

    /// Keys without a deadline.
    pub fn lasting_keys(&self) -> Result<u64> {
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

/// Older releases have none of these fields.
fn encryption(info: &Info) -> String {
    match (info.text("encryption_data_key"), info.number("encryption_data_key_age_seconds")) {
        (Ok(key), Ok(age_s)) => format!("at rest, by data key {key} of {} ago", duration(age_s)),
        _ => "none at rest".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_not_taken_while_busy_or_without_a_leader() {
        let said = |more| write_refusal(&Info::parse(&format!("writes_refused:no\n{more}")));
        assert_eq!([said(""), said("busy_shards:0")], [None; 2]);
        assert!(said("busy_shards:2").unwrap().contains("SCRIPT KILL"));
        assert!(said("quoring_node:1\nquoring_leader:0").unwrap().contains("no leader"));
    }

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
