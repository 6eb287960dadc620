//! The records of an RDB file.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::aof;
use crate::args::Args;
use crate::rdb::input::Input;
use crate::rdb::{
    Encoding, RdbError, Result, VALKEY_9, foreign, is_known, kind, module, require, template,
};

/// Types count up from 0, and opcodes down from 255. A type is followed by the name of its key.
const TYPE_MAX: u8 = 63;

/// Redis Enterprise's eviction hint.
const RAM_LRU: u8 = 107;

/// Redis and Valkey number their later opcodes independently.
const TEMPLATE: u8 = 242;
const VALKEY_COMMAND: u8 = 242;
const VALKEY_SLOT_IMPORT: u8 = 243;
const SLOT_SIZES: u8 = 244;
pub(super) const FUNCTIONS: u8 = 245;
const MODULE_STATE: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
pub(super) const PROPERTY: u8 = 250;
pub(super) const TABLE_SIZES: u8 = 251;
pub(super) const EXPIRY_MS: u8 = 252;
const EXPIRY_S: u8 = 253;
pub(super) const DATABASE: u8 = 254;
pub(super) const END: u8 = 255;

const FIRST_VERSION_WITH_CHECKSUM: u16 = 5;

#[derive(Debug, PartialEq, Eq)]
pub enum Record<'a> {
    /// The following keys are in this database.
    Database(u64),
    /// The value follows in the input.
    Key { name: Cow<'a, [u8]>, expires_at_ms: Option<i64>, encoding: Encoding },
    /// A key of an unsupported module type. The value is skipped.
    ModuleKey(Cow<'a, [u8]>),
    /// The source of a library.
    Functions(Cow<'a, [u8]>),
    /// The spelling dictionaries of search, each with its words.
    Dictionaries(Vec<(Vec<u8>, Vec<Vec<u8>>)>),
    /// The checksum, if the writer made one, covers all bytes before its own eight.
    End { checksum: Option<u64> },
    /// A key of a built-in type that Quoring lacks. The value is skipped.
    ForeignKey { name: Cow<'a, [u8]>, description: &'static str },
    /// The encoded field names of later hashes, for [`template::Templates`].
    Template { id: u64, names: &'a [u8] },
}

/// The property that holds one command of [`SearchState`]. Other servers skip unknown properties.
pub(super) const SEARCH_COMMAND: &[u8] = b"quoring-search";

/// What a file says about search indexes.
#[derive(Default)]
pub struct SearchState {
    /// The commands that define Quoring's indexes, aliases, synonyms and dictionaries. Unchecked.
    pub commands: Vec<Vec<Vec<u8>>>,
    /// A module of Redis or Valkey has saved indexes, in a form of its own.
    pub has_foreign_indexes: bool,
    /// The strings in that form, whose layout varies by version. Redis's aliases are among them.
    pub foreign_names: BTreeSet<Vec<u8>>,
}

/// Reads the start of a file and returns its version.
pub fn header(input: &mut Input<'_>) -> Result<u16> {
    let bytes = input.take(9)?;
    let digits = bytes.strip_prefix(b"REDIS").or(bytes.strip_prefix(b"VALKEY"));
    match digits.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok()) {
        Some(version) if is_known(version) => Ok(version),
        Some(version) => Err(RdbError::UnknownVersion(version)),
        None => Err(RdbError::Malformed("header: this is not an RDB file")),
    }
}

/// A property from the first bytes of a file, such as `ctime`.
pub fn property(start: &[u8], wanted: &str) -> Option<String> {
    let mut input = Input::new(start, start.len() as u64);
    header(&mut input).ok()?;
    while input.byte() == Ok(PROPERTY) {
        let (name, value) = (input.string().ok()?, input.string().ok()?);
        if *name == *wanted.as_bytes() {
            return String::from_utf8(value.into()).ok();
        }
    }
    None
}

/// Reads the next record. Hints and statistics before it are skipped.
pub fn record<'a>(input: &mut Input<'a>, version: u16) -> Result<Record<'a>> {
    record_with_search(input, version, &mut SearchState::default())
}

/// Like [`record`]. Adds what precedes the record to `search`, even if it then fails.
pub fn record_with_search<'a>(
    input: &mut Input<'a>,
    version: u16,
    search: &mut SearchState,
) -> Result<Record<'a>> {
    let mut expires_at_ms = None;
    loop {
        foreign::skip_attributes(input, version)?;
        match input.byte()? {
            EXPIRY_MS => expires_at_ms = Some(input.signed(8)?),
            EXPIRY_S => expires_at_ms = Some(input.signed(4)? * 1000),
            IDLE_TIME | RAM_LRU => skip_lengths(input, 1)?,
            TABLE_SIZES => skip_lengths(input, 2)?,
            SLOT_SIZES => skip_lengths(input, 3)?,
            FREQUENCY => input.byte().map(drop)?,
            PROPERTY => {
                let (name, value) = (input.string()?, input.string()?);
                if *name == *SEARCH_COMMAND {
                    search.commands.push(words_of(&value)?);
                }
            }
            MODULE_STATE if module::has_indexes(input.clone())? => {
                search.has_foreign_indexes = true;
                module::collect_names(input, &mut search.foreign_names)?;
            }
            MODULE_STATE => match module::read_state(input)? {
                dictionaries if dictionaries.is_empty() => {}
                dictionaries => return Ok(Record::Dictionaries(dictionaries)),
            },
            TEMPLATE if version < VALKEY_9 => {
                return Ok(Record::Template {
                    id: input.length()?,
                    names: template::names(input)?,
                });
            }
            VALKEY_COMMAND => {
                return Err(RdbError::Unsupported("commands of a forkless sync; use SAVE"));
            }
            VALKEY_SLOT_IMPORT => {
                return Err(RdbError::Unsupported("a slot migration; use SAVE after its end"));
            }
            DATABASE => return input.length().map(Record::Database),
            FUNCTIONS => return input.string().map(Record::Functions),
            END if version < FIRST_VERSION_WITH_CHECKSUM => {
                return Ok(Record::End { checksum: None });
            }
            END => {
                return Ok(Record::End {
                    checksum: Some(input.unsigned(8)?).filter(|sum| *sum != 0),
                });
            }
            kind @ ..=TYPE_MAX => {
                let (name, encoding) = (input.string()?, Encoding { kind, version });
                if kind == kind::MODULE && module::find(input.clone().length()?).is_none() {
                    return module::skip(input).map(|()| Record::ModuleKey(name));
                }
                if let Some(description) = foreign::skip_value(input, encoding)? {
                    return Ok(Record::ForeignKey { name, description });
                }
                return Ok(Record::Key { name, expires_at_ms, encoding });
            }
            kind => return Err(RdbError::UnknownType(kind)),
        }
    }
}

fn words_of(command: &[u8]) -> Result<Vec<Vec<u8>>> {
    let mut ranges = Vec::new();
    let is_whole = aof::command(command, &mut ranges) == Ok(command.len());
    require(is_whole && ranges.len() > 2, "definition of an index")?;
    Ok(Args::new(command, &ranges).iter_from(0).map(Vec::from).collect())
}

fn skip_lengths(input: &mut Input<'_>, count: usize) -> Result<()> {
    (0..count).try_for_each(|_| input.length().map(drop))
}
