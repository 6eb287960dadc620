//! An owned value. A clone takes constant time and is a snapshot: edits copy what they share.

use std::sync::Arc;

use crate::edit::{Edit, Operation};
use crate::error::{Error, Result};
use crate::limits::PACKED_BYTES_MAX;
use crate::packed::{self, NULL};
use crate::tree::{Part, Tree, arc_bytes};
use crate::value::{Array, Container, Object, Text, Value};

#[derive(Clone, Debug)]
pub struct Document(pub(crate) Form);

#[derive(Clone, Debug)]
pub(crate) enum Form {
    Packed(Arc<[u8]>),
    /// A long string.
    Text(Arc<Vec<u8>>),
    Tree(Tree),
}

impl Document {
    /// Takes constant time for a tree, which it shares.
    pub fn new(value: Value<'_>) -> Document {
        match value {
            Value::Array(Array(container)) | Value::Object(Object(container)) => match container {
                Container::Packed(bytes) => Document::from_packed(bytes),
                Container::Tree(tree) => Document(Form::Tree(tree.clone())),
            },
            _ => Document::repacked(value),
        }
    }

    #[inline]
    pub fn root(&self) -> Value<'_> {
        match &self.0 {
            Form::Packed(bytes) => Value::from_packed(bytes),
            Form::Text(bytes) => Value::String(Text { bytes, is_plain: false }),
            Form::Tree(tree) if tree.is_object => Value::Object(Object(Container::Tree(tree))),
            Form::Tree(tree) => Value::Array(Array(Container::Tree(tree))),
        }
    }

    /// The bytes of a small document, which its owner may store in place of it.
    pub fn as_packed(&self) -> Option<&[u8]> {
        if let Form::Packed(bytes) = &self.0 { Some(bytes) } else { None }
    }

    /// Heap memory, including what snapshots share.
    pub fn memory_bytes(&self) -> usize {
        match &self.0 {
            Form::Packed(bytes) => arc_bytes(bytes.len()),
            Form::Text(bytes) => arc_bytes(size_of::<Vec<u8>>()) + bytes.len(),
            Form::Tree(tree) => tree.root.bytes,
        }
    }

    /// Applies edits that come from a [`crate::Draft`] or have passed [`crate::check_edits`].
    /// Stops before the first that does not fit. Removed subtrees go to `garbage`.
    pub fn apply(&mut self, mut edits: &[u8], garbage: &mut Garbage) -> Result {
        while !edits.is_empty() {
            self.edit(Edit::take(&mut edits)?, garbage)?;
        }
        Ok(())
    }

    pub(crate) fn from_packed(value: &[u8]) -> Document {
        Document(if packed::is_small(value) {
            Form::Packed(value.into())
        } else if packed::is_string(value) {
            Form::Text(Arc::new(packed::body(value).into()))
        } else {
            Form::Tree(Tree::from_packed(value))
        })
    }

    pub(crate) fn edit(&mut self, edit: Edit<'_>, garbage: &mut Garbage) -> Result {
        match (&mut self.0, edit.arrived()) {
            (_, Some(Operation::Set(value))) => {
                garbage.push(std::mem::replace(self, Document::from_packed(value)));
            }
            (Form::Packed(bytes), _) => {
                let mut out = Vec::with_capacity(bytes.len() + 64);
                edit.rewrite(bytes, &mut out)?;
                *self = Document::from_packed(&out);
            }
            (Form::Text(text), Some(Operation::Append(tail))) => {
                extend_text(Arc::make_mut(text), packed::body(tail));
            }
            (Form::Text(_), _) => return Err(Error::Damaged),
            (Form::Tree(tree), _) => {
                tree.edit(edit, garbage)?;
                if tree.root.bytes <= PACKED_BYTES_MAX / 2 {
                    *self = Document::repacked(self.root());
                }
            }
        }
        Ok(())
    }

    fn repacked(value: Value<'_>) -> Document {
        let mut out = Vec::new();
        value.pack(&mut out);
        Document::from_packed(&out)
    }
}

impl Default for Document {
    fn default() -> Document {
        Document::from_packed(&[NULL])
    }
}

/// Grows by an eighth, since a document does not count spare capacity.
fn extend_text(text: &mut Vec<u8>, tail: &[u8]) {
    if text.capacity() - text.len() < tail.len() {
        text.reserve_exact(tail.len() + text.len() / 8);
    }
    text.extend_from_slice(tail);
}

/// Trees that wait to be freed in slices. Dropping it frees them at once.
#[derive(Clone, Debug, Default)]
pub struct Garbage(pub(crate) Vec<Part>);

impl Garbage {
    pub fn push(&mut self, document: Document) {
        if let Form::Tree(tree) = document.0 {
            self.0.push(tree.root.part);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Frees up to `count` nodes, and returns how many.
    pub fn free(&mut self, count: usize) -> usize {
        for freed in 0..count {
            match self.0.pop() {
                Some(Part::Branch(children)) if Arc::strong_count(&children) == 1 => {
                    let parts = children.iter().map(|child| &child.part);
                    self.0.extend(parts.filter(|part| !part.is_shared()).cloned());
                }
                Some(Part::Large(large)) => {
                    if let Some(large) = Arc::into_inner(large) {
                        self.push(large.value);
                    }
                }
                Some(_) => {}
                None => return freed,
            }
        }
        count
    }
}
