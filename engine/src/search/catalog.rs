//! Index definitions and aliases. `effect/FORMAT.md` describes their records.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use search::limits::{DEFINITION_BYTES_MAX, INDEXES_MAX};
use search::request::{Command, Request};
use search::schema::{KeyType, Schema};
use smallvec::SmallVec;

use super::lexicon::{self, DICTIONARY, GROUPS_BY_WORD, PairSet, WORDS_BY_GROUP};
use crate::args::Args;
use crate::error::CommandError;
use crate::keyspace::Shard;
use crate::reply::Reply;
use crate::system::{Bytes, Edit, Records, Section, Table};

/// The first byte of a record's name.
const INDEX: u8 = b'i';
const ALIAS: u8 = b'a';

/// Redis's spelling varies with the command, and clients compare it exactly.
pub(crate) const UNKNOWN: &str = "Unknown index name";
pub(crate) const UNKNOWN_TO_DROP: &str = "Unknown Index name";

/// The parsed definitions of one state of the system keyspace.
#[derive(Default)]
pub struct Catalog {
    pub(crate) table: Table,
    /// By name.
    schemas: Vec<Arc<Schema>>,
    pub(super) prefixes: Arc<Prefixes>,
}

/// Finds the indexes that cover a key, by their positions in the catalog.
#[derive(Default)]
pub(super) struct Prefixes {
    /// Nothing depends on its order.
    indexes: HashMap<SmallVec<u8, 16>, SmallVec<usize, 2>>,
    /// The distinct lengths of the prefixes, ascending.
    lengths: Vec<usize>,
}

impl Prefixes {
    /// `removed` are positions in the old catalog, and `added` in the new one. Both ascend.
    fn updated(&self, schemas: &[Arc<Schema>], removed: &[usize], added: &[usize]) -> Prefixes {
        let kept = Vec::from_iter((0..schemas.len()).filter(|at| added.binary_search(at).is_err()));
        let mut indexes = self.indexes.clone();
        indexes.retain(|_, positions| {
            positions.retain_mut(|at| {
                removed.binary_search(at).err().map(|before| *at = kept[*at - before]).is_some()
            });
            !positions.is_empty()
        });
        for at in added {
            for prefix in &schemas[*at].prefixes {
                indexes.entry(prefix[..].into()).or_default().push(*at);
            }
        }
        let mut lengths = BTreeSet::new();
        lengths.extend(indexes.keys().map(SmallVec::len));
        Prefixes { indexes, lengths: lengths.into_iter().collect() }
    }

    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.lists(key).next().is_some()
    }

    pub(crate) fn covering(&self, key: &[u8]) -> SmallVec<usize, 4> {
        let mut all = SmallVec::new();
        self.lists(key).for_each(|list| all.extend(list));
        all.sort_unstable();
        all.dedup();
        all
    }

    fn lists(&self, key: &[u8]) -> impl Iterator<Item = &SmallVec<usize, 2>> {
        let prefixes = self.lengths.iter().map_while(|len| key.get(..*len));
        prefixes.filter_map(|prefix| self.indexes.get(prefix))
    }
}

impl Catalog {
    /// The catalog of `records`, if it differs from this one.
    pub fn updated(&self, records: &Records) -> Option<Catalog> {
        let table =
            Some(records.table(Section::Indexes)).filter(|it| !Arc::ptr_eq(it, &self.table))?;
        let outdated = definitions_not_in(&self.table, table);
        let removed = Vec::from_iter(outdated.filter_map(|it| search(&self.schemas, it.0).ok()));
        let (mut schemas, mut added) = (self.schemas.clone(), Vec::new());
        removed.iter().rev().for_each(|at| _ = schemas.remove(*at));
        for (name, record) in definitions_not_in(table, &self.table) {
            let parsed = Schema::parse(name, &Schema::arguments_of(record));
            if let (Ok(schema), Err(at)) = (parsed, search(&schemas, name)) {
                schemas.insert(at, Arc::new(schema));
                added.push(at);
            }
        }
        Some(Catalog {
            prefixes: self.prefixes.updated(&schemas, &removed, &added).into(),
            schemas,
            table: table.clone(),
        })
    }

