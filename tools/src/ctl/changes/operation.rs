//! Converts each effect (logged change) to the feed's operation and arguments. A user's rules are
//! never included.

use anyhow::{Context, Result};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use engine::effect::decode::{Change, Effect};
use engine::effect::removal::Removal;
use engine::keyspace::ValueRef;
use engine::number::format_double;
use engine::system::Section;
use engine::system::library::Library;
use engine::types::vector_set::{self, Step};
use engine::types::{TYPES, ValueType, array, json as documents, series};
use engine::value::limits::EncodingLimits;
use engine::value::stream::{Delivery, Edit, Ids, Sequence};
use serde_json::{Value as Json, json};
use storage::archive::random_hasher;

use super::document;

const NAMES: &str = "del set append setrange expire persist put rename flushdb swapdb hset \
    hdel hexpire hpersist lpush rpush lpop rpop lset linsert lrem sadd srem zadd zrem xadd xtrim \
    xdel xsetid xgroup xdelgroup xclaim xdelconsumer xack xnack xcfgset xremember xforget \
    sexpire spersist user library index alias synonyms dictionary";

/// The names of all operations.
pub(super) fn names() -> Vec<&'static str> {
    NAMES.split(' ').chain(TYPES.iter().map(|kind| kind.label())).collect()
}

