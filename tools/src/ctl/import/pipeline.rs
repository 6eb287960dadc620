//! The connection of an import. It keeps a bounded number of commands under way.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read, Write};
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use engine::reply::{Protocol, Reply};
use runtime::tls::client::Stream;

use super::commands::Outlet;
use crate::ctl::status::{Server, connect, plain};

const BATCH_BYTES: usize = 128 * 1024;

/// Enough to keep the server busy while its log is written.
const UNANSWERED_COUNT_MAX: usize = 16 * 1024;
const UNANSWERED_BYTES_MAX: u64 = 16 << 20;

/// A server may hold writes back while it makes room in its log.
const ANSWER_WAIT: Duration = Duration::from_secs(120);

/// Replies are statuses, numbers, ids and errors.
const LINE_BYTES_MAX: u64 = 4096;

/// The part of a key's name that an error shows.
const NAME_BYTES_MAX: usize = 100;

/// A redirect to the leader.
#[derive(Debug)]
pub struct Moved {
    pub host: String,
    pub port: u16,
}

impl std::fmt::Display for Moved {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the leader is at {}:{}", self.host, self.port)
    }
}

impl std::error::Error for Moved {}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Write,
    Probe,
}

pub struct Pipeline {
    stream: BufReader<Stream>,
    batch: Vec<u8>,
    line: Vec<u8>,
    /// For each command without a reply, the offset of its key in the file, and its purpose.
    unanswered: VecDeque<(u64, Purpose)>,
    /// Keys that [`Pipeline::probe`] has found.
    pub existing_count: u64,
    /// The offsets and names of those keys, and of the newest one.
    names: VecDeque<(u64, Vec<u8>)>,
    key_offset: u64,
    database: u64,
    megabytes_per_second: Option<NonZeroU32>,
    /// Pipelines that share that rate.
    share: u32,
    next_batch_at: Instant,
}

impl Pipeline {
    pub fn open(
        server: &Server,
        megabytes_per_second: Option<NonZeroU32>,
        share: u32,
        key_offset: u64,
    ) -> Result<Pipeline> {
        let stream = connect(server, ANSWER_WAIT)?;
        let mut pipeline = Pipeline {
            stream: BufReader::new(stream),
            batch: Vec::new(),
            line: Vec::new(),
            unanswered: VecDeque::new(),
            existing_count: 0,
            names: VecDeque::new(),
            key_offset,
            database: 0,
            megabytes_per_second,
            share,
            next_batch_at: Instant::now(),
        };
        if let Some(login) = server.login() {
            pipeline.send(&login.into_iter().map(str::as_bytes).collect::<Vec<_>>())?;
        }
        pipeline.finish().map(|()| pipeline)
    }

    /// The server has acknowledged all keys before this offset.
    pub fn done_offset(&self) -> u64 {
        self.unanswered_offset().unwrap_or(self.key_offset)
    }

    /// The offset of the first key with a command that has no reply.
    pub fn unanswered_offset(&self) -> Option<u64> {
        self.unanswered.front().map(|(offset, _)| *offset)
    }

    /// The first key that is not acknowledged, for errors.
    pub fn describe_key(&self) -> String {
        match self.names.iter().find(|(offset, _)| *offset == self.done_offset()) {
            Some((offset, name)) => {
                format!("the key \"{}\" at offset {offset}", name.escape_ascii())
            }
            None => "AUTH".into(),
        }
    }

    pub fn begin_key(&mut self, offset: u64, database: u64, name: &[u8]) -> Result<()> {
        self.key_offset = offset;
        while self.names.front().is_some_and(|(offset, _)| *offset < self.done_offset()) {
            self.names.pop_front();
        }
        self.names.push_back((offset, name[..name.len().min(NAME_BYTES_MAX)].into()));
        if std::mem::replace(&mut self.database, database) != database {
            // If SELECT failed unnoticed, keys would go to the wrong database.
            self.send(&[b"SELECT", database.to_string().as_bytes()])?;
            self.finish()?;
        }
        Ok(())
    }

    pub fn send(&mut self, words: &[&[u8]]) -> Result<()> {
        self.push(words, Purpose::Write)
    }

