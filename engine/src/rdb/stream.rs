//! Streams in RDB, read as the edits that build them. A node is a listpack:
//!
//! ```text
//! node  := live  deleted  count  count × field  0  entry*
//! entry := flags  ms - base  seq - base  (count × value | n  n × (field value))  elements
//! ```

use std::collections::BTreeMap;

use super::input::Input;
use super::packed::{Container, Packed};
use super::walk::{Item, Visit, read_counted};
use super::{RdbError, Result, kind, require};
use crate::value::stream::{Delivery, Edit, Element, Id, Idempotence, Sequence, UNKNOWN, Words};

/// The flags of an entry.
const DELETED: i64 = 1;
pub(crate) const SHARED_FIELDS: i64 = 2;

const NODE: &str = "node of a stream";
const PENDING: &str = "pending entry";

type Unclaimed = BTreeMap<Id, Delivery>;

pub(super) fn walk(input: &mut Input<'_>, kind: u8, visit: Visit<'_>) -> Result<()> {
    let (mut len, mut first_id) = (0, Id::MAX);
    read_counted(input, |input| read_node(input, &mut first_id, visit).map(|live| len += live))?;
    // Early writers stored a wrong length, and Redis 7.0 and Valkey load their files.
    require(input.length()? == len || kind <= kind::STREAM_2, "length of a stream")?;
    let last_id = read_id(input)?;
    let mut max_deleted_id = Id::ZERO;
    let mut entries_added = len;
    if kind >= kind::STREAM_2 {
        // The first id follows from the entries.
        (_, max_deleted_id, entries_added) = (read_id(input)?, read_id(input)?, input.length()?);
    }
    require((len..=i64::MAX as u64).contains(&entries_added), "counter of a stream")?;
    visit(Item::Stream(Edit::SetCounters { last_id, max_deleted_id, entries_added }))?;
    // The oldest encoding has no counters of groups. They are known at the ends of the stream.
    let estimate = |id: Id| match id {
        _ if len == 0 || id == last_id => len as i64,
        _ if id <= first_id => i64::from(id == first_id),
        _ => UNKNOWN,
    };
    read_counted(input, |input| read_group(input, kind, estimate, visit))?;
    if kind >= kind::STREAM_4 { read_idempotence(input, visit) } else { Ok(()) }
}

/// Returns the number of entries that are not deleted.
fn read_node(input: &mut Input<'_>, first_id: &mut Id, visit: Visit<'_>) -> Result<u64> {
    let base = <[u8; 16]>::try_from(&*input.string()?).map_err(|_| RdbError::Malformed(NODE))?;
    let (base, bytes) = (Id::from(u128::from_be_bytes(base)), input.string()?);
    let mut node = Packed::open(Container::Listpack, &bytes)?;
    let (announced, shared_count) = ([node.integer()?, node.integer()?], node.integer()?);
    let mut shared = Vec::new();
    let mut entry_fields = Vec::new();
    let mut values = Vec::new();
    (0..shared_count).try_for_each(|_| node.word().map(|field| field.put(&mut shared)))?;
    require(node.integer()? == 0, NODE)?;
    let (mut live, mut deleted) = (0, 0);
    while node.has_more()? {
        let flags = node.integer()?;
        let ms = base.ms.wrapping_add_signed(node.integer()?);
        let id = Id { ms, seq: base.seq.wrapping_add_signed(node.integer()?) };
        let shares_fields = flags & SHARED_FIELDS != 0;
        let count = if shares_fields { shared_count } else { node.integer()? };
        entry_fields.clear();
        values.clear();
        for _ in 0..count {
            if !shares_fields {
                node.word()?.put(&mut entry_fields);
            }
            node.word()?.put(&mut values);
        }
        require(
            count > 0 && node.integer()? == if shares_fields { 3 + count } else { 4 + 2 * count },
            NODE,
        )?;
        if flags & DELETED != 0 {
            deleted += 1;
            continue;
        }
        live += 1;
        *first_id = id.min(*first_id);
        input.expand(if shares_fields { shared.len() as u64 } else { 0 })?;
        let fields = Words::new(if shares_fields { &shared } else { &entry_fields });
        visit(Item::Stream(Edit::Add { id, fields, values: Words::new(&values) }))?;
    }
    require([live, deleted] == announced, NODE).map(|()| live as u64)
}

