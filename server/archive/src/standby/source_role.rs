//! Tells from an archive's newest objects whether a standby writes it. Each entry of a standby
//! ends with its position in its own source.

use engine::checkpoint::values::Values;
use engine::effect::decode::{Change, Decoder};
use engine::hash::Hasher64;
use engine::replay::relay::UPSTREAM;
use engine::system::{SYSTEM_SHARD, Section};

use super::progress::Progress;
use super::role::{RECORD, Role, Token};
use crate::catalogue::{Base, Catalogue, log_name};
use crate::limits::ROLE_OBJECTS_MAX;
use crate::object::{self, Kind, Record};
use crate::store::ObjectStore;
use crate::{Error, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SourceRole {
    Primary,
    /// A standby since the switch with this id.
    Demoted(u64),
    Standby,
}

impl SourceRole {
    fn of(role: &Role) -> SourceRole {
        role.standby().map_or(SourceRole::Primary, |it| SourceRole::with_token(it.handover))
    }

    fn with_token(token: Option<Token>) -> SourceRole {
        token.map_or(SourceRole::Standby, |token| SourceRole::Demoted(token.id))
    }
}

/// The newest entry with evidence decides. A thorough search goes back to the newest base, which
/// always has the role. Otherwise a source that has long been idle counts as a primary.
pub(crate) fn source_role(
    store: &dyn ObjectStore,
    catalogue: &Catalogue,
    is_thorough: bool,
) -> Result<SourceRole> {
    let base = catalogue.bases.last().filter(|_| is_thorough);
    let count =
        base.map_or(ROLE_OBJECTS_MAX, |it| (catalogue.object - it.first_object) as usize + 1);
    for name in (0..=catalogue.object).rev().take(count).map(log_name) {
        let Some(bytes) = store.get(&name, None)? else { break };
        if let Some(role) = judge(&object::body(&name, &bytes)?) {
            return Ok(role);
        }
    }
    base.map_or(Ok(SourceRole::Primary), |base| judge_base(store, base))
}

/// The first shard's image begins with the system records, and may end with later entries.
fn judge_base(store: &dyn ObjectStore, base: &Base) -> Result<SourceRole> {
    let image = base.fetch_images(store)?.into_iter().next().unwrap_or_default();
    let fetch = |name: &String| object::body(name, &store.require(name)?);
    for name in image.parts.iter().rev().filter(|_| image.increment_bytes > 0) {
        let body = fetch(name)?;
        match (judge(&body), Record::take(&mut &body[..])) {
            (Some(role), _) => return Ok(role),
            (_, Some(record)) if record.kind != Kind::Entry => break,
            _ => {}
        }
    }
    let mut values = Values::new(Hasher64::new([1, 2, 3, 4]));
    'parts: for name in &image.parts {
        let mut body = &fetch(name)?[..];
        let records = std::iter::from_fn(|| Record::take(&mut body));
        for block in records.filter(|it| it.kind == Kind::Block) {
            let read = values.read(block.bytes, |_, _| {});
            read.ok_or_else(|| Error::corrupt(name))?;
            if values.system.revision() > 0 {
                break 'parts;
            }
        }
    }
    Ok(SourceRole::of(&Role::of(&values.system).unwrap_or_default()))
}

fn judge(mut body: &[u8]) -> Option<SourceRole> {
    let (mut by_first_shard, mut has_own_writes) = (None, false);
    while let Some(Record { kind: Kind::Entry, shard, bytes, .. }) = Record::take(&mut body) {
        let (mut verdict, mut has_writes) = (None, false);
        for effect in Decoder::new(bytes).map_while(|effect| effect.ok()) {
            let is_role = effect.db == Section::Settings as u16 && effect.key == RECORD;
            match effect.change {
                Change::System(Some(position)) if effect.db == UPSTREAM => {
                    let token = Progress::decode(position).and_then(|it| it.token);
                    verdict = Some(SourceRole::with_token(token))
                }
                Change::System(Some(role)) if is_role => {
                    verdict = Some(SourceRole::of(&Role::decode(role)))
                }
                Change::System(_) | Change::Cut { .. } => {}
                _ => has_writes = true,
            }
        }
        has_own_writes |= has_writes && verdict.is_none();
        if shard == SYSTEM_SHARD {
            by_first_shard = verdict.or(by_first_shard);
        }
    }
    by_first_shard.or(has_own_writes.then_some(SourceRole::Primary))
}

#[cfg(test)]
mod tests {
    use engine::checkpoint::packer::Packer;
    use engine::effect::EffectLog;
    use engine::keyspace::Shard;

    use super::*;
    use crate::catalogue::Image;
    use crate::store::MemoryStore;

    fn role(is_standby: bool) -> Role {
        if is_standby { Role::initial("source") } else { Role::default() }
    }

    fn body(kind: Kind, bytes: &[u8]) -> Vec<u8> {
        let mut body = Vec::new();
        Record { kind, shard: 0, index: 1, bytes }.put(&mut body);
        body
    }

    #[test]
    fn role_is_known_however_long_the_source_was_idle() {
        let places = [None, Some("increment".into()), Some(log_name(0))];
        for (was_standby, changed_in) in places.iter().flat_map(|it| [(false, it), (true, it)]) {
            let store = MemoryStore::default();
            let parts = vec!["checkpoint".to_string(), "increment".into()];
            let images = [Image { parts, increment_bytes: 1, ..Image::default() }];
            let put = |name: &str, body: &[u8]| {
                store.objects().insert(name.into(), object::seal(name, &images, body));
            };
            let base =
                Base { name: "base".into(), first_object: 0, bytes: 0, from: Default::default() };
            let others = [base.manifest_name(), "increment".into()];
            (0..=200).map(log_name).chain(others).for_each(|name| put(&name, &[]));

            let (mut shard, mut packer) = (Shard::new(0, Hasher64::new([1; 4])), Packer::new(1, 0));
            let edits = vec![role(was_standby).edit()];
            assert!(shard.edit_system(&Default::default(), Section::Settings, edits).is_ok());
            packer.add_shard(&mut shard);
            packer.shards[0].1.seal();
            put("checkpoint", &body(Kind::Block, &packer.shards[0].1.take().unwrap()));
            let mut change = EffectLog::default();
            change.edit_system(Section::Settings, RECORD, role(!was_standby).edit().1.as_deref());
            changed_in.iter().for_each(|name| put(name, &body(Kind::Entry, &change.payload())));

            let catalogue = Catalogue { object: 200, bases: vec![base], ..Catalogue::default() };
            assert_eq!(
                source_role(&store, &catalogue, true).map(|it| it == SourceRole::Standby),
                Ok(was_standby == changed_in.is_none())
            );
        }
    }
}
