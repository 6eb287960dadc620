//! Parses the ids and options of stream commands.

use crate::args::Args;
use crate::command::parse::integer;
use crate::error::{CommandError, c_text};
use crate::number::parse_i64;
use crate::value::stream::Id;

const INVALID_ID: CommandError =
    CommandError::new("ERR Invalid stream ID specified as stream command argument");

/// Redis refuses a longer id.
const ID_BYTES_MAX: usize = 127;

/// A cursor over a command's arguments.
pub(super) struct Options<'a> {
    args: Args<'a>,
    pub at: usize,
}

impl<'a> Options<'a> {
    pub(super) fn new(args: Args<'a>, at: usize) -> Options<'a> {
        Options { args, at }
    }

    pub(super) fn left(&self) -> usize {
        self.args.len().saturating_sub(self.at)
    }

    /// Consumes the next argument if it is `name` and at least `following` more remain.
    pub(super) fn accept(&mut self, name: &str, following: usize) -> bool {
        let is_next = self.left() > following && self.args.is(self.at, name);
        self.at += usize::from(is_next);
        is_next
    }

    /// Consumes the next argument, which must exist.
    pub(super) fn word(&mut self) -> &'a [u8] {
        self.at += 1;
        self.args.at(self.at - 1)
    }

    /// Consumes an integer. Fails with `error` if it is negative.
    pub(super) fn unsigned(&mut self, error: &'static str) -> Result<u64, CommandError> {
        u64::try_from(integer(self.word())?).map_err(|_| CommandError::new(error))
    }

    /// Consumes an integer, or fails with `error`.
    pub(super) fn integer_or(&mut self, error: &'static str) -> Result<i64, CommandError> {
        parse_i64(self.word()).ok_or(CommandError::new(error))
    }

    /// Consumes KEEPREF, DELREF or ACKED, unless one of them was given before.
    pub(crate) fn accept_references(&mut self, given: &mut Option<References>) -> bool {
        use References::{Acknowledged, Delete, Keep};
        if given.is_some() {
            return false;
        }
        let names = [("keepref", Keep), ("delref", Delete), ("acked", Acknowledged)];
        *given = names.into_iter().find(|(name, _)| self.accept(name, 0)).map(|(_, rule)| rule);
        given.is_some()
    }
}

/// The rule for deleting an entry that groups still refer to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum References {
    /// KEEPREF: delete the entry, but leave it in pending lists.
    #[default]
    Keep,
    /// DELREF: also remove it from pending lists.
    Delete,
    /// ACKED: delete only if all groups have read and acknowledged it.
    Acknowledged,
}

/// `ms` or `ms-seq`.
pub(super) fn id(text: &[u8]) -> Result<Id, CommandError> {
    id_with(text, 0)
}

/// As [`id`], or `-` or `+`.
pub(super) fn bound(text: &[u8], missing_seq: u64) -> Result<Id, CommandError> {
    match text {
        b"-" => Ok(Id::ZERO),
        b"+" => Ok(Id::MAX),
        _ => id_with(text, missing_seq),
    }
}

/// The first id of a range; `(` excludes the one that is named.
pub(super) fn start(text: &[u8]) -> Result<Id, CommandError> {
    let Some(excluded) = text.strip_prefix(b"(") else { return bound(text, 0) };
    id(excluded)?.next().ok_or(CommandError::new("ERR invalid start ID for the interval"))
}

/// The last id of a range.
pub(super) fn end(text: &[u8]) -> Result<Id, CommandError> {
    let Some(excluded) = text.strip_prefix(b"(") else { return bound(text, u64::MAX) };
    let end = id_with(excluded, u64::MAX)?.previous();
    end.ok_or(CommandError::new("ERR invalid end ID for the interval"))
}

/// The milliseconds of `ms-*`.
pub(crate) fn partial_id(text: &[u8]) -> Option<u64> {
    let (ms, seq) = split(text)?;
    number(ms).filter(|_| seq == Some(b"*"))
}

fn id_with(text: &[u8], missing_seq: u64) -> Result<Id, CommandError> {
    let (ms, seq) = split(text).ok_or(INVALID_ID)?;
    let (ms, seq) = number(ms).zip(seq.map_or(Some(missing_seq), number)).ok_or(INVALID_ID)?;
    Ok(Id { ms, seq })
}

fn split(text: &[u8]) -> Option<(&[u8], Option<&[u8]>)> {
    let mut parts = c_text(text).splitn(2, |byte| *byte == b'-');
    (text.len() <= ID_BYTES_MAX).then_some((parts.next()?, parts.next()))
}

/// Like Redis, accepts leading spaces, a plus sign and leading zeros.
fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok()
}
