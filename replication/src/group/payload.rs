//! The encoding of a Raft entry: a header ("head") with fields of the log record's header, then the
//! record's payload. See `log/FORMAT.md`.
//!
//! | offset | size | long head |
//! | --- | --- | --- |
//! | 0 | 1 | kind, as in a record: 1 entry, 3 void, 9 marker |
//! | 1 | 1 | 0 |
//! | 2 | 2 | participants of the entry's transaction, little-endian |
//! | 4 | 8 | the shard's decided index when this entry was created, little-endian |
//! | 12 | | payload, as in a record |
//!
//! An entry of effects has a short header, usually 3 bytes: the kind plus 64, then as minimal
//! LEB128 varints the participant count and the distance back to the last decided entry.
//!
//! The first entry of a leader's term is empty, as is its record's payload. Entries with the same
//! index and term may differ between nodes in header form and decided index, which reflects each
//! node's knowledge.
//!
//! Effects are logged changes to keys. An entry is decided once it is committed and the outcome of
//! its cross-shard transaction, if any, is known. A void aborts earlier entries.

use std::ops::Deref;

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::ConfChangeV2;

use super::entry::{Entry, EntryKind};
use super::roster::Roster;
use crate::ids::{Index, ShardId};
use crate::log::GroupEntryRef;
use crate::log::record::RecordKind;
use crate::release::Transaction;
use crate::release::resolve::{Content, PositionedRecord};
use crate::version::Version;

const LONG_HEADER_BYTES: usize = 12;
/// The kind, and two maximal varints.
const SHORT_HEADER_BYTES_MAX: usize = 1 + 3 + 10;
/// Added to the kind where the head is short.
const SHORT_HEADER_FLAG: u8 = 64;

/// Encodes an entry for `index`, with the shard's `decided` index.
pub fn encode_entry(
    transaction: Option<&Transaction>,
    (index, decided): (Index, Index),
    effects: &[u8],
) -> Bytes {
    encode_parts(transaction, (index, decided), [effects].into_iter())
}

/// As [`encode_entry`] for effects in several parts.
pub fn encode_parts<'a>(
    transaction: Option<&Transaction>,
    (index, decided): (Index, Index),
    effects: impl Iterator<Item = &'a [u8]> + Clone,
) -> Bytes {
    let effect_bytes: usize = effects.clone().map(<[u8]>::len).sum();
    let participants = transaction.map_or(0, |transaction| transaction.participants.len());
    let transaction_bytes = Transaction::encoded_bytes(participants);
    let mut bytes = Vec::with_capacity(SHORT_HEADER_BYTES_MAX + transaction_bytes + effect_bytes);
    match index.0.checked_sub(decided.0) {
        Some(distance) => {
            bytes.push(RecordKind::Entry as u8 + SHORT_HEADER_FLAG);
            put_varint(participants as u64, &mut bytes);
            put_varint(distance, &mut bytes);
        }
        None => put_long_header(RecordKind::Entry, participants, decided, &mut bytes),
    }
    if let Some(transaction) = transaction {
        transaction.encode(&mut bytes);
    }
    effects.for_each(|part| bytes.extend_from_slice(part));
    bytes.into()
}

/// As [`encode_entry`], reusing the buffer of `effects`. Shifting them within it is much faster
/// than copying them to freshly allocated pages.
pub fn encode_in_place(
    transaction: Option<&Transaction>,
    indexes: (Index, Index),
    mut effects: Vec<u8>,
) -> Bytes {
    let (header, effect_bytes) = (encode_entry(transaction, indexes, &[]), effects.len());
    effects.resize(effect_bytes + header.len(), 0);
    effects.copy_within(..effect_bytes, header.len());
    effects[..header.len()].copy_from_slice(&header);
    effects.into()
}

/// The bytes of an entry that voids those of its shard from `from` on, up to itself.
pub fn encode_void(from: Index) -> Bytes {
    let mut bytes = Vec::with_capacity(LONG_HEADER_BYTES + 8);
    put_long_header(RecordKind::Void, 0, Index(from.0.saturating_sub(1)), &mut bytes);
    bytes.extend_from_slice(&from.0.to_le_bytes());
    bytes.into()
}

/// Encodes a marker, which carries only the decided index.
pub fn encode_marker(decided: Index) -> Bytes {
    let mut bytes = Vec::with_capacity(LONG_HEADER_BYTES);
    put_long_header(RecordKind::Marker, 0, decided, &mut bytes);
    bytes.into()
}

fn put_long_header(kind: RecordKind, participants: usize, decided: Index, bytes: &mut Vec<u8>) {
    let participants = u16::try_from(participants).expect("the participant count fits in u16");
    bytes.extend_from_slice(&[kind as u8, 0]);
    bytes.extend_from_slice(&participants.to_le_bytes());
    bytes.extend_from_slice(&decided.0.to_le_bytes());
}

