//! Decodes effects, the data changes in a log entry. Every length is checked, since the input comes
//! from disk or another node.

use super::{Kind, SAME_KEY, outcome};
pub(crate) use crate::codec::DecodeError;
use crate::codec::Reader;
use crate::value::stream::{Edit, Element};

impl std::fmt::Display for DecodeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            DecodeError::NewerVersion { version } => write!(
                f,
                "effects have format version {version}; this binary supports up to \
                 {}",
                outcome::PAYLOAD_VERSION
            ),
            DecodeError::UnknownKind { kind, offset } => {
                write!(f, "unknown kind of effect {kind} at byte {offset} of the entry")
            }
            DecodeError::Malformed { offset } => {
                write!(f, "malformed effect at byte {offset} of the entry")
            }
        }
    }
}

impl std::error::Error for DecodeError {}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Effect<'a> {
    pub db: u16,
    pub key: &'a [u8],
    pub change: Change<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Change<'a> {
    Delete,
    SetString(&'a [u8]),
    SetStringExpiring {
        at_ms: i64,
        value: &'a [u8],
    },
    SetStringKeep(&'a [u8]),
    Append(&'a [u8]),
    Patch {
        offset: u64,
        bytes: &'a [u8],
    },
    Expire {
        at_ms: i64,
    },
    Persist,
    Put {
        at_ms: i64,
        image: &'a [u8],
    },
    FlushDatabase,
    SwapDatabases {
        other: u64,
    },
    Rename {
        to: &'a [u8],
    },
    HashSet {
        field: &'a [u8],
        value: &'a [u8],
    },
    HashDelete(&'a [u8]),
    HashExpire {
        at_ms: i64,
        field: &'a [u8],
    },
    HashPersist(&'a [u8]),
    ListPushFront(&'a [u8]),
    ListPushBack(&'a [u8]),
    ListPopFront(u64),
    ListPopBack(u64),
    ListSet {
        index: u64,
        element: &'a [u8],
    },
    ListInsert {
        index: u64,
        element: &'a [u8],
    },
    ListRemove {
        index: u64,
        count: u64,
    },
    SetAdd(&'a [u8]),
    SetRemove(&'a [u8]),
    SetExpire {
        at_ms: i64,
        member: &'a [u8],
    },
    SetPersist(&'a [u8]),
    SortedSetAdd {
        score: f64,
        member: &'a [u8],
    },
    SortedSetRemove(&'a [u8]),
    Stream(PackedEdit<'a>),
    /// An edit of the extension type with this id.
    Extension {
        id: u8,
        edit: &'a [u8],
    },
    /// The effect's database is a section of the system keyspace. `None` removes the record.
    System(Option<&'a [u8]>),
    Cut {
        at_ms: i64,
        shards: &'a [u8],
    },
}

/// A stream edit, validated but still encoded. Decoded, it would make every [`Change`] twice as
/// large.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PackedEdit<'a>(&'a [u8]);

impl<'a> PackedEdit<'a> {
    /// Estimates the work from the length. A new stream entry counts as one element.
    pub(crate) fn elements(self) -> usize {
        match self.unpack() {
            Edit::Add { .. } => 1,
            _ => self.0.len().div_ceil(crate::limits::ELEMENT_BYTES_USUAL),
        }
    }

    pub fn unpack(mut self) -> Edit<'a> {
        Edit::take(&mut self.0).expect("the decoder has read these bytes")
    }
}

/// Iterates over the effects of a payload. Stops after an error.
pub struct Decoder<'a> {
    reader: Reader<'a>,
    last: Option<(u16, &'a [u8])>,
    started: bool,
}

impl<'a> Decoder<'a> {
    pub fn new(payload: &'a [u8]) -> Decoder<'a> {
        Decoder { reader: Reader::new(payload), last: None, started: false }
    }

    /// For the rest of a payload, from an effect that names its key.
    pub(super) fn of_tail(effects: &'a [u8]) -> Decoder<'a> {
        Decoder { started: true, ..Decoder::new(effects) }
    }

    /// The end of the last effect in the payload.
    pub fn offset(&self) -> usize {
        self.reader.offset()
    }

    /// Skips effects up to the next outcome. Returns its place in the payload, and its contents.
    pub(super) fn next_outcome(&mut self) -> Option<(std::ops::Range<usize>, &'a [u8])> {
        loop {
            match self.next_head().ok()?? {
                (offset, outcome::CODE) => {
                    let contents = self.reader.bytes().ok()?;
                    return Some((offset..self.reader.offset(), contents));
                }
                (offset, head) => _ = self.effect(offset, head).ok()?,
            }
        }
    }

    /// Passes the outcomes before the next effect to `visit`.
    #[inline(always)]
    pub(crate) fn next_effect(
        &mut self,
        mut visit: impl FnMut(&'a [u8]),
    ) -> Result<Option<Effect<'a>>, DecodeError> {
        loop {
            match self.next_head()? {
                None => return Ok(None),
                Some((_, outcome::CODE)) => visit(self.reader.bytes()?),
                Some((offset, head)) => return self.effect(offset, head).map(Some),
            }
        }
    }

    /// The offset and the first byte of the next effect or outcome.
    #[inline(always)]
    fn next_head(&mut self) -> Result<Option<(usize, u8)>, DecodeError> {
        if self.reader.is_empty() {
            return Ok(None);
        }
        if !self.started {
            self.started = true;
            let version = self.reader.u8()?;
            if version > outcome::PAYLOAD_VERSION {
                return Err(DecodeError::NewerVersion { version });
            }
            if self.reader.is_empty() {
                return Ok(None);
            }
        }
        Ok(Some((self.reader.offset(), self.reader.u8()?)))
    }

    #[inline(always)]
    fn effect(&mut self, offset: usize, head: u8) -> Result<Effect<'a>, DecodeError> {
        if head & SAME_KEY == 0 {
            let db = u16::try_from(self.reader.varint()?)
                .map_err(|_| DecodeError::Malformed { offset })?;
            self.last = Some((db, self.reader.bytes()?));
        }
        let (db, key) = self.last.ok_or(DecodeError::Malformed { offset })?;
        let change = self.change(head & !SAME_KEY, offset)?;
        Ok(Effect { db, key, change })
    }

    fn change(&mut self, kind: u8, offset: usize) -> Result<Change<'a>, DecodeError> {
        const fn is(kind: u8, of: Kind) -> bool {
            kind == of as u8
        }
        let r = &mut self.reader;
        Ok(match kind {
            k if is(k, Kind::Delete) => Change::Delete,
            k if is(k, Kind::SetString) => Change::SetString(r.bytes()?),
            k if is(k, Kind::SetStringExpiring) => {
                Change::SetStringExpiring { at_ms: r.i64()?, value: r.bytes()? }
            }
            k if is(k, Kind::SetStringKeep) => Change::SetStringKeep(r.bytes()?),
            k if is(k, Kind::Append) => Change::Append(r.bytes()?),
            k if is(k, Kind::Patch) => Change::Patch { offset: r.varint()?, bytes: r.bytes()? },
            k if is(k, Kind::Expire) => Change::Expire { at_ms: r.i64()? },
            k if is(k, Kind::Persist) => Change::Persist,
            k if is(k, Kind::Put) => Change::Put { at_ms: r.i64()?, image: r.bytes()? },
            k if is(k, Kind::FlushDatabase) => Change::FlushDatabase,
            k if is(k, Kind::SwapDatabases) => Change::SwapDatabases { other: r.varint()? },
            k if is(k, Kind::Rename) => Change::Rename { to: r.bytes()? },
            k if is(k, Kind::HashSet) => Change::HashSet { field: r.bytes()?, value: r.bytes()? },
            k if is(k, Kind::HashDelete) => Change::HashDelete(r.bytes()?),
            k if is(k, Kind::HashExpire) => {
                Change::HashExpire { at_ms: r.i64()?, field: r.bytes()? }
            }
            k if is(k, Kind::HashPersist) => Change::HashPersist(r.bytes()?),
            k if is(k, Kind::ListPushFront) => Change::ListPushFront(r.bytes()?),
            k if is(k, Kind::ListPushBack) => Change::ListPushBack(r.bytes()?),
            k if is(k, Kind::ListPopFront) => Change::ListPopFront(r.varint()?),
            k if is(k, Kind::ListPopBack) => Change::ListPopBack(r.varint()?),
            k if is(k, Kind::ListSet) => {
                Change::ListSet { index: r.varint()?, element: r.bytes()? }
            }
            k if is(k, Kind::ListInsert) => {
                Change::ListInsert { index: r.varint()?, element: r.bytes()? }
            }
            k if is(k, Kind::ListRemove) => {
                Change::ListRemove { index: r.varint()?, count: r.varint()? }
            }
            k if is(k, Kind::SetAdd) => Change::SetAdd(r.bytes()?),
            k if is(k, Kind::SetRemove) => Change::SetRemove(r.bytes()?),
            k if is(k, Kind::SetExpire) => {
                Change::SetExpire { at_ms: r.i64()?, member: r.bytes()? }
            }
            k if is(k, Kind::SetPersist) => Change::SetPersist(r.bytes()?),
            k if is(k, Kind::SortedSetAdd) => {
                Change::SortedSetAdd { score: r.score()?, member: r.bytes()? }
            }
            k if is(k, Kind::SortedSetRemove) => Change::SortedSetRemove(r.bytes()?),
            k if is(k, Kind::Stream) => Change::Stream(r.edit()?),
            k if is(k, Kind::Extension) => Change::Extension { id: r.u8()?, edit: r.bytes()? },
            k if is(k, Kind::SystemPut) => Change::System(Some(r.bytes()?)),
            k if is(k, Kind::SystemDelete) => Change::System(None),
            k if is(k, Kind::Cut) => Change::Cut { at_ms: r.i64()?, shards: r.bytes()? },
            kind => return Err(DecodeError::UnknownKind { kind, offset }),
        })
    }
}

impl<'a> Iterator for Decoder<'a> {
    type Item = Result<Effect<'a>, DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.next_effect(|_| ()).transpose();
        if matches!(next, Some(Err(_))) {
            self.reader = Reader::new(&[]);
        }
        next
    }
}

impl<'a> Reader<'a> {
    fn edit(&mut self) -> Result<PackedEdit<'a>, DecodeError> {
        let all = self.clone().rest();
        let mut rest = all;
        Edit::take(&mut rest).ok_or(DecodeError::Malformed { offset: self.offset() })?;
        self.take(all.len() - rest.len()).map(PackedEdit)
    }
}
