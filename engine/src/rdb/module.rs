//! Values of Redis modules: a 64-bit id, tagged items, and a zero. An array lacks this frame.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::input::Input;
use super::write::{Format, Output};
use super::{RdbError, Result, kind, require};
use crate::types::{Extension, TYPES, ValueType, array};

const END: u64 = 0;
const SIGNED: u64 = 1;
const UNSIGNED: u64 = 2;
const FLOAT: u64 = 3;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

/// An id has six bits for each character of the type's name, then the encoding version.
const ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: u32 = 10;

/// The type under which Redis saves the definitions of its search indexes.
const REDIS_INDEXES: &str = "ft_index0";

const ERROR_CONTEXT: &str = "data of a module";

pub struct ModuleReader<'i, 'a>(&'i mut Input<'a>);

impl<'a> ModuleReader<'_, 'a> {
    /// The input itself, for a type that belongs to no module.
    pub(crate) fn untagged(&mut self) -> &mut Input<'a> {
        self.0
    }

    /// Redis stores signed integers the same way, in two's complement.
    pub fn unsigned(&mut self) -> Result<u64> {
        require(matches!(self.0.length()?, SIGNED | UNSIGNED), ERROR_CONTEXT)?;
        self.0.length()
    }

    pub fn double(&mut self) -> Result<f64> {
        require(self.0.length()? == DOUBLE, ERROR_CONTEXT)?;
        self.0.unsigned(8).map(f64::from_bits)
    }

    pub fn string(&mut self) -> Result<Cow<'a, [u8]>> {
        require(self.0.length()? == STRING, ERROR_CONTEXT)?;
        self.0.string()
    }
}

/// The output, and the value's key unless it is written for a digest.
pub struct ModuleWriter<'o>(&'o mut Output, Option<&'o [u8]>);

impl ModuleWriter<'_> {
    /// The output itself, for a type that belongs to no module.
    pub(crate) fn untagged(&mut self) -> &mut Output {
        self.0
    }

    /// Writes the value's key. It is empty outside a file.
    pub(crate) fn key(&mut self) {
        self.string(self.1.unwrap_or_default());
    }

    /// A digest omits what Redis does not keep, so that a copy there compares equal.
    pub(crate) fn is_for_digest(&self) -> bool {
        self.1.is_none()
    }

    pub fn unsigned(&mut self, value: u64) {
        self.0.length(UNSIGNED);
        self.0.length(value);
    }

    pub fn double(&mut self, value: f64) {
        self.0.length(DOUBLE);
        self.0.bytes.extend(value.to_le_bytes());
    }

    pub fn string(&mut self, text: &[u8]) {
        self.string_with(text.len(), |out| out.extend_from_slice(text));
    }

    /// A string whose `len` bytes are appended by `write`.
    pub(crate) fn string_with(&mut self, len: usize, write: impl FnOnce(&mut Vec<u8>)) {
        self.0.length(STRING);
        self.0.length(len as u64);
        write(&mut self.0.bytes);
    }
}

/// A value without type byte, version and checksum, for a digest.
pub(crate) fn encode(value: &Extension) -> Vec<u8> {
    let mut out = Output::new(Format::Redis70);
    write(&mut out, None, value);
    out.bytes
}

pub(super) fn write(out: &mut Output, key: Option<&[u8]>, value: &Extension) {
    let kind = value.kind();
    if kind.module.is_none() {
        return (kind.write_rdb)(value, &mut ModuleWriter(out, key));
    }
    out.length(id_of(kind.name, kind.rdb_versions[0]));
    (kind.write_rdb)(value, &mut ModuleWriter(out, key));
    out.length(END);
}

pub(super) fn read(input: &mut Input<'_>) -> Result<Extension> {
    // A reader of a file retries with more input, so truncation is detected before any work.
    skip(&mut input.clone())?;
    let (kind, version) = find(input.length()?).ok_or(RdbError::UnknownType(kind::MODULE))?;
    let value = (kind.read_rdb)(&mut ModuleReader(input), version)?;
    require(input.length()? == END, ERROR_CONTEXT).map(|()| value)
}

