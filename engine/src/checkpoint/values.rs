//! Decodes checkpoint blocks key by key, without building a shard. Only unfinished large values
//! stay in memory.

use std::collections::BTreeMap;

use super::load::Unfinished;
use super::parts::Parts;
use super::record::{self, Head, Record};
use crate::codec::Reader;
use crate::hash::Hasher64;
use crate::image::{self, STRING};
use crate::keyspace::ValueRef;
use crate::system::Records;
use crate::value::limits::EncodingLimits;

/// A reader of the blocks of one shard.
pub struct Values {
    pub system: Records,
    /// The shard's position in its source, if it belongs or belonged to a standby.
    pub upstream: Option<Vec<u8>>,
    hasher: Hasher64,
    unfinished: BTreeMap<u64, Unfinished>,
}

impl Values {
    pub fn new(hasher: Hasher64) -> Values {
        Values { system: Records::default(), upstream: None, hasher, unfinished: BTreeMap::new() }
    }

    /// Visits each key that is complete with this block. `None` if the block is malformed.
    pub fn read(
        &mut self,
        block: &[u8],
        mut visit: impl FnMut(Head<'_>, ValueRef<'_>),
    ) -> Option<()> {
        let (limits, hasher) = (&EncodingLimits::default(), &self.hasher);
        let mut reader = Reader::new(block);
        while !reader.is_empty() {
            match record::read(&mut reader).ok()? {
                Record::Whole { head, kind: STRING, content } => {
                    visit(head, ValueRef::Embedded(content));
                }
                Record::Whole { head, kind, content } => {
                    let value = image::read_content(kind, Reader::new(content), limits, hasher);
                    visit(head, value.ok()?.view());
                }
                Record::Begin { head: Head { db, expires_at_ms, key }, id, kind, total } => {
                    // `total` may be corrupt, so bound the preallocation.
                    let capacity = usize::try_from(total).ok()?.min(block.len());
                    let parts = Parts::begin(kind, total, capacity, limits, hasher).ok()?;
                    let value = Unfinished { db, key: key.into(), expires_at_ms, parts };
                    self.unfinished.insert(id, value);
                }
                Record::Piece { id, ordinal, elements, content } => {
                    let parts = &mut self.unfinished.get_mut(&id)?.parts;
                    parts.add(ordinal, elements, content, limits, hasher).ok()?;
                }
                record @ (Record::System { .. } | Record::Revision(_)) => {
                    self.system.load(record)?
                }
                Record::Upstream(position) => self.upstream = Some(position.into()),
                Record::End { id } => {
                    let Unfinished { db, key, expires_at_ms, parts } =
                        self.unfinished.remove(&id)?;
                    let value = parts.finish(limits, hasher).ok()?;
                    visit(Head { db, expires_at_ms, key: &key }, value.view());
                }
            }
        }
        Some(())
    }
}
