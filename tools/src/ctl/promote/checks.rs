//! What a promotion checks before it changes anything: memory, keys and settings.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use anyhow::{Result, bail};
use archive::standby::promotion::MemoryUse;
use base::config::settings::{PASSWORD, cluster_rows};

use super::database::Database;
use crate::ctl::access::is_open;
use crate::ctl::capacity::{database_bytes, disk_shortage, share_of};
use crate::ctl::client::{Link, Server, command, escape_controls};
use crate::ctl::members::reachable_members;
use crate::ctl::status::{Info, bytes};
use crate::ctl::wait::wait_until;

/// The least memory that a key with a cold value takes.
const COLD_KEY_BYTES: u64 = 50;

/// What the checks of a planned switch have learned.
#[derive(Default)]
pub(super) struct Checked {
    /// The second of the primary's newest archived cut.
    pub newest_cut_s: i64,
    /// Only the primary's own attempt shows whether it can decrypt the standby's archive.
    pub keys_differ: bool,
}

/// Refuses a switch that would lose data or leave no standby, and prints differing settings.
pub(crate) fn check_switch(
    standby: &Database,
    primary: &Database,
    timeout: Duration,
    out: &mut impl Write,
) -> Result<Checked> {
    let (at_standby, at_primary) = (standby.infos()?, primary.infos()?);
    for line in differing_settings(&standby.server, &primary.server).unwrap_or_default() {
        writeln!(out, "{line}")?;
    }
    if is_open(&standby.server) && !is_open(&primary.server) {
        writeln!(out, "warning: the primary requires a password, and the standby does not")?;
    }
    if let Some(shortage) = memory_shortage(&at_standby, &at_primary) {
        bail!(
            "{shortage}. Raise maxmemory at the standby, or set tiering yes; nothing was changed"
        );
    }
    if let Some(obstacle) = temporary_indexes(&at_standby) {
        bail!("{obstacle}; nothing was changed");
    }
    let total_bytes = at_primary.iter().map(database_bytes).min().unwrap_or(0);
    for node in
        reachable_members(&standby.server, &Info::parse(&command(&standby.server, &["INFO"])?))
    {
        if let Some(shortage) = disk_shortage(&node, share_of(&node, total_bytes)) {
            bail!("at the standby, {shortage}; nothing was changed");
        } else if node.text("writes_refused").ok() == Some("disk_full") {
            bail!("a disk of the standby is full; nothing was changed");
        }
    }
    let encrypts =
        |infos: &[Info]| infos.iter().any(|it| it.number("encryption_at_rest").ok() == Some(1));
    if encrypts(&at_standby) && !encrypts(&at_primary) {
        bail!(
            "the standby encrypts its archive, and the primary has no key to follow it with. \
             Give the primary the same --encryption-key first; nothing was changed"
        );
    }
    let stored_key = |side: &Database| {
        let status = Info::parse(&command(&side.server, &["ENCRYPTION", "STATUS"]).ok()?);
        status.text("stored_key").ok().map(String::from)
    };
    Ok(Checked {
        newest_cut_s: newest_cut_s(primary, timeout)?,
        keys_differ: encrypts(&at_standby) && stored_key(standby) != stored_key(primary),
    })
}

/// A primary that has just started has yet to read its archive, or to begin a new one.
fn newest_cut_s(primary: &Database, timeout: Duration) -> Result<i64> {
    wait_until(super::POLL, |waited| {
        let infos = primary.infos()?;
        match infos.iter().filter_map(Info::newest_cut_s).max() {
            // The switch itself explains a server without an archive.
            None if infos.iter().all(|it| it.text("archive_status").is_err()) => Ok(Some(0)),
            None if waited >= timeout => {
                bail!("the primary's archive has no restore point yet; nothing was changed")
            }
            newest => Ok(newest),
        }
    })
}

/// Describes a standby whose TEMPORARY indexes would not expire once it is promoted.
pub(crate) fn temporary_indexes(standby: &[Info]) -> Option<&'static str> {
    let has_some = |info: &Info| info.number("search_temporary_indexes").unwrap_or(0) > 0;
    standby.iter().any(|it| it.is_spread() && has_some(it)).then_some(
        "the standby has a TEMPORARY search index, which never expires with spread leaders. Run \
         quoring-ctl leaders together at the standby first",
    )
}

/// Describes a standby that would evict keys, or refuse writes, once it is promoted. `primary` is
/// empty if that is lost.
pub(crate) fn memory_shortage(standby: &[Info], primary: &[Info]) -> Option<String> {
    let usage = |info: &Info| match info.is_spread() {
        true => ["used_memory_led", "maxmemory_led"].map(|it| info.number(it).unwrap_or(0)),
        false => ["used_memory_dataset", "maxmemory"].map(|it| info.number(it).unwrap_or(0)),
    };
    let total = |infos: &[Info], at: usize| infos.iter().map(|it| usage(it)[at]).sum::<u64>();
    let [here, mut there] = [standby, primary].map(|it| MemoryUse::new(total(it, 0), total(it, 1)));
    if standby.iter().all(Info::has_tiering) {
        // The primary's hot values need not stay in memory here, but its keys do.
        there.used_bytes = COLD_KEY_BYTES * primary.iter().flat_map(Info::keys).sum::<u64>();
    } else if primary.iter().any(|it| it.has_tiering() && it.has_cold_values()) {
        there = MemoryUse::new(
            primary.iter().map(database_bytes).sum::<u64>() / primary.len() as u64,
            0,
        );
    }
    if standby.iter().any(Info::is_far_over_limit) {
        // An equal limit excuses only a cache that is at its limit.
        there.limit_bytes = 0;
    }
    let (needed, limit) = (bytes(here.shortage(there)?), bytes(here.limit_bytes));
    let outcome = if standby.iter().any(Info::evicts) { "evict keys" } else { "refuse writes" };
    Some(format!(
        "the data takes {needed}, and the standby's maxmemory is {limit}: it would {outcome}"
    ))
}

/// Fails for a user without CONFIG GET.
fn differing_settings(standby: &Server, primary: &Server) -> Result<Vec<String>> {
    let fetch = |server| -> Result<BTreeMap<String, String>> {
        let mut items = Link::open(server)?.ask(&["CONFIG", "GET", "*"])?.items()?.into_iter();
        let mut next = || Some(escape_controls(&items.next()?.text().ok()?));
        Ok(std::iter::from_fn(|| next().zip(next())).collect())
    };
    let (at_standby, at_primary) = (fetch(standby)?, fetch(primary)?);
    let is_of_a_region = |name: &str| name.starts_with("archive") || name.starts_with("standby");
    let names =
        cluster_rows().map(|row| row.name).filter(|it| !is_of_a_region(it) && *it != PASSWORD);
    let line = |name: &str| {
        let (new, old) = (at_standby.get(name)?, at_primary.get(name)?);
        (new != old)
            .then(|| format!("{name} is {new:?} at the standby, and {old:?} at the primary"))
    };
    Ok(names.filter_map(line).collect())
}
