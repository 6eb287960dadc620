//! Converts the replies of an export into the reply to SYNC, on a background thread (ADR 74).
//!
//! Invariant: the end mark is written only after all announced keys.

use std::collections::VecDeque;

use engine::args::{Args, OwnedArgs};
use engine::checkpoint::Contents;
use engine::checkpoint::values::Values;
use engine::hash::Hasher64;
use engine::number::parse_i64;
use engine::rdb::RdbError;
use engine::rdb_file::aof;
use engine::rdb_file::writer::FileWriter;

use super::io::ConnId;

const UNREADABLE: &str = "ERR the leader's export is unreadable here: use quoring-ctl export";

pub struct RdbTransfer {
    pub client: ConnId,
    /// The reply to the last command.
    pub input: Vec<u8>,
    /// The next bytes for the client.
    pub output: Vec<u8>,
    pub next: Next,
    has_keys: bool,
    hasher: Hasher64,
    file: Option<File>,
}

pub enum Next {
    Begin,
    /// Begin again after a pause: a checkpoint or another export is running.
    Retry,
    Read(OwnedArgs),
    End(Result<(), String>),
}

struct File {
    id: i64,
    writer: FileWriter,
    key_count: u64,
    /// Read round-robin, because writes to each shard queue up blocks.
    shards: VecDeque<ShardReader>,
}

struct ShardReader {
    shard: i64,
    read_count: i64,
    block: Vec<u8>,
    values: Values,
}

impl RdbTransfer {
    /// Without `has_keys`, the file has only the libraries.
    pub fn new(client: ConnId, has_keys: bool, hasher: Hasher64) -> RdbTransfer {
        let (input, output, file) = Default::default();
        RdbTransfer { client, input, output, next: Next::Begin, has_keys, hasher, file }
    }

    pub fn has_complete_reply(&self) -> bool {
        match self.input.first() {
            Some(b'*') => !matches!(
                aof::command(&self.input, &mut Vec::new()),
                Err(RdbError::Truncated { .. })
            ),
            _ => self.input.ends_with(b"\n"),
        }
    }

    /// Turns `input` into `output` and `next`. At the end it frees unfinished values.
    pub fn run(&mut self) {
        match &std::mem::take(&mut self.input)[..] {
            _ if matches!(self.next, Next::End(_)) => {}
            [] => {}
            reply if reply.starts_with(b"-TRYAGAIN") && self.file.is_none() => {
                // Redis's keep-alive while a snapshot is pending.
                self.output = b"\n".into();
                self.next = Next::Retry;
            }
            [b'-', error @ ..] => self.fail(String::from_utf8_lossy(error).trim_end()),
            reply => match self.convert(reply) {
                Some(next) => self.next = next,
                None => self.fail(UNREADABLE),
            },
        }
        self.file.take_if(|_| matches!(self.next, Next::End(_)));
    }

    /// Ends the transfer. Once the file has begun, no error reply can be sent: the client notices
    /// only that the end mark is missing.
    fn fail(&mut self, error: &str) {
        if self.file.is_none() {
            self.output = format!("-{error}\r\n").into();
        }
        self.next = Next::End(Err(error.into()));
    }

    fn convert(&mut self, reply: &[u8]) -> Option<Next> {
        let mut ranges = Vec::new();
        aof::command(reply, &mut ranges).ok().filter(|len| *len == reply.len())?;
        let fields = Args::new(reply, &ranges);
        if let Some(file) = &mut self.file {
            file.read(fields, self.has_keys)?;
            self.output = file.writer.take();
        } else {
            let file = self.file.insert(File::begin(fields, self.has_keys, &self.hasher)?);
            self.output = format!("$EOF:{}\r\n", file.end_mark()).into();
        }
        if let Some(file) = self.file.take_if(|file| file.is_complete()) {
            let mark = file.end_mark();
            self.output.extend(file.writer.finish().into_iter().chain(mark.bytes()));
            return Some(Next::End(Ok(())));
        }
        let File { id, shards, .. } = self.file.as_ref()?;
        let ShardReader { shard, read_count, .. } = shards.front()?;
        let command = format!("EXPORTREAD {shard} {id} {read_count}");
        Some(Next::Read(OwnedArgs::from_words(command.split(' ').map(str::as_bytes))))
    }
}

impl File {
    fn begin(fields: Args<'_>, has_keys: bool, hasher: &Hasher64) -> Option<File> {
        let (id, at_ms) = (parse_i64(fields.get(0)?)?, parse_i64(fields.get(1)?)?);
        let mut sizes = Contents::default();
        for shard in fields.iter_from(2).filter(|_| has_keys) {
            let keys = Contents::decode(shard).ok()?.keys;
            sizes.keys.iter_mut().zip(keys).for_each(|(sum, more)| *sum += more);
        }
        // The first shard has the libraries.
        let shards = (0..if has_keys { fields.len() as i64 - 2 } else { 1 }).map(|shard| {
            let values = Values::new(hasher.clone());
            ShardReader { shard, read_count: 0, block: Vec::new(), values }
        });
        let (key_count, shards) = (sizes.keys.iter().sum(), shards.collect());
        Some(File { id, writer: FileWriter::portable(at_ms, sizes), key_count, shards })
    }

    fn read(&mut self, fields: Args<'_>, has_keys: bool) -> Option<()> {
        let mut reader = self.shards.pop_front()?;
        reader.read_count += 1;
        reader.block.extend_from_slice(fields.get(1)?);
        match fields.at(0) {
            b"part" => {}
            b"block" => reader.values.read(&std::mem::take(&mut reader.block), |head, value| {
                if has_keys {
                    self.writer.add(head, value);
                }
            })?,
            state => return (state == b"end").then_some(()),
        }
        if reader.values.system.revision() > 0 {
            if has_keys {
                self.writer.add_indexes(&reader.values.system);
            }
            self.writer.add_libraries(&std::mem::take(&mut reader.values.system));
        }
        self.shards.push_back(reader);
        Some(())
    }

    fn is_complete(&self) -> bool {
        let counts = self.writer.counts;
        self.shards.is_empty() && counts.written + counts.expired == self.key_count
    }

    /// The delimiter that ends the file. The data cannot contain it: the id is random, and chosen
    /// after the data was written.
    fn end_mark(&self) -> String {
        format!("{:040x}", self.id)
    }
}

impl std::fmt::Debug for RdbTransfer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RDB transfer to {:?}", self.client)
    }
}