fn put_varint(mut number: u64, bytes: &mut Vec<u8>) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

/// Rejects non-minimal and overflowing encodings.
fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0u64;
    for shift in (0..64).step_by(7) {
        let (byte, tail) = rest.split_first()?;
        *rest = tail;
        let part = u64::from(byte & 0x7f);
        number |= part << shift;
        if *byte < 0x80 {
            let is_canonical = part << shift >> shift == part && (*byte > 0 || shift == 0);
            return is_canonical.then_some(number);
        }
    }
    None
}

/// Converts an entry to a log record, whose decided index is at least `min_decided`. `None` if
/// malformed.
pub fn to_record<'a>(
    entry: &'a Entry,
    shard: ShardId,
    min_decided: Index,
) -> Option<GroupEntryRef<'a>> {
    let Entry { index, term, .. } = *entry;
    let ParsedEntry { kind, participants, decided, payload } = parse(entry)?;
    let decided = decided.max(min_decided);
    Some(GroupEntryRef { shard, term, index, decided, kind, participants, payload })
}

/// A parsed entry.
struct ParsedEntry<'a> {
    kind: RecordKind,
    participants: u16,
    decided: Index,
    payload: &'a [u8],
}

fn parse(entry: &Entry) -> Option<ParsedEntry<'_>> {
    let bytes = &entry.payload[..];
    let plain = |kind, payload| ParsedEntry { kind, participants: 0, decided: Index(0), payload };
    match bytes.first() {
        _ if entry.kind == EntryKind::Members => Some(plain(RecordKind::Change, bytes)),
        None => Some(plain(RecordKind::Entry, bytes)),
        Some(first) if *first == RecordKind::Entry as u8 + SHORT_HEADER_FLAG => {
            parse_short(entry, bytes)
        }
        Some(_) => parse_long(bytes),
    }
}

fn parse_short<'a>(entry: &Entry, bytes: &'a [u8]) -> Option<ParsedEntry<'a>> {
    let mut rest = &bytes[1..];
    let participants = u16::try_from(take_varint(&mut rest)?).ok()?;
    let decided = Index(entry.index.0.checked_sub(take_varint(&mut rest)?)?);
    Some(ParsedEntry { kind: RecordKind::Entry, participants, decided, payload: rest })
}

fn parse_long(bytes: &[u8]) -> Option<ParsedEntry<'_>> {
    let (header, payload) = bytes.split_first_chunk::<LONG_HEADER_BYTES>()?;
    let [kind, zero, participants @ .., _, _, _, _, _, _, _, _] = *header;
    let participants = u16::from_le_bytes(participants);
    let kind = match kind {
        kind if kind == RecordKind::Entry as u8 => RecordKind::Entry,
        kind if kind == RecordKind::Void as u8 && participants == 0 => RecordKind::Void,
        kind if kind == RecordKind::Marker as u8 && participants == 0 => RecordKind::Marker,
        _ => return None,
    };
    let decided = Index(u64::from_le_bytes(*header.last_chunk()?));
    (zero == 0).then_some(ParsedEntry { kind, participants, decided, payload })
}

/// Decodes an entry's content. `None` if malformed.
pub fn content(entry: &Entry, shard: ShardId) -> Option<Content<&[u8]>> {
    let record = to_record(entry, shard, Index(0))?;
    Content::decode(record.kind, record.participants, (shard, entry.index), record.payload).ok()
}

/// The shard's decided index when the entry was created; 0 if not recorded.
pub fn decided(entry: &Entry) -> Index {
    parse(entry).map_or(Index(0), |parts| parts.decided)
}

/// The cluster version that an entry sets; 1 if it sets none.
pub fn said_version(entry: &Entry) -> Version {
    match entry.kind {
        EntryKind::Members => version_of_change(&entry.payload),
        EntryKind::Data => Version(1),
    }
}

/// The cluster version in an encoded membership change.
pub(crate) fn version_of_change(bytes: &[u8]) -> Version {
    let change = ConfChangeV2::parse_from_bytes(bytes).ok();
    let roster = change.and_then(|change| Roster::decode(&change.context));
    roster.map_or(Version(1), |roster| roster.version)
}

