//! The workload on streams and expiring fields, and the rules that its history must obey.

use std::collections::{BTreeMap, BTreeSet};

use engine::rng::Rng;

use super::client::Reply;
use super::tally;
use super::workload::LIFE_MS;

const STREAMS: u64 = 3;

/// Timeout of a blocked reader.
const BLOCK_MS: u64 = 60;
/// A reader is woken within this time, although cores and clients pause.
const WAKE_MS: u64 = 40;
const MS: u64 = 1_000_000;

/// Ids are `1-0`, `1-1` and so on, so an entry is known by its stream and its sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamOperation {
    Add {
        stream: u64,
        item: u64,
    },
    Range {
        stream: u64,
    },
    /// XREAD from `$` of a stream and the next one.
    Follow {
        stream: u64,
    },
    /// XREADGROUP, which may block.
    Consume {
        stream: u64,
    },
    Acknowledge {
        stream: u64,
        seq: u64,
    },
    Pending {
        stream: u64,
    },
    /// A field of one hash that lives for [`LIFE_MS`].
    SetField {
        field: u64,
    },
    Fields,
    Tally {
        value: u64,
    },
}

use StreamOperation::{Acknowledge, Add, Consume, Fields, Follow, Pending, Range, SetField, Tally};

impl StreamOperation {
    /// `value` must be unique.
    pub fn random(rng: &mut Rng, value: u64) -> StreamOperation {
        let stream = rng.below(STREAMS);
        match rng.below(19) {
            0..5 => Add { stream, item: value },
            5 => Range { stream },
            6 | 7 => Follow { stream },
            8..11 => Consume { stream },
            11 | 12 => Acknowledge { stream, seq: rng.below(1 + value / 20) },
            13 => Pending { stream },
            14 | 15 => SetField { field: value },
            16 | 17 => Tally { value },
            _ => Fields,
        }
    }

    /// Its commands, one in a line.
    pub fn commands(self, client: usize) -> String {
        match self {
            Add { stream, item } => format!("XADD stream:{stream} 1-* item {item}"),
            Range { stream } => format!("XRANGE stream:{stream} - +"),
            Follow { stream } => {
                let next = (stream + 1) % STREAMS;
                format!("XREAD BLOCK {BLOCK_MS} STREAMS stream:{stream} stream:{next} $ $")
            }
            Consume { stream } => format!(
                "XGROUP CREATE stream:{stream} g 0 MKSTREAM\n\
                 XREADGROUP GROUP g {client} COUNT 2 BLOCK 10 STREAMS stream:{stream} >"
            ),
            Acknowledge { stream, seq } => format!("XACK stream:{stream} g 1-{seq}"),
            Pending { stream } => format!("XPENDING stream:{stream} g - + 100000"),
            SetField { field } => format!("HSETEX fields PX {LIFE_MS} FIELDS 1 {field} x"),
            Tally { value } => tally::commands(value).join("\n"),
            Fields => "HKEYS fields".to_owned(),
        }
    }
}

/// The times at which an operation was sent and answered.
type Span = (u64, u64);

/// The facts that clients have learned of an entry, with the times at which they first did.
#[derive(Default)]
struct Entry {
    item: Option<(u64, u64)>,
    added: Option<Span>,
    delivered_ns: Option<u64>,
    may_be_acknowledged: bool,
    acknowledged_ns: Option<u64>,
}

#[derive(Default)]
pub struct Streams {
    entries: [BTreeMap<u64, Entry>; STREAMS as usize],
    fields: BTreeMap<u64, Span>,
    /// The time at which each count was answered.
    tallies: BTreeMap<u64, u64>,
}

impl Streams {
    pub(crate) fn on_asked(&mut self, operation: StreamOperation) {
        if let Acknowledge { stream, seq } = operation {
            self.entry(stream, seq).may_be_acknowledged = true;
        }
    }

    pub(crate) fn on_done(
        &mut self,
        operation: StreamOperation,
        reply: &Reply,
        span: Span,
    ) -> Result<(), String> {
        match operation {
            Add { stream, item } => {
                self.record_entry(stream, number(reply)?, item, span)?.added = Some(span);
                Ok(())
            }
            Range { stream } => {
                let listed = self.record_entries(stream, reply, span)?;
                self.forbid(stream, "is lost", |seq, entry| {
                    entry.item.is_some_and(|(_, at_ns)| at_ns < span.0) && !listed.contains(&seq)
                })
            }
            Follow { stream } if *reply == Reply::Null => self.on_timeout(stream, span),
            Consume { .. } if *reply == Reply::Null => Ok(()),
            Follow { .. } | Consume { .. } => self.on_read(operation, reply, span),
            Acknowledge { .. } if *reply == Reply::Integer(0) => Ok(()),
            Acknowledge { stream, seq } => {
                let before = self.entry(stream, seq).acknowledged_ns.replace(span.1);
                require(*reply == Reply::Integer(1) && before.is_none(), "acknowledged twice")
            }
            Pending { stream } => self.on_pending(stream, reply, span),
            SetField { field } => {
                self.fields.insert(field, span);
                require(*reply == Reply::Integer(1), "the field is not set")
            }
            Tally { .. } => {
                let count = tally::count(reply)?;
                let is_in_order = self.tallies.range(count..).all(|(_, at_ns)| *at_ns >= span.0);
                let is_new = self.tallies.insert(count, span.1).is_none();
                require(is_in_order && is_new, "a step of the tally is lost")
            }
            Fields => self.on_fields(reply, span),
        }
    }

