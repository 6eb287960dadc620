//! `quoring-ctl promote` and `follow`. `archive::standby::promotion` decides the steps.
//!
//! A planned switch swaps a primary and its standby without losing writes. A forced promotion seals
//! the old primary's archive, which makes that primary read-only once it notices.

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, bail, ensure};
use archive::standby::progress::Stage;
use archive::standby::promotion::{self, Force, Status, Step};
use archive::standby::role::{Mode, Role, Source};
use base::config::archive::parse_duration;

use super::archive::time;
use super::client::{Link, Server, command, is_transient};
use super::masters::Masters;
use super::status::Info;

const POLL: Duration = Duration::from_millis(20);
/// Shorter waits are not printed.
const QUIET: Duration = Duration::from_secs(1);
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(clap::Args)]
#[group(skip)]
#[command(group(clap::ArgGroup::new("kind").required(true)))]
pub struct Options {
    /// Switch without losing a write. This primary becomes the standby
    #[arg(long, value_name = "HOST:PORT", group = "kind")]
    primary: Option<String>,
    /// Take over from the last archived point, and fence the old primary; can lose writes
    #[arg(long, group = "kind")]
    force: bool,
    /// With --force: apply no writes after this time
    #[arg(long, value_name = "TIME", value_parser = time::parse, conflicts_with = "primary")]
    to: Option<i64>,
    /// With --force: apply all writes, despite standby-delay
    #[arg(long, conflicts_with_all = ["primary", "to"])]
    latest: bool,
    /// With --force: the archive is lost too, so keep what is applied and leave no seal
    #[arg(long, conflicts_with_all = ["primary", "to", "latest"])]
    offline: bool,
    /// Give up after this time without progress. A planned switch is then undone
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "30s")]
    timeout: u64,
}

#[derive(clap::Args)]
pub struct FollowOptions {
    /// The primary's --archive. Without it, an unfinished forced promotion is cancelled
    archive: Option<String>,
    /// The address of its S3 server
    #[arg(long, value_name = "URL", requires = "archive")]
    archive_endpoint: Option<String>,
    /// The region of its bucket
    #[arg(long, value_name = "NAME", requires = "archive")]
    archive_region: Option<String>,
    /// Undo an unfinished planned switch from this primary
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "archive")]
    primary: Option<String>,
}

struct Promotion<'a, W> {
    standby: Database,
    primary: Option<Database>,
    timeout: Duration,
    /// The moment of the standby's data before its last role change.
    data_time: Option<String>,
    out: &'a mut W,
}

pub fn promote(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    let primary = Database::open_primary(server, options.primary.as_deref());
    let primary = primary
        .context("cannot reach --primary (--force is for a lost primary, and can lose writes)")?;
    let (standby, timeout) = (Database::open(server)?, Duration::from_millis(options.timeout));
    let mut run = Promotion { standby, primary, timeout, data_time: None, out };
    if !options.force {
        return switch(&mut run);
    }
    let until_ms = options.to.or(options.latest.then_some(i64::MAX));
    let force = Force { until_ms, is_offline: options.offline };
    run.drive(|status, _| promotion::forced(status, force))
        .context("the server was not promoted")?;
    let Some(moment) = run.data_time else {
        writeln!(out, "{} is a primary", server.address())?;
        return Ok(true);
    };
    writeln!(out, "{} is the primary, with the data of {moment}", server.address())?;
    let fence = match options.offline {
        true => "The old archive is NOT sealed: stop the old primary, or it keeps taking writes.",
        false => {
            "The old primary takes writes until it sees the seal of its archive. Move the clients \
             now.\nquoring-ctl changes ARCHIVE --surplus lists its later writes."
        }
    };
    writeln!(out, "{fence}")?;
    Ok(true)
}

