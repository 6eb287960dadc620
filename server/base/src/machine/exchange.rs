//! The commands that MIGRATE sends to another server, and their outcome. A core requests the
//! exchange, and a background thread does the I/O.

use std::any::Any;

use engine::args::Args;
use engine::command::migrate::Migrate;
use engine::error::CommandError;
use engine::keyspace::{Space, ValueRef};
use engine::limits::REPLY_BYTES_MAX;
use engine::rdb;
use engine::reply::{Protocol, Reply};

use super::io::ConnId;

/// An open connection. A core only keeps it, or drops it, which closes it.
pub type Socket = Box<dyn Any + Send>;

/// Encoded commands, each of which is answered with one line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commands {
    pub bytes: Vec<u8>,
    pub count: usize,
}

impl Commands {
    pub fn add(&mut self, args: &[&[u8]]) {
        let mut command = Reply::new(&mut self.bytes, Protocol::Resp2);
        command.array(args.len());
        args.iter().for_each(|arg| command.bulk(arg));
        self.count += 1;
    }
}

/// A RESTORE for each key of a MIGRATE that exists.
#[derive(Default)]
pub struct RestoreBatch {
    pub commands: Commands,
    pub keys: Vec<DumpedKey>,
}

pub struct DumpedKey {
    pub key: Box<[u8]>,
    pub expires_at_ms: Option<i64>,
    /// The checksum of the payload, if the value is a stream.
    pub stream_checksum: Option<[u8; 8]>,
}

impl RestoreBatch {
    /// Changes nothing, and counts no lookup.
    pub fn dump(space: &mut Space<'_>, args: Args<'_>) -> Result<RestoreBatch, CommandError> {
        let (options, now_ms) = (Migrate::parse(args)?, space.now_ms());
        let mut batch = RestoreBatch::default();
        for key in options.keys.map(|at| args.at(at)) {
            let Some(entry) = space.peek(key) else { continue };
            let payload = rdb::dump_portable(entry.try_value()?);
            let expires_at_ms = entry.expires_at_ms();
            if batch.commands.bytes.len() + payload.len() > REPLY_BYTES_MAX {
                let text = format!("ERR MIGRATE sends {REPLY_BYTES_MAX} bytes at most");
                return Err(CommandError::from_text(text));
            }
            let ttl_ms = expires_at_ms.map_or(0, |at_ms| (at_ms - now_ms).max(1)).to_string();
            let restore = [b"RESTORE", key, ttl_ms.as_bytes(), &payload, b"REPLACE"];
            batch.commands.add(&restore[..4 + usize::from(options.replace)]);
            let is_stream = matches!(entry.try_value()?, ValueRef::Stream(_));
            let stream_checksum = payload.last_chunk().copied().filter(|_| is_stream);
            batch.keys.push(DumpedKey { key: key.into(), expires_at_ms, stream_checksum });
        }
        Ok(batch)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub host: String,
    pub port: u16,
    /// These must all succeed on a new connection before anything else is sent.
    pub greeting: Commands,
}

#[derive(Debug)]
pub struct Exchange {
    pub client: ConnId,
    pub target: Target,
    /// Left by an earlier exchange with the same target.
    pub socket: Option<Socket>,
    pub commands: Commands,
    /// The longest time without progress.
    pub timeout_ms: u64,
    pub outcome: Outcome,
}

#[derive(Debug, Default)]
pub struct Outcome {
    /// For each command that was answered, whether the answer was OK.
    pub confirmed: Vec<bool>,
    /// The first failure.
    pub failure: Option<Failure>,
}

#[derive(Debug)]
pub enum Failure {
    Connecting,
    Writing,
    Reading,
    /// The text of an error reply.
    Refused(Vec<u8>),
}
