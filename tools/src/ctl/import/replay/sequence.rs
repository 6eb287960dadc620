//! Parses an AOF or a replication stream into writes: SELECT and MULTI are resolved, and commands
//! that change no data are left out.

use anyhow::{Context, Result, bail, ensure};
use engine::args::{ArgRange, Args, OwnedArgs};
use engine::command::spec::{CommandSpec, flag};
use engine::command::table::find_command;
use engine::number::parse_i64;
use engine::rdb::RdbError;
use engine::rdb_file::aof;

use super::target::describe;

/// These change no data. BLESS prevents eviction, which no command of Quoring does.
const IGNORED: [&str; 6] = ["PING", "REPLCONF", "PUBLISH", "SPUBLISH", "SCRIPT", "BLESS"];

#[derive(Default)]
pub(crate) struct Sequence {
    /// The bytes after the last complete command. The caller appends to them.
    pub window: Vec<u8>,
    /// The offset of the window; after an error, that of the command.
    pub offset: u64,
    arg_ranges: Vec<ArgRange>,
    state: State,
}

#[derive(Default)]
struct State {
    database: usize,
    queued: Option<Vec<(usize, OwnedArgs)>>,
}

pub(crate) struct Command<'a> {
    pub database: usize,
    pub args: Args<'a>,
    /// More commands of its transaction follow.
    pub is_continued: bool,
}

impl Sequence {
    pub(crate) fn starting_at(offset: u64) -> Sequence {
        Sequence { offset, ..Sequence::default() }
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        self.state.queued.is_some()
    }

    /// Visits the complete commands of the window. Those of a transaction wait for its EXEC.
    pub(crate) fn drain(
        &mut self,
        visit: &mut impl FnMut(&Command<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut at = 0;
        loop {
            let len = match aof::command(&self.window[at..], &mut self.arg_ranges) {
                Err(RdbError::Truncated { .. }) => break,
                len => len?,
            };
            self.state.on_command(Args::new(&self.window[at..], &self.arg_ranges), visit)?;
            at += len;
            self.offset += len as u64;
        }
        self.window.drain(..at);
        Ok(())
    }
}

impl State {
    fn on_command(
        &mut self,
        args: Args<'_>,
        visit: &mut impl FnMut(&Command<'_>) -> Result<()>,
    ) -> Result<()> {
        if args.is_empty() || IGNORED.iter().any(|name| args.is(0, name)) {
            return Ok(());
        }
        if let Some(plain) = string_command(args) {
            self.on_command(plain.as_args(), visit)?;
        } else if args.is(0, "SELECT") {
            let number = args.get(1).and_then(parse_i64).and_then(|number| number.try_into().ok());
            self.database = number.context("SELECT has no number")?;
        } else if args.is(0, "MULTI") {
            ensure!(self.queued.replace(Vec::new()).is_none(), "MULTI inside MULTI");
        } else if args.is(0, "EXEC") {
            let queued = self.queued.take().context("EXEC without MULTI")?;
            for (&(database, ref args), count) in queued.iter().zip(1..) {
                let is_continued = count < queued.len();
                visit(&Command { database, args: args.as_args(), is_continued })?;
            }
        } else if let Some(queued) = &mut self.queued {
            queued.push((self.database, OwnedArgs::copy_of(args)));
        } else {
            visit(&Command { database: self.database, args, is_continued: false })?;
        }
        Ok(())
    }
}

/// Translates an internal command of Redis 8.12 for compressed bitmaps, which are strings here.
fn string_command(args: Args<'_>) -> Option<OwnedArgs> {
    if args.is(0, "BITCONVERT") && args.len() == 2 {
        // It creates a missing key, and changes no bits.
        return Some(OwnedArgs::from_words([b"APPEND", args.at(1), b""]));
    }
    let bitop = || OwnedArgs::from_words([&b"BITOP"[..]].into_iter().chain(args.iter_from(1)));
    args.is(0, "BITROAROP").then(bitop)
}

/// The positions of the arguments of MOVE, COPY and SWAPDB that are numbers of databases.
pub(super) fn database_positions(args: &[&[u8]]) -> Vec<usize> {
    let is = |at: usize, word: &str| args[at].eq_ignore_ascii_case(word.as_bytes());
    match args.len() {
        3.. if is(0, "move") => vec![2],
        3 if is(0, "swapdb") => vec![1, 2],
        len @ 5.. if is(0, "copy") => (4..len).filter(|at| is(at - 1, "db")).collect(),
        _ => Vec::new(),
    }
}

impl Command<'_> {
    /// The source's databases that must have a place at the target. A flush needs none, and neither
    /// does a command on libraries.
    pub(crate) fn databases(&self, spec: &CommandSpec) -> Vec<u64> {
        let args = Vec::from_iter(self.args.iter_from(0));
        let named = database_positions(&args).into_iter().filter_map(|at| parse_i64(args[at]));
        let uses_current =
            !matches!(spec.name, "flushall" | "flushdb" | "swapdb") && spec.group != "scripting";
        named.map(|it| it as u64).chain(uses_current.then_some(self.database as u64)).collect()
    }

    /// Fails unless Quoring can replay the command. A script might set deadlines unseen.
    pub(crate) fn spec(&self) -> Result<&'static CommandSpec> {
        let args = self.args;
        let found = if args.is(0, "RESTORE-ASKING") {
            engine::command::table::find(b"restore").filter(|spec| spec.arity_fits(args.len()))
        } else {
            find_command(args).ok()
        };
        match found {
            Some(spec) if spec.has(flag::WRITE) && spec.name != "migrate" => Ok(spec),
            Some(spec) if spec.name == "pfcount" => Ok(spec),
            _ => bail!("the command {}", describe(args)),
        }
    }
}
