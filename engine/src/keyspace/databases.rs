//! The databases of one shard. Only database 0 and those in use take memory (ADR 132).
//!
//! Every number can be indexed. An unused one yields a shared database, which must stay empty, so
//! a lookup creates nothing. [`Databases::open`] must precede the addition of a key.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};

use smallvec::SmallVec;

use super::database::Database;
use super::shard::Shard;
use crate::defrag::{Defrag, Relocate};
use crate::hash::Hasher64;
use crate::limits::DATABASES_MIN;
use crate::table::alloc_size;

pub(crate) struct Databases {
    first: Database,
    others: BTreeMap<u16, Box<Database>>,
    unused: Database,
}

impl Databases {
    pub(super) fn new(hasher: &Hasher64) -> Databases {
        let [first, unused] = [(); 2].map(|()| Database::new(hasher.clone()));
        Databases { first, others: BTreeMap::new(), unused }
    }

    /// The databases that take memory, in ascending order. Some may be empty.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, &Database)> + Clone {
        [(0, &self.first)].into_iter().chain(self.others.iter().map(|(db, it)| (*db, &**it)))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (u16, &mut Database)> {
        let others = self.others.iter_mut().map(|(db, it)| (*db, &mut **it));
        [(0, &mut self.first)].into_iter().chain(others)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Database> {
        self.iter().map(|(_, database)| database)
    }

    /// The next database above `db` that has keys.
    pub(crate) fn next_used(&self, db: u16) -> Option<u16> {
        let mut later = self.others.range(db.checked_add(1)?..);
        later.find(|(_, database)| !database.is_empty()).map(|(db, _)| *db)
    }

    /// A database that may take keys. If it is new, its memory is added to `data_bytes`.
    #[inline(always)]
    pub(crate) fn open(&mut self, db: u16, data_bytes: &mut usize) -> &mut Database {
        if db == 0 { &mut self.first } else { self.open_other(db, data_bytes) }
    }

    /// Leaves the number unused, and subtracts the memory from `data_bytes`.
    pub(super) fn take(&mut self, db: u16, data_bytes: &mut usize) -> Database {
        let fresh = Database::new(self.first.table.hasher().clone());
        let taken = match self.others.remove(&db) {
            Some(database) => *database,
            None if db != 0 => return fresh,
            None => {
                *data_bytes += fresh.memory_bytes();
                std::mem::replace(&mut self.first, fresh)
            }
        };
        *data_bytes -= taken.memory_bytes();
        taken
    }

    pub(super) fn swap(&mut self, a: u16, b: u16, data_bytes: &mut usize) {
        let mut spare = Database::new(self.first.table.hasher().clone());
        for db in [a, b, a] {
            std::mem::swap(self.open(db, data_bytes), &mut spare);
        }
    }

    /// The memory that `Database::memory_bytes` does not count.
    pub(super) fn overhead_bytes(&self) -> usize {
        self.others.len() * alloc_size(size_of::<Database>())
    }

    #[cold]
    #[inline(never)]
    fn other(&self, db: u16) -> &Database {
        self.others.get(&db).map_or(&self.unused, |database| database)
    }

    #[cold]
    #[inline(never)]
    fn other_mut(&mut self, db: u16) -> &mut Database {
        assert!(self.unused.is_empty(), "a database is opened before it gets a key");
        self.others.get_mut(&db).map_or(&mut self.unused, |database| database)
    }

    #[cold]
    #[inline(never)]
    fn open_other(&mut self, db: u16, data_bytes: &mut usize) -> &mut Database {
        self.others.entry(db).or_insert_with(|| {
            let database = Database::new(self.first.table.hasher().clone());
            *data_bytes += database.memory_bytes();
            Box::new(database)
        })
    }
}

impl Index<u16> for Databases {
    type Output = Database;

