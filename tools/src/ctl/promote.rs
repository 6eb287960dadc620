//! `quoring-ctl promote` and `follow`. `archive::standby::promotion` decides the steps.
//!
//! A planned switch swaps a primary and its standby without losing writes. A forced promotion seals
//! the old primary's archive, which makes that primary read-only once it notices.
//!
//! - `checks`: before a promotion. `database`: one side's connections. `follow`: that command.

mod checks;
mod database;
mod follow;

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, bail, ensure};
use archive::split::WERE_SPLIT;
use archive::standby::progress::{Progress, Stage};
use archive::standby::promotion::{self, Force, Status, Step};
use base::config::archive::parse_duration;
use checks::Checked;
use database::Database;
pub use follow::{FollowOptions, follow};

use super::access::is_open;
use super::archive::time;
use super::client::{Server, is_transient};
use super::operator::{Interrupt, confirm, require_consent};
use super::status::Info;
use crate::ctl::wait::wait_until;

const POLL: Duration = Duration::from_millis(20);
/// Shorter waits are not printed.
const QUIET: Duration = Duration::from_secs(1);
/// An archiver looks for a seal every five seconds by default.
const SEAL_WAIT: Duration = Duration::from_secs(12);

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
    /// With --force: take over even if many keys would be evicted, or an index would not expire
    #[arg(long, conflicts_with = "primary")]
    yes: bool,
    /// Give up after this time without progress. A planned switch is then undone
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "30s")]
    timeout: u64,
}

struct Promotion<'a, W> {
    standby: Database,
    primary: Option<Database>,
    timeout: Duration,
    /// The moment of the standby's data before its last role change.
    data_time: Option<String>,
    interrupt: Interrupt,
    out: &'a mut W,
}

pub fn promote(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    let primary = Database::open_primary(server, options.primary.as_deref());
    let primary = primary
        .context("cannot reach --primary (--force is for a lost primary, and can lose writes)")?;
    let (standby, timeout) = (Database::open(server)?, Duration::from_millis(options.timeout));
    let mut run = Promotion::new(standby, primary, timeout, out);
    if options.force { force(&mut run, options) } else { switch(&mut run) }
}

fn force(run: &mut Promotion<'_, impl Write>, options: &Options) -> Result<bool> {
    let (infos, address) = (run.await_infos()?, run.standby.server.address());
    let is_set = |name| infos.iter().any(|it| it.number(name).ok() == Some(1));
    let is_standby = infos.iter().any(|it| it.text("standby_role").ok() == Some("standby"));
    if let Some(shortage) = checks::memory_shortage(&infos, &[]).filter(|_| is_standby) {
        if infos.iter().any(|it| it.evicts() && it.is_far_over_limit()) {
            require_consent(options.yes, &format!("{shortage}. Raise it, or set tiering yes"))?;
        } else if !options.yes {
            eprintln!("warning: {shortage}");
            ensure!(confirm("Promote it without raising maxmemory?")?, "nothing was changed");
        }
    }
    if let Some(obstacle) = checks::temporary_indexes(&infos).filter(|_| is_standby) {
        require_consent(options.yes, obstacle)?;
    }
    let until_ms = options.to.or(options.latest.then_some(i64::MAX));
    let force = Force { until_ms, is_offline: options.offline };
    run.interrupt = Interrupt::catch()?;
    let step = |status: &Status, _: &Status| match &status.error {
        Some(error) if error.contains(WERE_SPLIT) && options.to.is_none() && !options.offline => {
            Err(format!("{error}. To give up all writes since that split, add --to with a time"))
        }
        _ => promotion::forced(status, force),
    };
    run.drive(step).context(
        "the server was not promoted. Repeat this command, or cancel it with quoring-ctl follow",
    )?;
    let Some(moment) = run.data_time.take() else {
        writeln!(run.out, "{address} is a primary")?;
        return Ok(true);
    };
    if is_set("standby_switch_unfinished") {
        run.check_not_sealed()?;
    }
    writeln!(run.out, "{address} is the primary, with the data of {moment}")?;
    let fence = match options.offline || is_set("standby_source_is_replica") {
        true => "The old archive is NOT sealed: stop the old primary, or it keeps taking writes.",
        false => {
            "The old primary takes writes until it sees the seal of its archive. Move the clients \
             now.\nquoring-ctl changes ARCHIVE --surplus lists its later writes."
        }
    };
    writeln!(run.out, "{fence}")?;
    if is_open(&run.standby.server) {
        writeln!(run.out, "warning: {address} requires no password")?;
    }
    Ok(true)
}

