//! Effects (logged changes) of an upstream database, which a standby applies and appends to its own
//! log (ADR 84).

use super::apply::{ApplyError, apply};
use crate::checkpoint::record::Head;
use crate::effect::decode::{Change, Decoder};
use crate::effect::{EffectLog, Kind, removal};
use crate::image;
use crate::keyspace::notices::Notice;
use crate::keyspace::{Shard, Shards, ValueRef};
use crate::settings::Settings;
use crate::system::{Section, databases};
use crate::types::{self, ValueType};
use crate::value::Stream;

/// The system keyspace section for a shard's position in the followed archive. Unlike other system
/// records, any shard may have this one.
pub const UPSTREAM: u16 = 15;

/// Applies a payload, and adds it to the open entry. After an error the shard's keys differ from
/// its log, so the caller must call [`relay_flush`]. If the payload is the shards'
/// received block, neither the entry nor a string that fills it is a copy.
pub fn relay(
    shards: &mut Shards,
    shard_index: usize,
    settings: &Settings,
    payload: &[u8],
) -> Result<(), ApplyError> {
    let before = shards.get(shard_index).expect("the shard is held").system.records.clone();
    let result = apply(shards, shard_index, settings, payload);
    let shared = shards.received.as_ref().and_then(|block| block.take_over(payload.get(1..)?));
    let shard = shards.get_mut(shard_index).expect("the shard is held");
    if result.is_err() {
        shard.system.records = before;
        return result;
    }
    if before.revision() != shard.system.records.revision() {
        shard.save_prior_records(before);
    }
    if shard.notices.is_on {
        invalidate(shard, payload);
    }
    let effects = payload.get(1..).unwrap_or_default();
    match shared {
        Some(block) => shard.effects.append_shared(block),
        None => shard.effects.append(effects),
    }
    Ok(())
}

/// Empties all databases of a shard, as [`relay`] would.
pub fn relay_flush(shards: &mut Shards, shard_index: usize, settings: &Settings) {
    let mut flushes = EffectLog::default();
    for (db, _) in shards.get(shard_index).expect("the shard is held").databases() {
        flushes.begin(Kind::FlushDatabase, db, b"");
    }
    relay(shards, shard_index, settings, &flushes.payload()).expect("a flush fits any data");
}

/// Whether this binary knows all types and index definitions in a payload.
pub fn is_readable(payload: &[u8]) -> bool {
    Decoder::new(payload).flatten().all(|effect| match effect.change {
        Change::Extension { id: removal::ID, .. } => true,
        Change::Extension { id, .. } | Change::Put { image: &[image::EXTENSION, id, ..], .. } => {
            ValueType::by_id(id).is_some()
        }
        Change::System(Some(record)) if effect.db == Section::Indexes as u16 => {
            crate::search::is_readable_record(effect.key, record)
        }
        _ => true,
    })
}

/// The least cluster version in which a readable payload may be logged.
pub fn required_version(payload: &[u8]) -> u16 {
    let versions = Decoder::new(payload).flatten().map(|effect| {
        let of_type = match effect.change {
            Change::Extension { id, .. }
            | Change::Put { image: &[image::EXTENSION, id, ..], .. } => {
                ValueType::by_id(id).map(ValueType::cluster_version)
            }
            Change::SetExpire { .. }
            | Change::SetPersist(_)
            | Change::Put { image: &[image::EXPIRING_SET, ..], .. } => {
                Some(types::MEMBER_DEADLINES_VERSION)
            }
            _ => None,
        };
        of_type.max(databases::is_needed_by(&effect).then_some(databases::CLUSTER_VERSION))
    });
    versions.flatten().max().unwrap_or(1)
}

/// Queues invalidations for client-side caches.
fn invalidate(shard: &mut Shard, payload: &[u8]) {
    for effect in Decoder::new(payload).flatten() {
        let mut changed = |key| shard.notices.push(Notice::Changed(None), effect.db, key);
        match effect.change {
            Change::System(_) => {}
            Change::FlushDatabase | Change::SwapDatabases { .. } => shard.notices.record_flush(),
            Change::Rename { to } => [effect.key, to].into_iter().for_each(changed),
            _ => changed(effect.key),
        }
    }
}

