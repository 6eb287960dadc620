//! Startup checks for `--standby-of`.

use engine::keyspace::Shards;

use crate::config::{Config, Durability};
use crate::storage::archive::source;
use crate::storage::error::StartError;
use crate::storage::identity;

/// A new standby takes the shard count of its source. Later starts do not need the store.
pub fn prepare(config: &mut Config) -> Result<(), StartError> {
    let location = &config.archive.standby.location;
    if location.is_empty() {
        return Ok(());
    } else if config.durability == Durability::None {
        return Err(
            "--standby-of keeps its position in the log, and durability none has none".into()
        );
    } else if *location == config.archive.location {
        return Err(
            "--archive is the standby's own backup, and must differ from --standby-of".into()
        );
    } else if config.join.is_some() || config.dir.join(identity::FILE).exists() {
        return Ok(());
    }
    match (source::shard_count(config), config.shards) {
        (Ok(count), Some(configured)) if configured != count => {
            Err(format!("the primary has {count} shards, so --shards cannot be {configured}")
                .into())
        }
        (Ok(count), _) => {
            config.shards = Some(count);
            Ok(())
        }
        // A replaced node must be able to start after the source is gone.
        (Err(_), Some(_)) => Ok(()),
        (Err(error), None) => Err(format!(
            "cannot read --standby-of {location}: {error}. Check the location. If the archive \
             does not exist yet, set --shards to the primary's shard count"
        )
        .into()),
    }
}

pub fn check_data(config: &Config, shards: &Shards) -> Result<(), StartError> {
    match config.archive.standby.location.is_empty() {
        true => Ok(()),
        false => Ok(source::check_empty(shards)?),
    }
}