fn switch(run: &mut Promotion<'_, impl Write>) -> Result<bool> {
    let checked = match &mut run.primary {
        // Once writes have stopped, finishing is better than refusing.
        Some(primary) => match primary.status() {
            Ok(status) if status.role.standby().is_some() => Checked::default(),
            _ => checks::check_switch(&run.standby, primary, run.timeout, run.out)?,
        },
        None => Checked::default(),
    };
    run.interrupt = Interrupt::catch()?;
    let result = run.drive(|status, primary| checked_step(status, primary, checked.newest_cut_s));
    run.interrupt = Interrupt::default();
    if let Err(error) = result {
        run.drive(checked_cancel).with_context(|| {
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
    writeln!(run.out, "{address} is the primary. Move the clients now.")?;
    run.out.flush()?;
    let follows = |_: &Status, old: &Status| match &old.error {
        Some(error) if checked.keys_differ => Err(error.clone()),
        Some(error) => Ok(Step::Wait(format!("the old primary to follow: {error}"))),
        None if old.is_caught_up && !old.awaits_new_primary => Ok(Step::Done),
        None => Ok(Step::Wait("the old primary to follow".into())),
    };
    let remedy = match checked.keys_differ {
        true => "Add the new primary's key to its --encryption-key",
        false => "See quoring-ctl status there",
    };
    run.drive(follows).with_context(|| {
        format!("the switch is done, but the old primary cannot follow. {remedy}")
    })?;
    writeln!(
        run.out,
        "{address} is the primary, and the old primary is its standby. Move the clients now."
    )?;
    Ok(true)
}

/// Stops the primary's writes only once the standby has the cut that was its newest at the start.
/// That proves that the standby reads the archive which the primary writes now.
fn checked_step(standby: &Status, primary: &Status, newest_cut_s: i64) -> Result<Step, String> {
    let step = promotion::planned(standby, primary)?;
    if matches!(&step, Step::AtPrimary(role) if role.standby().is_none()) {
        return checked_cancel(standby, primary);
    }
    let has_cut = standby.shards.iter().all(|(_, it)| it.time_ms / 1000 >= newest_cut_s);
    // A new archive may begin within the second of the old one's last cut.
    let is_ahead =
        standby.shards.iter().any(|(_, it)| Some(it.cursor.cut_object) > primary.archive_object);
    match (&step, standby.role.standby()) {
        (Step::AtPrimary(role), Some(at_standby))
            if role.standby().is_some()
                && has_cut
                && is_ahead
                && at_standby.source.location != primary.archive.location =>
        {
            let (read, written) = (&at_standby.source.location, &primary.archive.location);
            Ok(standby.wait(&format!("a sign that {read} is the primary's {written}")))
        }
        (Step::AtPrimary(role), Some(at_standby)) if role.standby().is_some() && !has_cut => {
            let (read, written) = (&at_standby.source.location, &primary.archive.location);
            match read == written {
                true => Ok(standby.wait(&format!("the primary's newest cut to appear in {read}"))),
                false => Err(format!(
                    "the standby reads {read}, which lacks the newest cut of the primary's \
                     {written}. Run quoring-ctl follow with that at the standby first"
                )),
            }
        }
        _ => Ok(step),
    }
}

/// Undoes a switch only if each shard of the old primary still has the data of its demotion.
fn checked_cancel(standby: &Status, primary: &Status) -> Result<Step, String> {
    let step = promotion::cancel(standby, primary);
    let Some(demoted) = primary.role.standby().filter(|_| step != Step::Done) else {
        return Ok(step);
    };
    // A shard first logs the token, and drops it with the first change of its data.
    let is_intact = |it: &Progress| {
        it.epoch < demoted.since || it.token == demoted.handover && !it.is_loading()
    };
    if let Some((shard, _)) = primary.shards.iter().find(|(_, it)| !is_intact(it)) {
        let remedy =
            if matches!(step, Step::AtStandby(_)) { "--primary" } else { "--force --offline" };
        return Err(format!(
            "shard {shard} of the old primary has changed since its writes stopped, so undoing \
             the switch could lose data. Finish it with promote {remedy} at the standby, or \
             accept the loss with follow --primary and --yes"
        ));
    }
    let is_complete = primary.shards.iter().map(|it| usize::from(it.0)).eq(0..primary.shard_count);
    Ok(if is_complete { step } else { primary.wait("all shards of the old primary to report") })
}

impl<'a, W: Write> Promotion<'a, W> {
    fn new(
        standby: Database,
        primary: Option<Database>,
        timeout: Duration,
        out: &'a mut W,
    ) -> Self {
        let interrupt = Interrupt::default();
        Promotion { standby, primary, timeout, data_time: None, interrupt, out }
    }

    /// The standby's leaders may be in an election.
    fn await_infos(&self) -> Result<Vec<Info>> {
        wait_until(POLL, |waited| match self.standby.infos() {
            Err(error) if is_transient(&error) && waited < self.timeout => Ok(None),
            infos => infos.map(Some).context("cannot check the standby"),
        })
    }

    /// Both sides of an unfinished switch are standbys, and each may have been forced.
    fn check_not_sealed(&mut self) -> Result<()> {
        let first = self.standby.status()?.archive_object;
        wait_until(POLL, |waited| {
            let status = self.standby.status()?;
            if status.is_sealed {
                bail!(
                    "the other side was promoted too, and has sealed this one. If both are \
                     sealed, restart one with a new --archive prefix, and run promote --force \
                     --offline there"
                );
            }
            let has_looked = status.archive_object > first.map(|it| it + 1);
            if has_looked {
                return Ok(Some(()));
            } else if waited > SEAL_WAIT || self.interrupt.has_come() {
                // An idle server adds no object. It has looked by now, unless its store fails.
                let fails = |it: &Info| it.text("archive_status").ok() == Some("failing");
                ensure!(
                    !self.interrupt.has_come() && !self.await_infos()?.iter().any(fails),
                    "the server is promoted, but it is unknown whether the other side was \
                     promoted too. Run quoring-ctl status at both before you move the clients"
                );
                return Ok(Some(()));
            }
            Ok(None)
        })
    }

    fn drive(&mut self, next: impl Fn(&Status, &Status) -> Result<Step, String>) -> Result<()> {
        let mut since = Instant::now();
        let mut stamps = Vec::new();
        let mut shown = String::new();
        let began = since;
        loop {
            ensure!(!self.interrupt.has_come(), "interrupted");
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
        next: impl Fn(&Status, &Status) -> Result<Step, String>,
    ) -> Result<(Step, Status)> {
        let primary = self.primary.as_mut().map(Database::status).transpose()?.unwrap_or_default();
        let status = self.standby.status()?;
        let step = match next(&status, &primary).map_err(Error::msg)? {
            Step::Done if status.role.awaits_nodes() || primary.role.awaits_nodes() => {
                Step::Wait("all nodes of the primary to learn their role".into())
            }
            step => step,
        };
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
