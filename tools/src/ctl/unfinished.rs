//! The keys in database 0 that mark a migration or a restore until it is finished. With
//! `--map-db` they are in the first of the mapped databases.

use std::io::{self, Write};

use anyhow::{Result, bail};

use super::client::{Link, Refusal, Server, Value, command, escape_controls};
use super::import::pipeline::{Moved, parse_redirect};
use super::loading;
use super::status::Info;

/// A string. A migration and the import of an AOF count their batches in it.
pub const MIGRATION: &str = "quoring-ctl:unfinished";

/// A hash: for each restore its command, and the number of its cut (restore point).
pub(crate) const RESTORES: &str = "quoring-ctl:unfinished-restores";

/// The prefix of the key in which a restore builds a large value.
pub(crate) const STAGING: &str = "quoring-ctl:staging:";

/// The ACL rules that let a user see the markers, and no other key.
pub(super) const READ_RIGHTS: &str = "+exists +hkeys %R~quoring-ctl:unfinished*";

/// Enough to reach the leader and follow a hand-over.
const REDIRECTS_MAX: usize = 4;

/// Such keys are not restored into a server. An old migration marker would let
/// `migrate --flush-target` delete live data.
pub(super) fn is_internal_key(key: &[u8]) -> bool {
    key == MIGRATION.as_bytes() || key == RESTORES.as_bytes() || key.starts_with(STAGING.as_bytes())
}

/// One restore into one server.
pub struct RestoreMarker<'a> {
    pub server: &'a Server,
    pub command: String,
    pub db: u16,
}

impl RestoreMarker<'_> {
    pub(super) fn new<'a>(server: &'a Server, command: &str) -> RestoreMarker<'a> {
        RestoreMarker { server, command: command.into(), db: 0 }
    }

    /// The cut of an interrupted run of the same command.
    pub(crate) fn interrupted_cut(&self) -> Result<Option<u64>> {
        match query(self.server, self.db, &["HGET", RESTORES, &self.command])? {
            Value::Null => Ok(None),
            number => Ok(Some(number.number()? as u64)),
        }
    }

    /// False if the user may not write this tool's keys.
    pub fn begin(&self, cut: u64) -> Result<bool> {
        Ok(query(self.server, self.db, &["HSET", RESTORES, &self.command, &cut.to_string()])?
            != Value::Null)
    }

    pub fn finish(&self) -> Result<()> {
        query(self.server, self.db, &["HDEL", RESTORES, &self.command]).map(drop)
    }
}

pub(crate) fn has_migration(server: &Server) -> Result<bool> {
    Ok(query(server, 0, &["EXISTS", MIGRATION])? == Value::Text(b"1".into()))
}

/// For `status`: names each migration and restore that is running or was interrupted. Returns
/// whether it has found none.
pub fn print(server: &Server, out: &mut impl Write) -> Result<bool> {
    let Survey { lines, not_checked } = survey(server);
    lines.iter().try_for_each(|line| writeln!(out, "{:<17} {line}", "UNFINISHED"))?;
    if let Some(why) = not_checked {
        writeln!(out, "{:<17} unfinished imports, restores and migrations: {why}", "NOT CHECKED")?;
    }
    Ok(lines.is_empty())
}

/// The migrations and restores that are running or were interrupted.
#[derive(Default)]
pub(super) struct Survey {
    pub lines: Vec<String>,
    /// Why there may be more.
    pub not_checked: Option<String>,
}

pub(super) fn survey(server: &Server) -> Survey {
    let mut lines = Vec::new();
    let not_checked = describe(server, &mut lines).err().map(|error| format!("{error:#}"));
    Survey { lines, not_checked }
}

/// False only if the server denies this user the markers.
pub(super) fn may_look(server: &Server) -> bool {
    !matches!(query(server, 0, &["HKEYS", RESTORES]), Ok(Value::Null))
}

fn describe(server: &Server, lines: &mut Vec<String>) -> Result<()> {
    let info = Info::parse(&command(server, &["INFO", "server"])?);
    lines.extend(info.unfinished_work().map(loading::advice));
    let closed = info.closed_databases();
    lines.extend(closed.iter().map(|(db, work)| loading::advice_for_database(*db, work)));
    if info.number("quoring_ready")? == 0 || closed.contains_key(&0) {
        return Ok(());
    }
    let look = |args| match query(server, 0, args)? {
        Value::Null => bail!("the user needs the rights {READ_RIGHTS}"),
        reply => Ok(reply),
    };
    if look(&["EXISTS", MIGRATION])?.number()? == 1 {
        lines.push("a migration or AOF import. If it has stopped: migrate --flush-target".into());
    }
    for command in look(&["HKEYS", RESTORES])?.items()? {
        lines.push(format!("{}. If it has stopped, repeat it", escape_controls(&command.text()?)));
    }
    Ok(())
}

/// Follows redirects. Null if the user lacks permission.
fn query(server: &Server, db: u16, args: &[&str]) -> Result<Value> {
    let mut server = server.clone();
    for _ in 0..=REDIRECTS_MAX {
        let mut link = Link::open(&server)?;
        if db != 0 {
            link.ask(&["SELECT", &db.to_string()])?;
        }
        link.send(args)?;
        let reply = link.read()?;
        let Value::Error(Refusal(text)) = &reply else { return Ok(reply) };
        match parse_redirect(&format!("-{text}")) {
            Some(Moved { host, port }) => (server.host, server.port) = (host, port),
            None if text.starts_with("NOPERM") => return Ok(Value::Null),
            None => return reply.checked(),
        }
    }
    bail!(io::Error::other(format!("the nodes redirected more than {REDIRECTS_MAX} times")))
}
