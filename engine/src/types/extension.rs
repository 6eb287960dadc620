//! A value of an extension type, behind one thin pointer.

use std::any::Any;
use std::fmt;
use std::ops::Range;

use super::ValueType;
use crate::defrag::{Defrag, Relocate, relocate_fields};
use crate::limits::EXTENSION_ELEMENT_BYTES;
use crate::table::alloc_size;
use crate::value::compact::{Compact, Form, Never};
use crate::value::thin::{ThinBox, ThinBytes};

/// Either *packed* bytes after the type's id, in one allocation, or an [`Object`].
///
/// The default is *blank*: it has no type, and exists only before a new key's first edit.
pub struct Extension(Compact<ThinBytes, ThinBox<Boxed>, Never>);

/// A value that is too large or too structured for packed bytes.
pub trait Object: Any + Send + Relocate {
    /// A copy in constant time. Both sides copy shared parts before changing them.
    fn snapshot(&self) -> Box<dyn Object>;

    /// The memory beyond `size_of::<Self>()`, including shared parts. O(1).
    fn memory_bytes(&self) -> usize;

    /// Work to serialize the value that its memory does not show, in elements of a collection.
    fn compressed_elements(&self) -> usize {
        0
    }

    /// Frees about `max` allocations of a discarded value, without descending into shared parts.
    /// Returns true once dropping the rest is cheap. No other method is called afterwards.
    fn drain_slice(&mut self, max: usize) -> bool;
}

struct Boxed {
    id: u8,
    object: Box<dyn Object>,
}

impl Extension {
    /// Concatenates the parts. Snapshots copy packed bytes, so they should be a few KiB at most.
    pub fn packed(kind: &ValueType, parts: &[&[u8]]) -> Extension {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let mut bytes = ThinBytes::with_capacity(1 + len);
        bytes.push(kind.id);
        bytes.splice(1..1, parts);
        Extension(Compact::new(Form::A(bytes)))
    }

    pub fn object(kind: &ValueType, object: impl Object) -> Extension {
        Extension::boxed(kind.id, Box::new(object))
    }

    fn boxed(id: u8, object: Box<dyn Object>) -> Extension {
        Extension(Compact::new(Form::B(ThinBox::new(Boxed { id, object }))))
    }

    pub fn is_blank(&self) -> bool {
        self.id().is_none()
    }

    pub fn is(&self, kind: &ValueType) -> bool {
        self.id() == Some(kind.id)
    }

    pub fn kind(&self) -> &'static ValueType {
        self.id().and_then(ValueType::by_id).expect("a stored value has a type")
    }

    fn id(&self) -> Option<u8> {
        match self.0.get() {
            Form::A(bytes) => bytes.first().copied(),
            Form::B(boxed) => Some(boxed.id),
        }
    }

    pub(crate) fn as_packed(&self) -> Option<&[u8]> {
        if let Form::A(bytes) = self.0.get() { bytes.get(1..) } else { None }
    }

    /// Replaces a range of a packed value with the concatenated parts.
    pub(crate) fn splice_packed(&mut self, range: Range<usize>, parts: &[&[u8]]) {
        let Form::A(mut bytes) = self.0.get_mut() else { panic!("the value is not packed") };
        bytes.splice(1 + range.start..1 + range.end, parts);
        bytes.shrink_if_sparse();
    }

    pub fn as_object<T: Object>(&self) -> Option<&T> {
        let Form::B(boxed) = self.0.get() else { return None };
        (&*boxed.object as &dyn Any).downcast_ref()
    }

    /// Changes the object. `None` if the value is not a `T`.
    pub(crate) fn with_object<T: Object, R>(
        &mut self,
        change: impl FnOnce(&mut T) -> R,
    ) -> Option<R> {
        let Form::B(mut boxed) = self.0.get_mut() else { return None };
        (&mut *boxed.object as &mut dyn Any).downcast_mut().map(change)
    }

    pub fn snapshot(&self) -> Extension {
        match self.0.get() {
            Form::A(bytes) => Extension(Compact::new(Form::A(bytes.into()))),
            Form::B(boxed) => Extension::boxed(boxed.id, boxed.object.snapshot()),
        }
    }

    #[inline(never)]
    pub fn memory_bytes(&self) -> usize {
        let Form::B(Boxed { object, .. }) = self.0.get() else { return self.0.block_bytes() };
        self.0.block_bytes() + alloc_size(size_of_val(&**object)) + object.memory_bytes()
    }

    /// An estimate of the work to serialize the value, in elements of a collection.
    pub fn elements(&self) -> usize {
        let compressed =
            if let Form::B(it) = self.0.get() { it.object.compressed_elements() } else { 0 };
        compressed + self.memory_bytes().div_ceil(EXTENSION_ELEMENT_BYTES)
    }

    /// Frees about `max` allocations of a discarded value. True once dropping the rest is cheap.
    pub(crate) fn drain_slice(&mut self, max: usize) -> bool {
        let Form::B(mut boxed) = self.0.get_mut() else { return true };
        boxed.object.drain_slice(max)
    }
}

impl Default for Extension {
    fn default() -> Extension {
        Extension(Compact::new(Form::A(ThinBytes::new())))
    }
}

impl fmt::Debug for Extension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Extension({:?}, {} bytes)", self.id(), self.memory_bytes())
    }
}

relocate_fields!(Extension: 0);

impl Relocate for Boxed {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        if defrag.selects_box(&self.object) {
            self.object = self.object.snapshot();
        }
        self.object.relocate(defrag)
    }
}
