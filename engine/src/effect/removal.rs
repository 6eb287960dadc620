//! The removal of many elements of a list or sorted set, logged as one effect.
//!
//! It is an edit of the reserved extension id 0. It always follows another effect on its key, so
//! that a search for one byte finds the payloads that may have one.

use super::decode::Change;
use super::log::Arguments;
use crate::codec::{Reader, put_varint};

pub(crate) const ID: u8 = 0;

/// Smaller removals list each element if the entry has room, which tells a change feed more.
pub(crate) const LISTED_BYTES_MAX: usize = 16 << 20;

const RANKS: u8 = 1;
const MATCHES: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal<'a> {
    /// The members of a sorted set from this rank on.
    Ranks { start: usize, count: usize },
    /// The first elements of a list from this index on that equal `element`.
    Matches { start: usize, count: usize, element: &'a [u8] },
}

impl<'a> Removal<'a> {
    /// `None` for any other change.
    pub fn of(change: &Change<'a>) -> Option<Removal<'a>> {
        let Change::Extension { id: ID, edit } = *change else { return None };
        let mut reader = Reader::new(edit);
        let kind = reader.u8().ok()?;
        let mut number = || usize::try_from(reader.varint().ok()?).ok();
        let (start, count) = (number()?, number().filter(|count| *count > 0)?);
        start.checked_add(count)?;
        match (kind, reader.rest()) {
            (RANKS, []) => Some(Removal::Ranks { start, count }),
            (MATCHES, element) => Some(Removal::Matches { start, count, element }),
            _ => None,
        }
    }

    pub(crate) fn count(self) -> usize {
        let (Removal::Ranks { count, .. } | Removal::Matches { count, .. }) = self;
        count
    }

    pub(crate) fn write(self, arguments: Arguments<'_>) -> Arguments<'_> {
        let (mut head, start, rest) = match self {
            Removal::Ranks { start, .. } => (vec![RANKS], start, &[][..]),
            Removal::Matches { start, element, .. } => (vec![MATCHES], start, element),
        };
        put_varint(&mut head, start as u64);
        put_varint(&mut head, self.count() as u64);
        arguments.byte(ID).joined(&[&head, rest])
    }
}
