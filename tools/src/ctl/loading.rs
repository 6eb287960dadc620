//! Keeps applications out of a new database while a restore or a copy fills it (ADR 109).
//! With `--map-db`, it closes only the numbered databases that are filled (ADR 133).
//!
//! Invariant: a database that holds part of the data is opened only by the work that completes it,
//! or by an operator's LOADING END.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail, ensure};
use base::loading::{AWAITED_RESTORE, LOADER_NAME};

use super::client::{Link, Server, command, refusal_of};
use super::databases::DatabaseMap;
use super::failover::Failover;
use super::import::{has_keys, has_keys_in, masters};
use super::status::Info;

/// The server's limit for the name of the work.
const WORK_BYTES_MAX: usize = 1024;

/// The replies of Redis, and of a server whose user lacks the right.
const UNAVAILABLE: [&str; 2] = ["ERR unknown command", "NOPERM"];

/// A process runs one command, and that command opens connections in many places.
static IS_LOADER: AtomicBool = AtomicBool::new(false);

/// When a work closes its database. It always continues its own earlier attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Closes {
    /// It adds to whatever is there, perhaps beside applications.
    OnlyIfClosed,
    IfEmpty,
    /// It deletes the keys first.
    Always,
}

/// The state of the target, as one run of a command has found or made it.
#[derive(Default)]
pub(super) struct Loading {
    is_closed: bool,
    was_open: bool,
    /// `None` if the work fills all databases.
    databases: Option<Vec<u16>>,
}

/// `quoring-ctl discard`: empties and opens databases that an interrupted work has left closed.
pub fn discard(databases: &[u16], server: &Server, out: &mut impl Write) -> Result<bool> {
    act_as_loader();
    let mut target = Failover::open(server)?;
    let info = Info::parse(&command(server, &["INFO", "server"])?);
    let closed = info.closed_databases();
    for db in databases {
        let is_closed = closed.contains_key(db);
        ensure!(is_closed, "no import or migration has closed database {db}. Nothing was deleted");
    }
    for db in databases {
        let flush = |master: &Server| {
            let mut link = Link::open(master)?;
            // The work may have ended since the first check, which a follower may have answered.
            let info = Info::parse(&link.ask(&["INFO", "server"])?.text()?);
            ensure!(info.closed_databases().contains_key(db), "database {db} is open by now");
            link.ask(&["SELECT", &db.to_string()])?;
            link.ask(&["FLUSHDB"]).map(drop).context("FLUSHDB, which must not be disabled")
        };
        target.retry(|server| masters(server)?.servers.iter().try_for_each(flush))?;
        target.retry(|server| send_for(server, &["LOADING", "END"], &[*db]))?;
        writeln!(out, "database {db} is empty and open. It was closed for {}", closed[db])?;
    }
    Ok(true)
}

/// A mapped database that is open, and has keys. They are an application's.
pub(super) fn database_in_use(server: &Server, map: &DatabaseMap) -> Result<Option<u16>> {
    let info = Info::parse(&command(server, &["INFO", "server"])?);
    let closed = info.closed_databases();
    let mut open = map.targets().unwrap_or_default();
    open.retain(|db| !closed.contains_key(db));
    if open.is_empty() || !has_keys_in(server, Some(&open))? {
        return Ok(None);
    }
    open.into_iter().try_fold(None, |found, db| match found {
        None => Ok(has_keys_in(server, Some(&[db]))?.then_some(db)),
        found => Ok(found),
    })
}

pub(super) fn advice_for_database(db: u16, work: &str) -> String {
    format!("database {db} is incomplete, and closed to applications: {work}. {}", remedy(&[db]))
}

fn remedy(databases: &[u16]) -> String {
    let list = Vec::from_iter(databases.iter().map(u16::to_string)).join(",");
    format!("Repeat a command that has stopped, or undo it by quoring-ctl discard --db {list}")
}

fn send_for(server: &Server, words: &[&str], databases: &[u16]) -> Result<()> {
    let numbers = Vec::from_iter(databases.iter().map(u16::to_string));
    let args = words.iter().copied().chain(numbers.iter().map(String::as_str));
    command(server, &Vec::from_iter(args)).map(drop)
}

/// Lets the later connections of this process use an incomplete database.
pub(crate) fn act_as_loader() {
    IS_LOADER.store(true, Ordering::Relaxed);
}

/// The command that follows the login of a loader. Every user may send it.
pub(super) fn greeting() -> Option<[&'static str; 4]> {
    IS_LOADER.load(Ordering::Relaxed).then_some(["HELLO", "2", "SETNAME", LOADER_NAME])
}

/// The work that keeps a database closed.
pub(crate) fn unfinished_work(server: &Server) -> Result<Option<String>> {
    let info = Info::parse(&command(server, &["INFO", "server"])?);
    Ok(info.unfinished_work().map(String::from))
}

