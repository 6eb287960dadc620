//! XREADGROUP, and the batch of deliveries that it shares with XCLAIM and XAUTOCLAIM.

use smallvec::SmallVec;

use super::read::Read;
use super::{StreamUpdate, error_with, parse, update, write};
use crate::command::call::{Block, Call, check_reply_length};
use crate::effect::EFFECT_BYTES;
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Missing;
use crate::keyspace::waiters::Reading;
use crate::limits::REPLY_BYTES_MAX;
use crate::reply::Reply;
use crate::settings::Settings;
use crate::value::stream::{Delivery, Edit, Element, Id, Ids, Sequence, UNKNOWN};

pub fn xreadgroup(call: &mut Call<'_, '_>) -> CommandResult {
    let now_ms = call.space.now_ms();
    let mut read = Read::parse(call.args, now_ms)?;
    let (group, consumer) =
        read.reader.ok_or(CommandError::new("ERR Missing GROUP option for XREADGROUP"))?;
    let starts = check_streams(call, &read, group, consumer)?;
    let (reply, settings) = (&mut call.reply, call.space.settings);
    check_reply_length(reply)?;
    read.begin(reply);
    let (head, mut served) = (reply.array_later(), 0);
    for ((key, _), start) in read.streams().zip(starts) {
        let position = reply.position();
        let result = update(&mut call.space, key, Missing::Skip, |stream| {
            stream.serve_nobody();
            let mut batch = Batch::new(group, consumer, now_ms);
            if read.claim_ms.is_some() {
                stream.index_by_time(group);
            }
            let has_deliverable =
                stream.group(group).is_some_and(|it| stream.has_news(it, read.claim_ms, now_ms));
            if (has_deliverable || start.is_some())
                && read.has_room(reply)
                && batch.has_room(stream, reply)
            {
                write::stream_name(reply, key);
                let entries = reply.array_later();
                let len = match start {
                    None => deliver_new(stream, &mut read, &mut batch, reply, settings)?,
                    Some(start) => {
                        deliver_again(stream, start, &mut read, &mut batch, reply, settings)?
                    }
                };
                reply.finish_array(entries, len);
                served += 1;
            }
            if stream.has_room(0) || !batch.deliveries.is_empty() {
                batch.finish(stream, start.is_none());
            }
            Ok(())
        });
        if result.is_err() && served > 0 {
            // This stream is unchanged. The client must still get what the others have delivered.
            reply.truncate(position);
            break;
        }
        result?;
    }
    match read.timeout_ms {
        _ if served > 0 => write::finish_streams(reply, head, served),
        None => reply.null_array(),
        Some(timeout_ms) => {
            let readings = vec![Reading::Group(group.into(), read.claim_ms); read.keys.len()];
            call.block = Some(Box::new(Block::for_streams(read.keys, readings, timeout_ms)));
        }
    }
    Ok(())
}

/// Validates all streams before any is changed. Returns the result of [`parse_start`] for each.
#[inline]
fn check_streams(
    call: &mut Call<'_, '_>,
    read: &Read<'_>,
    group: &[u8],
    consumer: &[u8],
) -> Result<SmallVec<Option<Id>, 4>, CommandError> {
    let now_ms = call.space.now_ms();
    let mut starts = SmallVec::new();
    for (key, id) in read.streams() {
        let found = call.space.stream(key)?.and_then(|it| Some((it, it.group(group)?)));
        let Some((stream, state)) = found else {
            return Err(error_with(
                "NOGROUP No such key '{}' or consumer group '{}' in XREADGROUP with GROUP option",
                &[key, group],
            ));
        };
        let start = parse_start(id)?;
        let count_max = stream.len().min(read.count);
        match start {
            None => call.bound.admit_counted(count_max, || stream.entries_after(state.last_id))?,
            Some(_) => call.bound.admit(
                state.consumer(consumer).map_or(0, |it| it.pending_count().min(read.count)),
            )?,
        }
        if let Some(idle_ms) = read.claim_ms.filter(|_| start.is_none()) {
            call.bound.admit_counted(count_max, || stream.claimable(state, now_ms - idle_ms))?;
        }
        starts.push(start);
        // The effects repeat both names for each key.
        let names_bytes = 2 * group.len() + consumer.len() + 2 * EFFECT_BYTES;
        call.space.check_room(key, names_bytes.saturating_mul(read.keys.len()))?;
    }
    Ok(starts)
}

/// The first id of the consumer's history, or `None` for new entries.
fn parse_start(id: &[u8]) -> Result<Option<Id>, CommandError> {
    match id {
        b">" => Ok(None),
        b"$" | b"+" => Err(error_with(
            "ERR The {} ID is meaningless in the context of XREADGROUP: you want to read the \
             history of this consumer by specifying a proper ID, or use the > ID to get new \
             messages. The {} ID would just return an empty result set.",
            &[id, id],
        )),
        // Redis, too, reads the highest id as `>`.
        _ => Ok(parse::id(id)?.next()),
    }
}

