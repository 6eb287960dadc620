//! The connection of an export: a [`Link`] that explains error replies in terms of exports.

use anyhow::{Context, Result, bail};

use crate::ctl::client::{Link, PASSWORD_REQUIRED, Server, TRANSFER_TIMEOUT, Value};

const NO_LEADER: &str = "an export needs a leader, and none answers. Without a majority, export \
                         from a copy of a node's directory (quoring-ctl detach)";
const NO_EXPORT: &str = "the server, or its leader, runs a binary without exports: upgrade it";

pub(super) struct Session(Link);

/// An error reply.
#[derive(Debug)]
pub(super) struct Refusal(pub String);

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0.split_once(' ') {
            Some(("NOAUTH", _)) => f.write_str(PASSWORD_REQUIRED),
            Some(("CLUSTERDOWN", _)) => f.write_str(NO_LEADER),
            Some(("ERR", why)) if why.starts_with("unknown command") => f.write_str(NO_EXPORT),
            _ => write!(f, "the server says: {}", self.0),
        }
    }
}

impl std::error::Error for Refusal {}

impl Session {
    pub(super) fn open(server: &Server) -> Result<Session> {
        let mut session = Session(Link::connect(server, TRANSFER_TIMEOUT)?);
        if let Some(login) = server.login() {
            session.send(&login)?;
            session.reply()?;
        }
        Ok(session)
    }

    pub(super) fn send(&mut self, words: &[&str]) -> Result<()> {
        self.0.send(words).context("sending to the server")
    }

    pub(super) fn read(&mut self) -> Result<Vec<Vec<u8>>> {
        self.reply()?.items()?.into_iter().map(Value::bytes).collect()
    }

    fn reply(&mut self) -> Result<Value> {
        match self.0.read()? {
            Value::Error(error) => bail!(Refusal(error.0)),
            value => Ok(value),
        }
    }
}
