//! The writer of an RDB file. Keys may come in any order of databases.

use crc::{Digest, Table};

use super::reader::{DATABASE, END, EXPIRY_MS, PROPERTY, SEARCH_COMMAND, TABLE_SIZES};
use crate::checkpoint::Contents;
use crate::checkpoint::record::Head;
use crate::keyspace::ValueRef;
use crate::rdb::write::{Format, Output};
use crate::rdb::{CHECKSUM, VALKEY_9};
use crate::reply::{Protocol, Reply};
use crate::search::Catalog;
use crate::system::Records;
use crate::types::value::{collections, expiring, strings};
use crate::types::vector_set;

pub struct FileWriter {
    out: Output,
    digest: Digest<'static, u64, Table<16>>,
    /// The sizes of the databases that have no key in the file yet.
    unannounced: Contents,
    db: Option<u16>,
    is_portable: bool,
    pub counts: Counts,
}

#[derive(Clone, Copy, Default)]
pub struct Counts {
    pub written: u64,
    /// Keys skipped because they had expired.
    pub expired: u64,
    /// Keys with parts that the format cannot hold.
    pub without_deadlines: u64,
    pub without_idempotent_ids: u64,
    /// Keys that Redis can load only with a module.
    pub of_modules: u64,
    /// Keys that only Redis 8.8 or later can load, whatever the format.
    pub arrays: u64,
    /// These are among the keys of modules too. Valkey has no such module.
    pub vector_sets: u64,
}

impl FileWriter {
    /// Keys, fields and members that have expired at `now_ms` are left out.
    pub fn new(format: Format, now_ms: i64, contents: Contents) -> FileWriter {
        let header = match format.version() {
            VALKEY_9 => format!("VALKEY{VALKEY_9:03}"),
            version => format!("REDIS{version:04}"),
        };
        let mut out = Output { bytes: header.into_bytes(), now_ms, ..Output::new(format) };
        out.kind(PROPERTY).string(b"ctime");
        out.string((now_ms / 1000).to_string().as_bytes());
        let (digest, counts) = (CHECKSUM.digest(), Counts::default());
        FileWriter { out, digest, unannounced: contents, db: None, is_portable: false, counts }
    }

    /// A file for Redis 7.0, where a value gets a newer encoding if it would lose something.
    /// Servers load each encoding that they know, whatever the file's version, and refuse others.
    pub fn portable(now_ms: i64, contents: Contents) -> FileWriter {
        FileWriter { is_portable: true, ..FileWriter::new(Format::Redis70, now_ms, contents) }
    }

    /// Writes listpacks as Redis 8.8 and Valkey 9.1 do. See [`crate::rdb::has_disputed_length`].
    pub fn with_new_listpacks(mut self, is_on: bool) -> FileWriter {
        self.out.has_new_listpacks = is_on;
        self
    }

    pub fn add(&mut self, head: Head<'_>, value: ValueRef<'_>) {
        let FileWriter { out, counts, .. } = self;
        if head.expires_at_ms.is_some_and(|at_ms| out.now_ms > at_ms)
            || matches!(value, ValueRef::ExpiringHash(hash) if hash.live(out.now_ms).is_empty())
            || value.members(out.now_ms).is_some_and(|set| set.is_empty())
        {
            return counts.expired += 1;
        }
        counts.written += 1;
        if self.is_portable {
            out.format = Format::oldest_for(value);
        }
        counts.without_deadlines += u64::from(!out.format.keeps_deadlines_of(value));
        match value {
            ValueRef::Stream(stream) if !out.format.is_since_8_8() => {
                counts.without_idempotent_ids += u64::from(stream.idempotence().is_some());
            }
            ValueRef::Extension(_) if value.is_array() => counts.arrays += 1,
            ValueRef::Extension(extension) => {
                counts.of_modules += 1;
                counts.vector_sets += u64::from(extension.is(&vector_set::TYPE));
            }
            strings!() | collections!() | expiring!() | ValueRef::Stream(_) => {}
        }
        if self.db.replace(head.db) != Some(head.db) {
            out.kind(DATABASE).length(head.db.into());
            let size =
                self.unannounced.own_counts().get_mut(usize::from(head.db)).map(std::mem::take);
            if let Some(key_count @ 1..) = size {
                out.kind(TABLE_SIZES).length(key_count);
                out.length(0);
            }
        }
        if let Some(at_ms) = head.expires_at_ms {
            out.kind(EXPIRY_MS).time(at_ms);
        }
        out.value(Some(head.key), value);
    }

    pub fn add_libraries(&mut self, records: &Records) {
        super::libraries::write(&mut self.out, records);
    }

    /// Adds indexes, aliases, synonyms and dictionaries, which only `quoring-ctl import` reads.
    pub fn add_indexes(&mut self, records: &Records) {
        for words in Catalog::commands(records) {
            let mut bytes = Vec::new();
            let mut command = Reply::new(&mut bytes, Protocol::Resp2);
            command.array(words.len());
            words.iter().for_each(|word| command.bulk(word));
            self.out.kind(PROPERTY).string(SEARCH_COMMAND);
            self.out.string(&bytes);
        }
    }

    /// The bytes since the last call.
    pub fn take(&mut self) -> Vec<u8> {
        self.digest.update(&self.out.bytes);
        std::mem::take(&mut self.out.bytes)
    }

    /// The last bytes of the file.
    pub fn finish(mut self) -> Vec<u8> {
        self.out.kind(END);
        let mut bytes = self.take();
        bytes.extend(self.digest.finalize().to_le_bytes());
        bytes
    }
}
