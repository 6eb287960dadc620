//! Keeps a lost cluster from taking writes beside its successor, by sealing its archive (ADR 109).
//!
//! Invariant: without `--fence`, an archive that a running cluster writes is never sealed.

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use archive::catalogue::Catalogue;
use archive::seal::Seal;
use archive::store::ObjectStore;
use engine::system::Records;

use super::{Options, cluster};
use crate::ctl::archive::time;
use crate::ctl::client::{Server, escape_controls};
use crate::ctl::operator::require_consent;
use crate::ctl::plan::folder::{self, Folder};
use crate::ctl::wait::wait_until;

/// An idle cluster makes a cut once a minute. The rest allows for a failover.
const IDLE_SILENCE: Duration = Duration::from_secs(70);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct OldCluster<'a> {
    store: &'a dyn ObjectStore,
    catalogue: &'a Catalogue,
    /// When the catalogue was read.
    read_at: Instant,
    /// Its `archive-every`.
    period: Duration,
}

/// Warns that a sealed archive lacks its successor's writes. A recovery into `server` needs
/// consent, unless the seal is its own.
pub(crate) fn check_successor(
    store: &dyn ObjectStore,
    server: Option<&Server>,
    has_yes_flag: bool,
    out: &mut impl Write,
) -> Result<()> {
    let Some(seal) = Seal::fetch(store)? else { return Ok(()) };
    let successor = Seal::successor(store)?;
    if successor.is_some() && successor == server.map(archive_of).transpose()? {
        return Ok(());
    }
    let harm = format!(
        "another cluster took over at {}, so this archive lacks later writes. They are in {}",
        time::utc(seal.time_ms),
        successor.map_or("that cluster's archive".into(), |it| escape_controls(&it))
    );
    if server.is_some() {
        require_consent(has_yes_flag, &harm)?;
    }
    Ok(writeln!(out, "WARNING     {harm}")?)
}

/// The archive of the new cluster. It is empty if there is none, or if the nodes do not tell yet.
fn archive_of(server: &Server) -> Result<String> {
    let planned = Folder::of_profile()?.map(|folder| folder.archive().into());
    Ok(planned.or_else(|| folder::setting(server, "archive")).unwrap_or_default())
}

impl<'a> OldCluster<'a> {
    pub(super) fn new(
        store: &'a dyn ObjectStore,
        (catalogue, read_at): (&'a Catalogue, Instant),
        records: &Records,
    ) -> Result<Self> {
        let period = cluster::upload_period(records)?;
        Ok(OldCluster { store, catalogue, read_at, period })
    }

    pub(super) fn fence(
        &self,
        options: &Options,
        (cut, server): (u64, &Server),
        out: &mut impl Write,
    ) -> Result<()> {
        let outcome = if options.drill && !options.fence {
            "none, since this is a drill".into()
        } else if Seal::fetch(self.store)?.is_some() {
            "the old archive is sealed already".into()
        } else if options.fence || self.is_silent(out)? {
            match self.seal(cut, &archive_of(server)?) {
                Ok(()) => {
                    "the old archive is sealed: if its cluster returns, it is read-only".into()
                }
                Err(error) if options.allow_unsealed => {
                    format!("NONE, so keep the old nodes stopped: {error:#}")
                }
                Err(error) => bail!(
                    "{error:#}. The old cluster would take writes if it returned. Give this \
                     command the right to write there, or stop the old nodes for good and add \
                     --allow-unsealed. Nothing was changed"
                ),
            }
        } else {
            bail!(
                "the old cluster still writes its archive, so it is not lost. Stop it and repeat \
                 this command, or give --fence to make it read-only, or --drill to leave it. \
                 Nothing was changed"
            );
        };
        writeln!(out, "fence       {outcome}")?;
        Ok(out.flush()?)
    }

    /// Waits until a running cluster would have written its archive.
    fn is_silent(&self, out: &mut impl Write) -> Result<bool> {
        let last_ms = self.catalogue.last_cut.as_ref().map_or(0, |cut| cut.point.time_ms);
        let age = Duration::from_millis((time::now_ms() - last_ms).try_into().unwrap_or(0));
        let silence = IDLE_SILENCE + 2 * self.period;
        // The clocks may differ. So a busy cluster always gets the time for one upload.
        let by_clock = Instant::now() + silence.saturating_sub(age);
        let least = self.read_at + self.period + Duration::from_secs(2);
        let until = by_clock.clamp(least, self.read_at + silence);
        let wait_s = until.saturating_duration_since(Instant::now()).as_secs();
        if wait_s > 0 {
            let hint = "--fence or --drill skips this";
            writeln!(out, "fence       waiting {wait_s} s for a sign of the old cluster; {hint}")?;
            out.flush()?;
        }
        wait_until(POLL_INTERVAL, |_| {
            let is_last = Instant::now() >= until;
            let newest = Catalogue::newest_number(self.store)?;
            let is_silent = newest == Some(self.catalogue.object);
            if is_last || !is_silent {
                return Ok(Some(is_silent));
            }
            Ok(None)
        })
    }

    fn seal(&self, cut: u64, successor: &str) -> Result<()> {
        let by = storage::archive::random_hasher().hash(b"recovery");
        let seal = Seal { cut, time_ms: time::now_ms(), by };
        seal.create_for(self.store, successor).context("cannot seal the old archive")
    }
}
