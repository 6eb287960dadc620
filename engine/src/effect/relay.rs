//! Effects of another database, which a standby applies and logs as its own (ADR 84).

use super::apply::{ApplyError, apply};
use super::decode::{Change, Decoder};
use super::{EffectLog, Kind};
use crate::checkpoint::record::Head;
use crate::keyspace::notices::Notice;
use crate::keyspace::{Shard, Shards, ValueRef};
use crate::limits::DATABASE_COUNT;
use crate::settings::Settings;
use crate::system::Section;
use crate::value::Stream;
use crate::{image, types};

/// The section of a shard's position in the followed archive. Any shard may have this record.
pub const UPSTREAM: u16 = 15;

/// Applies a payload, and adds it to the open entry. After an error the shard's keys differ from
/// its log, so the caller must relay [`EffectLog::flush_all`].
pub fn relay(
    shards: &mut Shards,
    place: usize,
    settings: &Settings,
    payload: &[u8],
) -> Result<(), ApplyError> {
    let before = shards.get(place).expect("the shard is held").system.records.clone();
    let result = apply(shards, place, settings, payload);
    let shard = shards.get_mut(place).expect("the shard is held");
    if result.is_err() {
        shard.system.records = before;
        return result;
    }
    if before.revision() != shard.system.records.revision() {
        shard.keep_unedited(before);
    }
    if shard.notices.is_on {
        invalidate(shard, payload);
    }
    shard.effects.append(payload.get(1..).unwrap_or_default());
    Ok(())
}

/// Leaves the notices for client-side caches.
fn invalidate(shard: &mut Shard, payload: &[u8]) {
    for effect in Decoder::new(payload).flatten() {
        let mut changed = |key| shard.notices.push(Notice::Changed(None), effect.db, key);
        match effect.change {
            Change::System(_) => {}
            Change::FlushDatabase | Change::SwapDatabases { .. } => shard.notices.flush(),
            Change::Rename { to } => [effect.key, to].into_iter().for_each(changed),
            _ => changed(effect.key),
        }
    }
}

impl EffectLog {
    pub fn flush_all(&mut self) {
        (0..DATABASE_COUNT as u16).for_each(|db| _ = self.begin(Kind::FlushDatabase, db, b""));
    }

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
    /// `between` runs after each effect, and may take the payload.
    pub fn create(
        &mut self,
        Head { db, key, expires_at_ms }: Head<'_>,
        value: ValueRef<'_>,
        whole_bytes_max: usize,
        mut between: impl FnMut(&mut EffectLog),
    ) {
        let is_whole = image::bytes_max(value, whole_bytes_max) <= whole_bytes_max;
        let mut step = |kind, write: &dyn Fn(super::log::Arguments<'_>)| {
            write(self.begin(kind, db, key));
            between(self);
        };
        let mut text = |text: &[u8]| {
            let mut pieces = text.chunks(whole_bytes_max);
            let first = pieces.next().unwrap_or_default();
            step(Kind::SetString, &|it| _ = it.bytes(first));
            pieces.for_each(|piece| step(Kind::Append, &|it| _ = it.bytes(piece)));
        };
        match value {
            ValueRef::Integer(integer) => text(itoa::Buffer::new().format(integer).as_bytes()),
            ValueRef::Embedded(bytes) => text(bytes),
            ValueRef::Raw(bytes) => text(bytes),
            _ if is_whole => step(Kind::Put, &|it| it.i64(-1).image(value)),
            ValueRef::List(list) => {
                list.iter().for_each(|item| step(Kind::ListPushBack, &|it| _ = it.bytes(&item)))
            }
            ValueRef::Set(set) => {
                set.iter().for_each(|member| step(Kind::SetAdd, &|it| _ = it.bytes(&member)))
            }
            ValueRef::ZSet(zset) => zset.iter().for_each(|(member, score)| {
                step(Kind::SortedSetAdd, &|it| _ = it.f64(score).bytes(member))
            }),
            ValueRef::Hash(hash) => hash.iter().for_each(|(field, value)| {
                step(Kind::HashSet, &|it| _ = it.bytes(field).bytes(value))
            }),
            ValueRef::ExpiringHash(hash) => {
                for (field, value) in hash.fields().view().iter() {
                    step(Kind::HashSet, &|it| _ = it.bytes(field).bytes(value));
                }
                for (field, at_ms) in hash.deadlines().iter() {
                    step(Kind::HashExpire, &|it| _ = it.i64(at_ms as i64).bytes(field));
                }
            }
            ValueRef::Stream(stream) => {
                step(Kind::Put, &|it| it.i64(-1).image(ValueRef::Stream(&Stream::default())));
                stream.for_each_edit(|edit| step(Kind::Stream, &|it| _ = it.edit(edit)));
            }
            ValueRef::Extension(value) => types::image::edits(value).for_each(|edit| {
                step(Kind::Extension, &|it| _ = it.byte(value.kind().id).bytes(&edit))
            }),
        }
        if let Some(at_ms) = expires_at_ms {
            step(Kind::Expire, &|it| _ = it.i64(at_ms));
        }
    }
}
