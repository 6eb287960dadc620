//! Formats effects (logged changes) to resemble the commands that could have caused them.

use engine::effect::decode::{Change, Decoder, Effect};
use engine::effect::removal::Removal;
use engine::hash::Hasher64;
use engine::image;
use engine::keyspace::Value;
use engine::types::ValueType;
use engine::value::limits::EncodingLimits;
use engine::value::stream::{Delivery, Edit, Ids};
use replication::group::NodeId;
use replication::release::Transaction;
use replication::release::resolve::Content;

/// Describes a log record's content: a control record, or an entry's transaction and effects.
pub(crate) fn describe_content(content: &Content<&[u8]>, shown_bytes_max: usize) -> Vec<String> {
    match content {
        Content::Void { from } => vec![format!("entries from {} on are cut", from.0)],
        Content::Marker => vec!["what is before is decided, and its leader serves".into()],
        Content::Change { .. } => vec!["a change of the group's members".into()],
        Content::Members { members, installed } => {
            let ids = |nodes: &[NodeId]| {
                nodes.iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(" ")
            };
            let (voters, learners) = (ids(&members.voters), ids(&members.learners));
            let prefix = if *installed { "a checkpoint of another node, with" } else { "now" };
            let version = members.roster.version;
            vec![format!("{prefix} voters {voters}; learners {learners}; version {version}")]
        }
        Content::Entry { transaction, payload } => {
            let mut lines: Vec<String> = transaction.iter().map(describe_transaction).collect();
            lines.extend(describe_payload(payload, shown_bytes_max));
            lines
        }
    }
}

fn describe_transaction(transaction: &Transaction) -> String {
    let Transaction { id, participants } = transaction;
    let parts: Vec<_> =
        participants.iter().map(|part| format!("{}:{}", part.shard.0, part.index.0)).collect();
    format!(
        "transaction {}.{}.{}.{} of entries {} (shard:index)",
        id.node,
        id.incarnation.0,
        id.core.0,
        id.counter,
        parts.join(" ")
    )
}

/// One line per effect, plus one if the rest is unreadable. Keys and values are truncated to
/// `shown_bytes_max`.
fn describe_payload(payload: &[u8], shown_bytes_max: usize) -> Vec<String> {
    let formatter = EffectFormatter { shown_bytes_max };
    Decoder::new(payload)
        .map(|effect| match effect {
            Ok(effect) => formatter.effect(&effect),
            Err(error) => format!("UNREADABLE: {error}"),
        })
        .collect()
}

#[derive(Clone, Copy)]
struct EffectFormatter {
    shown_bytes_max: usize,
}

impl EffectFormatter {
    fn effect(self, effect: &Effect<'_>) -> String {
        let db = effect.db;
        match effect.change {
            Change::FlushDatabase => return format!("db{db} FLUSHDB"),
            Change::SwapDatabases { other } => return format!("db{db} SWAPDB with db{other}"),
            Change::System(_) => {
                return format!(
                    "system{db} {}",
                    self.change(&self.text(effect.key), &effect.change)
                );
            }
            _ => {}
        }
        let key = self.text(effect.key);
        format!("db{db} {}", self.change(&key, &effect.change))
    }

