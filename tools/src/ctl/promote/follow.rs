//! `quoring-ctl follow`: changes a standby's source, undoes an unfinished promotion, or makes a
//! sealed primary the standby of its successor.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use archive::seal::Seal;
use archive::standby::promotion::{self, Status, Step};
use archive::standby::role::{Mode, Source, Standby, history};

use super::database::Database;
use super::{Promotion, checked_cancel};
use crate::ctl::archive::location::Location;
use crate::ctl::client::Server;
use crate::ctl::encryption::KeyFlags;
use crate::ctl::operator::require_consent;
use crate::ctl::{archive as archive_command, changes};

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(clap::Args)]
pub struct FollowOptions {
    /// The primary's --archive. Without it, an unfinished forced promotion is cancelled
    archive: Option<String>,
    /// The address of its object store
    #[arg(long, value_name = "URL", requires = "archive")]
    archive_endpoint: Option<String>,
    /// The region of its bucket
    #[arg(long, value_name = "NAME", requires = "archive")]
    archive_region: Option<String>,
    /// Undo an unfinished planned switch from this primary
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "archive")]
    primary: Option<String>,
    /// At a sealed primary: first write the changes that its successor lacks to this new file
    #[arg(long, value_name = "FILE", requires = "archive")]
    save_surplus: Option<PathBuf>,
    /// Follow the archive even if it belongs to another database, or cannot be read from here.
    /// With --primary: undo the switch even if that may have lost data
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    key: KeyFlags,
}

pub fn follow(options: &FollowOptions, server: &Server, out: &mut impl Write) -> Result<bool> {
    let primary = Database::open_primary(server, options.primary.as_deref())?;
    let mut run = Promotion::new(Database::open(server)?, primary, TIMEOUT, out);
    undo_switch(&mut run, options.yes)?;
    let status = run.standby.status()?;
    let (standby, fallback) = match &status.role.mode {
        Mode::Standby(before) => {
            (options.next_role(&mut run, &status, before)?, before.resumed().into())
        }
        Mode::Sealed => (options.rejoin(&mut run, &status)?, Mode::Sealed),
        Mode::Primary => {
            bail!("the server is not a standby. Start one in an empty directory with --standby-of")
        }
    };
    let (location, epoch) = (standby.source.location.clone(), standby.epoch);
    let role = status.role.next(standby.into());
    run.standby.set_role(&role)?;
    let is_adopted = |status: &Status| status.shards.iter().any(|(_, it)| it.epoch == epoch);
    let result = run.drive(|status, _| match &status.error {
        Some(error) if !is_adopted(status) => Err(error.clone()),
        None if status.is_caught_up => Ok(Step::Done),
        _ => Ok(status.wait("the standby to catch up")),
    });
    let mut outcome = format!("the standby keeps trying {location}");
    if result.is_err() && options.archive.is_some() && !is_adopted(&run.standby.status()?) {
        outcome = match &fallback {
            Mode::Standby(before) => {
                format!("cannot follow {location}, so the source stays {}", before.source.location)
            }
            _ => format!("cannot follow {location}, so the server stays sealed with its data"),
        };
        run.standby.set_role(&role.next(fallback))?;
    }
    result.context(outcome)?;
    writeln!(out, "{} follows {location}", server.address())?;
    if status.is_sealed {
        writeln!(
            out,
            "Its own archive is sealed. Give it a new --archive prefix before a switch."
        )?;
    }
    Ok(true)
}

impl FollowOptions {
    fn source(&self) -> Option<Source> {
        let [endpoint, region] =
            [&self.archive_endpoint, &self.archive_region].map(|it| it.clone().unwrap_or_default());
        Some(Source { location: self.archive.clone()?, endpoint, region })
    }

    fn next_role(
        &self,
        run: &mut Promotion<'_, impl Write>,
        status: &Status,
        before: &Standby,
    ) -> Result<Standby> {
        let revision = status.role.revision;
        ensure!(revision > 0, "the standby has not begun. Correct --standby-of, and restart it");
        ensure!(self.save_surplus.is_none(), "--save-surplus is for a sealed primary");
        let standby = before.resumed();
        let is_switching = standby.switch != before.switch;
        let Some(source) = self.source() else {
            ensure!(
                run.primary.is_some() || !is_switching,
                "a planned switch is unfinished. To undo it at both, add --primary HOST:PORT"
            );
            return Ok(standby);
        };
        if is_switching {
            writeln!(run.out, "A planned switch is abandoned: the old primary may be read-only.")?;
            run.out.flush()?;
        }
        let (old, new) = (&before.source.location, &source.location);
        let has_keys =
            || run.standby.infos().map(|all| all.iter().any(|it| it.databases().count() > 0));
        if old != new && has_keys()? {
            let positions = status.shards.iter().map(|(_, it)| it);
            let histories =
                positions.flat_map(|it| [Some(it.history), it.token.map(|it| it.history)]);
            let successor = status.source_seal.map(|seal| seal.by);
            // A standby that was split with a restart has no positions.
            let of_old_source = std::iter::once_with(|| self.history_of(&before.source).ok());
            self.check_related(
                &source,
                histories.chain([successor]).chain(of_old_source).flatten(),
            )
            .with_context(|| format!("the source stays {old}"))?;
        }
        Ok(Standby { source, epoch: revision + 1, ..standby })
    }