    #[inline(always)]
    fn index(&self, db: u16) -> &Database {
        if db == 0 { &self.first } else { self.other(db) }
    }
}

impl IndexMut<u16> for Databases {
    #[inline(always)]
    fn index_mut(&mut self, db: u16) -> &mut Database {
        if db == 0 { &mut self.first } else { self.other_mut(db) }
    }
}

impl Relocate for Databases {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        let count = 1 + self.others.len();
        let mut rest = self.iter_mut().map(|(_, database)| database).enumerate();
        defrag.each(count, |defrag, at| {
            let next = rest.find(|(position, _)| *position == at);
            next.is_none_or(|(_, database)| database.relocate(defrag))
        })
    }
}

impl Shard {
    /// Database 0 and those in use, in ascending order. Some may be empty.
    pub fn databases(&self) -> impl Iterator<Item = (u16, &Database)> + Clone {
        self.databases.iter()
    }

    /// The numbers of [`Shard::databases`], for a caller that changes the shard.
    pub fn database_numbers(&self) -> SmallVec<u16, DATABASES_MIN> {
        self.databases.iter().map(|(db, _)| db).collect()
    }

    /// Frees the databases that have lost their last key. Call periodically.
    pub fn drop_empty_databases(&mut self) {
        // A checkpoint still looks for its databases.
        if self.databases.others.is_empty() || self.walker.is_some() {
            return;
        }
        let empty = self.databases.iter().skip(1).filter(|(_, database)| database.is_empty());
        for db in Vec::from_iter(empty.map(|(db, _)| db)) {
            self.take_database(db);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Fixture;
    use crate::keyspace::Shard;
    use crate::limits::DATABASES_MAX;

    fn settled_bytes(fixture: &mut Fixture) -> usize {
        let settle = |shard: &mut Shard| {
            shard.drop_empty_databases();
            shard.free_slice(usize::MAX);
            shard.check_memory();
            shard.memory_bytes()
        };
        fixture.shards_mut().held_mut().map(settle).sum()
    }

    #[test]
    fn a_database_takes_memory_only_while_it_has_keys() {
        let mut fixture = Fixture::new(2);
        fixture.settings.databases.count = DATABASES_MAX;
        let empty_bytes = settled_bytes(&mut fixture);
        fixture.db = u16::MAX;
        for line in ["GET k", "DEL k", "LPOP k", "EXPIRE k 5", "SCAN 0", "RANDOMKEY", "FLUSHDB"] {
            assert!(!fixture.run(line).starts_with('-'), "{line}");
            assert!(fixture.shards().held().all(|shard| shard.databases().count() == 1), "{line}");
        }
        for removal in
            ["DEL k", "FLUSHDB", "FLUSHALL", "MOVE k 300;FLUSHALL", "SWAPDB 0 65535;FLUSHALL"]
        {
            fixture.run("SET k v");
            assert!(settled_bytes(&mut fixture) > empty_bytes);
            removal.split(';').for_each(|line| assert!(!fixture.run(line).starts_with('-')));
            assert_eq!(settled_bytes(&mut fixture), empty_bytes, "{removal}");
        }
    }

    #[test]
    fn commands_reach_exactly_the_databases_of_the_setting() {
        const OUT_OF_RANGE: &str = "-ERR DB index is out of range\r\n";
        let mut fixture = Fixture::new(2);
        fixture.settings.databases.count = 300;
        fixture.run("MSET a 1 b 2");
        for line in ["MOVE a 300", "COPY a a DB 300", "SWAPDB 0 300", "MOVE a 65536", "MOVE a -1"] {
            assert_eq!(fixture.run(line), OUT_OF_RANGE, "{line}");
        }
        for line in ["MOVE a 299", "COPY b b DB 43", "SWAPDB 299 256"] {
            assert!(!fixture.run(line).starts_with('-'), "{line}");
        }
        // 256 and 299 differ from 0 and 43 only in their high byte.
        for (db, keys) in [(0, "b"), (43, "b"), (256, "a")] {
            fixture.db = db;
            assert_eq!(fixture.run("KEYS *"), format!("*1\r\n$1\r\n{keys}\r\n"));
        }
        fixture.db = 299;
        assert_eq!(fixture.run("DBSIZE"), ":0\r\n");
    }
}
