//! Reads a client's pipeline some commands ahead, so that the keys' cache misses overlap: looking a
//! key up in a large table is mostly waiting for memory.

use base::limits::{HASHED_AHEAD_BYTES_MAX, IDLE_RANGES_MAX};
use base::resp::parser::{ParseLimits, Parsed, Parser, ProtocolError};
use engine::args::{ArgRange, Args};
use engine::command::spec::flag::WRITE;
use engine::command::table;
use engine::keyspace::KeyPlace;

use crate::connection::Connection;
use crate::context::Context;
use crate::store::Store;

/// Complete commands at the start of a client's input, parsed but not run.
#[derive(Default)]
pub struct ReadAhead {
    ranges: Vec<ArgRange>,
    commands: Vec<ParsedCommand>,
}

/// A command's position in the input, and that of its arguments in `ranges`.
#[derive(Clone, Copy)]
struct ParsedCommand {
    start: usize,
    end: usize,
    first_range: usize,
    ranges_end: usize,
    /// The table location of the first argument, which is the key in nearly all commands.
    key_location: Option<KeyPlace>,
}

/// The input that follows the parsed commands.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// Perhaps more commands, or nothing.
    More,
    /// A partial command; the parser keeps its progress.
    Incomplete,
    /// An inline command; its arguments are stored in the parser.
    Inline {
        consumed: usize,
    },
    Broken(ProtocolError),
}

impl ReadAhead {
    /// Reads from `bytes`, at the start of a command, up to `commands_max` commands. Returns where
    /// the commands end and what follows.
    #[inline(always)]
    pub fn read(
        &mut self,
        parser: &mut Parser,
        bytes: &[u8],
        limits: ParseLimits,
        commands_max: usize,
    ) -> (usize, Next) {
        self.ranges.clear();
        self.ranges.shrink_to(IDLE_RANGES_MAX);
        self.commands.clear();
        let mut start = 0;
        while start < bytes.len() && self.commands.len() < commands_max {
            let (first_range, rest) = (self.ranges.len(), &bytes[start..]);
            let consumed = match parser.parse_usual(rest, limits, &mut self.ranges) {
                Some(consumed) => consumed,
                None => match parser.parse(rest, limits) {
                    Ok(
                        Parsed::Command { consumed, inline: false } | Parsed::Empty { consumed },
                    ) => {
                        self.ranges.append(&mut parser.ranges);
                        parser.reset();
                        consumed
                    }
                    Ok(Parsed::Command { consumed, inline: true }) => {
                        return (start, Next::Inline { consumed });
                    }
                    Ok(Parsed::Incomplete) => return (start, Next::Incomplete),
                    Err(error) => return (start, Next::Broken(error)),
                },
            };
            let (end, ranges_end) = (start + consumed, self.ranges.len());
            if ranges_end > first_range {
                self.commands.push(ParsedCommand {
                    start,
                    end,
                    first_range,
                    ranges_end,
                    key_location: None,
                });
            }
            start = end;
        }
        (start, Next::More)
    }

    /// Parses the next commands of a waiting client without consuming them. Returns its input.
    pub(crate) fn peek<'a>(
        &mut self,
        context: &Context,
        connection: &'a Connection,
        (commands_max, bytes_max): (usize, usize),
    ) -> &'a [u8] {
        let input = connection.query.as_slice();
        let input = &input[..input.len().min(bytes_max)];
        self.peek_into(context, connection, input, commands_max);
        input
    }

    /// Like [`ReadAhead::peek`], for input that begins with the client's next command.
    pub(crate) fn peek_into(
        &mut self,
        context: &Context,
        connection: &Connection,
        input: &[u8],
        commands_max: usize,
    ) {
        self.read(&mut Parser::default(), input, limits_of(context, connection), commands_max);
    }

    pub fn count(&self) -> usize {
        self.commands.len()
    }

    /// The command at `index` and where it ends.
    pub fn get<'a>(&'a self, index: usize, bytes: &'a [u8]) -> (Args<'a>, usize) {
        let ParsedCommand { start, end, first_range, ranges_end, .. } = self.commands[index];
        (Args::new(&bytes[start..end], &self.ranges[first_range..ranges_end]), end)
    }

    /// The precomputed shard and hash of the command's first argument.
    pub(crate) fn key_place(&self, index: usize) -> Option<KeyPlace> {
        self.commands[index].key_location
    }

    /// The index from which on all commands have their first arguments in one shard.
    pub(crate) fn last_shard_start(&self) -> usize {
        let shard_of = |command: &ParsedCommand| command.key_location.map(|place| place.shard);
        let last_shard = self.commands.iter().rev().find_map(shard_of);
        let is_other = |it: &ParsedCommand| shard_of(it).is_some() && shard_of(it) != last_shard;
        self.commands.iter().rposition(is_other).map_or(0, |index| index + 1)
    }

    /// Whether two of the commands write, and have their first arguments in different shards.
    pub(crate) fn writes_to_several_shards(&self, bytes: &[u8]) -> bool {
        let (mut written_shard, mut last_reader) = (None, &b""[..]);
        (0..self.count()).any(|index| {
            let shard = self.key_place(index).map(|place| place.shard);
            if shard.is_none() || shard == written_shard {
                return false;
            }
            let name = self.get(index, bytes).0.at(0);
            if name == last_reader || !table::find(name).is_some_and(|spec| spec.has(WRITE)) {
                last_reader = name;
                return false;
            }
            std::mem::replace(&mut written_shard, shard).is_some()
        })
    }

    /// The offset of the command at `index`. Commands that do not run are parsed again from there.
    pub(crate) fn start_of(&self, index: usize) -> usize {
        self.commands[index].start
    }
}