    /// Requires consent unless the archive has one of these histories, with any number of shards.
    fn check_related(
        &self,
        source: &Source,
        mut histories: impl Iterator<Item = u64>,
    ) -> Result<()> {
        if self.yes {
            return Ok(());
        }
        let new = &source.location;
        let harm = match self.history_of(source) {
            Ok(id) if histories.any(|known| u16::try_from(known ^ id).is_ok()) => return Ok(()),
            Ok(_) => {
                format!("{new} belongs to another database, whose data would replace this one's")
            }
            Err(error) => format!("cannot check that {new} continues this data: {error:#}"),
        };
        require_consent(false, &harm)
    }

    fn history_of(&self, source: &Source) -> Result<u64> {
        Ok(history(&Location::of(source, &self.key).open()?.1.cluster, 0))
    }

    /// Saves the surplus of a sealed primary, and returns its role as a standby.
    fn rejoin(&self, run: &mut Promotion<'_, impl Write>, status: &Status) -> Result<Standby> {
        let (Some(source), Some(path)) = (self.source(), &self.save_surplus) else {
            bail!(
                "the server is a sealed primary, and may have writes that its successor lacks. To \
                 save them and then replace its data, give the successor's archive and \
                 --save-surplus FILE"
            );
        };
        ensure!(
            status.is_sealed,
            "the server no longer has its sealed --archive. Start it with that"
        );
        let archive = Location::of(&status.archive, &self.key);
        let seal = Seal::fetch(&*archive.open()?.0)?;
        self.check_related(&source, seal.iter().map(|seal| seal.by))
            .context("the server stays sealed with its data")?;
        let count = save_surplus(&archive, &run.standby.server, path)
            .context("the surplus is not saved, and nothing was changed")?;
        writeln!(run.out, "saved {count} surplus changes in {}", path.display())?;
        // An epoch after `since` allows the source to replace existing keys.
        Ok(Standby {
            epoch: status.role.revision + 1,
            ..Standby::new(source, status.role.revision)
        })
    }
}

/// Returns the number of changes.
fn save_surplus(archive: &Location, server: &Server, path: &Path) -> Result<usize> {
    ensure!(!path.exists(), "{} exists", path.display());
    // The server is read-only, so its archive has every write once it has this mark.
    let name = format!("surplus-{}", archive_command::time::now_ms());
    let is_marked = archive_command::orders::mark(archive, &name, server, &mut Vec::new())?;
    ensure!(is_marked, "the server's last writes have not reached {}", archive.archive);
    let folder = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let draft = tempfile::NamedTempFile::new_in(folder).context(path.display().to_string())?;
    let mut writer = BufWriter::new(draft.as_file());
    changes::write_surplus(archive, &mut writer)?;
    writer.into_inner().map_err(|error| error.into_error())?.sync_all()?;
    draft.persist_noclobber(path)?;
    File::open(folder)?.sync_all()?;
    Ok(BufReader::new(File::open(path)?).lines().count())
}

/// With `--primary`: undoes an unfinished planned switch at both databases.
fn undo_switch(run: &mut Promotion<'_, impl Write>, accepts_loss: bool) -> Result<()> {
    let Some(primary) = &mut run.primary else { return Ok(()) };
    let (at, address) = (run.standby.server.address(), primary.server.address());
    // Cancelling at the standby alone would leave its real primary read-only.
    ensure!(
        run.standby.status()?.is_standby_of(&primary.status()?),
        "there is no unfinished switch from {address} to {at}; nothing was changed. To change a \
         standby's source, run follow ARCHIVE. To reverse a finished switch, run promote"
    );
    run.drive(|status, primary| match accepts_loss {
        true => Ok(promotion::cancel(status, primary)),
        false => checked_cancel(status, primary),
    })?;
    ensure!(run.standby.status()?.role.standby().is_some(), "{at} was promoted meanwhile");
    Ok(writeln!(run.out, "{address} is the primary, and accepts writes")?)
}
