//! Keeps a lost cluster from taking writes beside its successor, by a seal in its archive (ADR
//! 109).
//!
//! Invariant: without `--fence`, an archive that a running cluster writes is never sealed.

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, bail};
use archive::catalogue::Catalogue;
use archive::seal::Seal;
use archive::store::ObjectStore;
use base::config::archive::{Archive, parse_duration};
use engine::system::Records;

use super::{Options, cluster};
use crate::ctl::archive::time;
use crate::ctl::plan::profile;

/// An idle cluster makes a cut once a minute. The rest allows for a failover.
const IDLE_SILENCE: Duration = Duration::from_secs(70);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub struct OldCluster<'a> {
    store: &'a dyn ObjectStore,
    catalogue: &'a Catalogue,
    /// When the catalogue was read.
    read_at: Instant,
    /// Its `archive-every`.
    period: Duration,
}

impl<'a> OldCluster<'a> {
    pub fn new(
        store: &'a dyn ObjectStore,
        (catalogue, read_at): (&'a Catalogue, Instant),
        records: &Records,
    ) -> Result<Self> {
        let settings = cluster::archived_settings(records)?;
        let every_ms = settings.value("archive-every").and_then(|it| parse_duration(it).ok());
        let period = Duration::from_millis(every_ms.unwrap_or(Archive::default().every_ms));
        Ok(OldCluster { store, catalogue, read_at, period })
    }

    pub fn fence(&self, options: &Options, cut: u64, out: &mut impl Write) -> Result<()> {
        let outcome = if options.drill && !options.fence {
            "none, since this is a drill".into()
        } else if Seal::fetch(self.store).map_err(Error::msg)?.is_some() {
            "the old archive is sealed already".into()
        } else if options.fence || self.is_silent(out)? {
            match self.seal(cut) {
                Ok(()) => {
                    "the old archive is sealed: if its cluster returns, it is read-only".into()
                }
                Err(error) if options.fence => return Err(error),
                Err(error) => format!("NONE, so keep the old nodes stopped: {error:#}"),
            }
        } else if profile::is_applied() {
            bail!(
                "the old cluster still writes its archive, so it is not lost. Stop it and repeat \
                 this command, or give --fence to make it read-only, or --drill to leave it. \
                 Nothing was changed"
            );
        } else {
            "NONE: the old cluster still runs, so this counts as a drill. See --fence".into()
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
        loop {
            let is_last = Instant::now() >= until;
            let newest = Catalogue::newest_number(self.store).map_err(Error::msg)?;
            let is_silent = newest == Some(self.catalogue.object);
            if is_last || !is_silent {
                return Ok(is_silent);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn seal(&self, cut: u64) -> Result<()> {
        let by = storage::archive::random_hasher().hash(b"recovery");
        let seal = Seal { cut, time_ms: time::now_ms(), by };
        seal.create(self.store).map(drop).map_err(Error::msg).context("cannot seal the old archive")
    }
}