    fn change(self, key: &str, change: &Change<'_>) -> String {
        let text = |bytes| self.text(bytes);
        match *change {
            Change::Delete => format!("DEL {key}"),
            Change::SetString(value) => format!("SET {key} {}", text(value)),
            Change::SetStringExpiring { at_ms, value } => {
                format!("SET {key} {} PXAT {at_ms}", text(value))
            }
            Change::SetStringKeep(value) => format!("SET {key} {} KEEPTTL", text(value)),
            Change::Append(tail) => format!("APPEND {key} {}", text(tail)),
            Change::Patch { offset, bytes } => format!("SETRANGE {key} {offset} {}", text(bytes)),
            Change::Expire { at_ms } => format!("PEXPIREAT {key} {at_ms}"),
            Change::Persist => format!("PERSIST {key}"),
            Change::Put { at_ms: -1, image } => format!("PUT {key} {}", self.image(image)),
            Change::Put { at_ms, image } => {
                format!("PUT {key} {} PXAT {at_ms}", self.image(image))
            }
            Change::FlushDatabase => "FLUSHDB".to_owned(),
            Change::SwapDatabases { other } => format!("SWAPDB with db{other}"),
            // Hide the value: ACL rules contain password hashes.
            Change::System(Some(value)) => format!("PUT {key} ({} bytes)", value.len()),
            Change::System(None) => format!("DEL {key}"),
            Change::Cut { at_ms, .. } => format!("CUT {key} at {at_ms}"),
            Change::Rename { to } => format!("RENAME {key} {}", text(to)),
            Change::HashSet { field, value } => {
                format!("HSET {key} {} {}", text(field), text(value))
            }
            Change::HashDelete(field) => format!("HDEL {key} {}", text(field)),
            Change::HashExpire { at_ms, field } => {
                format!("HPEXPIREAT {key} {at_ms} {}", text(field))
            }
            Change::HashPersist(field) => format!("HPERSIST {key} {}", text(field)),
            Change::ListPushFront(element) => format!("LPUSH {key} {}", text(element)),
            Change::ListPushBack(element) => format!("RPUSH {key} {}", text(element)),
            Change::ListPopFront(count) => format!("LPOP {key} {count}"),
            Change::ListPopBack(count) => format!("RPOP {key} {count}"),
            Change::ListSet { index, element } => format!("LSET {key} {index} {}", text(element)),
            Change::ListInsert { index, element } => {
                format!("LINSERT {key} at {index} {}", text(element))
            }
            Change::ListRemove { index, count } => format!("LREM {key} {count} from {index}"),
            Change::SetAdd(member) => format!("SADD {key} {}", text(member)),
            Change::SetRemove(member) => format!("SREM {key} {}", text(member)),
            Change::SetExpire { at_ms, member } => {
                format!("SPEXPIREAT {key} {at_ms} {}", text(member))
            }
            Change::SetPersist(member) => format!("SPERSIST {key} {}", text(member)),
            Change::SortedSetAdd { score, member } => {
                format!("ZADD {key} {score} {}", text(member))
            }
            Change::SortedSetRemove(member) => format!("ZREM {key} {}", text(member)),
            Change::Stream(edit) => self.edit(key, edit.unpack()),
            change @ Change::Extension { id, edit } => match Removal::of(&change) {
                Some(Removal::Ranks { start, count }) => {
                    format!("ZREMRANGEBYRANK {key} {start} {}", start + count - 1)
                }
                Some(Removal::Matches { start, count, element }) => {
                    format!("LREM {key} {count} {} from {start}", text(element))
                }
                _ => {
                    let name = ValueType::by_id(id).map_or("UNKNOWN TYPE", |kind| kind.name);
                    format!("EDIT {key} {name} {}", text(edit))
                }
            },
        }
    }

    fn edit(self, key: &str, edit: Edit<'_>) -> String {
        let text = |bytes| self.text(bytes);
        let list = |ids: Ids<'_>| spaced(ids.iter().map(|id| id.to_string()));
        match edit {
            Edit::Add { id, fields, values } => {
                let words = fields.iter().zip(values.iter()).flat_map(<[_; 2]>::from);
                format!("XADD {key} {id}{}", spaced(words.map(|word| self.text(&word.to_vec()))))
            }
            Edit::Trim { count } => format!("XTRIM {key} the oldest {count}"),
            Edit::Remove { ids } => format!("XDEL {key}{}", list(ids)),
            Edit::SetCounters { last_id, max_deleted_id, entries_added } => format!(
                "XSETID {key} {last_id} ENTRIESADDED {entries_added} MAXDELETEDID {max_deleted_id}"
            ),
            Edit::SetGroup { group, last_id, entries_read } => {
                format!("XGROUP SETID {key} {} {last_id} ENTRIESREAD {entries_read}", text(group))
            }
            Edit::RemoveGroup { group } => format!("XGROUP DESTROY {key} {}", text(group)),
            Edit::SetConsumer { group, consumer, seen_ms, active_ms, deliveries } => {
                let describe =
                    |Delivery { id, at_ms, count }| format!("{id} TIME {at_ms} RETRYCOUNT {count}");
                let (group, consumer) = (text(group), text(consumer));
                let pending = spaced(deliveries.iter().map(describe));
                format!(
                    "XCLAIM {key} {group} {consumer} seen {seen_ms} active {active_ms}{pending}"
                )
            }
            Edit::Release { group, deliveries } => {
                let describe = |Delivery { id, count, .. }| format!("{id} RETRYCOUNT {count}");
                format!("XNACK {key} {}{}", text(group), spaced(deliveries.iter().map(describe)))
            }
            Edit::RemoveConsumer { group, consumer } => {
                format!("XGROUP DELCONSUMER {key} {} {}", text(group), text(consumer))
            }
            Edit::Acknowledge { group, ids } => format!("XACK {key} {}{}", text(group), list(ids)),
            Edit::AcknowledgeEverywhere { ids } => format!("XACK {key} in all groups{}", list(ids)),
            Edit::SetIdempotence { duration_s, len_max, added, duplicates } => format!(
                "XCFGSET {key} IDMP-DURATION {duration_s} IDMP-MAXSIZE {len_max} added {added} \
                 duplicates {duplicates}"
            ),
            Edit::Remember { producer, name, id } => {
                format!("XIDMPRECORD {key} {} {} {id}", text(producer), text(name))
            }
            Edit::Forget { count } => format!("XIDMPRECORD {key} without the oldest {count}"),
        }
    }