type Operation = (&'static str, Json);

/// None for internal effects, and one for each sample of a batch. `slots` are the first and last
/// of the effect's shard.
pub(crate) fn from_effect(effect: &Effect<'_>, slots: [u16; 2]) -> Result<Vec<Operation>> {
    match batch_of(effect) {
        Some(samples) => Ok(samples.into_iter().map(|it| ("timeseries", sample(it))).collect()),
        None => single(effect, slots).map(Vec::from_iter),
    }
}

/// The number of ordinals that an effect takes in its entry.
pub(crate) fn place_count(effect: &Effect<'_>) -> usize {
    batch_of(effect).map_or(1, |samples| samples.len())
}

fn batch_of(effect: &Effect<'_>) -> Option<Vec<(i64, f64)>> {
    let Change::Extension { id, edit } = effect.change else { return None };
    match (id == series::TYPE.id).then(|| series::describe(edit))?? {
        series::Change::Merge(samples) => Some(samples),
        _ => None,
    }
}

fn sample((time, value): (i64, f64)) -> Json {
    json!({"timestamp": time, "value": format_double(value)})
}

fn single(effect: &Effect<'_>, slots: [u16; 2]) -> Result<Option<Operation>> {
    match Removal::of(&effect.change) {
        Some(Removal::Ranks { start, count }) => {
            return Ok(Some(("zremrange", json!({"rank": start, "count": count}))));
        }
        Some(Removal::Matches { start, count, element }) => {
            let args = json!({"index": start, "count": count, "value": text(element)});
            return Ok(Some(("lremvalue", args)));
        }
        _ => {}
    }
    Ok(Some(match effect.change {
        Change::Cut { .. } => return Ok(None),
        ref change if engine::keyspace::tombstones::is_tombstone(change) => return Ok(None),
        Change::System(record) => return Ok(from_system_record(effect, record)),
        Change::Delete => ("del", json!({})),
        Change::SetString(value) => ("set", json!({"value": text(value)})),
        Change::SetStringExpiring { at_ms, value } => {
            ("set", json!({"value": text(value), "expires_ms": at_ms}))
        }
        Change::SetStringKeep(value) => ("set", json!({"value": text(value), "keep_ttl": true})),
        Change::Append(value) => ("append", json!({"value": text(value)})),
        Change::Patch { offset, bytes } => {
            ("setrange", json!({"offset": offset, "value": text(bytes)}))
        }
        Change::Expire { at_ms } => ("expire", json!({"expires_ms": at_ms})),
        Change::Persist => ("persist", json!({})),
        Change::Put { at_ms, image } => {
            let value = engine::image::read(image, &EncodingLimits::default(), &random_hasher())?;
            let (kind, value) = value_to_json(value.view());
            let expiry = (at_ms != -1).then(|| ("expires_ms", at_ms.into()));
            ("put", [("type", kind.into()), ("value", value)].into_iter().chain(expiry).collect())
        }
        Change::Rename { to } => ("rename", json!({"to": text(to)})),
        Change::FlushDatabase => ("flushdb", json!({"slots": slots})),
        Change::SwapDatabases { other } => ("swapdb", json!({"other": other, "slots": slots})),
        Change::HashSet { field, value } => {
            ("hset", json!({"field": text(field), "value": text(value)}))
        }
        Change::HashDelete(field) => ("hdel", json!({"field": text(field)})),
        Change::HashExpire { at_ms, field } => {
            ("hexpire", json!({"field": text(field), "expires_ms": at_ms}))
        }
        Change::HashPersist(field) => ("hpersist", json!({"field": text(field)})),
        Change::ListPushFront(value) => ("lpush", json!({"value": text(value)})),
        Change::ListPushBack(value) => ("rpush", json!({"value": text(value)})),
        Change::ListPopFront(count) => ("lpop", json!({"count": count})),
        Change::ListPopBack(count) => ("rpop", json!({"count": count})),
        Change::ListSet { index, element } => {
            ("lset", json!({"index": index, "value": text(element)}))
        }
        Change::ListInsert { index, element } => {
            ("linsert", json!({"index": index, "value": text(element)}))
        }
        Change::ListRemove { index, count } => ("lrem", json!({"index": index, "count": count})),
        Change::SetAdd(member) => ("sadd", json!({"member": text(member)})),
        Change::SetRemove(member) => ("srem", json!({"member": text(member)})),
        Change::SetExpire { at_ms, member } => {
            ("sexpire", json!({"member": text(member), "expires_ms": at_ms}))
        }
        Change::SetPersist(member) => ("spersist", json!({"member": text(member)})),
        Change::SortedSetAdd { score, member } => ("zadd", scored((member, score))),
        Change::SortedSetRemove(member) => ("zrem", json!({"member": text(member)})),
        Change::Stream(edit) => from_stream_edit(edit.unpack()),
        Change::Extension { id, edit } if id == documents::TYPE.id => {
            ("json", json!({"edits": document::edits(edit).context("invalid JSON edit")?}))
        }
        Change::Extension { id, edit } if id == series::TYPE.id => {
            ("timeseries", series_edit(edit)?)
        }
        Change::Extension { id, edit } if id == array::TYPE.id => ("array", array_edit(edit)?),
        Change::Extension { id, edit } if id == vector_set::TYPE.id => {
            ("vectorset", vector_set_edit(edit)?)
        }
        Change::Extension { id, edit } => match ValueType::by_id(id) {
            Some(kind) => (kind.label(), json!({"edit": binary(edit)})),
            None => anyhow::bail!("unknown type {id}; upgrade quoring-ctl"),
        },
    }))
}

fn series_edit(edit: &[u8]) -> Result<Json> {
    Ok(match series::describe(edit) {
        Some(series::Change::Put { time, value }) => sample((time, value)),
        Some(series::Change::Delete { from, to }) => json!({"deleted": [from, to]}),
        Some(series::Change::Configure { retention_ms, labels }) => {
            let labels = Vec::from_iter(labels.into_iter().map(|pair| pair.map(|it| text(&it))));
            json!({"retention": retention_ms, "labels": labels})
        }
        _ => anyhow::bail!("invalid edit of a time series"),
    })
}

fn array_edit(edit: &[u8]) -> Result<Json> {
    Ok(match array::Edit::parse(edit).context("invalid edit of an array")? {
        array::Edit::Set { index, values, cursor } => {
            let written = [("index", index.into()), ("values", values.map(text).collect())];
            written.into_iter().chain(cursor.map(|it| ("cursor", Json::from(it)))).collect()
        }
        array::Edit::Delete { first, last } => json!({"deleted": [first, last]}),
        array::Edit::Seek { cursor } => json!({"cursor": cursor}),
    })
}

/// An update removes its element before it adds it, so the last step about an element counts.
fn vector_set_edit(edit: &[u8]) -> Result<Json> {
    let describe = |step: &Step<'_>| match step {
        Step::Add(it) => Some(json!({
            "element": text(it.name),
            "vector": binary(&it.vector()),
            "attributes": it.attributes.map(text),
        })),
        Step::Remove { name } => Some(json!({"element": text(name), "removed": true})),
        Step::Attributes { name, attributes } => {
            Some(json!({"element": text(name), "attributes": attributes.map(text)}))
        }
        Step::Toggle { .. } => None,
    };
    let args = Step::parse_all(edit).and_then(|steps| steps.iter().rev().find_map(describe));
    let mut args = args.context("invalid edit of a vector set")?;
    args["edit"] = binary(edit);
    Ok(args)
}

