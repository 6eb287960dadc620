//! Gives restored data the users and the password of the archive's newest moment, so that a return
//! to an earlier time undoes no revocation.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::{Context as _, Error, Result, anyhow};
use archive::catalogue::Catalogue;
use archive::object::{Kind, Record};
use archive::plan::{Plan, Target};
use base::config::shared::password;
use engine::checkpoint::values::Values;
use engine::effect::decode::{Change, Decoder};
use engine::keyspace::Shard;
use engine::system::{Bytes, Edit, Records, SYSTEM_SHARD, Section};
use storage::archive::random_hasher;

use crate::ctl::archive::fetcher::Fetcher;

const SECTIONS: [Section; 2] = [Section::Users, Section::Settings];

/// `first` is shard 0 as of `plan`.
pub fn update(
    fetcher: &Fetcher,
    catalogue: &Catalogue,
    plan: &Plan,
    first: &mut Shard,
    out: &mut impl Write,
) -> Result<()> {
    const FAILED: &str = "cannot read the archive's newest users. --old-users restores those of \
                          that moment, and so undoes later revocations";
    let newest = Plan::find(&*fetcher.store, catalogue, &Target::Latest);
    let newest = newest.map_err(Error::msg).context(FAILED)?;
    let Some(newest) = newest.filter(|it| it.cut.point.number > plan.cut.point.number) else {
        return Ok(());
    };
    let records = read_records(fetcher, &newest).context(FAILED)?;
    let names = [first.system.records(), &records].map(|it| it.table(Section::Users).keys());
    let newest_user = |name: &Bytes| (name.clone(), records.get(Section::Users, name).cloned());
    let users = names.into_iter().flatten().map(newest_user).collect();
    let revision = first.system.records().revision();
    edit(first, Section::Users, users)?;
    edit(first, Section::Settings, password::edit_for_copy(&records).into_iter().collect())?;
    if first.system.records().revision() != revision {
        writeln!(out, "Users and password are the archive's newest; see --old-users.")?;
    }
    Ok(())
}

/// The users and settings at a plan's cut. It keeps no key in memory.
fn read_records(fetcher: &Fetcher, plan: &Plan) -> Result<Records> {
    const DAMAGE: &str = "a record is malformed";
    let names = plan.images[0].parts.iter().cloned().chain(plan.log_objects());
    let (mut checkpoint, mut applied) = (Values::new(random_hasher()), 0);
    let mut changes: BTreeMap<(u16, Bytes), Option<Bytes>> = BTreeMap::new();
    let mut take = |mut body: &[u8]| -> archive::Result<()> {
        while !body.is_empty() {
            let Record { kind, shard, index, bytes } = Record::take(&mut body).ok_or(DAMAGE)?;
            match kind {
                _ if shard != SYSTEM_SHARD => {}
                Kind::Contents => applied = index,
                Kind::Block => checkpoint.read(bytes, |_, _| {}).ok_or(DAMAGE)?,
                Kind::Entry if index <= applied || index > plan.cut.indexes[0] => {}
                Kind::Entry => {
                    applied = index;
                    for effect in Decoder::new(bytes) {
                        let effect = effect.map_err(|error| error.to_string())?;
                        if let Change::System(value) = effect.change {
                            changes.insert((effect.db, effect.key.into()), value.map(Into::into));
                        }
                    }
                }
            }
        }
        Ok(())
    };
    fetcher
        .read("reading users", names, |bodies| bodies.into_iter().try_for_each(|it| take(&it?)))?;
    let mut shard = Shard::new(SYSTEM_SHARD, random_hasher());
    for section in SECTIONS {
        let stored = checkpoint.system.table(section).iter();
        let stored = stored.map(|(name, value)| (name.clone(), Some(value.clone())));
        let changed = changes.iter().filter(|((number, _), _)| *number == section as u16);
        let changed = changed.map(|((_, name), value)| (name.clone(), value.clone()));
        edit(&mut shard, section, stored.chain(changed).collect())?;
    }
    Ok(shard.system.records().clone())
}

fn edit(shard: &mut Shard, section: Section, edits: Vec<Edit>) -> Result<()> {
    let result = shard.edit_system(&Default::default(), section, edits);
    result.map_err(|error| anyhow!("{}", error.0.escape_ascii()))
}
