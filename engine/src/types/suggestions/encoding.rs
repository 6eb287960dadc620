//! The encodings of `FORMAT.md`: edits and RDB.

use super::TYPE;
use super::tree::{Suggestion, Tree};
use crate::codec::{Reader, put_bytes};
use crate::limits::SUGGESTION_PAYLOAD_BYTES_MAX;
use crate::rdb::module::{ModuleReader, ModuleWriter};
use crate::rdb::{self, RdbError};
use crate::types::{Edits, Extension, SendCommand};

/// The first byte of an edit.
const SET: u8 = 1;
pub(crate) const DELETE: u8 = 2;

pub(crate) fn apply(value: &mut Extension, edit: &[u8], _: &mut Vec<Extension>) -> Option<()> {
    let (text, new) = match edit {
        [SET, a, b, c, d, rest @ ..] => {
            let mut reader = Reader::new(rest);
            let (text, score) = (reader.bytes().ok()?, f32::from_le_bytes([*a, *b, *c, *d]));
            (text, Some(Suggestion::new(text, score, reader.rest())?))
        }
        [DELETE, text @ ..] => (text, None),
        _ => return None,
    };
    if value.is_blank() {
        *value = Extension::object(&TYPE, Tree::default());
    }
    value.with_object(|tree: &mut Tree| tree.set(text, new))?;
    if Tree::of(value).len() == 0 {
        *value = Extension::default();
    }
    Some(())
}

pub(crate) fn set_edit(suggestion: Suggestion) -> Vec<u8> {
    let mut edit = vec![SET];
    edit.extend(suggestion.score().to_le_bytes());
    put_bytes(&mut edit, suggestion.text());
    edit.extend_from_slice(suggestion.payload());
    edit
}

pub(crate) fn edits(value: &Extension) -> Edits {
    Box::new(Tree::of(value).iter().map(set_edit))
}

pub(crate) fn load_commands(value: &Extension, key: &[u8], send: SendCommand<'_>) {
    for it in Tree::of(value).iter() {
        let score = format!("{:e}", f64::from(it.score()));
        send(&[b"FT.SUGADD", key, it.text(), score.as_bytes(), b"PAYLOAD", it.payload()]);
    }
}

pub(crate) fn write_rdb(value: &Extension, out: &mut ModuleWriter<'_>) {
    out.unsigned(Tree::of(value).len() as u64);
    for suggestion in Tree::of(value).iter() {
        out.string(&[suggestion.text(), b"\0"].concat());
        out.double(suggestion.score().into());
        out.string(&[suggestion.payload(), b"\0"].concat());
    }
}

pub(crate) fn read_rdb(input: &mut ModuleReader<'_, '_>, version: u16) -> rdb::Result<Extension> {
    const INVALID: RdbError = RdbError::Malformed("suggestions");
    let mut tree = Tree::default();
    for _ in 0..input.unsigned()? {
        let (text, score) = (input.string()?, input.double()? as f32);
        let payload = if version >= 1 { input.string()? } else { b"\0".into() };
        if version >= 2 {
            input.unsigned()?;
        }
        let ([text @ .., _], [payload @ .., _]) = (&*text, &*payload) else { return Err(INVALID) };
        if payload.len() > SUGGESTION_PAYLOAD_BYTES_MAX {
            return Err(RdbError::TooLarge);
        }
        tree.set(text, Some(Suggestion::new(text, score, payload).ok_or(INVALID)?));
    }
    (tree.len() > 0).then(|| Extension::object(&TYPE, tree)).ok_or(INVALID)
}
