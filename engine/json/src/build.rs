//! Builds a packed value from the top down, within the limits of depth and size.

use std::collections::BTreeMap;

use crate::document::Document;
use crate::error::{Error, Result};
use crate::limits::{DEPTH_MAX, DOCUMENT_BYTES_MAX};
use crate::numbers::{self, Precision};
use crate::packed::{self, ARRAY, LONG_HEAD_BYTES, OBJECT};
use crate::value::Value;

/// One packed value of any size.
#[derive(Clone, Debug)]
pub struct Packed(pub(crate) Vec<u8>);

impl Packed {
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The bytes, if a document of this size stays packed.
    pub fn as_small(&self) -> Option<&[u8]> {
        packed::is_small(&self.0).then_some(&self.0)
    }

    pub fn to_document(&self) -> Document {
        Document::from_packed(&self.0)
    }

    #[inline]
    pub fn value(&self) -> Value<'_> {
        Value::from_packed(&self.0)
    }
}

/// The caller adds one value. Inside an object, it adds a string and a value for each member.
#[derive(Default)]
pub struct Builder {
    pub(crate) out: Vec<u8>,
    pub(crate) precision: Option<Precision>,
    depth: usize,
}

/// An array or object that is not yet closed.
#[must_use]
pub struct Open(usize);

impl Builder {
    pub fn push(&mut self, value: Value<'_>) -> Result {
        value.pack(&mut self.out);
        self.check_size()
    }

    pub fn open_array(&mut self) -> Result<Open> {
        self.open(ARRAY)
    }

    pub fn open_object(&mut self) -> Result<Open> {
        self.open(OBJECT)
    }

    /// Of members with the same name, the last value is kept at the first position.
    pub fn close(&mut self, Open(at): Open) -> Result {
        let out = &mut self.out;
        match (packed::kind(&out[at..]), self.precision) {
            (ARRAY, None) => numbers::close_array(out, at),
            (ARRAY, Some(precision)) => numbers::close_rounded(out, at, precision)?,
            _ => {
                if packed::has_duplicates(&out[at + LONG_HEAD_BYTES..]) {
                    remove_duplicates(out, at + LONG_HEAD_BYTES);
                }
                packed::close(out, at);
            }
        }
        self.depth -= 1;
        self.check_size()
    }

    pub fn finish(self) -> Packed {
        assert!(self.depth == 0 && packed::extent(&self.out).1 == self.out.len());
        Packed(self.out)
    }

    #[inline]
    pub(crate) fn check_size(&self) -> Result {
        if self.out.len() > DOCUMENT_BYTES_MAX { Err(Error::TooLarge) } else { Ok(()) }
    }

    fn open(&mut self, tag: u8) -> Result<Open> {
        if self.depth == DEPTH_MAX {
            return Err(Error::TooDeep);
        }
        self.depth += 1;
        Ok(Open(packed::open(&mut self.out, tag)))
    }
}

#[cold]
fn remove_duplicates(out: &mut Vec<u8>, start: usize) {
    let (body, mut last) = (out.split_off(start), BTreeMap::new());
    for (name, value) in packed::members(&body) {
        last.insert(packed::body(name), value);
    }
    for (name, _) in packed::members(&body) {
        if let Some(value) = last.remove(packed::body(name)) {
            out.extend_from_slice(name);
            out.extend_from_slice(value);
        }
    }
}
