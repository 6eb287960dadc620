//! The file I/O for reloading a shard while the server runs.

use base::directory::error::StartError;
use base::directory::orders::{RebuildOrder, Rebuilt};
use replication::group::SnapshotMeta;

use super::checkpoint_files::with_checkpoints;
use super::readers::{Payload, Reading, read_logs};
use super::rebuild::{apply_logs_sharing, load_or_inherit};
use super::replay::{Bases, Replayed};
use super::segments::core_directories;

/// Retries are needed because obsolete segments may be removed or recycled during the read.
const ATTEMPTS: usize = 5;

/// Each new shard of a split needs its whole parent in memory, so they take turns.
static LOADING_PARENT: std::sync::Mutex<()> = std::sync::Mutex::new(());

/// Reloads a shard. Blocks, so it needs a background thread.
pub fn rebuild_shard(request: &RebuildOrder) -> Result<Rebuilt, StartError> {
    let mut last_error = None;
    for _ in 0..ATTEMPTS {
        match try_rebuild(request) {
            Ok(shard) => return Ok(shard),
            Err(error) => last_error = Some(error),
        }
    }
    Err(last_error.unwrap_or_else(|| "it was not tried".into()))
}

fn try_rebuild(request: &RebuildOrder) -> Result<Rebuilt, StartError> {
    let loaded = with_checkpoints(&request.directory, |directory, names| {
        let mut guard = None;
        load_or_inherit(request, directory, names, |plan, parent| {
            guard = Some(LOADING_PARENT.lock());
            crate::checkpoint_files::load_children(&request.directory, plan, Some(parent))
        })
    })?;
    let directories = core_directories(&request.directory)?;
    let empty_bases = vec![SnapshotMeta::default(); request.identity.shards];
    let bases = Bases::Grouped(empty_bases, request.applied);
    let mut shard = None;
    read_logs(&directories, &request.identity, &bases, Reading::WhileWritten, |logs| {
        let (rebuilt, entries) = apply_logs_sharing(request, loaded, logs, Payload::own_block)?;
        shard = Some(rebuilt);
        Ok(Replayed { entries, ..Replayed::default() })
    })?;
    shard.ok_or_else(|| "the logs were not read".into())
}
