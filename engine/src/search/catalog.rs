//! Index definitions and aliases. `effect/FORMAT.md` describes their records.

use std::collections::BTreeMap;
use std::sync::Arc;

use search::limits::INDEXES_MAX;
use search::request::{Command, Request};
use search::schema::{KeyType, Schema};

use super::CLUSTER_VERSION;
use crate::args::Args;
use crate::error::{CommandError, version_not_raised};
use crate::keyspace::Shard;
use crate::system::{Edit, Records, Section, Table};

/// The first byte of a record's name.
const INDEX: u8 = b'i';
const ALIAS: u8 = b'a';

/// Redis's spelling varies with the command, and clients compare it exactly.
pub(super) const UNKNOWN: &str = "Unknown index name";
pub(super) const UNKNOWN_TO_DROP: &str = "Unknown Index name";

/// The parsed definitions of one state of the system keyspace.
#[derive(Default)]
pub struct Catalog {
    pub(super) table: Table,
    schemas: BTreeMap<Vec<u8>, Arc<Schema>>,
}

impl Catalog {
    /// The catalog of `records`, if it differs from this one.
    pub fn updated(&self, records: &Records) -> Option<Catalog> {
        let table =
            Some(records.table(Section::Indexes)).filter(|it| !Arc::ptr_eq(it, &self.table))?;
        let schemas = of_kind(table, INDEX).filter_map(|(name, record)| {
            let known = self.schemas.get(name).filter(|it| it.record == record).cloned();
            let parse = || Schema::parse(name, &Schema::arguments_of(record)).ok().map(Arc::new);
            Some((name.into(), known.or_else(parse)?))
        });
        Some(Catalog { schemas: schemas.collect(), table: table.clone() })
    }

    pub fn schemas(&self) -> impl ExactSizeIterator<Item = &Arc<Schema>> {
        self.schemas.values()
    }

    /// By name or alias.
    pub fn find(&self, name: &[u8]) -> Option<&Arc<Schema>> {
        self.schemas.get(name).or_else(|| self.schemas.get(resolve(&self.table, name)?.0))
    }

    /// The index that FT.CREATE would define, if its arguments are valid.
    pub fn proposed(args: Args<'_>) -> Option<Arc<Schema>> {
        Schema::parse(args.at(1), &args.iter_from(2).collect::<Vec<_>>()).ok().map(Arc::new)
    }

    pub fn contains(&self, schema: &Schema) -> bool {
        self.schemas.get(&schema.name).is_some_and(|it| it.id == schema.id)
    }

    /// Parses a query of a client of database `db`.
    pub fn request(
        &self,
        command: Command,
        db: u16,
        args: Args<'_>,
    ) -> Result<Request, CommandError> {
        if db != 0 && self.find(args.at(1)).is_some() {
            return Err(CommandError::new("Indexes can be used only in database 0"));
        }
        let schema = self.find(args.at(1)).ok_or_else(|| match command {
            Command::Info | Command::TagValues => CommandError::new(UNKNOWN),
            _ => CommandError::from_text(
                [&args.at(1)[..args.at(1).len().min(256)], b": no such index"].concat(),
            ),
        })?;
        Request::parse(schema.clone(), command, &args.iter_from(2).collect::<Vec<_>>())
            .map_err(CommandError::from_text)
    }

    /// The commands that create the indexes and aliases of `records`.
    pub fn commands(records: &Records) -> Vec<Vec<&[u8]>> {
        let table = records.table(Section::Indexes);
        let indexes = of_kind(table, INDEX).map(|(name, record)| {
            [vec![b"FT.CREATE", name], Schema::arguments_of(record)].concat()
        });
        indexes
            .chain(of_kind(table, ALIAS).map(|(alias, name)| vec![b"FT.ALIASADD", alias, name]))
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
    if first.cluster_version < CLUSTER_VERSION {
        return Err(version_not_raised(CLUSTER_VERSION));
    }
    let (table, words) =
        (first.system.records().table(Section::Indexes), args.iter_from(2).collect::<Vec<_>>());
    match db {
        0 => edits(table, command, args.at(1), &words).map_err(CommandError::from_text),
        _ => Err(CommandError::new(if command == "ft.create" {
            "Cannot create index on db != 0"
        } else {
            UNKNOWN_TO_DROP
        })),
    }
}

fn edits(table: &Table, command: &str, name: &[u8], words: &[&[u8]]) -> search::Result<Vec<Edit>> {
    let is = |word: &[u8], wanted: &str| word.eq_ignore_ascii_case(wanted.as_bytes());
    let exists = |kind, name| table.contains_key(&edit(kind, name, None).0);
    let refusal = match (command, words) {
        ("ft.create", _) if resolve(table, name).is_some() => "Index already exists",
        ("ft.create", _) if of_kind(table, INDEX).count() >= INDEXES_MAX => {
            &format!("A database is limited to {INDEXES_MAX} indexes")
        }
        ("ft.create", _) => return define(name, words),
        ("ft.alter", [schema, add, fields @ ..]) if is(schema, "schema") && is(add, "add") => {
            let (name, record) = resolve(table, name).ok_or(UNKNOWN)?;
            // Alone, so that its first word is not read as an option of the last field.
            Schema::parse(name, &[&[&b"SCHEMA"[..]], fields].concat())?;
            return define(name, &[&Schema::arguments_of(record), fields].concat());
        }
        ("ft.alter", [option, ..]) if is(option, "skipinitialscan") => {
            "SKIPINITIALSCAN is not supported"
        }
        ("ft.alter", _) => "ALTER must be followed by SCHEMA ADD",
        ("ft.dropindex", []) => {
            return Ok(removal(table, resolve(table, name).ok_or(UNKNOWN_TO_DROP)?.0));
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

/// Removes an index and its aliases.
pub(super) fn removal(table: &Table, name: &[u8]) -> Vec<Edit> {
    let aliases = of_kind(table, ALIAS).filter(|(_, index)| *index == name);
    aliases.map(|(alias, _)| edit(ALIAS, alias, None)).chain([edit(INDEX, name, None)]).collect()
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
    Some((name, table.get(&edit(INDEX, name, None).0)?))
}

fn of_kind(table: &Table, kind: u8) -> impl Iterator<Item = (&[u8], &[u8])> {
    table.iter().filter_map(move |(name, value)| Some((name.strip_prefix(&[kind])?, &**value)))
}

fn edit(kind: u8, name: &[u8], value: Option<&[u8]>) -> Edit {
    ([&[kind], name].concat().into(), value.map(Into::into))
}
