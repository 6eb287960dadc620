//! The optional end of an entry's allocation, which refers to the value's record on disk.
//!
//! Invariant: every mutable access to a value empties the slot. A cold entry always has a
//! reference.
//!
//! JUSTIFICATION: see the parent module. Keys without a record pay no byte for it.

use std::alloc::dealloc;
use std::mem::ManuallyDrop;

use faults::Fault;

use super::layout::{HAS_SLOT, has_payload, payload_size};
use super::{Entry, Kind, Value, ValueRef};
use crate::error::CommandError;
use crate::keyspace::seam::{COLD, Flag, Slot};
use crate::types::value::type_name;

impl Entry {
    pub(crate) fn cold(key: &[u8], slot: Slot, expires_at_ms: Option<i64>) -> Entry {
        assert!(slot.has(Flag::Cold) && slot.id().is_some());
        Entry::allocate_with_slot(Kind::Cold, key, expires_at_ms, 0, slot)
    }

    /// Whether the value is only on disk.
    #[inline]
    pub fn is_cold(&self) -> bool {
        self.kind_byte() == Kind::Cold as u8
    }

    /// The value, for a command. The server loads the values of a command's keys before it runs.
    #[inline(always)]
    pub fn try_value(&self) -> Result<ValueRef<'_>, CommandError> {
        match self.resident() {
            Some(value) => Ok(value),
            None => Err(CommandError::new(COLD)),
        }
    }

    /// The reply of TYPE.
    pub fn type_name(&self) -> &'static str {
        self.resident()
            .map(type_name)
            .or_else(|| self.slot().map(Slot::type_name))
            .expect("a cold entry has a slot")
    }

    /// The earliest deadline inside the value. A value that has one is never cold.
    #[inline]
    pub(crate) fn part_deadline_ms(&self) -> Option<i64> {
        self.resident()?.part_deadline_ms()
    }

    /// A copy for an undo log or an export. It is dirty, unless the value is cold.
    pub(crate) fn copy(&self) -> Entry {
        let (key, at_ms) = (self.key(), self.expires_at_ms());
        let mut copy = match self.resident() {
            Some(ValueRef::Embedded(text)) => Entry::text(key, text, at_ms),
            Some(ValueRef::Stream(stream)) => {
                Entry::new(key, Value::Stream(Box::new(stream.snapshot())), at_ms)
            }
            Some(value) => Entry::new(key, value.to_value(), at_ms),
            None => Entry::cold(key, self.slot().expect("a cold entry has a slot").clone(), at_ms),
        };
        copy.set_access(self.access());
        copy
    }

    #[inline(always)]
    pub(super) fn has_slot(&self) -> bool {
        self.header().key_len & HAS_SLOT != 0
    }

    #[inline]
    pub(crate) fn slot(&self) -> Option<&Slot> {
        // SAFETY: the flag says that the allocation ends with an initialized slot.
        self.has_slot().then(|| unsafe { &*self.slot_pointer() })
    }

    pub(crate) fn set_slot(&mut self, slot: Slot) {
        assert_eq!(slot.has(Flag::Cold), self.is_cold());
        match self.has_slot() {
            // SAFETY: as in `slot`, and the entry is borrowed mutably.
            true => unsafe { *self.slot_pointer() = slot },
            false => self.reallocate(self.expires_at_ms(), slot),
        }
    }

    /// Makes a clean value dirty.
    #[inline(always)]
    pub(crate) fn clear_slot(&mut self) {
        if self.has_slot() && Fault::ReferenceKept.is_injected() {
            return;
        }
        if self.has_slot() && !self.is_cold() {
            self.drop_slot();
        }
    }

    /// Returns the old entry, to be freed.
    pub(crate) fn make_cold(&mut self, slot: Slot) -> Entry {
        let mut cold = Entry::cold(self.key(), slot, self.expires_at_ms());
        cold.set_access(self.access());
        cold.0 = cold.0.with_note(self.0.note());
        std::mem::replace(self, cold)
    }

    /// Takes the value of `loaded`, and keeps the expiry and the access time.
    pub(crate) fn make_resident(&mut self, mut loaded: Entry, slot: Option<Slot>) {
        loaded.reallocate(self.expires_at_ms(), slot.unwrap_or_default());
        self.move_to(loaded);
    }

    #[cold]
    #[inline(never)]
    pub(super) fn drop_slot(&mut self) {
        drop(self.take_slot());
    }

    pub(super) fn take_slot(&mut self) -> Slot {
        assert!(self.has_slot());
        // SAFETY: as in `set_slot`. The empty slot that remains owns nothing.
        unsafe { std::mem::take(&mut *self.slot_pointer()) }
    }

    /// Moves the entry to an allocation with this expiry and slot. Its own slot is absent or empty.
    pub(super) fn reallocate(&mut self, expires_at_ms: Option<i64>, slot: Slot) {
        let (kind, embedded) = (self.kind(), self.embedded_len());
        let mut moved = Entry::allocate_with_slot(kind, self.key(), expires_at_ms, embedded, slot);
        moved.set_access(self.access());
        moved.0 = moved.0.with_note(self.0.note());
        let old = ManuallyDrop::new(std::mem::replace(self, moved));
        // SAFETY: both allocations have the same kind and lengths. The payload moves once, since
        // the old one is freed without being dropped.
        unsafe {
            self.payload().copy_from_nonoverlapping(
                old.payload(),
                payload_size(kind) + old.key_len() + embedded,
            );
            dealloc(old.0.as_ptr(), old.layout());
        }
    }

    /// The caller initializes the payload or the embedded value.
    fn allocate_with_slot(
        kind: Kind,
        key: &[u8],
        expires_at_ms: Option<i64>,
        embedded: usize,
        slot: Slot,
    ) -> Entry {
        // For an embedded string, `allocate` would take the slot for a part of its length.
        let alike = if has_payload(kind) { kind } else { Kind::Cold };
        let mut entry = Entry::allocate(alike, key, expires_at_ms, embedded + size_of::<Slot>());
        entry.set_kind_byte(if kind == Kind::Embedded { embedded as u8 } else { kind as u8 });
        entry.header_mut().key_len |= HAS_SLOT;
        // SAFETY: the allocation has room for the slot, at its aligned position.
        unsafe { entry.slot_after(embedded).write(slot) };
        entry
    }

    #[inline]
    fn slot_pointer(&self) -> *mut Slot {
        self.slot_after(self.embedded_len())
    }

    /// The key starts aligned, and every size class is a multiple of the alignment.
    #[inline]
    fn slot_after(&self, embedded: usize) -> *mut Slot {
        self.key_start()
            .wrapping_add((self.key_len() + embedded).next_multiple_of(align_of::<Slot>()))
            .cast()
    }
}
