//! One state of the system keyspace. A copy shares its memory, so each core can keep one.

use std::sync::Arc;

use super::SharedMap;
use crate::checkpoint::record::{self, Record};
use crate::codec::Reader;

pub type Bytes = Arc<[u8]>;

/// The records of a section. The pointer changes whenever they do.
pub type Table = Arc<SharedMap>;

/// The numbers of `effect/FORMAT.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    Users = 0,
    Libraries = 1,
    Settings = 2,
    Events = 3,
    Indexes = 4,
}

impl Section {
    const ALL: [Section; 5] =
        [Section::Users, Section::Libraries, Section::Settings, Section::Events, Section::Indexes];

    pub fn from_number(number: u16) -> Option<Section> {
        Section::ALL.get(usize::from(number)).copied()
    }
}

#[derive(Clone, Default, PartialEq, Eq)]
pub struct Records {
    /// Counts all edits ever. It is the same on every node at the same index.
    revision: u64,
    tables: [Table; Section::ALL.len()],
    bytes: usize,
}

impl Records {
    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn table(&self, section: Section) -> &Table {
        &self.tables[section as usize]
    }

    pub fn get(&self, section: Section, name: &[u8]) -> Option<&Bytes> {
        self.table(section).get(name)
    }

    pub fn count(&self) -> usize {
        self.tables.iter().map(|table| table.len()).sum()
    }

    /// Total size of all names and values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether anything has changed.
    pub fn edit(&mut self, section: Section, name: Bytes, value: Option<Bytes>) -> bool {
        let changes = self.get(section, &name) != value.as_ref();
        if changes {
            self.revision += 1;
            self.replace(section, name, value);
        }
        changes
    }

    /// Writes checkpoint records from position `first`, until `out` has grown by `bytes`. Returns
    /// the next position, or `None` after writing the final revision record.
    pub fn write_from(&self, first: usize, bytes: usize, out: &mut Vec<u8>) -> Option<usize> {
        let of = |section| self.table(section).iter().map(move |pair| (section, pair));
        let (all, end) = (Section::ALL.into_iter().flat_map(of), out.len() + bytes);
        for (position, (section, (name, value))) in all.enumerate().skip(first) {
            if out.len() >= end {
                return Some(position);
            }
            record::put_system(out, section, name, value);
        }
        record::put_revision(out, self.revision);
        None
    }

    /// Loads output of [`Records::write_from`]. The revision stays 0 until loading is complete.
    pub fn read(&mut self, piece: &[u8]) -> Option<()> {
        let mut reader = Reader::new(piece);
        while !reader.is_empty() {
            self.load(record::read(&mut reader).ok()?)?;
        }
        Some(())
    }

    /// `None` for a record that does not belong here.
    pub(crate) fn load(&mut self, record: Record<'_>) -> Option<()> {
        match record {
            _ if self.revision != 0 => return None,
            Record::System { section, name, value } if self.get(section, name).is_none() => {
                self.replace(section, name.into(), Some(value.into()))
            }
            Record::Revision(revision) => self.revision = revision,
            _ => return None,
        }
        Some(())
    }

    fn replace(&mut self, section: Section, name: Bytes, value: Option<Bytes>) {
        let table = Arc::make_mut(&mut self.tables[section as usize]);
        self.bytes -= table.get(&name).map_or(0, |old| name.len() + old.len());
        self.bytes += value.as_ref().map_or(0, |new| name.len() + new.len());
        table.set(name, value);
    }
}

/// Hashes of passwords stay out of logs.
impl std::fmt::Debug for Records {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} records of revision {}", self.count(), self.revision)
    }
}
