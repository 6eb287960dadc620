//! Replays logged effects (data changes) during recovery and on followers, with the mutators that
//! wrote them. Uses no clock or randomness: keys expire only through logged deletions.

use smallvec::SmallVec;

use crate::codec::{DecodeError, Reader};
use crate::effect::decode::{Change, Decoder, Effect};
use crate::effect::removal::{self, Removal};
use crate::effect::{Kind, SAME_KEY, outcome};
use crate::image;
use crate::keyspace::key::{flush, swap};
use crate::keyspace::string::patch_elements;
use crate::keyspace::{Expiry, KeyPlace, Missing, Shard, Shards, Space, Update, ValueRef};
use crate::limits::{ELEMENT_BYTES_USUAL, PREFETCHED_KEYS_MAX, TIER_BATCH_VALUES};
use crate::settings::Settings;
use crate::system::{SYSTEM_SHARD, Section};
use crate::tier::Blocking;
use crate::value::stream::Edit;
use crate::value::{ExpiringHash, ExpiringSet, Hash, List, Set, Stream, ZSet};

/// Why a payload could not be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyError {
    Decode(DecodeError),
    /// The effect is inconsistent with the shard's data.
    Mismatch {
        key: Vec<u8>,
        what: &'static str,
    },
    /// The effect edits a cold value that cannot be read.
    Unreadable(String),
}

impl std::fmt::Display for ApplyError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ApplyError::Decode(error) => error.fmt(f),
            ApplyError::Unreadable(cause) => {
                write!(
                    f,
                    "it edits a value that is only on disk: {cause}. A cluster node gets it from \
                     its leader when it runs. Restore a standalone server, or start it with \
                     --tiering-accept-loss yes to give up such values"
                )
            }
            ApplyError::Mismatch { key, what } => {
                write!(f, "effect on key '{}' does not fit the data: {what}", key.escape_ascii())
            }
        }
    }
}

impl std::error::Error for ApplyError {}

impl From<DecodeError> for ApplyError {
    fn from(error: DecodeError) -> ApplyError {
        ApplyError::Decode(error)
    }
}

/// Applies all effects of a payload to shard number `shard_index`, which `shards` must hold.
pub fn apply(
    shards: &mut Shards,
    shard_index: usize,
    settings: &Settings,
    payload: &[u8],
) -> Result<(), ApplyError> {
    apply_batch(shards, settings, &[(shard_index, payload)]).map_err(|(_, error)| error)
}

/// Applies `(shard, payload)` pairs in order. `shards` must hold those shards. Stops at the first
/// failure and returns its position.
pub fn apply_batch(
    shards: &mut Shards,
    settings: &Settings,
    payloads: &[(usize, &[u8])],
) -> Result<(), (usize, ApplyError)> {
    payloads.iter().for_each(|(shard_index, _)| set_muted(shards, *shard_index, true));
    let effects = payloads.iter().enumerate().flat_map(|(batch_index, (shard_index, payload))| {
        Decoder::new(payload).map(move |effect| (batch_index, *shard_index, effect))
    });
    let result = match uses_value_files(shards, settings) {
        true => apply_all_blocking(shards, settings, effects),
        false => apply_all(shards, settings, effects),
    };
    payloads.iter().for_each(|(shard_index, _)| set_muted(shards, *shard_index, false));
    result
}

/// As [`apply`], and passes the payload's [outcomes](crate::effect::outcome) to `visit`.
#[inline]
pub fn apply_with_outcomes(
    shards: &mut Shards,
    shard_index: usize,
    settings: &Settings,
    payload: &[u8],
    mut visit: impl FnMut(&[u8]),
) -> Result<(), ApplyError> {
    if payload.first() != Some(&outcome::PAYLOAD_VERSION) || uses_value_files(shards, settings) {
        outcome::for_each_outcome(payload, visit);
        return apply(shards, shard_index, settings, payload);
    }
    let mut decoder = Decoder::new(payload);
    let effects = std::iter::from_fn(|| decoder.next_effect(&mut visit).transpose());
    set_muted(shards, shard_index, true);
    let result = apply_all(shards, settings, effects.map(|effect| (0, shard_index, effect)));
    set_muted(shards, shard_index, false);
    result.map_err(|(_, error)| error)
}