pub(super) fn read_array(input: &mut Input<'_>) -> Result<Extension> {
    (array::TYPE.read_rdb)(&mut ModuleReader(input), 0)
}

/// A name and its words.
type Dictionary = (Vec<u8>, Vec<Vec<u8>>);

/// Reads state that a module keeps outside the keys. Returns the dictionaries of search, and skips
/// all other state.
pub(crate) fn read_state(input: &mut Input<'_>) -> Result<Vec<Dictionary>> {
    const AFTER_KEYS: u64 = 2;
    let (mut state, mut dictionaries) = (input.clone(), Vec::new());
    skip(input)?;
    let is_dictionaries = state.length()? == id_of("scdtype00", 1);
    let reader = &mut ModuleReader(&mut state);
    if !is_dictionaries || reader.unsigned()? != AFTER_KEYS {
        return Ok(dictionaries);
    }
    let text = |reader: &mut ModuleReader<'_, '_>| {
        reader.string().map(|it| it.strip_suffix(b"\0").unwrap_or(&it).to_vec())
    };
    for _ in 0..reader.unsigned()? {
        let (name, mut words) = (text(reader)?, Vec::new());
        for _ in 0..reader.unsigned()? {
            words.push(text(reader)?);
            reader.double()?;
        }
        dictionaries.push((name, words));
    }
    Ok(dictionaries)
}

/// Whether a module's state has search indexes. Their count follows the phase of saving, and in
/// Valkey the module's version.
pub(crate) fn has_indexes(mut state: Input<'_>) -> Result<bool> {
    let id = state.length()? >> VERSION_BITS << VERSION_BITS;
    let modules = [(REDIS_INDEXES, 1), ("Vk-Search", 2)];
    let Some((_, position)) = modules.into_iter().find(|(name, _)| id_of(name, 0) == id) else {
        return Ok(false);
    };
    let mut count = 0;
    for _ in 0..=position {
        if !matches!(state.length()?, SIGNED | UNSIGNED) {
            return Ok(false);
        }
        count = state.length()?;
    }
    Ok(count > 0)
}

/// The type and encoding version of an id, if they are supported.
pub(crate) fn find(id: u64) -> Option<(&'static ValueType, u16)> {
    let version = (id % (1 << VERSION_BITS)) as u16;
    let kind = TYPES.iter().find(|kind| id_of(kind.name, version) == id)?;
    kind.rdb_versions.contains(&version).then_some((kind, version))
}

pub(crate) fn skip(input: &mut Input<'_>) -> Result<()> {
    walk(input, |input| input.skip_string().map(drop))
}

/// Skips the indexes of a module. Keeps the strings of Redis's, which end with a zero byte.
pub(crate) fn collect_names(input: &mut Input<'_>, names: &mut BTreeSet<Vec<u8>>) -> Result<()> {
    // Valkey saves the contents of its indexes too.
    if input.clone().length()? >> VERSION_BITS != id_of(REDIS_INDEXES, 0) >> VERSION_BITS {
        return skip(input);
    }
    walk(input, |input| {
        names.extend(input.string()?.strip_suffix(b"\0").map(Vec::from));
        Ok(())
    })
}

fn walk(
    input: &mut Input<'_>,
    mut read_string: impl FnMut(&mut Input<'_>) -> Result<()>,
) -> Result<()> {
    input.length()?;
    loop {
        match input.length()? {
            END => return Ok(()),
            SIGNED | UNSIGNED => input.length().map(drop)?,
            FLOAT => input.take(4).map(drop)?,
            DOUBLE => input.take(8).map(drop)?,
            STRING => read_string(input)?,
            _ => return Err(RdbError::Malformed(ERROR_CONTEXT)),
        }
    }
}

fn id_of(name: &str, version: u16) -> u64 {
    let digits = name.bytes().filter_map(|letter| memchr::memchr(letter, ALPHABET));
    digits.fold(0, |id, digit| id << 6 | digit as u64) << VERSION_BITS | u64::from(version)
}