    /// Counts the key if the server has it.
    pub fn probe(&mut self, name: &[u8]) -> Result<()> {
        self.push(&[b"EXISTS", name], Purpose::Probe)
    }

    fn push(&mut self, words: &[&[u8]], purpose: Purpose) -> Result<()> {
        let mut command = Reply::new(&mut self.batch, Protocol::Resp2);
        command.array(words.len());
        words.iter().for_each(|word| command.bulk(word));
        self.unanswered.push_back((self.key_offset, purpose));
        if self.batch.len() < BATCH_BYTES { Ok(()) } else { self.flush(UNANSWERED_COUNT_MAX) }
    }

    /// Waits for the reply, which is a number.
    pub fn ask(&mut self, words: &[&[u8]]) -> Result<u64> {
        self.send(words)?;
        self.finish()?;
        let digits = self.line.trim_ascii_end().strip_prefix(b":");
        Ok(std::str::from_utf8(digits.context("the server's reply is no number")?)?.parse()?)
    }

    /// Waits for all replies.
    pub fn finish(&mut self) -> Result<()> {
        self.flush(0)
    }

    /// Waits until the server has answered all that was sent, or the connection fails.
    pub fn close(mut self) {
        if self.stream.get_mut().write_all(b"*1\r\n$4\r\nQUIT\r\n").is_ok() {
            let _ = std::io::copy(&mut self.stream, &mut std::io::sink());
        }
    }

    fn flush(&mut self, count_max: usize) -> Result<()> {
        if let Some(rate) = self.megabytes_per_second {
            std::thread::sleep(self.next_batch_at.saturating_duration_since(Instant::now()));
            let pause = Duration::from_micros(self.batch.len() as u64) * self.share / rate.get();
            self.next_batch_at = Instant::now() + pause;
        }
        self.stream.get_mut().write_all(&self.batch).context("sending to the server")?;
        self.batch.clear();
        while self.unanswered.len() > count_max
            || self.key_offset - self.done_offset() > UNANSWERED_BYTES_MAX
        {
            self.read_reply().with_context(|| self.describe_key())?;
            let is_probe = self.unanswered.pop_front().is_some_and(|it| it.1 == Purpose::Probe);
            self.existing_count += u64::from(is_probe && self.line.starts_with(b":1"));
        }
        Ok(())
    }

    fn read_reply(&mut self) -> Result<()> {
        match self.read_line()? {
            [b'+' | b':', ..] => Ok(()),
            // A stream has vanished between its parts, as its length will show.
            b"$-1" | b"-ERR no such key" => Ok(()),
            // Only commands that are meant to keep an existing key or library get these.
            line if line.starts_with(b"-BUSYKEY") => Ok(()),
            line if line.starts_with(b"-ERR Library") && line.ends_with(b"already exists") => {
                Ok(())
            }
            [b'$', ..] | b"*1" => self.read_line().map(drop),
            other => {
                let text = plain(&String::from_utf8_lossy(other));
                match parse_redirect(&text) {
                    Some(moved) => bail!(moved),
                    None => bail!(
                        "the server says: {}",
                        text.trim_start_matches('-').trim_end_matches('.')
                    ),
                }
            }
        }
    }

    fn read_line(&mut self) -> Result<&[u8]> {
        self.line.clear();
        let read = self.stream.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut self.line);
        ensure!(read.context("no answer")? > 0, "the server closed the connection");
        Ok(self.line.trim_ascii_end())
    }
}

impl Outlet for Pipeline {
    const REWRITES_DEADLINES: bool = false;

    fn send(&mut self, words: &[&[u8]]) -> Result<()> {
        Pipeline::send(self, words)
    }

    fn length(&mut self, words: &[&[u8]]) -> Result<Option<u64>> {
        self.ask(words).map(Some)
    }
}

pub fn parse_redirect(reply: &str) -> Option<Moved> {
    let (_slot, address) = reply.strip_prefix("-MOVED ")?.split_once(' ')?;
    let (host, port) = address.rsplit_once(':')?;
    Some(Moved { host: host.trim_matches(['[', ']']).into(), port: port.parse().ok()? })
}