/// As [`apply_batch`], for a thread that is no core: it also frees what the effects discard.
pub fn replay_batch(
    shards: &mut Shards,
    settings: &Settings,
    payloads: &[(usize, &[u8])],
) -> Result<(), (usize, ApplyError)> {
    /// The log bytes between two rounds of freeing.
    const RUN_BYTES: usize = 32 << 10;
    let mut start = 0;
    while start < payloads.len() {
        let mut bytes = 0;
        let is_in_run = |(_, payload): &&(usize, &[u8])| {
            let before = bytes;
            bytes += payload.len();
            before < RUN_BYTES
        };
        let run = &payloads[start..][..payloads[start..].iter().take_while(is_in_run).count()];
        apply_batch(shards, settings, run).map_err(|(at, error)| (start + at, error))?;
        for (shard_index, _) in run {
            shards.get_mut(*shard_index).map(|shard| shard.free_slice(usize::MAX));
        }
        start += run.len();
    }
    Ok(())
}

/// As [`apply`], for effects that the caller has decoded and selected.
pub fn apply_effects(
    shards: &mut Shards,
    shard_index: usize,
    settings: &Settings,
    effects: &[Effect<'_>],
) -> Result<(), ApplyError> {
    set_muted(shards, shard_index, true);
    let mut last_key = None;
    let result = (0..effects.len()).try_for_each(|at| {
        apply_first(shards, shard_index, settings, effects[at..].iter(), &mut last_key)
    });
    set_muted(shards, shard_index, false);
    result
}

/// Whether applying a payload processes at least about `min_count` elements. A string is one
/// element, however long. A short payload is not read.
pub fn has_elements(payload: &[u8], min_count: usize) -> bool {
    if payload.len() / ELEMENT_BYTES_USUAL < min_count {
        return false;
    }
    let mut count = 0;
    Decoder::new(payload).map_while(Result::ok).any(|effect| {
        count += match effect.change {
            Change::Put { image, .. } if image.first() != Some(&image::STRING) => {
                image.len().div_ceil(ELEMENT_BYTES_USUAL)
            }
            Change::Stream(edit) => edit.elements(),
            Change::Extension { edit, .. } => edit.len().div_ceil(ELEMENT_BYTES_USUAL),
            _ => 1,
        };
        count >= min_count
    })
}

/// The work that short effects of a shard's next payload cause, in elements of a collection:
/// rewritten chunks of series, strings that grow by a long gap or must be copied, and removals.
pub fn implied_elements(shard: &Shard, payload: &[u8]) -> usize {
    let other = if may_imply_work(payload) { costliest_effect(shard, payload) } else { 0 };
    super::series::rewrite_elements(shard, payload) + other
}

/// Other data rarely looks like a removal, or like a patch at a high offset, and the search is much
/// faster than decoding.
fn may_imply_work(payload: &[u8]) -> bool {
    const OFFSET_MIN: u64 = 1 << 20;
    const PATCH: u8 = Kind::Patch as u8;
    const REMOVAL: u8 = Kind::Extension as u8 | SAME_KEY;
    memchr::memchr3_iter(PATCH, PATCH | SAME_KEY, REMOVAL, payload).any(|at| {
        let mut reader = Reader::new(&payload[at + 1..]);
        if payload[at] == REMOVAL {
            return reader.u8() == Ok(removal::ID);
        }
        (payload[at] != PATCH || reader.varint().is_ok() && reader.bytes().is_ok())
            && reader.varint().is_ok_and(|offset| offset >= OFFSET_MIN)
    })
}

fn costliest_effect(shard: &Shard, payload: &[u8]) -> usize {
    let elements = |effect: Effect<'_>| {
        let Change::Patch { offset, bytes } = effect.change else {
            return Removal::of(&effect.change).map(Removal::count);
        };
        let end = usize::try_from(offset).ok()?.saturating_add(bytes.len());
        let hash = shard.database(effect.db).table.hash(effect.key);
        Some(patch_elements(shard.live_value(effect.db, hash, effect.key, i64::MIN), end))
    };
    Decoder::new(payload).map_while(Result::ok).filter_map(elements).max().unwrap_or(0)
}

/// The payload's position in the batch, the shard number, and the effect.
type BatchedEffect<'a> = (usize, usize, Result<Effect<'a>, DecodeError>);

