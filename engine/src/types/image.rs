//! The image (serialized form) of an extension value, such as JSON: the type's id, then the edits
//! that rebuild it, with their lengths. Each piece of a checkpoint has the same layout.

use super::{Edits, Extension, ValueType};
use crate::codec::{Reader, put_bytes};
use crate::limits::CHECKPOINT_PIECE_BYTES;
use crate::value::walk::Piece;

pub(crate) fn edits(value: &Extension) -> Edits {
    (value.kind().edits)(value)
}

pub(crate) fn write(value: &Extension, out: &mut Vec<u8>) {
    out.push(value.kind().id);
    edits(value).for_each(|edit| put_bytes(out, &edit));
}

/// Applies an image to a blank value, or a piece to the result of the earlier pieces.
pub(crate) fn apply(value: &mut Extension, content: &[u8]) -> Option<()> {
    let mut reader = Reader::new(content);
    let kind = ValueType::by_id(reader.u8().ok()?).filter(|it| value.is_blank() || value.is(it))?;
    while !reader.is_empty() {
        (kind.apply)(value, reader.bytes().ok()?, &mut Vec::new())?;
    }
    value.is(kind).then_some(())
}

/// A snapshot being written in pieces. It is independent of what happens to its key.
pub(crate) struct Pieces {
    edits: Edits,
    /// Outlives `edits`, so that the data can be freed incrementally.
    snapshot: Extension,
    ordinal: u64,
}

impl Pieces {
    pub(crate) fn new(value: &Extension) -> Pieces {
        Pieces { edits: edits(value), snapshot: value.snapshot(), ordinal: 0 }
    }

    /// Returns the next piece. The whole value counts as one element, so `elements` is 1 in the
    /// last piece and 0 in the others.
    pub(crate) fn next_piece(&mut self) -> Piece {
        let mut bytes = vec![self.snapshot.kind().id];
        let is_full = self.edits.any(|edit| {
            put_bytes(&mut bytes, &edit);
            bytes.len() >= CHECKPOINT_PIECE_BYTES
        });
        self.ordinal += 1;
        Piece { elements: u64::from(!is_full), ordinal: self.ordinal, bytes }
    }

    pub(crate) fn into_snapshot(self) -> Extension {
        self.snapshot
    }
}
