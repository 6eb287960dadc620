//! The connection of an import. It keeps a bounded number of commands in flight.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::commands::Outlet;
use crate::ctl::client::{
    Link, Refusal, Server, ServerSays, TRANSFER_TIMEOUT, UNEXPECTED, Value, encode,
};

const BATCH_BYTES: usize = 128 * 1024;

/// Enough to keep the server busy while its log is written.
const IN_FLIGHT_COUNT_MAX: usize = 16 * 1024;
const IN_FLIGHT_BYTES_MAX: u64 = 16 << 20;

/// The part of a key's name that an error shows.
const NAME_BYTES_MAX: usize = 100;

/// A redirect to the leader.
pub(crate) struct Moved {
    pub host: String,
    pub port: u16,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Write,
    Probe,
}

pub(crate) struct Pipeline {
    link: Link,
    batch: Vec<u8>,
    last_reply: Value,
    /// For each command without a reply, the offset of its key in the file, and its purpose.
    in_flight: VecDeque<(u64, Purpose)>,
    /// Keys that [`Pipeline::probe`] has found.
    pub existing_count: u64,
    /// The offsets and names of the keys in flight, and of the newest key. Older entries wait for
    /// reuse.
    names: VecDeque<(u64, Vec<u8>)>,
    key_offset: u64,
    database: u64,
    megabytes_per_second: Option<NonZeroU32>,
    /// Pipelines that share that rate.
    pipeline_count: u32,
    next_batch_at: Instant,
}

impl Pipeline {
    pub(crate) fn open(
        server: &Server,
        megabytes_per_second: Option<NonZeroU32>,
        pipeline_count: u32,
        key_offset: u64,
    ) -> Result<Pipeline> {
        let mut pipeline = Pipeline {
            link: Link::connect(server, TRANSFER_TIMEOUT)?,
            batch: Vec::new(),
            last_reply: Value::Null,
            in_flight: VecDeque::new(),
            existing_count: 0,
            names: VecDeque::new(),
            key_offset,
            database: 0,
            megabytes_per_second,
            pipeline_count,
            next_batch_at: Instant::now(),
        };
        if let Some(login) = server.login() {
            pipeline.send(&login.into_iter().map(str::as_bytes).collect::<Vec<_>>())?;
        }
        pipeline.finish()?;
        pipeline.link.greet().map(|()| pipeline)
    }

    /// The server has acknowledged all keys before this offset.
    pub(crate) fn done_offset(&self) -> u64 {
        self.unanswered_offset().unwrap_or(self.key_offset)
    }

    /// The offset of the first key with a command that has no reply.
    pub(crate) fn unanswered_offset(&self) -> Option<u64> {
        self.in_flight.front().map(|(offset, _)| *offset)
    }

    /// The first key that is not acknowledged, for errors.
    pub(crate) fn describe_key(&self) -> String {
        match self.names.iter().find(|(offset, _)| *offset == self.done_offset()) {
            Some((offset, name)) => {
                format!("the key \"{}\" at offset {offset}", name.escape_ascii())
            }
            None => "AUTH".into(),
        }
    }

    pub(crate) fn begin_key(&mut self, offset: u64, database: u64, name: &[u8]) -> Result<()> {
        self.key_offset = offset;
        let is_done = self.names.front().is_some_and(|(offset, _)| *offset < self.done_offset());
        let (_, mut buffer) = is_done.then(|| self.names.pop_front()).flatten().unwrap_or_default();
        name[..name.len().min(NAME_BYTES_MAX)].clone_into(&mut buffer);
        self.names.push_back((offset, buffer));
        if std::mem::replace(&mut self.database, database) != database {
            // If SELECT failed unnoticed, keys would go to the wrong database.
            self.send(&[b"SELECT", database.to_string().as_bytes()])?;
            self.finish()?;
        }
        Ok(())
    }

    pub(crate) fn send(&mut self, args: &[&[u8]]) -> Result<()> {
        self.push(args, Purpose::Write)
    }

    /// Counts the key if the server has it.
    pub(crate) fn probe(&mut self, name: &[u8]) -> Result<()> {
        self.push(&[b"EXISTS", name], Purpose::Probe)
    }

    fn push(&mut self, args: &[&[u8]], purpose: Purpose) -> Result<()> {
        encode(&mut self.batch, args);
        self.in_flight.push_back((self.key_offset, purpose));
        if self.batch.len() < BATCH_BYTES { Ok(()) } else { self.flush(IN_FLIGHT_COUNT_MAX) }
    }

    /// Sends a command, and waits for its numeric reply.
    pub(crate) fn query_number(&mut self, args: &[&[u8]]) -> Result<u64> {
        self.send(args)?;
        self.finish()?;
        let number = std::mem::replace(&mut self.last_reply, Value::Null).number()?;
        u64::try_from(number).context(UNEXPECTED)
    }

    /// Waits for all replies.
    pub(crate) fn finish(&mut self) -> Result<()> {
        self.flush(0)
    }

    /// Waits until the connection has ended. False after a timeout.
    pub(crate) fn close(self) -> bool {
        self.link.close()
    }

    fn flush(&mut self, count_max: usize) -> Result<()> {
        if let Some(rate) = self.megabytes_per_second {
            std::thread::sleep(self.next_batch_at.saturating_duration_since(Instant::now()));
            let pause =
                Duration::from_micros(self.batch.len() as u64) * self.pipeline_count / rate.get();
            self.next_batch_at = Instant::now() + pause;
        }
        self.link.write(&self.batch).context("sending to the server")?;
        self.batch.clear();
        while self.in_flight.len() > count_max
            || self.key_offset - self.done_offset() > IN_FLIGHT_BYTES_MAX
        {
            self.last_reply = self.read_reply().with_context(|| self.describe_key())?;
            let is_probe = self.in_flight.pop_front().is_some_and(|it| it.1 == Purpose::Probe);
            let exists = matches!(&self.last_reply, Value::Text(count) if count == b"1");
            self.existing_count += u64::from(is_probe && exists);
        }
        Ok(())
    }

    /// The usual reply, OK, may be returned as null, which needs no allocation.
    fn read_reply(&mut self) -> Result<Value> {
        const OK: &[u8] = b"+OK\r\n";
        if self.link.bytes()?.starts_with(OK) {
            self.link.consume(OK.len());
            return Ok(Value::Null);
        }
        let reply = self.link.read()?;
        let Value::Error(Refusal(text)) = &reply else { return Ok(reply) };
        // A stream vanished between its parts; the length check will detect that.
        let is_gone = text == "ERR no such key";
        // Only commands that are meant to keep an existing key or library get these.
        let is_kept = text.starts_with("BUSYKEY")
            || text.starts_with("ERR Library") && text.ends_with("already exists");
        if is_gone || is_kept {
            return Ok(reply);
        }
        bail!(ServerSays(text.trim_end_matches('.').into()))
    }
}

impl Outlet for Pipeline {
    const REWRITES_DEADLINES: bool = false;

    fn send(&mut self, args: &[&[u8]]) -> Result<()> {
        Pipeline::send(self, args)
    }

    fn length(&mut self, args: &[&[u8]]) -> Result<Option<u64>> {
        self.query_number(args).map(Some)
    }
}

pub(crate) fn parse_redirect(reply: &str) -> Option<Moved> {
    let (_slot, address) = reply.strip_prefix("-MOVED ")?.split_once(' ')?;
    let (host, port) = address.rsplit_once(':')?;
    Some(Moved { host: host.trim_matches(['[', ']']).into(), port: port.parse().ok()? })
}
