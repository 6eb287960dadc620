//! A restore test: a child process restores each shard, and compares it with the node's own.
//!
//! The reference is a new checkpoint, written from memory and independent of the log. The child
//! runs the server's binary with the same flags, and holds one shard at a time. With tiering,
//! that shard's values go to scratch files.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use archive::catalogue::{Catalogue, End};
use archive::node::{NodeFiles, OpenCheckpoint};
use archive::plan::{Plan, Target};
use archive::replay::Replay;
use archive::values::ResolvingReader;
use base::config::Config;
use base::config::archive::{Archive, S3Settings};
use engine::checkpoint::values::Values;
use engine::keyspace::Shard;
use engine::keyspace::digest::{Digest, digest_of_key, try_digest_of_shard};
use engine::rdb::pieces::PieceLimit;
use engine::settings::Settings;
use engine::system::Records;
use engine::tier::Mode;
use replication::checkpoint::CheckpointReader;
use replication::ids::{Index, ShardId};
use runtime::disk::volume_of;
use runtime::secrets::forbid_core_dumps;
use rustix::process::{Signal, set_parent_process_death_signal, setpriority_process};

use super::{Files, Hold, open_for_node, random_hasher};
use crate::keys::unlock;
use crate::values::{self, scratch};

/// Passed to the child: the index that each shard's checkpoint must reach. `u64::MAX` stands for a
/// shard that the node does not hold.
pub const VARIABLE: &str = "QUORING_REHEARSAL";

/// Passed to the child as JSON: the archive in use, which may differ from the flags.
const LOCATION_VARIABLE: &str = "QUORING_REHEARSAL_ARCHIVE";

const NO_BASE: &str = "the archive awaits a base";

/// The seconds to wait for a checkpoint, and then for the archive to reach it.
const WAIT_S_MAX: [u32; 2] = [3600, 900];

/// The restored shard's share of `maxmemory`. It is fixed, since the child cannot see CONFIG SET.
const SHARD_BYTES: u64 = 16 << 20;

/// The findings in the node's own checkpoint of a shard.
struct Local {
    summary: (Digest, Records),
    has_references: bool,
    /// The size of its keys and values.
    bytes: u64,
}

/// Runs the child process and waits for it.
pub fn spawn(min_indexes: &[u64], archive: &Archive) -> Result<(), String> {
    runtime::placement::move_to_background();
    let min_indexes: Vec<String> = min_indexes.iter().map(u64::to_string).collect();
    let S3Settings { endpoint, region, path_style, sse, sse_kms_key_id, .. } = &archive.s3;
    let location =
        serde_json::json!([archive.location, endpoint, region, path_style, sse, sse_kms_key_id])
            .to_string();
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("quoring-rehearsal")
        .args(runtime::arguments::original().iter().skip(1))
        .stdin(Stdio::null());
    let output =
        command.env(VARIABLE, min_indexes.join(" ")).env(LOCATION_VARIABLE, location).output();
    let output = output.map_err(|error| format!("cannot start the rehearsal process: {error}"))?;
    match (output.status.code(), String::from_utf8_lossy(&output.stderr).lines().last()) {
        (Some(0), _) => Ok(()),
        (Some(1), Some(line)) => Err(line.trim_start_matches("quoring: ").into()),
        _ => Err(format!("the rehearsal process exited with {}", output.status)),
    }
}