    /// No entry was added while the reader certainly waited.
    fn on_timeout(&self, stream: u64, (sent_ns, answered_ns): Span) -> Result<(), String> {
        let is_within = |(from_ns, to_ns): Span| {
            from_ns + BLOCK_MS * MS > answered_ns && to_ns < sent_ns + (BLOCK_MS - WAKE_MS) * MS
        };
        [stream, (stream + 1) % STREAMS].into_iter().try_for_each(|stream| {
            self.forbid(stream, "woke nobody", |_, entry| entry.added.is_some_and(is_within))
        })
    }

    fn on_read(
        &mut self,
        operation: StreamOperation,
        reply: &Reply,
        span: Span,
    ) -> Result<(), String> {
        for read in items(reply)? {
            let stream = number(item(read, 0)?)?;
            for seq in self.record_entries(stream, item(read, 1)?, span)? {
                let entry = self.entry(stream, seq);
                match operation {
                    Consume { .. } => {
                        require(entry.delivered_ns.replace(span.1).is_none(), "delivered twice")?
                    }
                    _ => require(entry.item.is_some_and(|(_, at_ns)| at_ns >= span.0), "not new")?,
                }
            }
        }
        Ok(())
    }

    fn on_pending(&self, stream: u64, reply: &Reply, span: Span) -> Result<(), String> {
        let rows = match reply {
            Reply::Error(text) if text.starts_with("NOGROUP") => &[],
            _ => items(reply)?,
        };
        let listed = rows.iter().map(|row| number(item(row, 0)?)).collect::<Result<Vec<_>, _>>()?;
        let is_before = |at_ns: Option<u64>| at_ns.is_some_and(|at_ns| at_ns < span.0);
        self.forbid(stream, "is in the wrong state", |seq, entry| match listed.contains(&seq) {
            true => is_before(entry.acknowledged_ns),
            false => is_before(entry.delivered_ns) && !entry.may_be_acknowledged,
        })
    }

    fn on_fields(&self, reply: &Reply, span: Span) -> Result<(), String> {
        let listed = items(reply)?.iter().map(number).collect::<Result<Vec<_>, _>>()?;
        self.fields.iter().try_for_each(|(field, &(from_ns, to_ns))| match listed.contains(field) {
            true => require(span.0 <= to_ns + (LIFE_MS + 1) * MS, "a field lives too long"),
            false => require(
                span.0 <= to_ns || span.1 >= from_ns + (LIFE_MS - 1) * MS,
                "a field is lost",
            ),
        })
    }

    fn record_entries(
        &mut self,
        stream: u64,
        entries: &Reply,
        span: Span,
    ) -> Result<BTreeSet<u64>, String> {
        let record = |entry| {
            let seq = number(item(entry, 0)?)?;
            self.record_entry(stream, seq, number(item(item(entry, 1)?, 1)?)?, span).map(|_| seq)
        };
        items(entries)?.iter().map(record).collect()
    }

    /// An id that anyone has seen keeps its item.
    fn record_entry(
        &mut self,
        stream: u64,
        seq: u64,
        item: u64,
        span: Span,
    ) -> Result<&mut Entry, String> {
        let entry = self.entry(stream, seq);
        require(entry.item.get_or_insert((item, span.1)).0 == item, "an id is used twice")?;
        Ok(entry)
    }

    fn entry(&mut self, stream: u64, seq: u64) -> &mut Entry {
        self.entries[stream as usize].entry(seq).or_default()
    }

    fn forbid(
        &self,
        stream: u64,
        violation: &str,
        is_wrong: impl Fn(u64, &Entry) -> bool,
    ) -> Result<(), String> {
        let wrong =
            self.entries[stream as usize].iter().find(|(seq, entry)| is_wrong(**seq, entry));
        wrong.map_or(Ok(()), |(seq, _)| Err(format!("entry {seq} of stream {stream} {violation}")))
    }
}

fn require(holds: bool, violation: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation.to_owned()) }
}

fn items(reply: &Reply) -> Result<&[Reply], String> {
    if let Reply::Array(items) = reply { Ok(items) } else { Err("not an array".into()) }
}

fn item(reply: &Reply, at: usize) -> Result<&Reply, String> {
    items(reply)?.get(at).ok_or_else(|| "too short an array".into())
}

/// The number at the end of an item, an id or a key.
fn number(reply: &Reply) -> Result<u64, String> {
    let Reply::Bulk(text) = reply else { return Err("not a string".into()) };
    let last =
        String::from_utf8_lossy(text).rsplit([':', '-']).next().and_then(|it| it.parse().ok());
    last.ok_or_else(|| "not a number".into())
}
