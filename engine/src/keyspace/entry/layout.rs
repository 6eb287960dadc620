//! The header of an entry, and the sizes of its parts.

use std::alloc::Layout;

use super::Value;
use crate::limits::{EMBEDDED_HASH_BYTES_MAX, EMBEDDED_STRING_BYTES_MAX};
use crate::table::alloc_size;

#[repr(C)]
pub(super) struct Header {
    /// Low 8 bits: [`Kind`] or a length; high 24 bits: access clock.
    pub kind_access: u32,
    /// Bit 31: an expiry follows; bit 30: a slot ends the entry; the rest: length of the key.
    pub key_len: u32,
}

pub(super) const EXPIRES: u32 = 1 << 31;
pub(super) const HAS_SLOT: u32 = 1 << 30;
const ALIGN: usize = 8;
const _: () = assert!(Kind::Embedded as usize == EMBEDDED_STRING_BYTES_MAX);
const _: () = assert!(EMBEDDED_HASH_BYTES_MAX <= u8::MAX as usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    /// Lower values also mean `Embedded`: the byte is the string's length.
    Embedded = EMBEDDED_STRING_BYTES_MAX as u8,
    EmbeddedHash,
    /// The value is only on disk.
    Cold,
    /// This kind and the following have a payload.
    Integer,
    Raw,
    List,
    Set,
    Hash,
    ZSet,
    Stream,
    ExpiringHash,
    ExpiringSet,
    Extension,
}

pub(super) fn kind_of(value: &Value) -> Kind {
    match value {
        Value::Integer(_) => Kind::Integer,
        Value::Raw(_) => Kind::Raw,
        Value::List(_) => Kind::List,
        Value::Set(_) => Kind::Set,
        Value::Hash(_) => Kind::Hash,
        Value::ZSet(_) => Kind::ZSet,
        Value::Stream(_) => Kind::Stream,
        Value::ExpiringHash(_) => Kind::ExpiringHash,
        Value::ExpiringSet(_) => Kind::ExpiringSet,
        Value::Extension(_) => Kind::Extension,
    }
}

pub(super) const fn payload_offset(expires: bool) -> usize {
    size_of::<Header>() + if expires { size_of::<i64>() } else { 0 }
}

pub(super) const fn has_payload(kind: Kind) -> bool {
    kind as u8 >= Kind::Integer as u8
}

pub(super) const fn payload_size(kind: Kind) -> usize {
    if has_payload(kind) { size_of::<u64>() } else { 0 }
}

pub(super) fn entry_size(kind: Kind, expires: bool, key_len: usize, embedded: usize) -> usize {
    alloc_size(payload_offset(expires) + payload_size(kind) + key_len + embedded)
}

pub(super) fn embedded_size(expires: bool, key_len: usize, embedded: usize) -> usize {
    entry_size(Kind::Embedded, expires, key_len, embedded)
}

pub(super) fn entry_layout(kind: Kind, expires: bool, key_len: usize, embedded: usize) -> Layout {
    let size = entry_size(kind, expires, key_len, embedded);
    Layout::from_size_align(size, ALIGN).expect("an entry is far smaller than isize::MAX")
}