fn switch(run: &mut Promotion<'_, impl Write>) -> Result<bool> {
    if let Err(error) = run.drive(promotion::planned) {
        run.drive(|status, primary| Ok(promotion::cancel(status, primary))).with_context(|| {
            format!(
                "{error:#}. The switch is UNFINISHED, and both may refuse writes. Repeat this \
                 command, or run promote --force at the one that is left"
            )
        })?;
        // A command whose reply was lost may have completed the switch.
        let primary = run.primary.as_mut().map(Database::status).transpose()?.unwrap_or_default();
        if promotion::planned(&run.standby.status()?, &primary) != Ok(Step::Done) {
            return Err(error.context("the roles are unchanged"));
        }
    }
    let address = run.standby.server.address();
    writeln!(
        run.out,
        "{address} is the primary, and the old primary is its standby. Move the clients now."
    )?;
    Ok(true)
}

impl<W: Write> Promotion<'_, W> {
    fn drive(&mut self, next: impl Fn(&Status, &Status) -> archive::Result<Step>) -> Result<()> {
        let (mut since, mut stamps, mut shown) = (Instant::now(), Vec::new(), String::new());
        let began = since;
        loop {
            let awaited = match self.step(&next) {
                Ok((Step::Done, _)) => return Ok(()),
                Ok((Step::Wait(awaited), status)) => {
                    let new: Vec<_> = status.shards.iter().map(|(_, it)| it.stamp).collect();
                    if !status.is_caught_up && new != std::mem::replace(&mut stamps, new.clone()) {
                        since = Instant::now();
                    }
                    awaited
                }
                Ok(_) => {
                    since = Instant::now();
                    continue;
                }
                Err(error) if is_transient(&error) => format!("a leader: {error:#}"),
                Err(error) => return Err(error),
            };
            ensure!(since.elapsed() < self.timeout, "timed out waiting for {awaited}");
            if began.elapsed() > QUIET && awaited != shown {
                writeln!(self.out, "waiting for {awaited}")?;
                self.out.flush()?;
                shown = awaited;
            }
            std::thread::sleep(POLL);
        }
    }

    fn step(
        &mut self,
        next: impl Fn(&Status, &Status) -> archive::Result<Step>,
    ) -> Result<(Step, Status)> {
        let primary = self.primary.as_mut().map(Database::status).transpose()?;
        let status = self.standby.status()?;
        let step = next(&status, &primary.unwrap_or_default()).map_err(Error::msg)?;
        match (&step, &mut self.primary) {
            (Step::AtStandby(role), _) => {
                self.data_time = match status.shards.iter().any(|(_, it)| it.stage == Stage::Seek) {
                    true => Some("the last planned switch".into()),
                    false => status.shards.first().map(|(_, it)| time::both(it.time_ms)),
                };
                self.standby.set_role(role)?;
            }
            (Step::AtPrimary(role), Some(primary)) => primary.set_role(role)?,
            _ => {}
        }
        Ok((step, status))
    }
}

/// With `--primary`: undoes an unfinished planned switch at both databases.
fn undo_switch(run: &mut Promotion<'_, impl Write>) -> Result<()> {
    let Some(primary) = &mut run.primary else { return Ok(()) };
    let (at, address) = (run.standby.server.address(), primary.server.address());
    // Cancelling at the standby alone would leave its real primary read-only.
    ensure!(
        run.standby.status()?.is_standby_of(&primary.status()?),
        "there is no unfinished switch from {address} to {at}; nothing was changed. To change a \
         standby's source, run follow ARCHIVE. To reverse a finished switch, run promote"
    );
    run.drive(|status, primary| Ok(promotion::cancel(status, primary)))?;
    ensure!(run.standby.status()?.role.standby().is_some(), "{at} was promoted meanwhile");
    Ok(writeln!(run.out, "{address} is the primary, and accepts writes")?)
}

