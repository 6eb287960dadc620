//! Serializes a JSON document in bounded pieces, and loads it back (`FORMAT.md`).
//!
//! The serialized form, or image, lists the leaves of the document's tree in order. A run is a leaf
//! of small values packed together. A label is the name and insertion rank of an object member that
//! has a leaf to itself.

use std::sync::Arc;

use crate::document::{Document, Form};
use crate::error::{Error, Result};
use crate::limits::{DEPTH_MAX, PACKED_BYTES_MAX};
use crate::packed::{self, STRING, require};
use crate::tree::leaves::{self, key_of};
use crate::tree::{Large, Node, Part, Tree};
use crate::value::Value;

const VALUE: u8 = 0xf8;
const BEGIN_ARRAY: u8 = 0xf9;
const BEGIN_OBJECT: u8 = 0xfa;
const BEGIN_STRING: u8 = 0xfb;
const RUN: u8 = 0xfc;
const LABEL: u8 = 0xfd;
const END: u8 = 0xfe;

/// Writes the image of a snapshot.
pub struct Pieces(Vec<Pending>);

enum Pending {
    Value(Document),
    Part(Part),
    /// With the length that has been written.
    Text(Arc<Vec<u8>>, usize),
    End,
}

impl Pieces {
    pub fn new(snapshot: Document) -> Pieces {
        Pieces(vec![Pending::Value(snapshot)])
    }

    /// Appends a piece of about `bytes`, or nothing after the last.
    pub fn write(&mut self, out: &mut Vec<u8>, bytes: usize) {
        let end = out.len().saturating_add(bytes.max(1));
        while out.len() < end
            && let Some(pending) = self.0.pop()
        {
            match pending {
                Pending::Value(Document(Form::Packed(value))) => put_token(out, VALUE, &value),
                Pending::Value(Document(Form::Text(text))) => {
                    out.push(BEGIN_STRING);
                    self.0.push(Pending::Text(text, 0));
                }
                Pending::Value(Document(Form::Tree(tree))) => {
                    out.push(if tree.is_object { BEGIN_OBJECT } else { BEGIN_ARRAY });
                    self.0.extend([Pending::End, Pending::Part(tree.root.part)]);
                }
                Pending::Part(Part::Branch(children)) => {
                    self.0.extend(children.iter().rev().map(|it| Pending::Part(it.part.clone())));
                }
                Pending::Part(Part::Run(run)) => put_token(out, RUN, &run),
                Pending::Part(Part::Large(large)) => {
                    if let Some((name, rank)) = &large.label {
                        put_token(out, LABEL, name);
                        packed::put_count(out, *rank);
                    }
                    self.0.push(Pending::Value(large.value.clone()));
                }
                Pending::Text(text, from) if from < text.len() => {
                    let starts_character = |at: &usize| text[*at] & 0xc0 != 0x80;
                    let to = (from + PACKED_BYTES_MAX..text.len()).find(starts_character);
                    let to = to.unwrap_or(text.len());
                    out.push(RUN);
                    packed::put_head(out, STRING, to - from);
                    out.extend_from_slice(&text[from..to]);
                    self.0.push(Pending::Text(text, to));
                }
                Pending::Text(..) | Pending::End => out.push(END),
            }
        }
    }
}

fn put_token(out: &mut Vec<u8>, token: u8, bytes: &[u8]) {
    out.push(token);
    out.extend_from_slice(bytes);
}

/// Checks the pieces of an image and builds their document.
#[derive(Clone, Debug, Default)]
pub struct Loader(Vec<OpenValue>);

/// A value between its first token and its `END`.
#[derive(Clone, Debug, Default)]
struct OpenValue {
    token: u8,
    leaves: Vec<Node>,
    text: Vec<u8>,
    /// Belongs to the next value.
    label: Option<(Arc<[u8]>, usize)>,
    last_key: Option<(u64, Vec<u8>)>,
    next_rank: usize,
}

