//! A key and its value in one allocation: the thing a database's table points to.
//!
//! ```text
//! header:          kind:u8 access:u24 | expires:bit31 slot:bit30 key_len:u30 | [expires_at:i64]
//! embedded string: header | key | value      (the byte of the kind is the value's length)
//! embedded hash:   header | key | length:u8 | packed pairs
//! other kinds:     header | payload | key    (8 bytes: an integer or an owned pointer)
//! cold:            header | key
//! ```
//! A cold entry ends with a slot that refers to the value on disk, and any other may.
//! The allocation takes a whole class of the allocator, so that an embedded value can change its
//! length in place as long as it stays in its class.
#![allow(unsafe_code)]
// JUSTIFICATION: safe layouts cost an extra allocation or 16 more bytes per key (`Box<[u8]>` is a
// fat pointer, and a value enum takes 16 bytes). Measured with a 16-byte key and value, an entry
// takes 53 bytes, against 69 in the best comparable server.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::NonNull;

use super::access::AccessClock;
use super::seam::Slot;
use crate::defrag::{Defrag, Relocate};
use crate::limits::{EMBEDDED_HASH_BYTES_MAX, EMBEDDED_STRING_BYTES_MAX};
use crate::number::parse_i64;
use crate::rng::Rng;
use crate::table::Noted;
use crate::types::Extension;
pub(crate) use crate::types::value::ValueMut;
pub use crate::types::value::{Value, ValueRef};
use crate::value::{ExpiringHash, ExpiringSet, Hash, HashRef, List, Set, Stream, Text, ZSet};

mod layout;
mod slot;
mod small_hash;

use layout::{
    EXPIRES, HAS_SLOT, Header, Kind, embedded_size, entry_layout, has_payload, kind_of,
    payload_offset, payload_size,
};

/// The result of replacing a value.
#[derive(Default)]
pub struct Replaced {
    /// The old value, if freeing it may be slow.
    pub old: Option<Value>,
    /// The change in memory use, in bytes.
    pub grown: isize,
}

/// An owned entry: 8 bytes, with a niche for `Option`. The pointer tag holds the table's hint.
#[repr(transparent)]
pub struct Entry(Noted);

// SAFETY: an entry owns its allocation alone and what it points to is Send; it moves with its
// shard.
unsafe impl Send for Entry {}

impl crate::table::Entry for Entry {
    fn key(&self) -> &[u8] {
        Entry::key(self)
    }

    #[inline]
    fn hint(&self) -> u16 {
        self.0.note()
    }

    #[inline]
    fn set_hint(&mut self, hint: u16) {
        self.0 = self.0.with_note(hint);
    }
}

impl Entry {
    /// Creates a string as SET does: integer-encoded if possible, otherwise embedded if short.
    pub fn string(key: &[u8], value: &[u8], expires_at_ms: Option<i64>) -> Entry {
        match parse_i64(value) {
            Some(integer) => Entry::new(key, Value::Integer(integer), expires_at_ms),
            None => Entry::text(key, value, expires_at_ms),
        }
    }

    /// A string that stays text even if it reads as an integer.
    pub fn text(key: &[u8], value: &[u8], expires_at_ms: Option<i64>) -> Entry {
        if value.len() > EMBEDDED_STRING_BYTES_MAX {
            return Entry::new(key, Value::Raw(Text::from(value)), expires_at_ms);
        }
        let mut entry = Entry::allocate(Kind::Embedded, key, expires_at_ms, value.len());
        entry.embedded_mut().copy_from_slice(value);
        entry
    }

    pub fn new(key: &[u8], value: Value, expires_at_ms: Option<i64>) -> Entry {
        if let Some(packed) = small_hash::embeddable(value.view()) {
            let mut entry =
                Entry::allocate(Kind::EmbeddedHash, key, expires_at_ms, 1 + packed.len());
            // SAFETY: the allocation was sized for `packed`.
            unsafe { entry.write_embedded_hash(packed) };
            return entry;
        }
        let entry = Entry::allocate(kind_of(&value), key, expires_at_ms, 0);
        // SAFETY: every kind that `kind_of` gives has an aligned payload of 8 bytes.
        unsafe { write_value(entry.payload(), value) };
        entry
    }