/// The name that the server stores for a work. A long name keeps its end.
pub(crate) fn work_name(work: &str) -> String {
    let escape = |it: char| match it {
        ' '..='~' => it.to_string(),
        _ => it.escape_default().to_string(),
    };
    let name: String = work.chars().map(escape).collect();
    name[name.len().saturating_sub(WORK_BYTES_MAX)..].into()
}

pub(super) fn advice(work: &str) -> String {
    let state = if work == AWAITED_RESTORE { "awaits a restore" } else { "is incomplete" };
    format!("the database {state}, and {}", consequence(work))
}

pub(crate) fn consequence(work: &str) -> String {
    match work {
        AWAITED_RESTORE => {
            "applications get LOADING. Run quoring-ctl restore, or send LOADING END \
                            to open the database empty"
                .into()
        }
        _ => format!(
            "applications get LOADING: {work}. If that command has stopped, repeat it. LOADING END \
             opens the database with the data that it has"
        ),
    }
}

impl Loading {
    /// Call before the first write.
    pub(super) fn begin(target: &mut Failover, work: &str, closes: Closes) -> Result<Loading> {
        let (work, earlier) = (work_name(work), target.retry(unfinished_work)?);
        let was_open = earlier.is_none();
        if earlier.as_ref() == Some(&work) {
            return Ok(Loading { is_closed: true, was_open, databases: None });
        } else if was_open && closes == Closes::OnlyIfClosed {
            return Ok(Loading::default());
        } else if closes != Closes::Always && target.retry(has_keys)? {
            return match earlier {
                Some(other) => bail!(advice(&other)),
                None => Ok(Loading::default()),
            };
        }
        let close = |server: &Server| match command(server, &["LOADING", "BEGIN", &work]) {
            Err(error) if was_open && is_unavailable(&error) => Ok(Some(error)),
            outcome => outcome.map(|_| None),
        };
        if let Some(error) = target.retry(close)? {
            let cause = refusal_of(&error).unwrap_or_default();
            eprintln!("warning: applications can use the database before it is complete: {cause}");
            return Ok(Loading::default());
        }
        let loading = Loading { is_closed: true, was_open, databases: None };
        if was_open && closes == Closes::IfEmpty && target.retry(has_keys)? {
            loading.end(target)?;
            bail!("a client has just written to the empty database. Nothing was sent");
        }
        Ok(loading)
    }

    /// As [`Loading::begin`], but with a map it closes only the mapped databases, and must succeed.
    pub(super) fn begin_in(
        map: &DatabaseMap,
        target: &mut Failover,
        work: &str,
        closes: Closes,
    ) -> Result<Loading> {
        let Some(databases) = map.targets() else { return Loading::begin(target, work, closes) };
        let info = Info::parse(&target.retry(|server| command(server, &["INFO", "server"]))?);
        let (closed, mut open) = (info.closed_databases(), databases.clone());
        open.retain(|db| !closed.contains_key(db));
        target
            .retry(|server| send_for(server, &["LOADING", "BEGIN", &work_name(work)], &databases))
            .context("cannot close the databases of --map-db")?;
        if closes != Closes::Always && target.retry(|server| has_keys_in(server, Some(&open)))? {
            target.retry(|server| send_for(server, &["LOADING", "END"], &open))?;
            bail!("a client has just written to a database of --map-db. Nothing was sent");
        }
        Ok(Loading { is_closed: true, was_open: open == databases, databases: Some(databases) })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Opens the database. Call once all data has arrived.
    pub(super) fn end(self, target: &mut Failover) -> Result<()> {
        match self.is_closed {
            true => target.retry(|server| self.open(server)),
            false => Ok(()),
        }
    }

    /// After a failure: opens the database only if this run has closed it, and has left it empty.
    pub(crate) fn abandon(self, server: &Server) {
        let is_empty = || has_keys_in(server, self.databases.as_deref()).is_ok_and(|has| !has);
        if !self.is_closed || self.was_open && is_empty() && self.open(server).is_ok() {
            return;
        }
        match &self.databases {
            Some(databases) => eprintln!("The mapped databases stay closed. {}", remedy(databases)),
            None => eprintln!(
                "Applications get LOADING until this command is repeated and succeeds. To open \
                 the database with the data that it has, send LOADING END."
            ),
        }
    }

    /// Ends or abandons the work, according to its outcome.
    pub(crate) fn conclude<T>(self, target: &mut Failover, outcome: Result<T>) -> Result<T> {
        match outcome {
            Ok(_) => self.end(target)?,
            Err(_) => self.abandon(target.server()),
        }
        outcome
    }

    fn open(&self, server: &Server) -> Result<()> {
        send_for(server, &["LOADING", "END"], self.databases.as_deref().unwrap_or_default())
    }
}

fn is_unavailable(error: &anyhow::Error) -> bool {
    refusal_of(error).is_some_and(|text| UNAVAILABLE.iter().any(|start| text.starts_with(start)))
}
