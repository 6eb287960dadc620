//! Ids and entries in replies.

use crate::reply::{Later, Reply};
use crate::value::stream::{Id, StreamEntry, Word};

pub(super) fn id(reply: &mut Reply<'_>, id: Id) {
    let (mut text, mut digits) = ([b'-'; 41], itoa::Buffer::new());
    let mut len = 0;
    for number in [id.ms, id.seq] {
        let part = digits.format(number).as_bytes();
        text[len..len + part.len()].copy_from_slice(part);
        len += part.len() + 1;
    }
    reply.bulk(&text[..len - 1]);
}

pub(super) fn entry(reply: &mut Reply<'_>, entry: StreamEntry<'_>) {
    reply.array(2);
    id_and_pairs(reply, entry);
}

/// An entry as XREADGROUP with CLAIM gives it: with its idle time and its earlier deliveries.
pub(crate) fn claimed_entry(
    reply: &mut Reply<'_>,
    entry: StreamEntry<'_>,
    idle_ms: i64,
    count: u64,
) {
    reply.array(4);
    id_and_pairs(reply, entry);
    reply.integer(idle_ms);
    reply.integer(count as i64);
}

fn id_and_pairs(reply: &mut Reply<'_>, entry: StreamEntry<'_>) {
    id(reply, entry.id);
    reply.array(2 * entry.fields.iter().count());
    for (field, value) in entry.pairs() {
        word(reply, field);
        word(reply, value);
    }
}

/// Writes an array whose length is not known in advance.
pub(super) fn array<T>(
    reply: &mut Reply<'_>,
    items: impl Iterator<Item = T>,
    mut write: impl FnMut(&mut Reply<'_>, T),
) {
    let (head, mut len) = (reply.array_later(), 0);
    for item in items {
        write(reply, item);
        len += 1;
    }
    reply.finish_array(head, len);
}

/// Begins one stream of XREAD's reply: a pair in RESP2, a key of a map in RESP3.
pub(crate) fn stream_name(reply: &mut Reply<'_>, key: &[u8]) {
    if !reply.is_resp3() {
        reply.array(2);
    }
    reply.bulk(key);
}

pub(crate) fn finish_streams(reply: &mut Reply<'_>, head: Later, len: usize) {
    if reply.is_resp3() { reply.finish_map(head, len) } else { reply.finish_array(head, len) }
}

fn word(reply: &mut Reply<'_>, word: Word<'_>) {
    match word {
        Word::Integer(integer) => reply.bulk_integer(integer),
        Word::Bytes(bytes) => reply.bulk(bytes),
    }
}