    pub fn key(&self) -> &[u8] {
        // SAFETY: `key_len` bytes after the payload were written when the entry was made.
        unsafe { std::slice::from_raw_parts(self.key_start(), self.key_len()) }
    }

    pub fn expires_at_ms(&self) -> Option<i64> {
        let has_expiry = self.header().key_len & EXPIRES != 0;
        // SAFETY: the bit says that an i64 follows the header.
        has_expiry.then(|| unsafe { self.start().add(1).cast::<i64>().read() })
    }

    /// Sets or clears the expiry. The entry moves in memory when it gains or loses one. Returns the
    /// change in memory use.
    pub(crate) fn set_expires_at_ms(&mut self, at_ms: Option<i64>) -> isize {
        match (self.expires_at_ms(), at_ms) {
            (None, None) => 0,
            (Some(_), Some(at_ms)) => {
                // SAFETY: the entry has room for an expiry, as it has one.
                unsafe { self.start().add(1).cast::<i64>().write(at_ms) };
                0
            }
            _ => {
                let before = self.allocated_bytes();
                if self.has_slot() {
                    let slot = self.take_slot();
                    self.reallocate(at_ms, slot);
                    return self.allocated_bytes() as isize - before as isize;
                }
                let moved = match self.resident() {
                    Some(ValueRef::Embedded(text)) => Entry::text(self.key(), text, at_ms),
                    _ => {
                        let value = self.take_value_or_copy();
                        Entry::new(self.key(), value, at_ms)
                    }
                };
                self.move_to(moved);
                self.allocated_bytes() as isize - before as isize
            }
        }
    }

    /// 24 bits for the eviction policy: a clock, or a counter and a clock.
    pub fn access(&self) -> u32 {
        self.header().kind_access >> 8
    }

    pub fn set_access(&mut self, access: u32) {
        let header = self.header_mut();
        header.kind_access = (header.kind_access & 0xff) | (access << 8);
    }

    /// Records an access. Skips the write if the field is unchanged.
    #[inline]
    pub fn note_use(&mut self, clock: AccessClock, rng: &mut Rng) {
        let access = clock.used(self.access(), rng);
        if access != self.access() {
            self.set_access(access);
        }
    }

    /// As [`Entry::note_use`], for an access that changes nothing.
    #[inline(always)]
    pub(super) fn note_read(&mut self, clock: AccessClock, rng: &mut Rng) {
        if !clock.ignores_reads() {
            self.note_use(clock, rng);
        }
    }

