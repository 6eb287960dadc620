//! A document as the value of a key: packed bytes while it is small, and a tree otherwise.

use std::sync::Arc;

use json::{Document, Garbage, Loader, Mover, Packed, Pieces, Value};

use super::TYPE;
use crate::defrag::{Defrag, Relocate};
use crate::limits::CHECKPOINT_PIECE_BYTES;
use crate::types::{Edits, Extension, Object};

#[derive(Clone)]
enum Stored {
    Document(Document),
    /// Partly deserialized: more pieces are to come.
    Loading(Loader),
    Discarded(Garbage),
}

/// The root of a JSON value, which is null while the value is blank.
#[inline]
pub fn root(value: &Extension) -> Value<'_> {
    match (value.as_packed(), value.as_object()) {
        (Some(bytes), _) => Value::from_packed(bytes),
        (_, Some(Stored::Document(document))) => document.root(),
        _ => Value::Null,
    }
}

pub(crate) fn snapshot(value: &Extension) -> Document {
    match value.as_object() {
        Some(Stored::Document(document)) => document.clone(),
        _ => Document::new(root(value)),
    }
}

pub(crate) fn from_document(document: Document) -> Extension {
    match document.as_packed() {
        Some(bytes) => Extension::packed(&TYPE, &[bytes]),
        None => Extension::object(&TYPE, Stored::Document(document)),
    }
}

pub(crate) fn from_packed(packed: &Packed) -> Extension {
    match packed.as_small() {
        Some(bytes) => Extension::packed(&TYPE, &[bytes]),
        None => from_document(packed.to_document()),
    }
}

/// Applies edits or a piece of an image, from a disk or a peer.
pub(crate) fn apply(
    value: &mut Extension,
    bytes: &[u8],
    removed: &mut Vec<Extension>,
) -> Option<()> {
    if !Loader::is_piece(bytes) {
        json::check_edits(bytes).ok()?;
        return apply_checked(value, bytes, removed);
    }
    if value.is_blank() {
        *value = Extension::object(&TYPE, Stored::Loading(Loader::default()));
    }
    let loaded = value.with_object(|stored| match stored {
        Stored::Loading(loader) => loader.load(bytes).ok(),
        _ => None,
    })??;
    if let Some(document) = loaded {
        *value = from_document(document);
    }
    Some(())
}

pub(crate) fn apply_checked(
    value: &mut Extension,
    edits: &[u8],
    removed: &mut Vec<Extension>,
) -> Option<()> {
    if edits.is_empty() {
        return (!value.is_blank()).then_some(());
    }
    if value.as_object::<Stored>().is_none() {
        let mut buffer = Vec::new();
        match json::edit_packed(value.as_packed(), edits, &mut buffer).ok()? {
            Some(new) => overwrite(value, new),
            None => {
                let mut document = snapshot(value);
                document.apply(edits, &mut Garbage::default()).ok()?;
                *value = from_document(document);
            }
        }
        return Some(());
    }
    let mut garbage = Garbage::default();
    let shrunk = value.with_object(|stored| {
        let Stored::Document(document) = stored else { return None };
        document.apply(edits, &mut garbage).ok()?;
        Some(document.as_packed().map(|bytes| Extension::packed(&TYPE, &[bytes])))
    })??;
    if let Some(packed) = shrunk {
        *value = packed;
    }
    if !garbage.is_empty() {
        removed.push(Extension::object(&TYPE, Stored::Discarded(garbage)));
    }
    Some(())
}

/// Replaces a packed or blank value. Leaves no spare capacity.
pub(crate) fn overwrite(value: &mut Extension, new: &[u8]) {
    match value.as_packed() {
        Some(old) if old.len() == new.len() => value.splice_packed(0..new.len(), &[new]),
        _ => *value = Extension::packed(&TYPE, &[new]),
    }
}

pub(crate) fn image(value: &Extension) -> Edits {
    if let Some(bytes) = value.as_packed() {
        return Box::new(std::iter::once([json::SET_ROOT, bytes].concat()));
    }
    let mut pieces = Pieces::new(snapshot(value));
    Box::new(std::iter::from_fn(move || {
        let mut piece = Vec::new();
        pieces.write(&mut piece, CHECKPOINT_PIECE_BYTES);
        (!piece.is_empty()).then_some(piece)
    }))
}

impl Object for Stored {
    fn snapshot(&self) -> Box<dyn Object> {
        Box::new(self.clone())
    }

    fn memory_bytes(&self) -> usize {
        match self {
            Stored::Document(document) => document.memory_bytes(),
            Stored::Loading(_) | Stored::Discarded(_) => 0,
        }
    }

    fn drain_slice(&mut self, max: usize) -> bool {
        let mut garbage = Garbage::default();
        match std::mem::replace(self, Stored::Discarded(Garbage::default())) {
            Stored::Document(document) => garbage.push(document),
            Stored::Discarded(rest) => garbage = rest,
            Stored::Loading(_) => {}
        }
        garbage.free(max);
        let is_done = garbage.is_empty();
        *self = Stored::Discarded(garbage);
        is_done
    }
}

impl Relocate for Stored {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        if let Stored::Document(document) = self { document.relocate(defrag) } else { true }
    }
}

impl Mover for Defrag {
    fn each(&mut self, len: usize, visit: impl FnMut(&mut Defrag, usize) -> bool) -> bool {
        Defrag::each(self, len, visit)
    }

    fn selects<T: ?Sized>(&mut self, block: &Arc<T>) -> bool {
        self.selects_arc(block)
    }

    fn move_text(&mut self, text: &mut Arc<Vec<u8>>) -> bool {
        text.relocate(self)
    }
}
