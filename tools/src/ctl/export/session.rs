//! The connection of an export. Its replies are statuses, errors and arrays of strings.

use std::io::{BufRead, BufReader, Read, Write};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engine::reply::{Protocol, Reply};
use runtime::tls::client::Stream;

use crate::ctl::status::{Server, WANTS_PASSWORD, connect, plain};

pub const UNEXPECTED: &str = "the server's reply has an unexpected form";

const NO_LEADER: &str = "an export needs a leader, and none answers. Without a majority, export \
                         from a copy of a node's directory (quoring-ctl detach)";
const NO_EXPORT: &str = "the server, or its leader, runs a program without exports: upgrade it";

/// A server may hold commands back while it makes room in its log.
const ANSWER_WAIT: Duration = Duration::from_secs(120);
const LINE_BYTES_MAX: u64 = 4096;

pub struct Session(BufReader<Stream>);

/// An error reply.
#[derive(Debug)]
pub struct Refusal(pub String);

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0.split_once(' ') {
            Some(("NOAUTH", _)) => f.write_str(WANTS_PASSWORD),
            Some(("CLUSTERDOWN", _)) => f.write_str(NO_LEADER),
            Some(("ERR", why)) if why.starts_with("unknown command") => f.write_str(NO_EXPORT),
            _ => write!(f, "the server says: {}", plain(&self.0)),
        }
    }
}

impl std::error::Error for Refusal {}

impl Session {
    pub fn open(server: &Server) -> Result<Session> {
        let stream = connect(server, ANSWER_WAIT)?;
        let mut session = Session(BufReader::new(stream));
        if let Some(login) = server.login() {
            session.send(&login)?;
            session.read_line('+')?;
        }
        Ok(session)
    }

    pub fn send(&mut self, words: &[&str]) -> Result<()> {
        let mut bytes = Vec::new();
        let mut command = Reply::new(&mut bytes, Protocol::Resp2);
        command.array(words.len());
        words.iter().for_each(|word| command.bulk(word.as_bytes()));
        self.0.get_mut().write_all(&bytes).context("sending to the server")
    }

    pub fn read(&mut self) -> Result<Vec<Vec<u8>>> {
        (0..self.read_line('*')?.parse::<u32>()?).map(|_| self.read_string()).collect()
    }

    fn read_string(&mut self) -> Result<Vec<u8>> {
        let len = self.read_line('$')?.parse::<u32>()? as usize;
        let mut bytes = vec![0; len + 2];
        self.0.read_exact(&mut bytes).context("the reply broke off")?;
        bytes.truncate(len);
        Ok(bytes)
    }

    /// The rest of a line that begins with `kind`.
    fn read_line(&mut self, kind: char) -> Result<String> {
        let mut line = String::new();
        let read = self.0.by_ref().take(LINE_BYTES_MAX).read_line(&mut line);
        ensure!(read.context("no answer")? > 0, "the server closed the connection");
        if let Some(text) = line.trim_end().strip_prefix('-') {
            bail!(Refusal(text.into()));
        }
        Ok(line.trim_end().strip_prefix(kind).context(UNEXPECTED)?.into())
    }
}
