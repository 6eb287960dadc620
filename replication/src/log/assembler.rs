//! Reassembles payloads from their fragments.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::limits::PAYLOAD_BYTES_MAX;
use super::record::RecordHeader;
use super::recovery::{Entry, Visitor};
use crate::ids::Incarnation;
use crate::release::resolve::Content;

/// Consumes records in log order, and emits each entry at its last fragment.
pub struct Assembler {
    payload_bytes_max: usize,
    /// By shard: a payload that lacks its last fragment, and the process start (incarnation) that
    /// wrote it. All its fragments must come from that start.
    partial: HashMap<u16, (Incarnation, Vec<u8>)>,
    /// The log's first segments were released, so a shard's first payload may lack its start.
    starts_mid_log: bool,
    started_shards: HashSet<u16>,
}

impl Default for Assembler {
    fn default() -> Assembler {
        Assembler {
            payload_bytes_max: PAYLOAD_BYTES_MAX,
            partial: HashMap::new(),
            starts_mid_log: false,
            started_shards: HashSet::new(),
        }
    }
}

impl Assembler {
    /// For a log whose first segments are gone.
    pub fn late() -> Assembler {
        Assembler { starts_mid_log: true, ..Assembler::default() }
    }

    pub fn is_late(&self) -> bool {
        self.starts_mid_log
    }

    /// Consumes the next record. Fails if `visit` does, or if the fragments are inconsistent.
    pub fn take(
        &mut self,
        header: &RecordHeader,
        payload: &[u8],
        visit: &mut dyn FnMut(Entry<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        self.take_sharing(header, payload, 0, &mut |entry, _| visit(entry))
    }

    /// A first fragment begins a block of `total_bytes`, so that a long payload is never moved.
    pub(super) fn take_sharing(
        &mut self,
        header: &RecordHeader,
        payload: &[u8],
        total_bytes: usize,
        visit: Visitor<'_>,
    ) -> Result<(), String> {
        if !header.kind.has_index() {
            return Ok(());
        }
        let (incarnation, shard) = (header.incarnation, header.shard);
        if header.fragment.first {
            if self.starts_mid_log {
                self.started_shards.insert(shard.0);
            }
            self.partial.remove(&shard.0);
            if header.fragment.last {
                return visit(decode_entry(header, payload)?, None);
            }
            let mut parts = Vec::with_capacity(total_bytes.min(self.payload_bytes_max));
            parts.extend_from_slice(payload);
            self.partial.insert(shard.0, (incarnation, parts));
            return Ok(());
        }
        let Some((first_incarnation, parts)) = self.partial.get_mut(&shard.0) else {
            if self.starts_mid_log && !self.started_shards.contains(&shard.0) {
                return Ok(());
            }
            return Err("a payload's first part is missing".into());
        };
        if *first_incarnation != incarnation || parts.len() + payload.len() > self.payload_bytes_max
        {
            return Err("the parts of a payload do not fit together".into());
        }
        parts.extend_from_slice(payload);
        if header.fragment.last
            && let Some((_, assembled)) = self.partial.remove(&shard.0)
        {
            let assembled = Arc::new(assembled);
            return visit(decode_entry(header, &assembled)?, Some(&assembled));
        }
        Ok(())
    }
}

/// Decodes an entry from its last record's header and its whole payload.
fn decode_entry<'a>(header: &RecordHeader, payload: &'a [u8]) -> Result<Entry<'a>, String> {
    let RecordHeader { kind, incarnation, shard, term, index, decided, participants, .. } = *header;
    let content = Content::decode(kind, participants, (shard, index), payload)?;
    Ok(Entry { incarnation, shard, term, index, decided, content })
}

#[cfg(test)]
mod tests {
    use super::super::record::Fragment;
    use super::super::record::RecordKind;
    use super::*;
    use crate::ids::Index;
    use crate::ids::{Lsn, ShardId, Term};

    fn header(lsn: u64, last: bool) -> RecordHeader {
        RecordHeader {
            kind: RecordKind::Entry,
            fragment: Fragment { first: lsn == 1, last },
            lsn: Lsn(lsn),
            incarnation: Incarnation(1),
            durable: Lsn(0),
            term: Term(1),
            index: Index(1),
            shard: ShardId(0),
            participants: 0,
            decided: Index(0),
            is_encrypted: false,
            payload_len: 10,
            previous_crc: 0,
        }
    }

    #[test]
    fn a_payload_is_put_together_up_to_its_bound() {
        for (most, fits) in [(30, true), (29, false)] {
            let mut assembler = Assembler { payload_bytes_max: most, ..Assembler::default() };
            let mut lens = Vec::new();
            let results: Vec<_> = (1..=3)
                .map(|lsn| {
                    assembler.take(&header(lsn, lsn == 3), &[7; 10], &mut |entry| {
                        if let Content::Entry { payload, .. } = entry.content {
                            lens.push(payload.len());
                        }
                        Ok(())
                    })
                })
                .collect();
            assert_eq!((results[2].is_ok(), lens.len()), (fits, usize::from(fits)), "{most}");
            assert_eq!(lens.first().copied().unwrap_or(30), 30);
        }
    }
}
