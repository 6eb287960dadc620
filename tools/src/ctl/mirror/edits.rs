//! Translates an effect (logged change) into commands, so that a small edit of a large value stays
//! small.

use engine::effect::decode::Change;
use engine::effect::removal::Removal;
use engine::keyspace::{Entry, ValueRef};
use engine::number::format_double;
use engine::rdb::Format;
use engine::types::vector_set::{self, Step, VectorSet};
use engine::types::{SendCommand, array};
use engine::value::stream::{Delivery, Edit, Id, Ids, Sequence, Stream};

use super::shadow::value_of;
use super::target::Target;

/// Its methods return `None` if no command is exact. The caller must then rewrite the key.
pub(super) struct Editor<'a> {
    pub target: &'a mut Target,
    pub db: u16,
    pub key: &'a [u8],
    /// The key before the effect.
    pub before: Option<&'a Entry>,
    pub placeholder: &'a [u8],
}

impl Editor<'_> {
    pub(super) fn send(&mut self, change: Change<'_>) -> Option<()> {
        let (before, support) = (self.before?, &self.target.support);
        require(support.may_write(self.db, self.key))?;
        require(!before.expires_at_ms().is_some_and(|at_ms| self.target.may_expire(at_ms)))?;
        match (change, value_of(before)) {
            (Change::Append(tail), _) => self.run("APPEND @ ?", &[tail]),
            (Change::Patch { offset, bytes: bytes @ [_, ..] }, _) => {
                self.run(&format!("SETRANGE @ {offset} ?"), &[bytes])
            }
            (Change::Expire { at_ms }, _) => self.run(&format!("PEXPIREAT @ {at_ms}"), &[]),
            (Change::Persist, _) => self.run("PERSIST @", &[]),
            // The target may lack these keys.
            (Change::Rename { .. }, value) if value.deadlines().is_some() => None,
            (Change::Rename { .. }, ValueRef::Extension(_)) => None,
            (Change::Rename { to }, _) if support.may_write(self.db, to) => {
                self.run("RENAME @ ?", &[to])
            }
            (Change::HashSet { field, value }, ValueRef::ExpiringHash(hash)) => {
                self.set_field(field, value, hash.deadline_ms(field))
            }
            (Change::HashSet { field, value }, _) => self.run("HSET @ ? ?", &[field, value]),
            (Change::HashDelete(field), _) => self.run("HDEL @ ?", &[field]),
            (Change::HashExpire { at_ms, field }, ValueRef::ExpiringHash(hash)) => {
                self.set_field(field, hash.plain().get(field)?, Some(at_ms))
            }
            (Change::HashPersist(field), ValueRef::ExpiringHash(hash)) => {
                self.set_field(field, hash.plain().get(field)?, None)
            }
            (Change::ListPushFront(element), _) => self.run("LPUSH @ ?", &[element]),
            (Change::ListPushBack(element), _) => self.run("RPUSH @ ?", &[element]),
            (Change::ListPopFront(count), _) => self.run(&format!("LTRIM @ {count} -1"), &[]),
            (Change::ListPopBack(count), _) => self.run(&format!("LTRIM @ 0 -{}", count + 1), &[]),
            (Change::ListSet { index, element }, _) => self.set_element(index, element),
            // LINSERT and LREM find elements by value, so a placeholder marks the index.
            (Change::ListInsert { index, element }, ValueRef::List(list)) => {
                let Some(next) = list.get(index as i64) else {
                    return self.run("RPUSH @ ?", &[element]);
                };
                self.set_element(index, self.placeholder)?;
                self.run("LINSERT @ AFTER ? ?", &[self.placeholder, &next])?;
                self.set_element(index, element)
            }
            (Change::ListRemove { index, count }, ValueRef::List(list)) => {
                (index..index + count).try_for_each(|at| self.set_element(at, self.placeholder))?;
                let sign = if index > list.len() as u64 / 2 { -1 } else { 1 };
                self.run(&format!("LREM @ {} ?", sign * count as i64), &[self.placeholder])
            }
            (Change::SetAdd(member) | Change::SetPersist(member), ValueRef::ExpiringSet(_)) => {
                self.set_member(member, None)
            }
            (Change::SetExpire { at_ms, member }, ValueRef::ExpiringSet(_)) => {
                self.set_member(member, Some(at_ms))
            }
            (Change::SetAdd(member), _) => self.run("SADD @ ?", &[member]),
            (Change::SetRemove(member), _) => self.run("SREM @ ?", &[member]),
            (Change::SortedSetAdd { score, member }, _) => {
                self.run("ZADD @ ? ?", &[format_double(score).as_bytes(), member])
            }
            (Change::SortedSetRemove(member), _) => self.run("ZREM @ ?", &[member]),
            (change @ Change::Extension { .. }, ValueRef::ZSet(_)) => {
                let Removal::Ranks { start, count } = Removal::of(&change)? else { return None };
                self.run(&format!("ZREMRANGEBYRANK @ {start} {}", start + count - 1), &[])
            }
            (Change::Extension { id, edit }, _) if id == array::TYPE.id => {
                let edit = array::Edit::parse(edit).filter(|_| support.has_type(&array::TYPE))?;
                self.run_all(|key, send| edit.send_commands(key, send))
            }
            // An update is a removal and an addition, between which the key must not be empty.
            (Change::Extension { edit, .. }, ValueRef::Extension(set))
                if set.is(&vector_set::TYPE) && VectorSet::of(set).count() > 1 =>
            {
                let steps = Step::parse_all(edit).filter(|_| support.has_type(set.kind()))?;
                require(steps.iter().all(Step::has_command))?;
                self.run_all(|key, send| steps.iter().for_each(|it| it.send_command(key, send)))
            }
            (Change::Stream(edit), ValueRef::Stream(stream)) => self.stream(stream, edit.unpack()),
            _ => None,
        }
    }

    /// The target may have expired the field, and with its last field the key and its TTL.
    fn set_field(&mut self, field: &[u8], value: &[u8], at_ms: Option<i64>) -> Option<()> {
        let support = &self.target.support;
        require(support.has_field_ttls || support.skips_unsupported)?;
        let at_ms = at_ms.filter(|_| support.has_field_ttls);
        self.run("HSET @ ? ?", &[field, value])?;
        if let Some(at_ms) = at_ms {
            self.run(&format!("HPEXPIREAT @ {at_ms} FIELDS 1 ?"), &[field])?;
        }
        self.restore_expiry()
    }

    /// As [`Editor::set_field`], for a member of a set.
    fn set_member(&mut self, member: &[u8], at_ms: Option<i64>) -> Option<()> {
        let support = &self.target.support;
        let has_deadlines = support.format == Format::Redis812;
        require(has_deadlines || at_ms.is_none() || support.skips_unsupported)?;
        match at_ms {
            _ if !has_deadlines => self.run("SADD @ ?", &[member]),
            Some(at_ms) => self.run(&format!("SADDEX @ PXAT {at_ms} MEMBERS 1 ?"), &[member]),
            None => self.run("SADDEX @ MEMBERS 1 ?", &[member]),
        }?;
        self.restore_expiry()
    }

    fn restore_expiry(&mut self) -> Option<()> {
        let key_at_ms = self.before?.expires_at_ms();
        key_at_ms.map_or(Some(()), |at_ms| self.send(Change::Expire { at_ms }))
    }

    fn set_element(&mut self, index: u64, element: &[u8]) -> Option<()> {
        self.run(&format!("LSET @ {index} ?"), &[element])
    }

    fn stream(&mut self, stream: &Stream, edit: Edit<'_>) -> Option<()> {
        match edit {
            Edit::Add { id, fields, values } => {
                let args = fields.iter().zip(values.iter()).flat_map(<[_; 2]>::from);
                let args: Vec<_> = args.map(|word| word.to_vec()).collect();
                let template = format!("XADD @ {id}{}", " ?".repeat(args.len()));
                self.run(&template, &args.iter().map(Vec::as_slice).collect::<Vec<_>>())
            }
            Edit::Trim { count } => self
                .run(&format!("XTRIM @ MAXLEN {}", stream.len().checked_sub(count as usize)?), &[]),
            // XDEL also raises the highest deleted id, which XSETID cannot reset to zero.
            Edit::Remove { ids } => {
                require(stream.max_deleted_id() != Id::ZERO)?;
                ids.iter().try_for_each(|id| self.run(&format!("XDEL @ {id}"), &[]))?;
                let (last, deleted) = (stream.last_id(), stream.max_deleted_id());
                self.set_counters(stream, last, deleted, stream.entries_added())
            }
            Edit::SetCounters { last_id, max_deleted_id, entries_added } => {
                self.set_counters(stream, last_id, max_deleted_id, entries_added)
            }
            Edit::SetGroup { group, last_id, entries_read } => {
                // Newer servers cap the counter.
                require((-1..=stream.entries_added() as i64).contains(&entries_read))?;
                let verb = if stream.group(group).is_some() { "SETID" } else { "CREATE" };
                self.run(
                    &format!("XGROUP {verb} @ ? {last_id} ENTRIESREAD {entries_read}"),
                    &[group],
                )
            }
            Edit::RemoveGroup { group } => self.run("XGROUP DESTROY @ ?", &[group]),
            Edit::SetConsumer { group, consumer, deliveries, .. } => {
                self.run("XGROUP CREATECONSUMER @ ? ?", &[group, consumer])?;
                self.deliver(stream, group, Some(consumer), deliveries)
            }
            Edit::Release { group, deliveries } => self.deliver(stream, group, None, deliveries),
            Edit::RemoveConsumer { consumer: [], .. } => None,
            Edit::RemoveConsumer { group, consumer } => {
                self.run("XGROUP DELCONSUMER @ ? ?", &[group, consumer])
            }
            Edit::Acknowledge { group, ids } => self.acknowledge(group, ids),
            Edit::AcknowledgeEverywhere { ids } => {
                stream.groups().try_for_each(|group| self.acknowledge(&group.name, ids))
            }
            // Idempotent ids are not mirrored.
            Edit::SetIdempotence { .. } | Edit::Remember { .. } | Edit::Forget { .. } => Some(()),
        }
    }

    fn set_counters(&mut self, stream: &Stream, last: Id, deleted: Id, added: u64) -> Option<()> {
        require((stream.max_deleted_id()..=last).contains(&deleted))?;
        require((stream.len() as u64..=i64::MAX as u64).contains(&added))?;
        self.run(&format!("XSETID @ {last} ENTRIESADDED {added} MAXDELETEDID {deleted}"), &[])
    }

    /// Without XNACK, the consumer with the empty name gets the entries that have no owner.
    fn deliver(
        &mut self,
        stream: &Stream,
        group: &[u8],
        owner: Option<&[u8]>,
        deliveries: Sequence<'_, Delivery>,
    ) -> Option<()> {
        let releases = owner.is_none() && self.target.support.format.is_since_8_8();
        deliveries.iter().try_for_each(|Delivery { id, at_ms, count }| {
            // XCLAIM drops the pending entry of a deleted message.
            require(stream.get(id).is_some() && i64::try_from(count).is_ok())?;
            let template = match releases {
                true => format!("XNACK @ ? FAIL IDS 1 {id} RETRYCOUNT {count} FORCE"),
                false => {
                    format!("XCLAIM @ ? ? 0 {id} TIME {at_ms} RETRYCOUNT {count} FORCE JUSTID")
                }
            };
            self.run(&template, &[group, owner.unwrap_or_default()])
        })
    }

    fn acknowledge(&mut self, group: &[u8], ids: Ids<'_>) -> Option<()> {
        ids.iter().try_for_each(|id| self.run(&format!("XACK @ ? {id}"), &[group]))
    }

    /// Queues the commands that a type makes for the key.
    fn run_all(&mut self, commands: impl FnOnce(&[u8], SendCommand<'_>)) -> Option<()> {
        let mut outcome = Some(());
        commands(self.key, &mut |args| outcome = outcome.and_then(|()| self.queue(args)));
        outcome
    }

    /// Queues a command. In the template, `@` is the key and `?` is the next argument.
    fn run(&mut self, template: &str, mut arguments: &[&[u8]]) -> Option<()> {
        let args = template.split(' ').map(|word| match word {
            "@" => Some(self.key),
            "?" => arguments.split_off_first().copied(),
            _ => Some(word.as_bytes()),
        });
        self.queue(&args.collect::<Option<Vec<_>>>()?)
    }

    fn queue(&mut self, args: &[&[u8]]) -> Option<()> {
        // A rewrite sends a long string in parts.
        require(args.iter().all(|word| word.len() <= self.target.support.arg_bytes_max))?;
        self.target.edit(self.db, self.before?.expires_at_ms(), args);
        Some(())
    }
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
