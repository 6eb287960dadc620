//! Finds the keys, commands and dictionaries that the target would refuse.
//!
//! Indexes and dictionaries are tried on a scratch shard, which has the server's own limits.

use std::collections::BTreeSet;
use std::io::Write;

use anyhow::Result;
use engine::args::OwnedArgs;
use engine::keyspace::Shard;
use engine::limits::DATABASES_MAX;
use engine::rdb;
use engine::rdb::input::Input;
use engine::rdb::pieces::PieceLimit;
use engine::rdb_file::reader::Record;
use engine::search::{Catalog, definition_edits};
use engine::settings::Settings;
use engine::system::Section;
use storage::archive::random_hasher;

use super::libraries::Libraries;
use super::replay::sequence::Command;
use super::source::{Entry, Source, skip_checked_value};
use crate::ctl::client::{Server, command};
use crate::ctl::databases::DatabaseMap;
use crate::ctl::indexes;
use crate::ctl::plan::folder::setting;
use crate::ctl::status::Info;

const NO_DATABASE: &str = "there is no such database";
const UNMAPPED: &str = "--map-db does not name its database";
const NO_INDEXES: &str = "indexes and dictionaries can move only with --map-db 0=0";
const FOREIGN_INDEXES: &str =
    "the search indexes of Redis or Valkey (`migrate` copies them; or repeat FT.CREATE afterwards)";
const MODULE_VALUE: &str = "an unknown module type or version";

pub(crate) struct Support {
    /// Has the target's cluster version, and the dictionaries that fit.
    pub shard: Shard,
    pub pieces: PieceLimit,
    /// The databases that the target has, or can be given.
    database_count: usize,
    pub map: DatabaseMap,
    /// The highest database in which a migration's snapshot has keys.
    pub last_database: Option<u64>,
    /// With a map: the libraries of a file.
    pub libraries: Libraries,
    left_out: BTreeSet<Vec<u8>>,
}

impl Support {
    /// Without a server, the target takes values of any size.
    pub(crate) fn of(server: Option<&Server>, map: &DatabaseMap) -> Result<Support> {
        let shard = Shard::new(0, random_hasher());
        let (mut pieces, mut database_count) = (PieceLimit::NONE, DATABASES_MAX);
        map.check(None)?;
        if let Some(server) = server {
            // The user may lack the right to ask.
            let string_bytes_max =
                setting(server, "proto-max-bulk-len").and_then(|it| it.parse().ok());
            pieces = PieceLimit::of(string_bytes_max);
            let info = Info::parse(&command(server, &["INFO"])?);
            map.check(Some(&info))?;
            database_count = info.possible_database_count();
        }
        let (map, (libraries, left_out)) = (map.clone(), Default::default());
        Ok(Support { shard, pieces, database_count, map, last_database: None, libraries, left_out })
    }

    /// Keeps a record's dictionaries for [`Support::commands`]. Describes those that do not fit.
    pub(crate) fn add_dictionaries(&mut self, entry: &Entry<'_>) -> Vec<String> {
        let Record::Dictionaries(all) = &entry.record else { return Vec::new() };
        let refusal = |(name, words): &(Vec<u8>, Vec<Vec<u8>>)| {
            let head = [b"FT.DICTADD", &name[..]].into_iter();
            let cause = self.define(head.chain(words.iter().map(Vec::as_slice))).err()?;
            self.left_out.insert(name.clone());
            Some(format!("the dictionary \"{}\" ({cause})", name.escape_ascii()))
        };
        all.iter().filter_map(refusal).collect()
    }

    /// Keeps the definitions of a file that was read. Describes those that do not fit.
    pub(crate) fn add_indexes(&mut self, Source { search, .. }: &Source) -> Vec<String> {
        // The files of several shards may repeat them.
        let known = Catalog::commands(self.shard.system.records());
        let new = search.commands.iter().filter(|words| known.iter().all(|it| *words != it));
        let new = Vec::from_iter(new);
        let refusal = |words: &Vec<Vec<u8>>| {
            let cause = self.define(words.iter().map(Vec::as_slice)).err()?;
            Some(format!("{} \"{}\" ({cause})", words[0].escape_ascii(), words[1].escape_ascii()))
        };
        let foreign = search.has_foreign_indexes.then(|| FOREIGN_INDEXES.into());
        new.into_iter().filter_map(refusal).chain(foreign).collect()
    }