    pub fn schemas(&self) -> impl ExactSizeIterator<Item = &Arc<Schema>> {
        self.schemas.iter()
    }

    /// Each alias, with the name of its index.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        of_kind(self.table.iter(), ALIAS)
    }

    /// By name or alias.
    pub fn find(&self, name: &[u8]) -> Option<&Arc<Schema>> {
        self.named(name).or_else(|| self.named(resolve(&self.table, name)?.0))
    }

    pub(super) fn named(&self, name: &[u8]) -> Option<&Arc<Schema>> {
        search(&self.schemas, name).ok().map(|at| &self.schemas[at])
    }

    /// The index that FT.CREATE would define, if its arguments are valid.
    pub fn proposed(args: Args<'_>) -> Option<Arc<Schema>> {
        Schema::parse(args.at(1), &args.iter_from(2).collect::<Vec<_>>()).ok().map(Arc::new)
    }

    /// Whether this is FT.DROPINDEX of a TEMPORARY index, which deletes its documents without DD.
    pub fn drops_temporary(&self, command: &str, args: Args<'_>) -> bool {
        command == "ft.dropindex"
            && args.len() == 2
            && self.find(args.at(1)).is_some_and(|it| it.idle_ms.is_some())
    }

    pub fn contains(&self, schema: &Schema) -> bool {
        self.named(&schema.name).is_some_and(|it| it.id == schema.id)
    }

    /// Parses a query of a client of database `db`. It has the default settings.
    pub fn request(
        &self,
        command: Command,
        db: u16,
        args: Args<'_>,
    ) -> Result<Request, CommandError> {
        self.request_in(Default::default(), command, db, args)
    }

    pub(crate) fn request_in(
        &self,
        defaults: super::Defaults,
        command: Command,
        db: u16,
        args: Args<'_>,
    ) -> Result<Request, CommandError> {
        if db != 0 && self.find(args.at(1)).is_some() {
            return Err(CommandError::new("Indexes can be used only in database 0"));
        }
        let schema = self.find(args.at(1)).ok_or_else(|| match command {
            Command::Info | Command::TagValues => CommandError::new(UNKNOWN),
            Command::SpellCheck => CommandError::new(UNKNOWN_TO_DROP),
            _ => no_such_index(args.at(1)),
        })?;
        Request::parse_in(defaults, schema.clone(), command, &args.iter_from(2).collect::<Vec<_>>())
            .and_then(|request| self.with_lexicon(request, &schema.name))
            .map_err(CommandError::from_text)
    }

    fn with_lexicon(&self, mut request: Request, index: &[u8]) -> search::Result<Request> {
        request.add_synonyms(&|word| lexicon::synonyms(&self.table, index, word))?;
        for dictionary in &mut request.spelling.dictionaries {
            let set = PairSet { table: &self.table, kind: DICTIONARY, owner: &dictionary.name };
            dictionary.parts = set.parts().map(|(_, record)| record.clone()).collect();
            if dictionary.parts.is_empty() {
                let name = &dictionary.name[..dictionary.name.len().min(256)];
                return Err(format!("Dict does not exist: {}", name.escape_ascii()));
            }
        }
        Ok(request)
    }

    /// The commands that create the indexes, aliases, synonyms and dictionaries of `records`.
    pub fn commands(records: &Records) -> Vec<Vec<&[u8]>> {
        let table = records.table(Section::Indexes);
        let indexes = of_kind(table.iter(), INDEX).map(|(name, record)| {
            [vec![b"FT.CREATE", name], Schema::arguments_of(record)].concat()
        });
        indexes
            .chain(
                of_kind(table.iter(), ALIAS).map(|(alias, name)| vec![b"FT.ALIASADD", alias, name]),
            )
            .chain(lexicon::commands(table))
            .collect()
    }
}

impl std::fmt::Debug for Catalog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} indexes", self.schemas.len())
    }
}

