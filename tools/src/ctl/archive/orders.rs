//! Asks a server for a mark (named restore point) or a rehearsal (test restore), and waits for the
//! result.

use std::io::Write;
use std::time::Duration;

use anyhow::{Result, bail};
use archive::catalogue::Catalogue;
use archive::inspection::find_missing;
use archive::store::ObjectStore;
use base::refusal::RefusalKind;

use super::location::Location;
use super::time;
use crate::ctl::client::{Server, command};
use crate::ctl::status::Info;
use crate::ctl::wait::wait_until;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const MARK_WAIT: Duration = Duration::from_secs(60);
/// The time between two checks of the store, each of which may call a key service.
const STORE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time in which a failed store or leader may recover.
const RECOVERY_WAIT: Duration = Duration::from_secs(15);

pub fn mark(
    location: &Location,
    name: &str,
    server: &Server,
    out: &mut impl Write,
) -> Result<bool> {
    let find = |catalogue: Catalogue| catalogue.marks.into_iter().find(|mark| mark.0 == name);
    let mut next_store_check = STORE_CHECK_INTERVAL;
    wait_until(POLL_INTERVAL, |waited| {
        let info = command(server, &["INFO", "archive"])?;
        let mut is_over = waited >= MARK_WAIT || !info.contains("archive_status:awaits_base");
        // A follower learns of a base backup only at its next poll, up to a minute later.
        if !is_over && waited >= next_store_check {
            next_store_check = waited + STORE_CHECK_INTERVAL;
            is_over = location.open().is_ok_and(|(_, catalogue)| catalogue.is_whole());
        }
        Ok(is_over.then_some(()))
    })?;
    let (store, before) = location.open()?;
    if !before.is_whole() {
        bail!("the archive has no base backup yet, so this moment could not be restored");
    }
    check_presence(&*store, &before)?;
    check_owner(location, &before, server)?;
    if let Some((_, point)) = find(before) {
        bail!("this mark exists, at {}. Choose another name", time::utc(point.time_ms));
    }
    request_mark(server, name)?;
    wait_until(POLL_INTERVAL, |waited| {
        if let Some((_, point)) = Catalogue::fetch(&*store)?.and_then(find) {
            writeln!(out, "{name} is restorable: {}", time::both(point.time_ms))?;
            return Ok(Some(true));
        }
        let info = command(server, &["INFO", "archive"])?;
        let error = info.lines().find_map(|line| line.strip_prefix("archive_last_error:"));
        if let Some(error) = error.filter(|error| !error.is_empty() && waited >= RECOVERY_WAIT) {
            writeln!(out, "the mark has not reached {}: {error}", location.archive)?;
            return Ok(Some(false));
        }
        if waited < MARK_WAIT {
            return Ok(None);
        }
        writeln!(
            out,
            "the mark has not reached {} in a minute. Is it this server's?",
            location.archive
        )?;
        Ok(Some(false))
    })
}

/// Asks the server for a cut, and returns the catalogue that has it. Returns `catalogue` if the
/// server does not write this archive, or if the user may not ask.
pub fn update(location: &Location, catalogue: Catalogue, server: &Server) -> Result<Catalogue> {
    let name = format!("before-restore-{}", time::now_ms());
    let marked = check_owner(location, &catalogue, server)
        .and_then(|()| mark(location, &name, server, &mut std::io::sink()));
    if matches!(marked, Ok(true)) { Ok(location.open()?.1) } else { Ok(catalogue) }
}

fn check_owner(location: &Location, catalogue: &Catalogue, server: &Server) -> Result<()> {
    let info = Info::parse(&command(server, &["INFO", "replication"])?);
    let (served, archived) = (info.data_id()?, u128::from_str_radix(&catalogue.cluster, 16)?);
    if !served.starts_with(&format!("{:032x}", base::directory::public_id(archived))) {
        bail!(
            "{} is the archive of other data. CONFIG GET archive names this server's",
            location.archive
        );
    }
    Ok(())
}

/// Retries during a failover, whose error means that no mark was made.
fn request_mark(server: &Server, name: &str) -> Result<()> {
    wait_until(POLL_INTERVAL, |waited| {
        let Err(error) = command(server, &["ARCHIVE", "MARK", name]) else { return Ok(Some(())) };
        let lacks_leader = RefusalKind::CutNeedsLeader.is_in(&error.root_cause().to_string());
        if lacks_leader && waited < RECOVERY_WAIT { Ok(None) } else { Err(error) }
    })
}

/// Checks that the next restore point's objects exist. Only `verify` reads them.
fn check_presence(store: &dyn ObjectStore, catalogue: &Catalogue) -> Result<()> {
    let Some(newest) = catalogue.bases.len().checked_sub(1) else { return Ok(()) };
    match find_missing(store, catalogue, newest)? {
        Some(fault) => bail!("{fault}. The server begins a new base within a minute"),
        None => Ok(()),
    }
}

pub fn rehearse(server: &Server, out: &mut impl Write) -> Result<bool> {
    command(server, &["ARCHIVE", "REHEARSE"])?;
    wait_until(POLL_INTERVAL, |_| {
        let info = command(server, &["INFO", "archive"])?;
        let field =
            |name| info.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        if field("archive_rehearsal_in_progress:") != "1" {
            let is_ok = field("archive_rehearsal_status:") == "ok";
            match is_ok {
                true => writeln!(out, "ok: the archive restores what this node has")?,
                false => writeln!(out, "FAILED: {}", field("archive_rehearsal_error:"))?,
            }
            return Ok(Some(is_ok));
        }
        Ok(None)
    })
}