/// The child process's entry point.
pub fn run(config: &Config, min_index: &str) -> Result<(), String> {
    // Best effort: yield CPU to the server, and be the OOM killer's first choice.
    let _ = (setpriority_process(None, 19), std::fs::write("/proc/self/oom_score_adj", "1000"));
    let _ = set_parent_process_death_signal(Some(Signal::KILL));
    if config.encryption.key.is_some() {
        forbid_core_dumps().map_err(|error| format!("cannot forbid core dumps: {error}"))?;
    }
    let mut archive = config.archive.clone();
    let Archive { location, s3, .. } = &mut archive;
    s3.outage_max = base::config::archive::TOOL_OUTAGE_MAX;
    if let Ok(text) = std::env::var(LOCATION_VARIABLE) {
        (*location, s3.endpoint, s3.region, s3.path_style, s3.sse, s3.sse_kms_key_id) =
            serde_json::from_str(&text).map_err(|error| format!("{LOCATION_VARIABLE}: {error}"))?;
    }
    // Without the node's data keys: the archive must have all that a restore needs.
    let store = open_for_node(&archive, &config.encryption, &config.dir, false)?;
    let mut files = Files::new(config.dir.clone());
    let shard_count = min_index.split(' ').count();
    // After a split, only a new base has the node's shards.
    let plan = poll_until(WAIT_S_MAX[0], || {
        let catalogue = Catalogue::fetch(&*store)?.filter(Catalogue::is_whole).unwrap_or_default();
        let plan = Plan::find(&*store, &catalogue, &Target::Latest)?.ok_or(NO_BASE)?;
        Ok(Some(plan).filter(|plan| plan.images.len() >= shard_count))
    });
    let mut plan = plan?.ok_or(NO_BASE)?;
    let _hold = Hold::take(&store, &plan.base)?;
    let mut min_index = min_index.split(' ').flat_map(str::parse::<u64>);
    for (shard, image) in (0..).zip(plan.images.clone()) {
        let min_index = Index(min_index.next().unwrap_or(0).max(image.index));
        if min_index == Index(u64::MAX) {
            continue;
        }
        let local =
            poll_until(WAIT_S_MAX[0], || Ok(files.open_checkpoint(ShardId(shard), min_index)?))?;
        let (Index(index), file) =
            local.ok_or(format!("no checkpoint of shard {shard} was received"))?;
        // This comes first, since the server removes the value files of old checkpoints.
        let local = read_local(file, config)
            .map_err(|error| format!("this node's checkpoint of shard {shard}: {error}"))?;
        let Some(local) = local else { continue };
        let reaches = |newest: &Catalogue| {
            newest.shards.get(usize::from(shard)).is_some_and(|it| it.index >= index)
        };
        let newest = poll_until(WAIT_S_MAX[1], || Ok(Catalogue::fetch(&*store)?.filter(reaches)))?;
        let newest = newest.ok_or(format!("the archive lacks entry {index} of shard {shard}"))?;
        if newest
            .ranges
            .iter()
            .any(|it| it.end == End::Gap && it.last.number >= plan.cut.point.number)
        {
            return Err("the archive got a gap during the rehearsal".into());
        }
        plan.cut.point.object = newest.object;
        let settings = replay_settings(config, &local, plan.images.len())?;
        let mut replay = Replay::new(&plan, shard, &settings, random_hasher());
        replay.through = index;
        if summary(&*replay.run(&*store)?)? != local.summary {
            return Err(format!("shard {shard} is restored with other data than this node has"));
        }
    }
    Ok(())
}

fn poll_until<T>(
    seconds: u32,
    mut poll: impl FnMut() -> Result<Option<T>, String>,
) -> Result<Option<T>, String> {
    for _ in 0..2 * seconds {
        if let Some(found) = poll()? {
            return Ok(Some(found));
        }
        std::thread::sleep(Duration::from_millis(500));
    }
    Ok(None)
}

/// `None` if the shard has moved away meanwhile.
fn read_local(file: OpenCheckpoint, config: &Config) -> Result<Option<Local>, String> {
    let keyring = unlock(&config.dir, &config.encryption)?;
    let reader = CheckpointReader::open(file, &keyring).map_err(|error| error.to_string())?;
    if reader.summary().group.members.is_vacant {
        return Ok(None);
    }
    let has_references = reader.summary().has_references();
    let mut reader = ResolvingReader::new(reader, Some(&values::open(&config.dir, &keyring)?))?;
    let mut decoder = Values::new(random_hasher());
    let mut digest = Digest::default();
    let mut bytes = 0;
    // A restore into a running database sends each value in pieces.
    let pieces = PieceLimit::of(Some(config.proto_max_bulk_len));
    while let Some(block) = reader.next_block()? {
        let mut refusal = None;
        let read = decoder.read(block, |head, value| {
            if let Some(cause) = pieces.refusal_of_value(value) {
                let key = head.key.escape_ascii();
                refusal = Some(format!("only --dir could restore the key \"{key}\": {cause}"));
            }
            digest ^= digest_of_key(head, value);
        });
        read.ok_or("a block is malformed")?;
        refusal.map_or(Ok(()), Err)?;
        bytes += block.len() as u64;
    }
    Ok(Some(Local { summary: (digest, decoder.system), has_references, bytes }))
}

fn replay_settings(config: &Config, local: &Local, shard_count: usize) -> Result<Settings, String> {
    if config.tiering.mode == Mode::No && !local.has_references {
        return Ok(Settings::default());
    }
    // A full volume would make the server refuse writes.
    let needed_bytes = local.bytes + local.bytes / 4;
    if volume_of(&config.dir).is_ok_and(|volume| volume.available_bytes < needed_bytes) {
        let (mb, directory) = (needed_bytes.div_ceil(1_000_000), config.dir.display());
        return Err(format!("the rehearsal needs {mb} MB of free space in {directory}"));
    }
    Ok(values::spilling_to(scratch::open(&config.dir)?, SHARD_BYTES * shard_count as u64))
}

fn summary(shard: &Shard) -> Result<(Digest, Records), String> {
    Ok((try_digest_of_shard(shard)?, shard.system.records().clone()))
}