/// Applies effects in groups, also across payloads, so that cache misses overlap.
fn apply_all<'a>(
    shards: &mut Shards,
    settings: &Settings,
    mut effects: impl Iterator<Item = BatchedEffect<'a>>,
) -> Result<(), (usize, ApplyError)> {
    let mut group: SmallVec<(BatchedEffect<'a>, KeyPlace), PREFETCHED_KEYS_MAX> = SmallVec::new();
    loop {
        for (batch_index, shard_index, effect) in effects.by_ref().take(PREFETCHED_KEYS_MAX) {
            let key = effect.as_ref().map_or(&b""[..], |effect| effect.key);
            let location = shards.locate(key);
            group.push(((batch_index, shard_index, effect), location));
        }
        if group.is_empty() {
            return Ok(());
        }
        prefetch(shards, &group);
        let result =
            group.drain(..).try_for_each(|((batch_index, shard_index, effect), location)| {
                let effect = effect.map_err(|error| (batch_index, error.into()))?;
                shards.know(effect.key, location);
                let result = apply_effect(shards, shard_index, settings, &effect);
                result.map_err(|error| (batch_index, error))
            });
        shards.forget_known();
        result?;
    }
}

/// A core loads the values that an entry edits beforehand. Other threads do it as they go.
#[inline]
fn uses_value_files(shards: &Shards, settings: &Settings) -> bool {
    settings.tiering.blocking != Blocking::Never
        && (shards.may_have_cold_values || settings.loading_bytes_max().is_some())
}

#[inline(never)]
fn apply_all_blocking<'a>(
    shards: &mut Shards,
    settings: &Settings,
    mut effects: impl Iterator<Item = BatchedEffect<'a>>,
) -> Result<(), (usize, ApplyError)> {
    let mut last_key = None;
    while let group = Vec::from_iter(effects.by_ref().take(TIER_BATCH_VALUES))
        && !group.is_empty()
    {
        for (at, (batch_index, shard_index, effect)) in group.iter().enumerate() {
            effect.as_ref().map_err(|error| (*batch_index, error.clone().into()))?;
            let ahead = group[at..].iter().filter(|it| it.1 == *shard_index).flat_map(|it| &it.2);
            apply_first(shards, *shard_index, settings, ahead, &mut last_key)
                .map_err(|error| (*batch_index, error))?;
        }
    }
    Ok(())
}