impl Loader {
    /// Distinguishes a piece of an image from edits.
    pub fn is_piece(bytes: &[u8]) -> bool {
        matches!(bytes.first(), Some(VALUE..))
    }

    /// Returns the document after its last piece.
    pub fn load(&mut self, mut piece: &[u8]) -> Result<Option<Document>> {
        while let Some(&token) = piece.split_off_first() {
            let Some(value) = self.load_token(token, &mut piece)? else { continue };
            let Some(parent) = self.0.last_mut() else {
                return require(piece.is_empty()).map(|()| Some(value));
            };
            parent.leaves.push(leaves::large(Large { label: parent.label.take(), value }));
        }
        Ok(None)
    }

    /// Returns the value that the token completes.
    fn load_token(&mut self, token: u8, rest: &mut &[u8]) -> Result<Option<Document>> {
        let depth_left = DEPTH_MAX.saturating_sub(self.0.len());
        let may_begin =
            self.0.last().is_none_or(|it| it.token == BEGIN_ARRAY || it.label.is_some());
        match (token, self.0.last_mut().filter(|open| open.label.is_none())) {
            (VALUE, _) if may_begin => {
                packed::check(rest, depth_left)?;
                return Ok(Some(Document::from_packed(packed::take(rest))));
            }
            (BEGIN_ARRAY..=BEGIN_STRING, _) if may_begin => {
                require(depth_left > 0 || token == BEGIN_STRING)?;
                self.0.push(OpenValue { token, ..OpenValue::default() });
            }
            (RUN, Some(open)) => open.load_run(rest, depth_left + 1)?,
            (LABEL, Some(open)) if open.token == BEGIN_OBJECT => {
                packed::check(rest, 0)?;
                let (name, rank) = (packed::take(rest), packed::take_count(rest)?);
                require(packed::is_string(name))?;
                open.record_member(packed::body(name), rank)?;
                open.label = Some((name.into(), rank));
            }
            (END, Some(_)) => return self.0.pop().map(OpenValue::finish).transpose(),
            _ => return Err(Error::Damaged),
        }
        Ok(None)
    }
}

impl OpenValue {
    fn load_run(&mut self, rest: &mut &[u8], depth: usize) -> Result {
        let run = *rest;
        packed::check(run, depth)?;
        let count = match (self.token, Value::from_packed(packed::take(rest))) {
            (BEGIN_STRING, Value::String(text)) => {
                self.text.extend_from_slice(text.bytes);
                return Ok(());
            }
            (BEGIN_ARRAY, Value::Array(array)) => array.len(),
            (BEGIN_OBJECT, Value::Object(object)) => {
                for (name, _) in packed::members(packed::body(run)) {
                    self.record_member(packed::body(name), packed::take_count(rest)?)?;
                }
                object.len()
            }
            _ => return Err(Error::Damaged),
        };
        require(count > 0)?;
        self.leaves.push(leaves::run(&run[..run.len() - rest.len()], count));
        Ok(())
    }

    fn record_member(&mut self, name: &[u8], rank: usize) -> Result {
        let key = key_of(name);
        require(self.last_key.as_ref().is_none_or(|(hash, last)| (*hash, &last[..]) < key))?;
        let last = self.last_key.get_or_insert_default();
        last.0 = key.0;
        name.clone_into(&mut last.1);
        self.next_rank = self.next_rank.max(rank + 1);
        Ok(())
    }

    fn finish(mut self) -> Result<Document> {
        if self.token == BEGIN_STRING {
            self.text.shrink_to_fit();
            return Ok(Document(Form::Text(Arc::new(self.text))));
        }
        require(!self.leaves.is_empty())?;
        let is_object = self.token == BEGIN_OBJECT;
        Ok(Document(Form::Tree(Tree::from_leaves(self.leaves, is_object, self.next_rank))))
    }
}
