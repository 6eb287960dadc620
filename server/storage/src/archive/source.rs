//! The archive that a standby follows.

use archive::Result;
use archive::catalogue::Catalogue;
use archive::limits::OBJECT_BYTES;
use archive::standby::follower::HAS_OWN_DATA;
use archive::standby::role::{Role, Source};
use base::config::Config;
use base::directory::orders::StandbyStep;
use engine::keyspace::Shards;

use super::open_readable;

pub fn run(step: &mut StandbyStep) {
    runtime::placement::move_to_background();
    let open = || open_readable(&step.settings, &step.encryption);
    let store = step.store.take().map_or_else(open, Ok);
    step.output = step.follower.step(store.as_deref().map_err(Clone::clone), &step.input);
    // The allocator would keep the downloads for a while, and put the next ones beside them.
    if step.output.batches.iter().map(|it| it.payload.len()).sum::<usize>() >= OBJECT_BYTES / 2 {
        runtime::process::give_back();
    }
    // Reopen the store after an error: an archive that was empty may have become an encrypted one.
    step.store = store.ok().filter(|_| step.output.error.is_none());
}

pub fn shard_count(config: &Config) -> Result<usize> {
    let source = Source { location: config.archive.standby.location.clone(), ..Source::default() };
    let settings = config.archive.for_source(&source);
    let newest = Catalogue::fetch(&*open_readable(&settings, &config.encryption)?)?;
    Ok(newest.ok_or("there is no archive")?.shards.len())
}

/// Fails for the data of a primary that was never a standby.
pub fn check_empty(shards: &Shards) -> Result<()> {
    let has_role = shards.get(0).is_some_and(|first| Role::of(first.system.records()).is_some());
    let has_local_data =
        shards.held().any(|shard| shard.upstream.is_none() && shard.key_count() > 0);
    if has_local_data && !has_role { Err(HAS_OWN_DATA.into()) } else { Ok(()) }
}