/// Applies the first of a shard's next effects. It may block to load or to offload values.
fn apply_first<'a, 'payload: 'a>(
    shards: &mut Shards,
    shard_index: usize,
    settings: &Settings,
    mut effects: impl Iterator<Item = &'a Effect<'payload>> + Clone,
    last_key: &mut Option<(u16, &'payload [u8])>,
) -> Result<(), ApplyError> {
    let shard_count = shards.count();
    if uses_value_files(shards, settings)
        && let Some(shard) = shards.get_mut(shard_index)
    {
        // A value that is edited element by element must not go to disk after each.
        let key = effects.clone().next().map(|effect| (effect.db, effect.key));
        if std::mem::replace(last_key, key) != key {
            shard.offload_while_loading(settings, shard_count);
        }
        let ahead = effects.clone().map(|effect| -> &Effect<'_> { effect });
        if let Err(cause) = shard.load_for_effects(ahead, settings, shard_count) {
            let is_stale = settings.tiering.skips_unreadable;
            let effect = effects.next().filter(|_| is_stale || settings.tiering.accepts_loss);
            return effect
                .and_then(|it| shard.abandon_value(it, is_stale))
                .ok_or(ApplyError::Unreadable(cause));
        }
        shards.may_have_cold_values |= shard.may_have_cold_values();
    }
    effects.next().map_or(Ok(()), |effect| apply_effect(shards, shard_index, settings, effect))
}

fn prefetch(shards: &Shards, group: &[(BatchedEffect<'_>, KeyPlace)]) {
    let effects = (group.iter())
        .filter_map(|((.., effect), location)| Some((effect.as_ref().ok()?, *location)));
    if !matches!(group, [first, .., last] if first.1 == last.1) {
        return shards.prefetch_each(effects.map(|(effect, location)| (effect.db, location)));
    }
    // For effects on one key, the cache misses are on the collection's members.
    let value = effects.clone().next().and_then(|(it, at)| shards.value_at(it.db, it.key, at));
    let members = effects.filter_map(|(effect, _)| match effect.change {
        Change::HashSet { field, .. } | Change::HashDelete(field) => Some(field),
        Change::SetAdd(member) | Change::SetRemove(member) => Some(member),
        Change::SortedSetAdd { member, .. } | Change::SortedSetRemove(member) => Some(member),
        _ => None,
    });
    match value {
        Some(ValueRef::Hash(hash)) => hash.prefetch_all(members),
        Some(ValueRef::Set(set)) => set.prefetch_all(members),
        Some(ValueRef::ZSet(zset)) => zset.prefetch_all(members),
        _ => {}
    }
}

fn set_muted(shards: &mut Shards, shard_index: usize, muted: bool) {
    if let Some(shard) = shards.get_mut(shard_index) {
        shard.effects.set_muted(muted);
    }
}

#[inline(always)]
fn apply_effect(
    shards: &mut Shards,
    shard_index: usize,
    settings: &Settings,
    effect: &Effect<'_>,
) -> Result<(), ApplyError> {
    let key = effect.key;
    let mismatch = |what| ApplyError::Mismatch { key: key.to_vec(), what };
    let whole_database = matches!(
        effect.change,
        Change::FlushDatabase
            | Change::SwapDatabases { .. }
            | Change::System(_)
            | Change::Cut { .. }
    );
    if !whole_database && shards.shard_of(key) != shard_index {
        return Err(mismatch("the key belongs to another shard"));
    }
    if whole_database {
        let shard = shards.get_mut(shard_index).ok_or_else(|| mismatch("the shard is not here"))?;
        return apply_to_database(shard, effect).ok_or_else(|| mismatch("no such database"));
    }
    let mut space = Space::for_replay(shards, settings, effect.db);
    apply_to_key(&mut space, key, &effect.change).ok_or_else(|| mismatch("no such element or type"))
}

fn apply_to_database(shard: &mut Shard, effect: &Effect<'_>) -> Option<()> {
    match effect.change {
        Change::SwapDatabases { other } => swap(shard, effect.db, other.try_into().ok()?),
        Change::System(position) if effect.db == super::relay::UPSTREAM => {
            shard.upstream = position.map(Into::into);
            shard.stats.changes += 1;
        }
        Change::System(value) => {
            let section = Section::from_number(effect.db).filter(|_| shard.id() == SYSTEM_SHARD)?;
            shard.system.records.edit(section, effect.key.into(), value.map(Into::into));
            shard.stats.changes += 1;
        }
        Change::Cut { .. } => {}
        _ => flush(shard, effect.db),
    }
    Some(())
}

/// `None` if the effect is inconsistent with the key's value.
#[inline(always)]
fn apply_to_key(space: &mut Space<'_>, key: &[u8], change: &Change<'_>) -> Option<()> {
    match *change {
        Change::Delete => space.delete(key).then_some(()),
        Change::SetString(value) => {
            space.set_string(key, value, Expiry::Clear);
            Some(())
        }
        Change::SetStringExpiring { at_ms, value } => {
            space.set_string(key, value, Expiry::At(at_ms));
            Some(())
        }
        Change::SetStringKeep(value) => {
            space.set_string(key, value, Expiry::Keep);
            Some(())
        }
        Change::Append(tail) => space.append_string(key, tail).ok().map(drop),
        Change::Patch { offset, bytes } => {
            space.patch_string(key, usize::try_from(offset).ok()?, bytes).ok().map(drop)
        }
        Change::Expire { at_ms } => space.expire(key, at_ms).then_some(()),
        Change::Persist => space.persist(key).then_some(()),
        Change::Put { at_ms, image } => {
            let value =
                image::read(image, &space.settings.encoding, &space.shards.hasher()).ok()?;
            space.put(key, value, (at_ms != -1).then_some(at_ms));
            Some(())
        }
        Change::Rename { to } => (space.shards.shard_of(key) == space.shards.shard_of(to)
            && space.rename(key, to) == Ok(true))
        .then_some(()),
        Change::HashSet { field, value } => {
            upsert(space, key, |hash: &mut Update<'_, Hash>| hash.set(field, value)).or_else(|| {
                update_existing::<ExpiringHash>(space, key, |hash| {
                    hash.set_keeping_deadline(field, value);
                    true
                })
            })
        }
        Change::HashDelete(field) => {
            update_existing(space, key, |hash: &mut Update<'_, Hash>| hash.delete(field))
                .or_else(|| update_existing::<ExpiringHash>(space, key, |hash| hash.delete(field)))
        }
        Change::HashExpire { at_ms, field } => {
            space.expire_parts::<Hash>(key, &[field], at_ms).then_some(())
        }
        Change::HashPersist(field) => space.persist_parts::<Hash>(key, &[field]).then_some(()),
        Change::SetAdd(member) => upsert(space, key, |set: &mut Update<'_, Set>| set.add(member))
            .or_else(|| space.update_expiring::<Set, _>(key, |set| _ = set.add(member)).ok()?),
        Change::SetRemove(member) => {
            update_existing(space, key, |set: &mut Update<'_, Set>| set.remove(member))
                .or_else(|| update_existing::<ExpiringSet>(space, key, |set| set.remove(member)))
        }
        Change::SetExpire { at_ms, member } => {
            space.expire_parts::<Set>(key, &[member], at_ms).then_some(())
        }
        Change::SetPersist(member) => space.persist_parts::<Set>(key, &[member]).then_some(()),
        Change::SortedSetAdd { score, member } => {
            upsert(space, key, |zset: &mut Update<'_, ZSet>| zset.put(member, score))
        }
        Change::SortedSetRemove(member) => {
            update_existing(space, key, |zset: &mut Update<'_, ZSet>| zset.remove(member))
        }
        Change::Stream(edit) => apply_to_stream(space, key, edit.unpack()),
        Change::Extension { id: removal::ID, .. } => apply_removal(space, key, change),
        Change::Extension { id, edit } => space.replay_extension(key, id, edit),
        Change::FlushDatabase | Change::SwapDatabases { .. } => None,
        ref list => apply_to_list(space, key, list),
    }
}

#[cold]
fn apply_removal(space: &mut Space<'_>, key: &[u8], change: &Change<'_>) -> Option<()> {
    match Removal::of(change)? {
        Removal::Ranks { start, count } => {
            update_existing::<ZSet>(space, key, |zset| zset.remove_compactly(start..start + count))
        }
        Removal::Matches { start, count, element } => {
            update_existing::<List>(space, key, |list| list.replay_matches(start, count, element))
        }
    }
}

fn apply_to_stream(space: &mut Space<'_>, key: &[u8], edit: Edit<'_>) -> Option<()> {
    let creates = matches!(edit, Edit::Add { .. } | Edit::SetGroup { .. });
    let missing = if creates { Missing::Create } else { Missing::Skip };
    let fits = space.update(key, missing, |stream: &mut Update<'_, Stream>| stream.try_edit(edit));
    fits.ok()??.then_some(())
}

fn apply_to_list(space: &mut Space<'_>, key: &[u8], change: &Change<'_>) -> Option<()> {
    type ListUpdate<'a> = Update<'a, List>;
    let at = |index: u64| usize::try_from(index).ok();
    match *change {
        Change::ListPushFront(element) => {
            upsert(space, key, |list: &mut ListUpdate<'_>| list.push_front(element))
        }
        Change::ListPushBack(element) => {
            upsert(space, key, |list: &mut ListUpdate<'_>| list.push_back(element))
        }
        Change::ListPopFront(count) => {
            let count = at(count)?;
            update_existing(space, key, |list: &mut ListUpdate<'_>| list.drop_front(count))
        }
        Change::ListPopBack(count) => {
            let count = at(count)?;
            update_existing(space, key, |list: &mut ListUpdate<'_>| list.drop_back(count))
        }
        Change::ListSet { index, element } => {
            let index = at(index)?;
            update_existing(space, key, |list: &mut ListUpdate<'_>| list.set(index, element))
        }
        Change::ListInsert { index, element } => {
            let index = at(index)?;
            update_existing(space, key, |list: &mut ListUpdate<'_>| list.insert(index, element))
        }
        Change::ListRemove { index, count } => {
            let (index, count) = (at(index)?, at(count)?);
            update_existing(space, key, |list: &mut ListUpdate<'_>| list.remove_range(index, count))
        }
        _ => None,
    }
}

fn upsert<V: crate::keyspace::update::Collection, R>(
    space: &mut Space<'_>,
    key: &[u8],
    change: impl FnOnce(&mut Update<'_, V>) -> R,
) -> Option<()> {
    space.update(key, Missing::Create, change).ok().flatten().map(drop)
}

/// Updates an existing collection. `change` returns whether its target existed.
fn update_existing<V: crate::keyspace::update::Collection>(
    space: &mut Space<'_>,
    key: &[u8],
    change: impl FnOnce(&mut Update<'_, V>) -> bool,
) -> Option<()> {
    space.update(key, Missing::Skip, change).ok().flatten().filter(|done| *done).map(drop)
}