    /// The value, unless it is cold.
    #[inline(always)]
    pub fn resident(&self) -> Option<ValueRef<'_>> {
        let payload = self.payload();
        // SAFETY: the kind says what the payload holds; it lives as long as the entry is borrowed.
        unsafe {
            Some(match self.kind() {
                Kind::Cold => return None,
                Kind::Integer => ValueRef::Integer(payload.cast::<i64>().read()),
                Kind::Embedded => ValueRef::Embedded(self.embedded()),
                Kind::EmbeddedHash => ValueRef::Hash(HashRef::Embedded(self.embedded_hash())),
                Kind::Raw => ValueRef::Raw(&*payload.cast()),
                Kind::List => ValueRef::List(&*payload.cast()),
                Kind::Set => ValueRef::Set(&*payload.cast()),
                Kind::Hash => ValueRef::Hash(HashRef::Apart(&*payload.cast())),
                Kind::ZSet => ValueRef::ZSet(&*payload.cast()),
                Kind::Extension => ValueRef::Extension(&*payload.cast()),
                Kind::Stream => ValueRef::Stream(&*payload.cast::<Box<Stream>>()),
                Kind::ExpiringHash => ValueRef::ExpiringHash(&*payload.cast::<Box<ExpiringHash>>()),
                Kind::ExpiringSet => ValueRef::ExpiringSet(&*payload.cast::<Box<ExpiringSet>>()),
            })
        }
    }

    /// The value must be in memory. It becomes dirty.
    #[inline]
    pub(crate) fn value_mut(&mut self) -> ValueMut<'_> {
        debug_assert!(!self.is_cold());
        self.clear_slot();
        self.representation_mut()
    }

    /// For changes that no client can see, such as those of a walk. A cold value offers none.
    pub(crate) fn representation_mut(&mut self) -> ValueMut<'_> {
        let payload = self.payload();
        // SAFETY: as in `resident`, and the entry is borrowed mutably.
        unsafe {
            match self.kind() {
                Kind::Integer => ValueMut::Integer(&mut *payload.cast()),
                Kind::Embedded => ValueMut::Embedded(self.embedded_mut()),
                Kind::EmbeddedHash | Kind::Cold => ValueMut::EmbeddedHash,
                Kind::Raw => ValueMut::Raw(&mut *payload.cast()),
                Kind::List => ValueMut::List(&mut *payload.cast()),
                Kind::Set => ValueMut::Set(&mut *payload.cast()),
                Kind::Hash => ValueMut::Hash(&mut *payload.cast()),
                Kind::ZSet => ValueMut::ZSet(&mut *payload.cast()),
                Kind::Extension => ValueMut::Extension(&mut *payload.cast()),
                Kind::Stream => ValueMut::Stream(&mut *payload.cast::<Box<Stream>>()),
                Kind::ExpiringHash => {
                    ValueMut::ExpiringHash(&mut *payload.cast::<Box<ExpiringHash>>())
                }
                Kind::ExpiringSet => {
                    ValueMut::ExpiringSet(&mut *payload.cast::<Box<ExpiringSet>>())
                }
            }
        }
    }

    /// Replaces the value by a string as SET stores it, in place where it fits; the expiry stays.
    #[inline(always)]
    pub fn set_string(&mut self, value: &[u8]) -> Replaced {
        match (parse_i64(value), self.kind()) {
            (Some(integer), Kind::Integer) => {
                self.replace_value(Value::Integer(integer));
                return Replaced::default();
            }
            (None, Kind::Embedded) if self.try_set_embedded(value) => {
                return Replaced::default();
            }
            _ => {}
        }
        let fresh = Entry::string(self.key(), value, self.expires_at_ms());
        self.replace_by(fresh)
    }

    /// As [`Entry::set_string`], but digits stay text.
    pub(crate) fn set_text(&mut self, value: &[u8]) -> Replaced {
        let fresh = Entry::text(self.key(), value, self.expires_at_ms());
        self.replace_by(fresh)
    }

    /// Takes the value of `fresh`, which has the same key and expiry.
    pub(super) fn replace_by(&mut self, fresh: Entry) -> Replaced {
        let before = self.memory_bytes() as isize;
        let old = has_payload(self.kind()).then(|| self.take_value());
        self.move_to(fresh);
        Replaced {
            old: old.and_then(if_heap_allocated),
            grown: self.memory_bytes() as isize - before,
        }
    }

    /// Replaces the value; an embedded one moves out of the entry first.
    pub(crate) fn replace_value(&mut self, value: Value) -> Value {
        if !has_payload(self.kind()) {
            let old = self.take_value_or_copy();
            self.move_to(Entry::new(self.key(), value, self.expires_at_ms()));
            return old;
        }
        self.clear_slot();
        let old = self.take_value();
        self.put_value(value);
        old
    }

    /// The string as growable bytes, converted in place if it was an integer or embedded.
    pub(crate) fn raw_string_mut(&mut self) -> Option<&mut Text> {
        match self.resident()? {
            ValueRef::Raw(_) => {}
            ValueRef::Integer(integer) => {
                let mut digits = itoa::Buffer::new();
                let text = Text::from(digits.format(integer).as_bytes());
                self.replace_value(Value::Raw(text));
            }
            ValueRef::Embedded(text) => {
                let text = Text::from(text);
                self.replace_value(Value::Raw(text));
            }
            _ => return None,
        }
        match self.value_mut() {
            ValueMut::Raw(bytes) => Some(bytes),
            _ => None,
        }
    }

    pub(crate) fn into_value(mut self) -> Value {
        self.take_value_or_copy()
    }

    /// Memory used by the entry and everything it owns.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.allocated_bytes() + self.resident().map_or(0, ValueRef::memory_bytes)
    }

    /// Size of the entry's own allocation.
    fn allocated_bytes(&self) -> usize {
        self.layout().size()
    }

    /// Replaces `self` by another entry of the same key, keeping the access field and table hint.
    fn move_to(&mut self, mut moved: Entry) {
        debug_assert_eq!(self.key(), moved.key());
        moved.set_access(self.access());
        moved.0 = moved.0.with_note(self.0.note());
        *self = moved;
    }

    fn try_set_embedded_hash(&mut self, packed: &[u8]) -> bool {
        assert!(self.kind() == Kind::EmbeddedHash && packed.len() <= EMBEDDED_HASH_BYTES_MAX);
        let expires = self.expires_at_ms().is_some();
        let size = embedded_size(expires, self.key_len(), 1 + packed.len());
        let fits = !self.has_slot() && size == self.allocated_bytes();
        if fits {
            // SAFETY: both lengths are in the same size class.
            unsafe { self.write_embedded_hash(packed) };
        }
        fits
    }

    /// # Safety
    /// The kind is `EmbeddedHash`, and the allocation has the class for this length, below 256.
    unsafe fn write_embedded_hash(&mut self, packed: &[u8]) {
        // SAFETY: by the caller's promise there is room after the key for length and bytes.
        unsafe {
            let length = self.payload().add(self.key_len());
            length.write(packed.len() as u8);
            length.add(1).copy_from_nonoverlapping(packed.as_ptr(), packed.len());
        }
    }

    fn try_set_embedded(&mut self, value: &[u8]) -> bool {
        let old_len = self.embedded().len();
        let expires = self.expires_at_ms().is_some();
        let size = |len| embedded_size(expires, self.key_len(), len);
        if value.len() > EMBEDDED_STRING_BYTES_MAX
            || size(value.len()) != size(old_len)
            || self.has_slot()
        {
            return false;
        }
        // Both lengths are in the same size class.
        self.set_kind_byte(value.len() as u8);
        self.embedded_mut().copy_from_slice(value);
        true
    }

    fn allocate(kind: Kind, key: &[u8], expires_at_ms: Option<i64>, embedded: usize) -> Entry {
        assert!(key.len() < HAS_SLOT as usize, "a key is shorter than 1 GiB");
        let expires = expires_at_ms.is_some();
        let layout = entry_layout(kind, expires, key.len(), embedded);
        // SAFETY: the layout's size is not zero.
        let pointer = unsafe { alloc(layout) }.cast::<Header>();
        let Some(pointer) = NonNull::new(pointer) else { handle_alloc_error(layout) };
        let key_len = key.len() as u32 | if expires { EXPIRES } else { 0 };
        let kind = if kind == Kind::Embedded { embedded as u32 } else { kind as u32 };
        // SAFETY: the allocation has room for header, expiry, payload and key, in this order.
        unsafe {
            pointer.as_ptr().write(Header { kind_access: kind, key_len });
            if let Some(at_ms) = expires_at_ms {
                pointer.as_ptr().add(1).cast::<i64>().write(at_ms);
            }
            let entry = Entry(Noted::new(pointer.cast()));
            entry.key_start().copy_from_nonoverlapping(key.as_ptr(), key.len());
            entry
        }
    }

    fn start(&self) -> *mut Header {
        self.0.as_ptr().cast()
    }

    fn header(&self) -> &Header {
        // SAFETY: the pointer is to a live allocation that begins with a header.
        unsafe { &*self.start() }
    }

    fn header_mut(&mut self) -> &mut Header {
        // SAFETY: as in `header`, borrowed mutably.
        unsafe { &mut *self.start() }
    }

    fn kind(&self) -> Kind {
        // SAFETY: the byte is only ever written from a `Kind`, or from a length up to the first.
        unsafe { std::mem::transmute::<u8, Kind>(self.kind_byte().max(Kind::Embedded as u8)) }
    }

    fn kind_byte(&self) -> u8 {
        self.header().kind_access as u8
    }

    fn key_len(&self) -> usize {
        (self.header().key_len & (HAS_SLOT - 1)) as usize
    }

    fn payload(&self) -> *mut u8 {
        let offset = payload_offset(self.header().key_len & EXPIRES != 0);
        // SAFETY: the payload begins inside the allocation.
        unsafe { self.0.as_ptr().add(offset) }
    }

    fn key_start(&self) -> *mut u8 {
        // SAFETY: the key follows the payload inside the allocation.
        unsafe { self.payload().add(payload_size(self.kind())) }
    }

    fn embedded(&self) -> &[u8] {
        debug_assert_eq!(self.kind(), Kind::Embedded);
        let len = usize::from(self.kind_byte());
        // SAFETY: an embedded value of `len` bytes follows the key.
        unsafe { std::slice::from_raw_parts(self.payload().add(self.key_len()), len) }
    }

    fn embedded_mut(&mut self) -> &mut [u8] {
        debug_assert_eq!(self.kind(), Kind::Embedded);
        let len = usize::from(self.kind_byte());
        // SAFETY: as in `embedded`, borrowed mutably.
        unsafe { std::slice::from_raw_parts_mut(self.payload().add(self.key_len()), len) }
    }

    fn embedded_hash(&self) -> &[u8] {
        assert!(self.kind() == Kind::EmbeddedHash);
        // SAFETY: in this kind a length and that many bytes follow the key.
        unsafe {
            let length = self.payload().add(self.key_len());
            std::slice::from_raw_parts(length.add(1), length.read().into())
        }
    }

    #[inline(always)]
    fn embedded_len(&self) -> usize {
        match self.kind() {
            Kind::Embedded => self.embedded().len(),
            Kind::EmbeddedHash => 1 + self.embedded_hash().len(),
            _ => 0,
        }
    }

    fn layout(&self) -> Layout {
        let embedded = self.embedded_len() + usize::from(self.has_slot()) * size_of::<Slot>();
        let expires = self.header().key_len & EXPIRES != 0;
        entry_layout(self.kind(), expires, self.key_len(), embedded)
    }

    /// Moves an unembedded value out and leaves integer 0, so that dropping the entry is harmless.
    fn take_value(&mut self) -> Value {
        debug_assert!(has_payload(self.kind()));
        let payload = self.payload();
        let kind = self.kind();
        self.set_kind_byte(Kind::Integer as u8);
        // SAFETY: the payload is moved out once: the kind no longer says that it is owned here.
        unsafe {
            match kind {
                Kind::Embedded | Kind::EmbeddedHash | Kind::Cold => {
                    unreachable!("it has no payload")
                }
                Kind::Integer => Value::Integer(payload.cast::<i64>().read()),
                Kind::Raw => Value::Raw(payload.cast::<Text>().read()),
                Kind::List => Value::List(payload.cast::<List>().read()),
                Kind::Set => Value::Set(payload.cast::<Set>().read()),
                Kind::Hash => Value::Hash(payload.cast::<Hash>().read()),
                Kind::ZSet => Value::ZSet(payload.cast::<ZSet>().read()),
                Kind::Extension => Value::Extension(payload.cast::<Extension>().read()),
                Kind::Stream => Value::Stream(payload.cast::<Box<Stream>>().read()),
                Kind::ExpiringHash => {
                    Value::ExpiringHash(payload.cast::<Box<ExpiringHash>>().read())
                }
                Kind::ExpiringSet => Value::ExpiringSet(payload.cast::<Box<ExpiringSet>>().read()),
            }
        }
    }

    fn take_value_or_copy(&mut self) -> Value {
        if has_payload(self.kind()) {
            self.take_value()
        } else {
            self.resident().expect("the value is in memory").to_value()
        }
    }

    fn put_value(&mut self, value: Value) {
        debug_assert_eq!(self.kind(), Kind::Integer);
        self.set_kind_byte(kind_of(&value) as u8);
        // SAFETY: every kind that `kind_of` gives has this payload.
        unsafe { write_value(self.payload(), value) };
    }

    fn set_kind_byte(&mut self, byte: u8) {
        let header = self.header_mut();
        header.kind_access = (header.kind_access & !0xff) | u32::from(byte);
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let layout = self.layout();
        if self.has_slot() {
            self.drop_slot();
        }
        if has_payload(self.kind()) {
            drop(self.take_value());
        }
        // SAFETY: allocated with the layout that kind class, expiry and lengths give; taking the
        // value changed the kind only among those with the same payload size.
        unsafe { dealloc(self.0.as_ptr(), layout) };
    }
}