fn read_group(
    input: &mut Input<'_>,
    kind: u8,
    estimate: impl Fn(Id) -> i64,
    visit: Visit<'_>,
) -> Result<()> {
    let (group, last_id) = (&*input.string()?, read_id(input)?);
    let entries_read =
        if kind >= kind::STREAM_2 { input.length()? as i64 } else { estimate(last_id) };
    require(entries_read >= UNKNOWN, "counter of a group")?;
    visit(Item::Stream(Edit::SetGroup { group, last_id, entries_read }))?;
    let mut unclaimed = Unclaimed::new();
    read_counted(input, |input| {
        let delivery = Delivery {
            id: read_raw_id(input)?,
            at_ms: read_time_ms(input)?,
            count: input.length()?,
        };
        require(unclaimed.insert(delivery.id, delivery).is_none(), PENDING)
    })?;
    let mut set_consumer = |consumer: &[u8], seen_ms, active_ms, claimed: &[u8]| {
        let deliveries = Sequence::new(claimed);
        visit(Item::Stream(Edit::SetConsumer { group, consumer, seen_ms, active_ms, deliveries }))
    };
    read_counted(input, |input| {
        let (name, seen_ms) = (input.string()?, read_time_ms(input)?);
        let active_ms = if kind >= kind::STREAM_3 { read_time_ms(input)? } else { seen_ms };
        set_consumer(&name, seen_ms, active_ms, &read_claimed(input, &mut unclaimed)?)
    })?;
    // XNACK leaves entries without an owner.
    let ownerless =
        if kind >= kind::STREAM_5 { read_claimed(input, &mut unclaimed)? } else { Vec::new() };
    if !ownerless.is_empty() {
        visit(Item::Stream(Edit::Release { group, deliveries: Sequence::new(&ownerless) }))?;
    }
    require(unclaimed.is_empty(), PENDING)
}

/// Reads a list of ids and packs their deliveries.
fn read_claimed(input: &mut Input<'_>, unclaimed: &mut Unclaimed) -> Result<Vec<u8>> {
    let mut claimed = Vec::new();
    read_counted(input, |input| {
        let delivery = unclaimed.remove(&read_raw_id(input)?).ok_or(RdbError::Malformed(PENDING));
        delivery.map(|delivery| delivery.put(&mut claimed))
    })?;
    Ok(claimed)
}

fn read_idempotence(input: &mut Input<'_>, visit: Visit<'_>) -> Result<()> {
    let duration_s = input.length()?;
    let len_max = input.length()?;
    let default = Idempotence::default();
    let in_range = |bound| (1..=u64::from(u32::MAX)).contains(&bound);
    require(in_range(duration_s) && in_range(len_max), "bound of idempotent ids")?;
    let counters = |added, duplicates| {
        Item::Stream(Edit::SetIdempotence { duration_s, len_max, added, duplicates })
    };
    read_counted(input, |input| {
        visit(counters(0, 0))?;
        let producer = &*input.string()?;
        read_counted(input, |input| {
            visit(Item::Stream(Edit::Remember {
                producer,
                name: &input.string()?,
                id: read_id(input)?,
            }))
        })
    })?;
    let (added, duplicates) = (input.length()?, input.length()?);
    require(i64::try_from(added | duplicates).is_ok(), "counter of a stream")?;
    let unused = (duration_s, len_max, added) == (default.duration_s, default.len_max, 0);
    if unused { Ok(()) } else { visit(counters(added, duplicates)) }
}

fn read_time_ms(input: &mut Input<'_>) -> Result<i64> {
    let at_ms = input.signed(8)?;
    require(at_ms >= UNKNOWN, "time in a group").map(|()| at_ms)
}

fn read_id(input: &mut Input<'_>) -> Result<Id> {
    Ok(Id { ms: input.length()?, seq: input.length()? })
}

fn read_raw_id(input: &mut Input<'_>) -> Result<Id> {
    Ok(Id { ms: input.big_endian(8)?, seq: input.big_endian(8)? })
}