/// The changes that a command makes to the definitions in the first shard.
pub fn definition_edits(
    first: &Shard,
    db: u16,
    command: &str,
    args: Args<'_>,
) -> Result<Vec<Edit>, CommandError> {
    let table = first.system.records().table(Section::Indexes);
    let words = args.iter_from(2).collect::<Vec<_>>();
    let edits = match db {
        _ if is_dictionary_edit(command) => {
            lexicon::edit_dictionary(table, args.at(1), &words, command == "ft.dictadd")
        }
        0 => edits(table, command, args.at(1), &words),
        _ if command == "ft.create" => Err("Cannot create index on db != 0".into()),
        _ => Err(UNKNOWN_TO_DROP.into()),
    };
    edits.map_err(CommandError::from_text)
}

/// Whether this binary can read a record, which a newer one may have written.
pub(crate) fn is_readable_record(name: &[u8], record: &[u8]) -> bool {
    match name {
        [INDEX, name @ ..] => Schema::parse(name, &Schema::arguments_of(record)).is_ok(),
        [ALIAS | DICTIONARY | GROUPS_BY_WORD | WORDS_BY_GROUP, ..] => true,
        _ => false,
    }
}

/// Writes the reply of a command whose [`definition_edits`] are about to be made.
pub fn write_edit_reply(reply: &mut Reply<'_>, first: &Shard, command: &str, edits: &[Edit]) {
    let table = first.system.records().table(Section::Indexes);
    match is_dictionary_edit(command) {
        true => reply.count(lexicon::changed_count(table, edits)),
        false => reply.ok(),
    }
}

/// Redis's error begins with the name. A client must not take that for a code, such as MOVED.
fn no_such_index(name: &[u8]) -> CommandError {
    let name = String::from_utf8_lossy(&name[..name.len().min(256)]).replace(char::is_control, " ");
    let is_code = name.trim_start_matches(|it: char| it.is_ascii_uppercase()).starts_with(' ');
    CommandError::from_text(format!("{}{name}: no such index", if is_code { "ERR " } else { "" }))
}

fn is_dictionary_edit(command: &str) -> bool {
    matches!(command, "ft.dictadd" | "ft.dictdel")
}

fn edits(table: &Table, command: &str, name: &[u8], words: &[&[u8]]) -> search::Result<Vec<Edit>> {
    let is = |word: &[u8], wanted: &str| word.eq_ignore_ascii_case(wanted.as_bytes());
    let exists = |kind, name| table.contains_key(&edit(kind, name, None).0);
    let refusal = match (command, words) {
        ("ft.create", _) if resolve(table, name).is_some() => "Index already exists",
        ("ft.create", _) if of_kind(table.iter(), INDEX).count() >= INDEXES_MAX => {
            &format!("A database is limited to {INDEXES_MAX} indexes")
        }
        ("ft.create", _) => return define(name, words),
        ("ft.alter", [_, schema, add, fields @ ..])
            if is(words[0], "skipinitialscan") && is(schema, "schema") && is(add, "add") =>
        {
            return add_fields(resolve(table, name).ok_or(UNKNOWN)?, fields);
        }
        ("ft.alter", [schema, add, fields @ ..]) if is(schema, "schema") && is(add, "add") => {
            return add_fields(resolve(table, name).ok_or(UNKNOWN)?, fields);
        }
        ("ft.alter", _) => "ALTER must be followed by SCHEMA ADD",
        ("ft.dropindex", []) => {
            return Ok(removal(table, resolve(table, name).ok_or(UNKNOWN_TO_DROP)?.0));
        }
        ("ft.synupdate", [group, words @ ..]) => {
            // Synonyms apply when a query is parsed, so there is no scan to skip.
            let words =
                &words[usize::from(words.first().is_some_and(|it| is(it, "skipinitialscan")))..];
            return lexicon::add_synonyms(
                table,
                resolve(table, name).ok_or(UNKNOWN)?.0,
                group,
                words,
            );
        }
        ("ft.aliasadd" | "ft.aliasupdate", _) if name.len() > DEFINITION_BYTES_MAX => {
            &format!("An alias is limited to {DEFINITION_BYTES_MAX} bytes")
        }
        ("ft.aliasdel", _) if exists(ALIAS, name) => return Ok(vec![edit(ALIAS, name, None)]),
        ("ft.aliasdel", _) => "Alias does not exist",
        ("ft.aliasadd", _) if exists(ALIAS, name) => "Alias already exists",
        ("ft.aliasadd" | "ft.aliasupdate", [index]) => {
            match (exists(INDEX, index), exists(INDEX, name)) {
                (false, _) => "Unknown index name (or name is an alias itself)",
                (_, true) => "Alias conflicts with an existing index name",
                _ => return Ok(vec![edit(ALIAS, name, Some(index))]),
            }
        }
        _ => "Unknown argument",
    };
    Err(refusal.into())
}