pub fn follow(options: &FollowOptions, server: &Server, out: &mut impl Write) -> Result<bool> {
    let primary = Database::open_primary(server, options.primary.as_deref())?;
    let (standby, timeout) = (Database::open(server)?, FOLLOW_TIMEOUT);
    let mut run = Promotion { standby, primary, timeout, data_time: None, out };
    undo_switch(&mut run)?;
    let role = run.standby.status()?.role;
    let Mode::Standby(before) = &role.mode else {
        bail!("the server is not a standby. Start one in an empty directory with --standby-of");
    };
    ensure!(role.revision > 0, "the standby has not begun. Correct --standby-of, and restart it");
    let mut standby = before.resumed();
    if let Some(location) = options.archive.clone() {
        let [endpoint, region] = [&options.archive_endpoint, &options.archive_region]
            .map(|it| it.clone().unwrap_or_default());
        (standby.source, standby.epoch) =
            (Source { location, endpoint, region }, role.revision + 1);
        if standby.switch != before.switch {
            writeln!(run.out, "A planned switch is abandoned: the old primary may be read-only.")?;
        }
    } else if run.primary.is_none() && standby.switch != before.switch {
        bail!("a planned switch is unfinished. To undo it at both, add --primary HOST:PORT");
    }
    let (location, epoch) = (standby.source.location.clone(), standby.epoch);
    let role = role.next(standby.into());
    run.standby.set_role(&role)?;
    let is_adopted = |status: &Status| status.shards.iter().any(|(_, it)| it.epoch == epoch);
    let result = run.drive(|status, _| match &status.error {
        Some(error) if !is_adopted(status) => Err(error.clone()),
        None if status.is_caught_up => Ok(Step::Done),
        _ => Ok(status.wait("the standby to catch up")),
    });
    let mut outcome = format!("the standby keeps trying {location}");
    if result.is_err() && epoch != before.epoch && !is_adopted(&run.standby.status()?) {
        run.standby.set_role(&role.next(before.resumed().into()))?;
        outcome =
            format!("cannot follow {location}, so the source stays {}", before.source.location);
    }
    result.context(outcome)?;
    writeln!(out, "{} follows {location}", server.address())?;
    Ok(true)
}

/// Connections stay open, since a round trip between regions adds to the pause of a switch.
struct Database {
    server: Server,
    is_spread: bool,
    /// The first shard's leader comes first.
    links: Vec<Link>,
}

impl Database {
    fn open(server: &Server) -> Result<Database> {
        let info = Info::parse(&command(server, &["INFO", "replication", "standby"])?);
        let address = server.address();
        ensure!(
            info.text("standby_role").is_ok(),
            "{address} is starting, or lacks standbys: upgrade it"
        );
        Ok(Database { server: server.clone(), is_spread: info.is_spread(), links: Vec::new() })
    }

    fn open_primary(standby: &Server, address: Option<&str>) -> Result<Option<Database>> {
        let open = |it| Database::open(&standby.at(it).context("--primary needs HOST:PORT")?);
        address.map(open).transpose()
    }

    fn status(&mut self) -> Result<Status> {
        let mut links = std::mem::take(&mut self.links);
        if links.is_empty() {
            let mut leaders = match self.is_spread {
                true => Masters::ask(&self.server).map_err(std::io::Error::other)?,
                false => Masters::alone(&self.server),
            };
            let first = leaders.place_of_slot(0);
            leaders.servers.swap(0, first);
            links = leaders.servers.iter().map(Link::open).collect::<Result<_>>()?;
        }
        links.iter_mut().try_for_each(|link| link.send(&["STANDBY", "STATUS"]))?;
        let read = |link: &mut Link| Ok(serde_json::from_slice(&link.read()?.checked()?.bytes()?)?);
        let all: Vec<Status> = links.iter_mut().map(read).collect::<Result<_>>()?;
        let status = all.into_iter().reduce(Status::merge).unwrap_or_default();
        // A shard may have moved to another node.
        if !self.is_spread
            || status.shards.len() == status.shard_count
            || status.role.standby().is_none()
        {
            self.links = links;
        }
        Ok(status)
    }

    fn set_role(&mut self, role: &Role) -> Result<()> {
        let args = ["STANDBY", "SET", &serde_json::to_string(role)?];
        let reply = match self.links.first_mut() {
            Some(link) => link.ask(&args),
            None => Link::open(&self.server)?.ask(&args),
        };
        reply.and_then(|it| it.checked()).map(drop).inspect_err(|_| self.links.clear())
    }
}
