//! A value of any type: owned, borrowed, and mutably borrowed.

use std::ops::Deref;

use crate::args::Args;
use crate::defrag::{Defrag, Relocate};
use crate::types::{Extension, array};
use crate::value::{
    ExpiringHash, ExpiringSet, Hash, HashRef, List, LiveMembers, Set, Stream, Text, ZSet,
};

/// An owned value outside an entry.
pub enum Value {
    Integer(i64),
    /// A string that is kept apart from its key; `OBJECT ENCODING` says `raw`.
    Raw(Text),
    List(List),
    Set(Set),
    Hash(Hash),
    ZSet(ZSet),
    Stream(Box<Stream>),
    ExpiringHash(Box<ExpiringHash>),
    ExpiringSet(Box<ExpiringSet>),
    Extension(Extension),
}

#[derive(Clone, Copy)]
pub enum ValueRef<'a> {
    Integer(i64),
    /// Shares the allocation with its key.
    Embedded(&'a [u8]),
    Raw(&'a Text),
    List(&'a List),
    Set(&'a Set),
    Hash(HashRef<'a>),
    ZSet(&'a ZSet),
    Stream(&'a Stream),
    ExpiringHash(&'a ExpiringHash),
    ExpiringSet(&'a ExpiringSet),
    Extension(&'a Extension),
}

/// A pattern for every encoding of a string. Matches on types use it instead of a wildcard, so that
/// the compiler finds each place that a new type affects.
macro_rules! strings {
    () => {
        ValueRef::Integer(_) | ValueRef::Embedded(_) | ValueRef::Raw(_)
    };
}

/// A pattern for lists, sorted sets, and sets and hashes without deadlines.
macro_rules! collections {
    () => {
        ValueRef::List(_) | ValueRef::Set(_) | ValueRef::Hash(_) | ValueRef::ZSet(_)
    };
}

/// A pattern for hashes and sets whose parts may have deadlines.
macro_rules! expiring {
    () => {
        ValueRef::ExpiringHash(_) | ValueRef::ExpiringSet(_)
    };
}
pub(crate) use {collections, expiring, strings};

impl<'a> ValueRef<'a> {
    /// Whether the value may have a timer, or blocked readers that must notice its removal.
    #[inline(always)]
    pub(crate) fn has_dependents(self) -> bool {
        match self {
            ValueRef::Stream(_) | expiring!() => true,
            ValueRef::Extension(value) => value.is(&crate::types::series::TYPE),
            strings!() | collections!() => false,
        }
    }

    /// The least cluster version in which the value may be logged.
    pub(crate) fn cluster_version(self) -> u16 {
        match self {
            ValueRef::Extension(value) => value.kind().cluster_version(),
            ValueRef::ExpiringSet(_) => super::MEMBER_DEADLINES_VERSION,
            _ => 1,
        }
    }

    /// Redis has these in a type of its own, although they are an extension type here.
    pub(crate) fn is_array(self) -> bool {
        matches!(self, ValueRef::Extension(value) if value.is(&array::TYPE))
    }

    /// The uncompressed memory size, as an estimate of the work to write or copy the value.
    pub fn plain_bytes(self) -> usize {
        match self {
            ValueRef::List(list) => list.plain_bytes(),
            ValueRef::Hash(hash) => hash.plain_bytes(),
            strings!()
            | ValueRef::Set(_)
            | ValueRef::ZSet(_)
            | ValueRef::Stream(_)
            | expiring!()
            | ValueRef::Extension(_) => self.memory_bytes(),
        }
    }

    /// The number of members, fields or entries. A string counts by its length.
    pub fn elements(self) -> usize {
        match self {
            ValueRef::Integer(_) | ValueRef::Embedded(_) => 1,
            ValueRef::Raw(text) => text.len().div_ceil(crate::limits::STRING_ELEMENT_BYTES),
            ValueRef::List(list) => list.len(),
            ValueRef::Set(set) => set.len(),
            ValueRef::Hash(hash) => hash.len(),
            ValueRef::ZSet(zset) => zset.len(),
            ValueRef::Stream(stream) => {
                stream.len() + stream.groups().map(|it| it.pending_count()).sum::<usize>()
            }
            ValueRef::ExpiringHash(hash) => hash.element_count(),
            ValueRef::ExpiringSet(set) => set.element_count(),
            ValueRef::Extension(value) => value.elements(),
        }
    }

    /// Prefetches the member that each command will look up. Each item holds the arguments after
    /// the key.
    pub fn prefetch_members<'w>(self, commands: impl Iterator<Item = Args<'w>>) {
        match self {
            ValueRef::Set(set) => set.prefetch_all(commands.filter_map(|words| words.get(0))),
            ValueRef::Hash(hash) => hash.prefetch_all(commands.filter_map(|words| words.get(0))),
            ValueRef::ZSet(zset) => {
                zset.prefetch_all(commands.filter_map(|words| words.iter_from(0).last()));
            }
            strings!()
            | ValueRef::List(_)
            | ValueRef::Stream(_)
            | expiring!()
            | ValueRef::Extension(_) => {}
        }
    }

    /// Memory used outside the entry. O(1), since every value tracks its own size.
    #[inline]
    pub fn memory_bytes(self) -> usize {
        match self {
            ValueRef::Integer(_) | ValueRef::Embedded(_) => 0,
            ValueRef::Raw(text) => text.memory_bytes(),
            ValueRef::List(list) => list.memory_bytes(),
            ValueRef::Set(set) => set.memory_bytes(),
            ValueRef::Hash(hash) => hash.memory_bytes(),
            ValueRef::ZSet(zset) => zset.memory_bytes(),
            ValueRef::Stream(stream) => stream.memory_bytes(),
            ValueRef::ExpiringHash(hash) => hash.memory_bytes(),
            ValueRef::ExpiringSet(set) => set.memory_bytes(),
            ValueRef::Extension(value) => value.memory_bytes(),
        }
    }

    /// The deadlines of a hash's fields or of a set's members, unless it has the plain type.
    pub fn deadlines(self) -> Option<&'a ZSet> {
        match self {
            ValueRef::ExpiringHash(hash) => Some(hash.deadlines()),
            ValueRef::ExpiringSet(set) => Some(set.deadlines()),
            strings!() | collections!() | ValueRef::Stream(_) | ValueRef::Extension(_) => None,
        }
    }

    /// Whether a field or a member has a deadline.
    pub fn has_deadlines(self) -> bool {
        self.deadlines().is_some_and(|it| !it.is_empty())
    }

    /// The value without the deadlines of its parts.
    pub fn plain(self) -> ValueRef<'a> {
        match self {
            ValueRef::ExpiringHash(hash) => ValueRef::Hash(hash.plain().view()),
            ValueRef::ExpiringSet(set) => ValueRef::Set(set.plain()),
            other => other,
        }
    }

    /// The unexpired members of a set of either type.
    #[inline]
    pub(crate) fn members(self, now_ms: i64) -> Option<LiveMembers<'a>> {
        match self {
            ValueRef::Set(set) => Some(set.into()),
            ValueRef::ExpiringSet(set) => Some(set.live(now_ms)),
            _ => None,
        }
    }

    /// An independent copy.
    pub fn to_value(self) -> Value {
        match self {
            ValueRef::Integer(integer) => Value::Integer(integer),
            ValueRef::Embedded(text) => Value::Raw(Text::from(text)),
            ValueRef::Raw(bytes) => Value::Raw(bytes.clone()),
            ValueRef::List(list) => Value::List(list.clone()),
            ValueRef::Set(set) => Value::Set(set.clone()),
            ValueRef::Hash(hash) => Value::Hash(hash.to_hash()),
            ValueRef::ZSet(zset) => Value::ZSet(zset.clone()),
            ValueRef::Stream(stream) => Value::Stream(Box::new(stream.clone())),
            ValueRef::ExpiringHash(hash) => Value::ExpiringHash(Box::new(hash.clone())),
            ValueRef::ExpiringSet(set) => Value::ExpiringSet(Box::new(set.clone())),
            ValueRef::Extension(value) => Value::Extension(value.snapshot()),
        }
    }
}

impl Value {
    pub fn view(&self) -> ValueRef<'_> {
        match self {
            Value::Integer(integer) => ValueRef::Integer(*integer),
            Value::Raw(bytes) => ValueRef::Raw(bytes),
            Value::List(list) => ValueRef::List(list),
            Value::Set(set) => ValueRef::Set(set),
            Value::Hash(hash) => ValueRef::Hash(hash.view()),
            Value::ZSet(zset) => ValueRef::ZSet(zset),
            Value::Stream(stream) => ValueRef::Stream(stream),
            Value::ExpiringHash(hash) => ValueRef::ExpiringHash(hash),
            Value::ExpiringSet(set) => ValueRef::ExpiringSet(set),
            Value::Extension(value) => ValueRef::Extension(value),
        }
    }

    /// Memory used outside the entry.
    pub fn memory_bytes(&self) -> usize {
        self.view().memory_bytes()
    }
}

pub enum ValueMut<'a> {
    Integer(&'a mut i64),
    Embedded(&'a mut [u8]),
    Raw(&'a mut Text),
    List(&'a mut List),
    Set(&'a mut Set),
    Hash(&'a mut Hash),
    /// Can be changed only through a copy.
    EmbeddedHash,
    ZSet(&'a mut ZSet),
    Stream(&'a mut Stream),
    ExpiringHash(&'a mut ExpiringHash),
    ExpiringSet(&'a mut ExpiringSet),
    Extension(&'a mut Extension),
}

impl Value {
    pub fn as_mut(&mut self) -> ValueMut<'_> {
        match self {
            Value::Integer(integer) => ValueMut::Integer(integer),
            Value::Raw(bytes) => ValueMut::Raw(bytes),
            Value::List(list) => ValueMut::List(list),
            Value::Set(set) => ValueMut::Set(set),
            Value::Hash(hash) => ValueMut::Hash(hash),
            Value::ZSet(zset) => ValueMut::ZSet(zset),
            Value::Stream(stream) => ValueMut::Stream(stream),
            Value::ExpiringHash(hash) => ValueMut::ExpiringHash(hash),
            Value::ExpiringSet(set) => ValueMut::ExpiringSet(set),
            Value::Extension(value) => ValueMut::Extension(value),
        }
    }
}

impl Relocate for ValueMut<'_> {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        match self {
            ValueMut::Integer(_) | ValueMut::Embedded(_) | ValueMut::EmbeddedHash => true,
            ValueMut::Raw(value) => value.relocate(defrag),
            ValueMut::List(value) => value.relocate(defrag),
            ValueMut::Set(value) => value.relocate(defrag),
            ValueMut::Hash(value) => value.relocate(defrag),
            ValueMut::ZSet(value) => value.relocate(defrag),
            ValueMut::Stream(value) => value.relocate(defrag),
            ValueMut::ExpiringHash(value) => value.relocate(defrag),
            ValueMut::ExpiringSet(value) => value.relocate(defrag),
            ValueMut::Extension(value) => value.relocate(defrag),
        }
    }
}

/// A string value; integers are kept as such and printed on demand.
#[derive(Clone, Copy)]
pub enum StringRef<'a> {
    Integer(i64),
    Bytes(&'a [u8]),
}

/// A string's bytes. An integer is formatted into an inline buffer.
pub enum StringBytes<'a> {
    Digits { text: [u8; 20], len: u8 },
    Bytes(&'a [u8]),
}

impl<'a> StringRef<'a> {
    pub fn bytes(self) -> StringBytes<'a> {
        match self {
            StringRef::Bytes(bytes) => StringBytes::Bytes(bytes),
            StringRef::Integer(integer) => {
                let mut buffer = itoa::Buffer::new();
                let digits = buffer.format(integer).as_bytes();
                let mut text = [0; 20];
                text[..digits.len()].copy_from_slice(digits);
                StringBytes::Digits { text, len: digits.len() as u8 }
            }
        }
    }
}

impl Deref for StringBytes<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            StringBytes::Bytes(bytes) => bytes,
            StringBytes::Digits { text, len } => &text[..usize::from(*len)],
        }
    }
}

/// The name that TYPE reports.
pub fn type_name(value: ValueRef<'_>) -> &'static str {
    match value {
        ValueRef::Integer(_) | ValueRef::Embedded(_) | ValueRef::Raw(_) => "string",
        ValueRef::List(_) => "list",
        ValueRef::Set(_) | ValueRef::ExpiringSet(_) => "set",
        ValueRef::Hash(_) | ValueRef::ExpiringHash(_) => "hash",
        ValueRef::ZSet(_) => "zset",
        ValueRef::Stream(_) => "stream",
        ValueRef::Extension(value) => value.kind().name,
    }
}

/// The name that OBJECT ENCODING reports.
pub(crate) fn encoding_of(value: ValueRef<'_>) -> &'static str {
    match value {
        ValueRef::List(list) => list.encoding(),
        ValueRef::Set(set) => set.encoding(),
        ValueRef::Hash(hash) => hash.encoding(),
        ValueRef::ExpiringHash(hash) => hash.encoding(),
        ValueRef::ExpiringSet(set) => set.encoding(),
        ValueRef::ZSet(zset) => zset.encoding(),
        ValueRef::Stream(_) => "stream",
        ValueRef::Extension(_) if value.is_array() => "sliced-array",
        ValueRef::Extension(_) => "raw",
        strings!() => string_encoding(value).unwrap_or("raw"),
    }
}

/// The name that OBJECT ENCODING reports for a string.
pub(crate) fn string_encoding(value: ValueRef<'_>) -> Option<&'static str> {
    match value {
        ValueRef::Integer(_) => Some("int"),
        ValueRef::Embedded(text) if text.len() <= crate::limits::EMBSTR_BYTES_MAX => Some("embstr"),
        ValueRef::Embedded(_) | ValueRef::Raw(_) => Some("raw"),
        _ => None,
    }
}