/// Removes an index, with its aliases and synonyms.
pub(crate) fn removal(table: &Table, name: &[u8]) -> Vec<Edit> {
    let aliases = of_kind(table.iter(), ALIAS).filter(|(_, index)| *index == name);
    let sets = [GROUPS_BY_WORD, WORDS_BY_GROUP].map(|kind| PairSet { table, kind, owner: name });
    let synonyms = sets.into_iter().flat_map(PairSet::parts).map(|(name, _)| (name, None));
    let aliases = aliases.map(|(alias, _)| edit(ALIAS, alias, None));
    aliases.chain(synonyms).chain([edit(INDEX, name, None)]).collect()
}

/// FT.ALTER appends the arguments to the definition, so they must mean the same there as alone.
fn add_fields((name, record): (&[u8], &[u8]), fields: &[&[u8]]) -> search::Result<Vec<Edit>> {
    Schema::parse(name, &[&[&b"SCHEMA"[..]], fields].concat())?;
    let mut old = Schema::arguments_of(record);
    if Schema::parse(name, &old)?.fields.last().is_some_and(|last| last.takes_option(fields)) {
        old.extend([&b"SCHEMA"[..], b"ADD"]);
    }
    define(name, &[&old, fields].concat())
}

fn define(name: &[u8], words: &[&[u8]]) -> search::Result<Vec<Edit>> {
    let schema = Schema::parse(name, words)?;
    let mut paths = schema.fields.iter().filter(|_| schema.key_type == KeyType::Json);
    match paths.find(|field| json::Path::parse(field.identifier.as_bytes()).is_err()) {
        Some(field) => {
            Err(format!("Invalid JSONPath '{}' in attribute '{}'", field.identifier, field.name))
        }
        None => Ok(vec![edit(INDEX, name, Some(&schema.record))]),
    }
}

/// The name and record of an index, by its name or an alias.
fn resolve<'a>(table: &'a Table, name: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let name = table.get(&edit(ALIAS, name, None).0).map_or(name, |it| it);
    Some((name, record_of(table, name)?))
}

pub(super) fn record_of<'a>(table: &'a Table, index: &[u8]) -> Option<&'a Bytes> {
    table.get(&edit(INDEX, index, None).0)
}

/// The name and record of each index that `other` lacks or defines differently, by name.
pub(super) fn definitions_not_in<'a>(
    table: &'a Table,
    other: &'a Table,
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    of_kind(table.difference(other), INDEX)
}

fn search(schemas: &[Arc<Schema>], name: &[u8]) -> Result<usize, usize> {
    schemas.binary_search_by(|it| it.name[..].cmp(name))
}

fn of_kind<'a>(
    records: impl Iterator<Item = (&'a Bytes, &'a Bytes)>,
    kind: u8,
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    let records = records.filter(move |(name, _)| name.first() == Some(&kind));
    records.map(|(name, value)| (&name[1..], &**value))
}

fn edit(kind: u8, name: &[u8], value: Option<&[u8]>) -> Edit {
    ([&[kind], name].concat().into(), value.map(Into::into))
}