fn if_heap_allocated(value: Value) -> Option<Value> {
    (!matches!(value, Value::Integer(_))).then_some(value)
}

/// # Safety
/// `payload` is 8-aligned, has room for 8 bytes and owns nothing yet.
unsafe fn write_value(payload: *mut u8, value: Value) {
    const {
        assert!(size_of::<Hash>() == 8 && size_of::<ZSet>() == 8 && size_of::<Extension>() == 8);
        assert!(size_of::<Text>() == 8 && size_of::<List>() == 8 && size_of::<Set>() == 8);
    }
    // SAFETY: the caller's promise; each of these types is 8 bytes.
    unsafe {
        match value {
            Value::Integer(integer) => payload.cast::<i64>().write(integer),
            Value::Raw(bytes) => payload.cast::<Text>().write(bytes),
            Value::List(list) => payload.cast::<List>().write(list),
            Value::Set(set) => payload.cast::<Set>().write(set),
            Value::Hash(hash) => payload.cast::<Hash>().write(hash),
            Value::ZSet(zset) => payload.cast::<ZSet>().write(zset),
            Value::Stream(stream) => payload.cast::<Box<Stream>>().write(stream),
            Value::ExpiringHash(hash) => payload.cast::<Box<ExpiringHash>>().write(hash),
            Value::ExpiringSet(set) => payload.cast::<Box<ExpiringSet>>().write(set),
            Value::Extension(value) => payload.cast::<Extension>().write(value),
        }
    }
}

impl Relocate for Entry {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        let hits = defrag.counts.hits;
        // SAFETY: the entry owns its allocation alone, and nothing points into it.
        let moved = unsafe { defrag.block(NonNull::new_unchecked(self.0.as_ptr()), self.layout()) };
        self.0 = Noted::new(moved).with_note(self.0.note());
        // SAFETY: the kind says what the payload holds.
        let is_done = unsafe {
            match self.kind() {
                Kind::Stream => (*self.payload().cast::<Box<Stream>>()).relocate(defrag),
                Kind::ExpiringHash => {
                    (*self.payload().cast::<Box<ExpiringHash>>()).relocate(defrag)
                }
                Kind::ExpiringSet => (*self.payload().cast::<Box<ExpiringSet>>()).relocate(defrag),
                _ => self.representation_mut().relocate(defrag),
            }
        };
        defrag.counts.key_hits += u64::from(is_done && defrag.counts.hits > hits);
        defrag.counts.key_misses += u64::from(is_done && defrag.counts.hits == hits);
        is_done
    }
}

#[cfg(test)]
mod tests;