pub(crate) fn text(bytes: &[u8]) -> Json {
    str::from_utf8(bytes).map_or_else(|_| binary(bytes), Json::from)
}

fn binary(bytes: &[u8]) -> Json {
    json!({"base64": BASE64_STANDARD.encode(bytes)})
}

/// The score is a string, because JSON has no infinity.
fn scored((member, score): (&[u8], f64)) -> Json {
    json!({"member": text(member), "score": text(format_double(score).as_bytes())})
}

fn from_system_record(effect: &Effect<'_>, record: Option<&[u8]>) -> Option<Operation> {
    Some(match (Section::from_number(effect.db)?, effect.key) {
        (Section::Users, name) => ("user", json!({"name": text(name)})),
        (Section::Libraries, name) => {
            let source = record.and_then(Library::decode).map(|library| text(library.source));
            ("library", json!({"name": text(name), "source": source}))
        }
        (Section::Indexes, [b'i', name @ ..]) => {
            ("index", json!({"name": text(name), "definition": record.map(words_of)}))
        }
        (Section::Indexes, [b'a', name @ ..]) => {
            ("alias", json!({"name": text(name), "index": record.map(text)}))
        }
        (Section::Indexes, [kind @ (b'g' | b'd'), part, name @ ..]) => (
            if *kind == b'g' { "synonyms" } else { "dictionary" },
            json!({"name": text(name), "part": part, "pairs": record.map(words_of)}),
        ),
        _ => return None,
    })
}

fn words_of(mut record: &[u8]) -> Json {
    let word = || {
        let len = u32::from_le_bytes(*record.split_off(..5)?.last_chunk()?);
        record.split_off(..len as usize).map(text)
    };
    std::iter::from_fn(word).collect()
}

/// The name of a value's type, and its content.
pub(crate) fn value_to_json(value: ValueRef<'_>) -> (&'static str, Json) {
    let field = |(name, value), at_ms: Option<i64>| {
        let expiry = at_ms.map(|at_ms| ("expires_ms", at_ms.into()));
        Json::from_iter([("field", text(name)), ("value", text(value))].into_iter().chain(expiry))
    };
    match value {
        ValueRef::Integer(integer) => ("string", integer.to_string().into()),
        ValueRef::Embedded(bytes) => ("string", text(bytes)),
        ValueRef::Raw(bytes) => ("string", text(bytes)),
        ValueRef::List(list) => ("list", list.iter().map(|it| text(&it)).collect()),
        ValueRef::Set(set) => {
            ("set", sorted(set.iter().map(|it| it.to_vec())).map(|it| text(&it)).collect())
        }
        ValueRef::ExpiringSet(set) => {
            let member = |name: Vec<u8>| match set.deadline_ms(&name) {
                Some(at_ms) => json!({"member": text(&name), "expires_ms": at_ms}),
                None => text(&name),
            };
            ("set", sorted(set.plain().iter().map(|it| it.to_vec())).map(member).collect())
        }
        ValueRef::ZSet(zset) => ("zset", zset.iter().map(scored).collect()),
        ValueRef::Hash(hash) => ("hash", sorted(hash.iter()).map(|it| field(it, None)).collect()),
        ValueRef::ExpiringHash(hash) => {
            let fields = sorted(hash.plain().iter());
            ("hash", fields.map(|it| field(it, hash.deadline_ms(it.0))).collect())
        }
        ValueRef::Stream(stream) => {
            let mut edits = Vec::new();
            stream.for_each_edit(|edit| {
                let (op, args) = from_stream_edit(edit);
                edits.push(json!({"op": op, "args": args}));
            });
            ("stream", edits.into())
        }
        ValueRef::Extension(it) if it.is(&documents::TYPE) => {
            ("json", document::print(documents::root(it)))
        }
        ValueRef::Extension(it) => (it.kind().label(), binary(&engine::rdb::dump(value))),
    }
}

