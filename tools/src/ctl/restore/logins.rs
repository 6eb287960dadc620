//! Gives restored data the users and the password of the archive's newest moment, so that a return
//! to an earlier time undoes no revocation.

use std::io::Write;

use anyhow::{Context as _, Result, anyhow};
use archive::catalogue::Catalogue;
use archive::logins::Logins;
use archive::plan::{Plan, Target};
use base::config::shared::password;
use engine::keyspace::Shard;
use engine::system::{Edit, Section};

use crate::ctl::archive::fetcher::Fetcher;

/// `first` is shard 0 as of `plan`.
pub(super) fn update(
    fetcher: &Fetcher,
    catalogue: &Catalogue,
    plan: &Plan,
    first: &mut Shard,
    out: &mut impl Write,
) -> Result<()> {
    const FAILED: &str = "cannot read the archive's newest users. --old-users restores those of \
                          that moment, and so undoes later revocations";
    let newest = Plan::find(&*fetcher.store, catalogue, &Target::Latest);
    let newest = newest.context(FAILED)?;
    let Some(newest) = newest.filter(|it| it.cut.point.number > plan.cut.point.number) else {
        return Ok(());
    };
    let mut logins = Logins::new(Default::default(), 0);
    let read = fetcher.read_beside(plan, "reading users", Logins::objects(&newest), |bodies| {
        bodies.into_iter().try_for_each(|body| logins.read(&body?))
    });
    read.context(FAILED)?;
    let (users, records) = (logins.user_edits(first.system.records()), logins.records());
    let revision = first.system.records().revision();
    edit(first, Section::Users, users)?;
    edit(first, Section::Settings, password::edit_for_copy(records).into_iter().collect())?;
    if first.system.records().revision() != revision {
        writeln!(out, "Users and password are the archive's newest; see --old-users.")?;
    }
    Ok(())
}

fn edit(shard: &mut Shard, section: Section, edits: Vec<Edit>) -> Result<()> {
    let result = shard.edit_system(&Default::default(), section, edits);
    result.map_err(|error| anyhow!("{}", error.0.escape_ascii()))
}