/// Returns the number of entries in the reply.
fn deliver_new(
    stream: &mut StreamUpdate<'_>,
    read: &mut Read<'_>,
    batch: &mut Batch<'_>,
    reply: &mut Reply<'_>,
    settings: &Settings,
) -> Result<usize, CommandError> {
    let Some(group) = stream.group(batch.group) else { return Ok(0) };
    let mut last_id = group.last_id;
    let mut entries_read = group.entries_read;
    let mut len = 0;
    let now_ms = batch.now_ms;
    if let Some(idle_ms) = read.claim_ms {
        for (entry, before) in stream.claimable(group, now_ms - idle_ms) {
            if !read.admit_entry(reply) {
                return Ok(len);
            }
            len += 1;
            let position = reply.position();
            write::claimed_entry(reply, entry, now_ms - before.at_ms, before.count);
            settings.check_growth(position, reply.position())?;
            batch.deliver(Delivery { at_ms: now_ms, count: next_count(before.count), ..before });
            if len == read.count || !batch.has_room(stream, reply) {
                return Ok(len);
            }
        }
    }
    for entry in stream.entries_after(last_id).take(read.count - len) {
        if !read.admit_entry(reply) {
            break;
        }
        entries_read = stream.entries_read_at(entry.id, last_id, entries_read);
        last_id = entry.id;
        len += 1;
        let position = reply.position();
        match read.claim_ms {
            None => write::entry(reply, entry),
            Some(_) => write::claimed_entry(reply, entry, 0, 0),
        }
        settings.check_growth(position, reply.position())?;
        if !read.no_ack {
            batch.deliver(Delivery { id: entry.id, at_ms: batch.now_ms, count: 1 });
        }
        if !batch.has_room(stream, reply) {
            break;
        }
    }
    stream.edit(Edit::SetGroup { group: batch.group, last_id, entries_read });
    Ok(len)
}

/// Delivers pending entries of the consumer. Returns the number of entries in the reply.
fn deliver_again(
    stream: &StreamUpdate<'_>,
    start: Id,
    read: &mut Read<'_>,
    batch: &mut Batch<'_>,
    reply: &mut Reply<'_>,
    settings: &Settings,
) -> Result<usize, CommandError> {
    let Some(group) = stream.group(batch.group) else { return Ok(0) };
    let Some(consumer) = group.consumer(batch.consumer) else { return Ok(0) };
    let mut len = 0;
    for pending in group.pending_of(consumer, start).take(read.count) {
        if !read.admit_entry(reply) {
            break;
        }
        let Delivery { id, count, .. } = pending.delivery;
        len += 1;
        let position = reply.position();
        if let Some(entry) = stream.get(id) {
            write::entry(reply, entry);
            batch.deliver(Delivery { id, at_ms: batch.now_ms, count: next_count(count) });
        } else {
            reply.array(2);
            write::id(reply, id);
            reply.null_array();
        }
        settings.check_growth(position, reply.position())?;
        if !batch.has_room(stream, reply) {
            break;
        }
    }
    Ok(len)
}

/// Increments a delivery count. Saturates at `i64::MAX`, the marker of XNACK FATAL.
pub(super) fn next_count(count: u64) -> u64 {
    count.saturating_add(1).min(i64::MAX as u64)
}

/// The changes of one command to the pending entries, for one consumer.
pub(super) struct Batch<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    now_ms: i64,
    deliveries: Vec<u8>,
    dropped: Vec<u8>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(group: &'a [u8], consumer: &'a [u8], now_ms: i64) -> Batch<'a> {
        Batch { group, consumer, now_ms, deliveries: Vec::new(), dropped: Vec::new() }
    }

    pub(super) fn deliver(&mut self, delivery: Delivery) {
        self.deliveries.reserve(size_of::<Delivery>());
        delivery.put(&mut self.deliveries);
    }

    /// Removes a deleted entry from the pending list.
    pub(crate) fn drop_pending(&mut self, id: Id) {
        id.put(&mut self.dropped);
    }

    pub(super) fn dropped(&self) -> Ids<'_> {
        Ids::new(&self.dropped)
    }

    /// Whether one more fits in the reply and the log entry. If not, the command stops early.
    pub(super) fn has_room(&self, stream: &StreamUpdate<'_>, reply: &Reply<'_>) -> bool {
        reply.position() <= REPLY_BYTES_MAX
            && stream.has_room(self.deliveries.len() + self.dropped.len())
    }

    /// Applies the changes and updates the consumer's seen time. With `are_new`, deliveries also
    /// update its active time.
    pub(super) fn finish(self, stream: &mut StreamUpdate<'_>, are_new: bool) {
        let Batch { group, consumer, now_ms, .. } = self;
        let before = stream.group(group).and_then(|group| group.consumer(consumer));
        let has_deliveries = !self.deliveries.is_empty();
        if has_deliveries || before.is_none_or(|before| before.seen_ms != now_ms) {
            let active_ms = match are_new && has_deliveries {
                true => now_ms,
                false => before.map_or(UNKNOWN, |before| before.active_ms),
            };
            let (seen_ms, deliveries) = (now_ms, Sequence::new(&self.deliveries));
            stream.edit(Edit::SetConsumer { group, consumer, seen_ms, active_ms, deliveries });
        }
        if !self.dropped.is_empty() {
            stream.edit(Edit::Acknowledge { group, ids: self.dropped() });
        }
    }
}