/// Converts a log record to a Raft entry. `None` if the record is not an entry.
pub(crate) fn from_record<P: Deref<Target = [u8]>>(record: &PositionedRecord<P>) -> Option<Entry> {
    let PositionedRecord { index, term, decided, .. } = *record;
    let (kind, payload) = match &record.content {
        Content::Change { payload } => (EntryKind::Members, Bytes::copy_from_slice(payload)),
        Content::Entry { transaction: None, payload } if payload.is_empty() => {
            (EntryKind::Data, Bytes::new())
        }
        Content::Entry { transaction, payload } => {
            let indexes = (index, decided);
            (EntryKind::Data, encode_entry(transaction.as_ref(), indexes, payload))
        }
        Content::Marker => (EntryKind::Data, encode_marker(decided)),
        Content::Void { from } => (EntryKind::Data, encode_void(*from)),
        Content::Members { .. } => return None,
    };
    Some(Entry { index, term, kind, payload })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{CoreId, Incarnation, Term, TransactionId};
    use crate::release::Participant;

    const DECIDED: Index = Index(5);
    const AT: (Index, Index) = (Index(9), DECIDED);

    fn transaction() -> Transaction {
        let part = |shard, index| Participant { shard: ShardId(shard), index: Index(index) };
        let id =
            TransactionId { node: 1, incarnation: Incarnation(2), core: CoreId(3), counter: 4 };
        Transaction { id, participants: [part(5, 9), part(7, 8)].into() }
    }

    #[test]
    fn entries_go_through_records_unchanged() {
        let tx = transaction();
        let cases = [
            (EntryKind::Data, Bytes::new()),
            (EntryKind::Data, encode_entry(None, AT, b"effects")),
            (EntryKind::Data, encode_entry(Some(&tx), AT, b"effects")),
            (EntryKind::Data, encode_entry(Some(&tx), AT, b"")),
            (EntryKind::Data, encode_marker(DECIDED)),
            (EntryKind::Data, encode_void(Index(6))),
            (EntryKind::Members, Bytes::from_static(b"change")),
        ];
        for (kind, payload) in cases {
            let shard = ShardId(5);
            let index = Index(9);
            let term = Term(2);
            let entry = Entry { index, term, kind, payload };
            let content = content(&entry, shard).unwrap();
            let incarnation = Incarnation(1);
            let record =
                PositionedRecord { incarnation, shard, index, term, decided: DECIDED, content };
            assert_eq!(from_record(&record), Some(entry));
        }
    }

    #[test]
    fn an_entry_is_the_same_in_place() {
        let tx = transaction();
        for tx in [None, Some(&tx)] {
            let in_place = encode_in_place(tx, AT, b"effects".to_vec());
            assert_eq!(in_place, encode_entry(tx, AT, b"effects"));
        }
    }

    #[test]
    fn malformed_bytes_are_none() {
        let tx = encode_entry(Some(&transaction()), AT, b"");
        let mut void = encode_void(Index(6)).to_vec();
        void.pop();
        let heads =
            [&b"\x01"[..], b"\x02\0\0\0", b"\x01\x01\0\0", b"\x03\0\x02\0", b"\x09\0\x01\0"];
        for payload in heads.map(|header| [header, &[0; 8]].concat()).iter().chain([&void]) {
            let payload = Bytes::copy_from_slice(payload);
            let entry = Entry { index: Index(9), term: Term(2), kind: EntryKind::Data, payload };
            assert_eq!(content(&entry, ShardId(5)), None, "{entry:?}");
        }
        // The transaction's participant index differs from the entry's.
        let (index, term) = (Index(10), Term(2));
        let entry = Entry { index, term, kind: EntryKind::Data, payload: tx };
        assert_eq!(content(&entry, ShardId(5)), None);
    }

    fn of(index: u64, payload: &[u8]) -> Entry {
        let payload = Bytes::copy_from_slice(payload);
        Entry { index: Index(index), term: Term(2), kind: EntryKind::Data, payload }
    }

    /// By the table above, and LEB128.
    #[test]
    fn short_header_is_equivalent_to_the_long_one() {
        let indexes = (Index(300), Index(0));
        assert_eq!(encode_entry(None, indexes, b"xy"), &b"\x41\x00\xac\x02xy"[..]);
        let tx = transaction();
        for (transaction, effects) in [(None, &b"effects"[..]), (Some(&tx), b""), (Some(&tx), b"e")]
        {
            let short = of(9, &encode_entry(transaction, AT, effects));
            let (mut long, count) = (Vec::new(), transaction.map_or(0, |it| it.participants.len()));
            put_long_header(RecordKind::Entry, count, DECIDED, &mut long);
            let long = of(9, &[&long[..], &short.payload[3..]].concat());
            assert_eq!(content(&short, ShardId(5)), content(&long, ShardId(5)));
            assert_eq!((decided(&short), decided(&long)), (DECIDED, DECIDED));
        }
        // Cut, before the first entry, too many participants, longer than it need be, too long.
        let beyond = [&b"\x41\0"[..], &[0xff; 9], &[2]].concat();
        let heads = [&b"\x41"[..], b"\x41\0", b"\x41\0\x0a", b"\x41\xff\xff\x7f\x01"];
        let heads = heads.into_iter().chain([&b"\x41\0\x81\0"[..], &beyond]);
        for header in heads {
            assert_eq!(content(&of(9, header), ShardId(5)), None, "{header:?}");
        }
        assert_eq!(decided(&of(9, b"\x41\0\x09")), Index(0));
    }
}