    fn text(self, bytes: &[u8]) -> String {
        if bytes.len() <= self.shown_bytes_max {
            return format!("\"{}\"", bytes.escape_ascii());
        }
        let shown = bytes[..self.shown_bytes_max].escape_ascii();
        format!("\"{shown}\"… ({} bytes)", bytes.len())
    }

    fn image(self, bytes: &[u8]) -> String {
        match image::read(bytes, &EncodingLimits::default(), &Hasher64::new([1, 2, 3, 4])) {
            Ok(Value::Integer(integer)) => format!("string {integer}"),
            Ok(Value::Raw(bytes)) => format!("string {}", self.text(&bytes)),
            Ok(Value::List(list)) => format!("list of {}", list.len()),
            Ok(Value::Set(set)) => format!("set of {}", set.len()),
            Ok(Value::Hash(hash)) => format!("hash of {}", hash.len()),
            Ok(Value::ExpiringHash(hash)) => {
                format!("hash of {} with {} deadlines", hash.plain().len(), hash.deadlines().len())
            }
            Ok(Value::ExpiringSet(set)) => {
                format!("set of {} with {} deadlines", set.plain().len(), set.deadlines().len())
            }
            Ok(Value::ZSet(zset)) => format!("sorted set of {}", zset.len()),
            Ok(Value::Stream(stream)) => format!("stream of {}", stream.len()),
            Ok(Value::Extension(value)) => {
                format!("{} of {} bytes", value.kind().name, bytes.len())
            }
            Err(error) => format!("UNREADABLE VALUE: {error}"),
        }
    }
}

/// Prefixes each word with a space.
fn spaced(words: impl Iterator<Item = String>) -> String {
    words.fold(String::new(), |line, word| line + " " + &word)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Payloads made by hand from `engine/src/effect/FORMAT.md`.
    #[test]
    fn effects_read_like_commands() {
        let set_and_delete = b"\x01\x02\x00\x01k\x05a\nb\"c\x81";
        assert_eq!(
            describe_payload(set_and_delete, 64),
            ["db0 SET \"k\" \"a\\nb\\\"c\"", "db0 DEL \"k\""]
        );
        assert_eq!(describe_payload(set_and_delete, 2)[0], "db0 SET \"k\" \"a\\n\"… (5 bytes)");
        assert_eq!(describe_payload(b"\x01\x0a\x03\x00", 64), ["db3 FLUSHDB"]);
        let put = b"\x01\x09\x00\x01l\xff\xff\xff\xff\xff\xff\xff\xff\x06\x02\x02\x01a\x01b";
        assert_eq!(describe_payload(put, 64), ["db0 PUT \"l\" list of 2"]);
        let add = b"\x01\x30\x00\x01s\x01\x05\x02\x02\x09f\x02\x00\xff";
        assert_eq!(describe_payload(add, 64), ["db0 XADD \"s\" 5-2 \"f\" \"-1\""]);
        let broken = describe_payload(b"\x01\x02\x00\x01k\x7fa", 64);
        assert!(broken[0].starts_with("UNREADABLE: malformed effect"), "{broken:?}");
    }
}