impl EffectLog {
    pub fn set_upstream(&mut self, position: &[u8]) {
        self.begin(Kind::SystemPut, UPSTREAM, b"").bytes(position);
    }

    pub fn edit_system(&mut self, section: Section, name: &[u8], value: Option<&[u8]>) {
        match value {
            Some(value) => self.begin(Kind::SystemPut, section as u16, name).bytes(value),
            None => self.begin(Kind::SystemDelete, section as u16, name),
        };
    }

    /// Creates a key that is absent. A value above `whole_bytes_max` is built in small steps.
    /// `after_effect` runs after each effect, and may take the payload.
    pub fn create(
        &mut self,
        Head { db, key, expires_at_ms }: Head<'_>,
        value: ValueRef<'_>,
        whole_bytes_max: usize,
        mut after_effect: impl FnMut(&mut EffectLog),
    ) {
        let fits_one_effect = image::bytes_max(value, whole_bytes_max) <= whole_bytes_max;
        let mut emit = |kind, write: &dyn Fn(crate::effect::log::Arguments<'_>)| {
            write(self.begin(kind, db, key));
            after_effect(self);
        };
        let mut text = |text: &[u8]| {
            let mut pieces = text.chunks(whole_bytes_max);
            let first = pieces.next().unwrap_or_default();
            emit(Kind::SetString, &|it| _ = it.bytes(first));
            pieces.for_each(|piece| emit(Kind::Append, &|it| _ = it.bytes(piece)));
        };
        match value {
            ValueRef::Integer(integer) => text(itoa::Buffer::new().format(integer).as_bytes()),
            ValueRef::Embedded(bytes) => text(bytes),
            ValueRef::Raw(bytes) => text(bytes),
            _ if fits_one_effect => emit(Kind::Put, &|it| it.i64(-1).image(value)),
            ValueRef::List(list) => {
                list.iter().for_each(|item| emit(Kind::ListPushBack, &|it| _ = it.bytes(&item)))
            }
            ValueRef::Set(set) => {
                set.iter().for_each(|member| emit(Kind::SetAdd, &|it| _ = it.bytes(&member)))
            }
            ValueRef::ZSet(zset) => zset.iter().for_each(|(member, score)| {
                emit(Kind::SortedSetAdd, &|it| _ = it.f64(score).bytes(member))
            }),
            ValueRef::Hash(hash) => hash.iter().for_each(|(field, value)| {
                emit(Kind::HashSet, &|it| _ = it.bytes(field).bytes(value))
            }),
            ValueRef::ExpiringHash(hash) => {
                for (field, value) in hash.plain().iter() {
                    emit(Kind::HashSet, &|it| _ = it.bytes(field).bytes(value));
                }
                for (field, at_ms) in hash.deadlines().iter() {
                    emit(Kind::HashExpire, &|it| _ = it.i64(at_ms as i64).bytes(field));
                }
            }
            ValueRef::ExpiringSet(set) => {
                set.plain()
                    .iter()
                    .for_each(|member| emit(Kind::SetAdd, &|it| _ = it.bytes(&member)));
                for (member, at_ms) in set.deadlines().iter() {
                    emit(Kind::SetExpire, &|it| _ = it.i64(at_ms as i64).bytes(member));
                }
            }
            ValueRef::Stream(stream) => {
                emit(Kind::Put, &|it| it.i64(-1).image(ValueRef::Stream(&Stream::default())));
                stream.for_each_edit(|edit| emit(Kind::Stream, &|it| _ = it.edit(edit)));
            }
            ValueRef::Extension(value) => types::image::edits(value).for_each(|edit| {
                emit(Kind::Extension, &|it| _ = it.byte(value.kind().id).bytes(&edit))
            }),
        }
        if let Some(at_ms) = expires_at_ms {
            emit(Kind::Expire, &|it| _ = it.i64(at_ms));
        }
    }
}