/// The order of a hash table is random, and a repeated line must be identical.
fn sorted<T: Ord>(items: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    std::collections::BTreeSet::from_iter(items).into_iter()
}

fn from_stream_edit(edit: Edit<'_>) -> Operation {
    let list = |ids: Ids<'_>| Json::from_iter(ids.iter().map(|id| id.to_string()));
    let pending = |deliveries: Sequence<'_, Delivery>| {
        Json::from_iter(deliveries.iter().map(|Delivery { id, at_ms, count }| {
            json!({"id": id.to_string(), "delivered_ms": at_ms, "count": count})
        }))
    };
    match edit {
        Edit::Add { id, fields, values } => {
            let words = fields.iter().zip(values.iter()).flat_map(<[_; 2]>::from);
            let fields: Json = words.map(|word| text(&word.to_vec())).collect();
            ("xadd", json!({"id": id.to_string(), "fields": fields}))
        }
        Edit::Trim { count } => ("xtrim", json!({"count": count})),
        Edit::Remove { ids } => ("xdel", json!({"ids": list(ids)})),
        Edit::SetCounters { last_id, max_deleted_id, entries_added } => (
            "xsetid",
            json!({"last_id": last_id.to_string(), "max_deleted_id": max_deleted_id.to_string(),
                "entries_added": entries_added}),
        ),
        Edit::SetGroup { group, last_id, entries_read } => (
            "xgroup",
            json!({"group": text(group), "last_id": last_id.to_string(),
                "entries_read": entries_read}),
        ),
        Edit::RemoveGroup { group } => ("xdelgroup", json!({"group": text(group)})),
        Edit::SetConsumer { group, consumer, seen_ms, active_ms, deliveries } => (
            "xclaim",
            json!({"group": text(group), "consumer": text(consumer), "seen_ms": seen_ms,
                "active_ms": active_ms, "pending": pending(deliveries)}),
        ),
        Edit::RemoveConsumer { group, consumer } => {
            ("xdelconsumer", json!({"group": text(group), "consumer": text(consumer)}))
        }
        Edit::Acknowledge { group, ids } => {
            ("xack", json!({"group": text(group), "ids": list(ids)}))
        }
        Edit::AcknowledgeEverywhere { ids } => ("xack", json!({"group": null, "ids": list(ids)})),
        Edit::Release { group, deliveries } => {
            ("xnack", json!({"group": text(group), "pending": pending(deliveries)}))
        }
        Edit::SetIdempotence { duration_s, len_max, added, duplicates } => (
            "xcfgset",
            json!({"duration_s": duration_s, "max_size": len_max, "added": added,
                "duplicates": duplicates}),
        ),
        Edit::Remember { producer, name, id } => (
            "xremember",
            json!({"producer": text(producer), "name": text(name), "id": id.to_string()}),
        ),
        Edit::Forget { count } => ("xforget", json!({"count": count})),
    }
}