    /// Tries a command that edits definitions. It must have at least two words.
    pub(crate) fn define<'w>(
        &mut self,
        words: impl Iterator<Item = &'w [u8]>,
    ) -> Result<(), String> {
        if !self.map.keeps_indexes() {
            return Err(NO_INDEXES.into());
        }
        let args = OwnedArgs::from_words(words);
        let name = String::from_utf8_lossy(args.as_args().at(0)).to_lowercase();
        let edits = definition_edits(&self.shard, 0, &name, args.as_args());
        let settings = Settings::default();
        let added = edits.and_then(|it| self.shard.edit_system(&settings, Section::Indexes, it));
        self.shard.effects.clear();
        added.map_err(|error| String::from_utf8_lossy(&error.0).trim_start_matches("ERR ").into())
    }

    /// The commands that create the dictionaries that fit.
    pub(crate) fn commands(&self) -> Vec<Vec<&[u8]>> {
        let mut commands = Catalog::commands(self.shard.system.records());
        commands.retain(|words| words[0] == b"FT.DICTADD");
        commands
    }

    /// Creates the other definitions.
    pub(crate) fn create_indexes(&self, server: &Server, out: &mut impl Write) -> Result<()> {
        let mut commands = Catalog::commands(self.shard.system.records());
        commands.retain(|words| words[0] != b"FT.DICTADD");
        indexes::run_all(commands, server, out)
    }

    /// Describes a key that the target cannot hold.
    pub(crate) fn key_refusal(&self, entry: &Entry<'_>) -> Option<String> {
        let (name, cause) = match &entry.record {
            Record::ModuleKey(name) => (name, MODULE_VALUE.into()),
            Record::ForeignKey { name, description } => (name, description.to_string()),
            Record::Key { name, .. } => {
                (name, self.database_refusal(entry.database).or_else(|| self.size_refusal(entry))?)
            }
            _ => return None,
        };
        Some(describe_key(entry.database, name, &cause))
    }

    /// The reason why the keys of a source's database have no place at the target.
    pub(crate) fn database_refusal(&self, database: u64) -> Option<String> {
        match self.map.target_of(database) {
            Some(db) if usize::from(db) < self.database_count => None,
            _ if self.map.is_given() => Some(UNMAPPED.into()),
            _ => Some(NO_DATABASE.into()),
        }
    }

    /// The reason why a key is too large for the target.
    pub(crate) fn size_refusal(&self, entry: &Entry<'_>) -> Option<String> {
        let Record::Key { encoding, .. } = entry.record else { return None };
        size_refusal(self.pieces, encoding, entry.value, entry.expanded_bytes)
    }

    /// The reason why the target would refuse the payload of a DUMP.
    pub(crate) fn payload_refusal(&self, payload: &[u8]) -> Option<String> {
        let Some((encoding, value)) = rdb::unseal(payload) else {
            return Some("its payload has a wrong version or checksum".into());
        };
        if let Some(cause) = self.pieces.refusal(encoding, value) {
            return Some(cause);
        }
        if encoding.extension_type(value).is_some() {
            return None;
        }
        let input = &mut Input::new(value, u64::MAX);
        match rdb::foreign::skip_value(&mut input.clone(), encoding) {
            Ok(Some(description)) => Some(description.into()),
            _ => skip_checked_value(input, encoding).err().map(|error| error.to_string()),
        }
    }

    /// Whether the command edits a dictionary that is left out, or the target has none.
    pub(crate) fn lacks_dictionary(&self, Command { args, .. }: &Command<'_>) -> bool {
        (args.is(0, "ft.dictadd") || args.is(0, "ft.dictdel"))
            && args
                .get(1)
                .is_some_and(|name| self.left_out.contains(name) || !self.map.keeps_indexes())
    }

    /// Describes a command that cannot be replayed at the target.
    pub(crate) fn command_refusal(&self, command: &Command<'_>) -> Option<String> {
        let spec = match command.spec() {
            Ok(spec) => spec,
            Err(error) => return Some(error.to_string()),
        };
        let name = || spec.name.to_uppercase();
        if spec.group == "search" && !self.map.keeps_indexes() {
            return Some(format!("the command {} ({NO_INDEXES})", name()));
        }
        for database in command.databases(spec) {
            if let Some(cause) = self.database_refusal(database) {
                return Some(format!("the command {} in database {database} ({cause})", name()));
            }
        }
        if spec.name == "restore" {
            let cause = self.payload_refusal(command.args.at(3))?;
            return Some(describe_key(command.database as u64, command.args.at(1), &cause));
        }
        let longest = command.args.iter_from(0).map(<[u8]>::len).max().unwrap_or(0);
        let cause = match self.lacks_dictionary(command) {
            _ if longest > self.pieces.bytes_max => {
                format!("it has {longest} bytes, and the server takes {}", self.pieces.bytes_max)
            }
            true => "the target cannot have its dictionary".into(),
            false => return None,
        };
        Some(format!("the command {} ({cause})", name()))
    }
}

pub(crate) fn size_refusal(
    pieces: PieceLimit,
    encoding: rdb::Encoding,
    value: &[u8],
    expanded_bytes: u64,
) -> Option<String> {
    let is_large = value.len() as u64 + expanded_bytes > pieces.bytes_max as u64;
    is_large.then(|| pieces.refusal(encoding, value))?
}

pub(crate) fn describe_key(database: u64, name: &[u8], cause: &str) -> String {
    format!("the key \"{}\" of database {database} ({cause})", name.escape_ascii())
}