/// Prefetches the keys of the parsed commands. If a first argument is not a key, the prefetch is
/// only wasted.
pub(crate) fn prefetch_keys(store: &Store, ahead: &mut ReadAhead, bytes: &[u8], db: u16) {
    for command in ahead.commands.iter_mut().filter(|it| it.ranges_end - it.first_range > 1) {
        let ArgRange { start, len } = ahead.ranges[command.first_range + 1];
        if len as usize <= HASHED_AHEAD_BYTES_MAX {
            let key = &bytes[command.start + start as usize..][..len as usize];
            command.key_location = Some(store.shards.locate_anew(key));
        }
    }
    let [first, .., last] = ahead.commands[..] else { return };
    match first.key_location.filter(|_| first.key_location == last.key_location) {
        // For a pipeline on one key, the cache misses are on the collection's members.
        Some(location) => {
            let commands = (0..ahead.count()).map(|index| ahead.get(index, bytes).0.tail(2));
            store.shards.prefetch_members((db, ahead.get(0, bytes).0.at(1), location), commands);
        }
        None => store.shards.prefetch(db, ahead.commands.iter().filter_map(|it| it.key_location)),
    }
}

pub(crate) fn read_ahead(
    context: &Context,
    store: &Store,
    connection: &mut Connection,
    ahead: &mut ReadAhead,
    (bytes, commands_max): (&[u8], usize),
) -> (usize, Next) {
    let limits = limits_of(context, connection);
    // AUTH changes the parser's limits for the commands after it.
    let commands_max = if limits.authenticated { commands_max } else { 1 };
    let parsed = ahead.read(&mut connection.parser, bytes, limits, commands_max);
    prefetch_keys(store, ahead, bytes, connection.db);
    parsed
}

#[inline(always)]
fn limits_of(context: &Context, connection: &Connection) -> ParseLimits {
    ParseLimits {
        authenticated: !context.auth.is_unauthenticated(connection),
        bulk_bytes_max: context.settings.string_bytes_max as i64,
    }
}

/// Calls `run` with the arguments of [`Next::Inline`], and resets the parser.
pub(crate) fn with_inline_args<T>(
    connection: &mut Connection,
    run: impl FnOnce(&mut Connection, Args<'_>) -> T,
) -> T {
    let ranges = std::mem::take(&mut connection.parser.ranges);
    let words = std::mem::take(&mut connection.parser.inline_words);
    let result = run(connection, Args::new(&words, &ranges));
    connection.parser.inline_words = words;
    connection.parser.ranges = ranges;
    connection.parser.reset();
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ParseLimits = ParseLimits { authenticated: true, bulk_bytes_max: 100 };

    fn read(bytes: &[u8], max: usize) -> (Vec<Vec<Vec<u8>>>, usize, Next) {
        let (mut ahead, mut parser) = (ReadAhead::default(), Parser::default());
        let (end, next) = ahead.read(&mut parser, bytes, LIMITS, max);
        let commands = (0..ahead.count())
            .map(|index| ahead.get(index, bytes).0.iter_from(0).map(<[u8]>::to_vec).collect())
            .collect();
        (commands, end, next)
    }

    #[test]
    fn command_split_at_any_byte_parses_the_same() {
        let set = b"*4\r\n$3\r\nSET\r\n$1\r\nk\r\n$0\r\n\r\n$2\r\nNX\r\n";
        let both = [&b"*1\r\n$4\r\nPING\r\n"[..], set].concat();
        for cut in both.len() - set.len() + 1..both.len() {
            let (mut ahead, mut parser) = (ReadAhead::default(), Parser::default());
            let (end, next) = ahead.read(&mut parser, &both[..cut], LIMITS, 9);
            assert_eq!((&both[end..], ahead.count(), next), (&set[..], 1, Next::Incomplete));
            assert_eq!(ahead.read(&mut parser, set, LIMITS, 9), (set.len(), Next::More));
            let words: Vec<_> = ahead.get(0, set).0.iter_from(0).collect();
            assert_eq!(words, [&b"SET"[..], b"k", b"", b"NX"]);
        }
    }

    #[test]
    fn parses_complete_commands_and_reports_the_rest() {
        let get = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";
        let ping = b"*1\r\n$4\r\nPING\r\n";
        let both = [&get[..], b"\r\n", ping].concat();
        let words = vec![vec![b"GET".to_vec(), b"k".to_vec()], vec![b"PING".to_vec()]];
        assert_eq!(read(&both, 9), (words.clone(), both.len(), Next::More));
        assert_eq!(read(&both, 1), (words[..1].to_vec(), get.len(), Next::More));
        let cut = &both[..both.len() - 1];
        assert_eq!(read(cut, 9), (words[..1].to_vec(), get.len() + 2, Next::Incomplete));
        let inline = [&get[..], b"PING\r\n"].concat();
        let next = Next::Inline { consumed: 6 };
        assert_eq!(read(&inline, 9), (words[..1].to_vec(), get.len(), next));
        let broken = [&get[..], b"*x\r\n"].concat();
        let (commands, end, next) = read(&broken, 9);
        assert_eq!((commands, end), (words[..1].to_vec(), get.len()));
        assert!(matches!(next, Next::Broken(_)));
    }
}
