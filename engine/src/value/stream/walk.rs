//! A stream as the edits that build it: all at once, or piece by piece from a snapshot.

use std::sync::Arc;

use super::sequence::{Element, Sequence, pack};
use super::{Consumer, Edit, Group, Id, Stream, StreamEntry};
use crate::limits::{CHECKPOINT_PIECE_BYTES, STREAM_CHUNK_LEN};
use crate::value::walk::Piece;

/// A checkpoint's walk over one stream.
pub(super) struct Walk {
    snapshot: Stream,
    /// `None` past the end.
    cursor: Option<Cursor>,
    pieces: u64,
    /// Bytes removed from the stream since the walk began.
    pub dropped_bytes: usize,
}

impl Walk {
    /// Estimated memory retained only by the snapshot.
    pub(super) fn memory_bytes(&self) -> usize {
        self.dropped_bytes.min(self.snapshot.memory_bytes())
    }
}

/// The next part to be written. Parts come in this order.
enum Cursor {
    Node(Id),
    Group(Arc<[u8]>),
    Released(Arc<[u8]>, Id),
    Consumer { group: Arc<[u8]>, consumer: Arc<[u8]>, start: Id },
    Bounds,
    Mark(Id),
    Counters,
}

impl Edit<'_> {
    /// Whether the edit counts as a checkpoint element: entries, and the final counters.
    pub(crate) fn is_element(&self) -> bool {
        matches!(self, Edit::Add { .. } | Edit::SetCounters { .. })
    }
}

impl Stream {
    /// Visits edits that make a new stream equal to this one. Equal streams give equal edits.
    pub fn for_each_edit(&self, mut visit: impl FnMut(Edit<'_>)) {
        let mut cursor = Cursor::Node(Id::ZERO);
        while let Some(next) = self.step(cursor, &mut visit) {
            cursor = next;
        }
    }

    /// A copy that shares its chunks with this stream until one of the two changes them.
    pub fn snapshot(&self) -> Stream {
        Stream {
            nodes: self.nodes.clone(),
            groups: self.groups.clone(),
            idempotence: self.idempotence.clone(),
            walk: None,
            ..*self
        }
    }

    /// Begins a walk over the stream as it is now. Every stream can be walked.
    pub(crate) fn begin_walk(&mut self) -> bool {
        let (snapshot, cursor) = (self.snapshot(), Some(Cursor::Node(Id::ZERO)));
        self.walk = Some(Box::new(Walk { snapshot, cursor, pieces: 0, dropped_bytes: 0 }));
        true
    }

    /// The snapshot's next piece, or `None` at the end.
    pub(crate) fn next_piece(&mut self) -> Option<Piece> {
        let walk = self.walk.as_mut()?;
        walk.pieces += 1;
        let mut piece = Piece { ordinal: walk.pieces, ..Piece::default() };
        while piece.bytes.len() < CHECKPOINT_PIECE_BYTES
            && let Some(cursor) = walk.cursor.take()
        {
            walk.cursor = walk.snapshot.step(cursor, &mut |edit| {
                piece.elements += u64::from(edit.is_element());
                edit.put(&mut piece.bytes);
            });
        }
        (!piece.bytes.is_empty()).then_some(piece)
    }

    pub(crate) fn end_walk(&mut self) {
        self.walk = None;
    }

    fn step(&self, cursor: Cursor, visit: &mut impl FnMut(Edit<'_>)) -> Option<Cursor> {
        Some(match cursor {
            Cursor::Node(start) => {
                let mut nodes = self.nodes.iter_from(&start);
                for entry in nodes.next().into_iter().flat_map(|node| node.entries()) {
                    let StreamEntry { id, fields, values } = entry;
                    visit(Edit::Add { id, fields, values });
                }
                let next = nodes.next().map(|node| Cursor::Node(node.last));
                next.unwrap_or_else(|| at_group(self.groups.first()))
            }
            Cursor::Group(name) => {
                let &Group { last_id, entries_read, .. } = self.group(&name)?;
                visit(Edit::SetGroup { group: &name, last_id, entries_read });
                Cursor::Released(name, Id::ZERO)
            }
            Cursor::Released(name, start) => {
                let group = self.group(&name)?;
                let mut released = group.released_from(start);
                let packed = pack(released.by_ref().take(STREAM_CHUNK_LEN + name.len()));
                if !packed.is_empty() {
                    visit(Edit::Release { group: &name, deliveries: Sequence::new(&packed) });
                }
                match released.next() {
                    Some(next) => Cursor::Released(name, next.id),
                    None => self.at_consumer(name, group.consumers.first()),
                }
            }
            Cursor::Consumer { group, consumer, start } => {
                let found = self.group(&group)?;
                let mut consumers = found.consumers.iter_from(&consumer);
                match step_consumer(found, consumers.next()?, start, visit) {
                    Some(start) => Cursor::Consumer { group, consumer, start },
                    None => self.at_consumer(group, consumers.next()),
                }
            }
            Cursor::Bounds => self.idempotence().map_or(Cursor::Counters, |idempotence| {
                visit(idempotence.with_duplicates(0));
                idempotence.marks.first().map_or(Cursor::Counters, |mark| Cursor::Mark(mark.id))
            }),
            Cursor::Mark(id) => {
                let mut marks = self.idempotence()?.marks.iter_from(&id);
                let mark = marks.next()?;
                visit(Edit::Remember { producer: &mark.producer, name: &mark.name, id });
                marks.next().map_or(Cursor::Counters, |mark| Cursor::Mark(mark.id))
            }
            Cursor::Counters => {
                // Replaying entries and marks changes the counters, so set them last.
                if let Some(idempotence) = self.idempotence() {
                    visit(idempotence.with_duplicates(0));
                }
                let Stream { last_id, max_deleted_id, entries_added, .. } = *self;
                visit(Edit::SetCounters { last_id, max_deleted_id, entries_added });
                return None;
            }
        })
    }

    /// A cursor at `consumer`, or at the next group for `None`.
    fn at_consumer(&self, group: Arc<[u8]>, consumer: Option<&Consumer>) -> Cursor {
        match consumer.map(|consumer| consumer.name.clone()) {
            Some(consumer) => Cursor::Consumer { group, consumer, start: Id::ZERO },
            None => at_group(self.groups.iter_from(&group).nth(1)),
        }
    }
}

fn at_group(group: Option<&Group>) -> Cursor {
    group.map_or(Cursor::Bounds, |group| Cursor::Group(group.name.clone()))
}

/// Visits a consumer with some of its pending entries. Returns the id of the next one.
fn step_consumer(
    group: &Group,
    consumer: &Consumer,
    start: Id,
    visit: &mut impl FnMut(Edit<'_>),
) -> Option<Id> {
    // Each edit repeats both names. Long ones must not outweigh the entries.
    let count = STREAM_CHUNK_LEN + group.name.len() + consumer.name.len();
    let mut deliveries = group.pending_of(consumer, start).map(|pending| pending.delivery);
    visit(Edit::SetConsumer {
        group: &group.name,
        consumer: &consumer.name,
        seen_ms: consumer.seen_ms,
        active_ms: consumer.active_ms,
        deliveries: Sequence::new(&pack(deliveries.by_ref().take(count))),
    });
    deliveries.next().map(|delivery| delivery.id)
}
