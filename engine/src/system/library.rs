//! The record of a library: its source, and the functions that it registered when it was loaded.
//!
//! So a core lists and finds functions without running any Lua. `effect/FORMAT.md` has the bytes.

use crate::codec::{Reader, put_bytes, put_varint};

/// Redis's flags, in the order of their bits. The next bit is `rollback`.
pub(crate) const FLAG_NAMES: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

const HAS_DESCRIPTION: u8 = 0x80;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Declaration {
    pub name: Vec<u8>,
    pub flags: u8,
    pub description: Option<Vec<u8>>,
}

impl Declaration {
    pub fn flag_names(&self) -> impl Iterator<Item = &'static str> + Clone {
        let named = FLAG_NAMES.into_iter().chain(["rollback"]).enumerate();
        named.filter_map(|(bit, name)| (self.flags >> bit & 1 == 1).then_some(name))
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct Library<'a> {
    pub source: &'a [u8],
    pub functions: Vec<Declaration>,
}

impl Library<'_> {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, self.source);
        put_varint(&mut out, self.functions.len() as u64);
        for Declaration { name, flags, description } in &self.functions {
            put_bytes(&mut out, name);
            out.push(flags | description.as_ref().map_or(0, |_| HAS_DESCRIPTION));
            description.iter().for_each(|text| put_bytes(&mut out, text));
        }
        out
    }

    pub fn decode(record: &[u8]) -> Option<Library<'_>> {
        let mut reader = Reader::new(record);
        let mut library = Library { source: reader.bytes().ok()?, functions: Vec::new() };
        for _ in 0..reader.varint().ok()? {
            let (name, flags) = (reader.bytes().ok()?.to_vec(), reader.u8().ok()?);
            let description = (flags & HAS_DESCRIPTION != 0).then(|| reader.bytes());
            let description = description.transpose().ok()?.map(<[u8]>::to_vec);
            library.functions.push(Declaration {
                name,
                flags: flags & !HAS_DESCRIPTION,
                description,
            });
        }
        Some(library)
    }
}
