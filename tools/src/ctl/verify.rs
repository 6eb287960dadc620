//! `quoring-ctl verify` checks a data directory as startup would, without changing it. `repair`
//! fixes what it can.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

use anyhow::{Result, anyhow};
use base::directory::identity::Identity;
use engine::effect::decode::Decoder;
use replication::checkpoint::catalogue;
use replication::ids::ShardId;
use replication::log::segment::file_name;
use replication::log::{Tail, recover};
use replication::release::resolve::Content;
use replication::version::Versions;
use runtime::disk::{is_copied, is_in_use};
use storage::checkpoint_files::{DIRECTORY, inspect_checkpoints};
use storage::checkpoints::LoadedShard;
use storage::recovery::{check_transactions, may_be_torn};
use storage::repair::Repaired;
use storage::replay::Bases;
use storage::segments::{SegmentFiles, core_directories};
use storage::values::check::{find_damage, require_files};

use super::encryption::KeyFlags;
use super::owner::write_as_owner_of;

/// Checks every core's log, and that no shard lacks an entry. Returns whether the directory is
/// intact; fails only if it is not a data directory.
pub fn verify(directory: &Path, key: &KeyFlags, out: &mut dyn Write) -> Result<bool> {
    anyhow::ensure!(
        !directory.is_file(),
        "{0} is not a data directory; for an RDB file: quoring-ctl import --check {0}",
        directory.display()
    );
    let mut identity = Identity::load(directory).map_err(|message| anyhow!(message))?;
    identity.keyring = key.unlock(directory)?;
    verify_unlocked(directory, identity, out)
}

fn verify_unlocked(directory: &Path, identity: Identity, out: &mut dyn Write) -> Result<bool> {
    writeln!(
        out,
        "{}: node {} of cluster {:032x}, {} shards",
        directory.display(),
        identity.node,
        identity.cluster,
        identity.shards
    )?;
    let cores = match core_directories(directory) {
        Ok(cores) => cores,
        Err(error) => {
            writeln!(out, "DAMAGED: {error}")?;
            return Ok(false);
        }
    };
    let has_files = require_files(directory, &identity.keyring);
    let checkpoints = match has_files.and_then(|()| inspect_checkpoints(directory, &identity)) {
        Ok(checkpoints) => checkpoints,
        Err(error) => {
            writeln!(out, "DAMAGED: {error}")?;
            return Ok(false);
        }
    };
    let mut is_intact = report_checkpoints(directory, &identity, &checkpoints, out)?;
    if let Err(error) = storage::journal::check(directory) {
        writeln!(out, "DAMAGED: {error}")?;
        is_intact = false;
    }
    let base_of = |checkpoint: &LoadedShard| checkpoint.base.clone();
    let bases = Bases::new(&identity, Versions::OWN, checkpoints.iter().map(base_of));
    let mut shards = EntryRanges::default();
    let mut tails = Vec::new();
    for (core, path) in cores.iter().enumerate() {
        tails.extend(verify_core(path, core as u16, &identity, &mut shards, out)?);
    }
    if is_copied(directory) && may_be_torn(&tails) {
        writeln!(
            out,
            "a copy of a server that had not been stopped: if that ran while it was copied, its \
             shards are of different moments, which nothing here can show"
        )?;
    }
    if let Some(plan) = identity.decided_split() {
        writeln!(out, "its cluster has decided on {} shards: the next start splits", plan.shards)?;
    }
    // A corrupt log causes gaps, so look for them only if all logs were readable.
    let are_logs_intact = tails.len() == cores.len()
        // Skip the index check in a cluster: entries that a later leader overwrote appear twice.
        && (identity.is_grouped() || shards.report(&bases, out)?)
        && report_transactions(directory, &identity, &bases, out)?;
    is_intact &= are_logs_intact;
    if !is_intact && is_in_use(directory) {
        writeln!(
            out,
            "a server is using this directory, which can look like damage: stop it first"
        )?;
    }
    writeln!(out, "{}", if is_intact { "sound" } else { "DAMAGED" })?;
    Ok(is_intact)
}

/// Makes a directory with truncated logs startable, and reports the changes.
pub fn repair(
    directory: &Path,
    key: &KeyFlags,
    accepts_loss: bool,
    out: &mut dyn Write,
) -> Result<bool> {
    let shown = directory.display();
    // The directory's owner may lack access to the key.
    let keyring = key.unlock(directory)?;
    write_as_owner_of(directory)?;
    let repaired = storage::repair::repair(directory, keyring.clone(), accepts_loss)
        .map_err(|error| anyhow!("{shown}: {error}"))?;
    for file in &repaired.lengthened {
        writeln!(out, "{} has its full length again", file.display())?;
    }
    for file in &repaired.unneeded {
        writeln!(out, "{file} is missing, and held nothing: it is not asked for any more")?;
    }
    for cost in &repaired.costs {
        writeln!(out, "lost: {cost}")?;
    }
    if repaired != Repaired::default() {
        writeln!(out, "{shown}: the server can be started")?;
        return Ok(true);
    }
    let identity = Identity::load(directory).map_err(|message| anyhow!(message))?;
    let mut report = Vec::new();
    if verify_unlocked(directory, Identity { keyring, ..identity }, &mut report)? {
        writeln!(out, "{shown}: there is nothing to repair")?;
        return Ok(true);
    }
    for line in String::from_utf8_lossy(&report).lines().filter(|it| it.contains("DAMAGED: ")) {
        writeln!(out, "{}", line.trim_start())?;
    }
    writeln!(out, "{shown}: the server can be started, but repair does not mend this damage")?;
    Ok(false)
}

/// Reports the checkpoint that each shard would load. A corrupt one fails the check, although it
/// only slows startup while the previous one exists. Reads the values that it refers to.
fn report_checkpoints(
    directory: &Path,
    identity: &Identity,
    checkpoints: &[LoadedShard],
    out: &mut dyn Write,
) -> Result<bool> {
    let mut is_intact = true;
    for (shard, LoadedShard { decision, .. }) in checkpoints.iter().enumerate() {
        if let Some(index) = decision.newest {
            writeln!(out, "shard {shard}: checkpoint at entry {}", index.0)?;
            let name = catalogue::file_name(ShardId(shard as u16), index);
            let damage = find_damage(directory, identity, &name);
            for line in damage.unwrap_or_else(|error| vec![format!("{DIRECTORY}/{name}: {error}")])
            {
                writeln!(out, "        DAMAGED: {line}")?;
                is_intact = false;
            }
        }
        for (name, error) in &decision.damaged {
            writeln!(out, "        DAMAGED: {DIRECTORY}/{name}: {error}")?;
            is_intact = false;
        }
    }
    Ok(is_intact)
}

/// Reports whether cross-shard transactions are complete.
fn report_transactions(
    directory: &Path,
    identity: &Identity,
    bases: &Bases,
    out: &mut dyn Write,
) -> Result<bool> {
    match check_transactions(directory, identity, bases) {
        Ok(replayed) if replayed.entries_cut() > 0 => writeln!(
            out,
            "{} entries belong to transactions that are not whole, or stand behind one; they were \
             never acknowledged and are cut by the next start",
            replayed.entries_cut()
        )?,
        Ok(_) => {}
        Err(error) => {
            writeln!(out, "DAMAGED: {error}")?;
            return Ok(false);
        }
    }
    Ok(true)
}

fn verify_core(
    path: &Path,
    core: u16,
    identity: &Identity,
    shards: &mut EntryRanges,
    out: &mut dyn Write,
) -> Result<Option<Tail>> {
    let mut source = SegmentFiles::list(path)?;
    let segments = source.files().len();
    let (mut entries, mut payload_bytes) = (0u64, 0u64);
    let recovered = recover(&mut source, identity.log(core), &identity.keyring, &mut |entry| {
        entries += 1;
        let is_current = entry.index.0 >= identity.online_splits.first_index();
        if is_current && !matches!(entry.content, Content::Members { .. }) {
            shards.add(entry.shard.0, entry.index.0);
        }
        let Content::Entry { payload, .. } = entry.content else { return Ok(()) };
        payload_bytes += payload.len() as u64;
        Decoder::new(payload)
            .try_for_each(|effect| effect.map(drop))
            .map_err(|error| format!("shard {}, entry {}: {error}", entry.shard.0, entry.index.0))
    });
    write!(out, "core-{core}: {segments} segments, ")?;
    match recovered {
        Ok(tail) => {
            writeln!(
                out,
                "{} records, {entries} entries of {payload_bytes} bytes, incarnation {}",
                tail.last_lsn.0, tail.incarnation.0
            )?;
            writeln!(out, "        {}", describe_tail(&tail))?;
            Ok(Some(tail))
        }
        Err(error) => {
            writeln!(out, "{entries} entries before the damage")?;
            writeln!(out, "        DAMAGED: {}/{error}", path.display())?;
            Ok(None)
        }
    }
}

fn describe_tail(tail: &Tail) -> String {
    if tail.segment == 0 {
        return "empty".to_owned();
    }
    let (file, offset) = (file_name(tail.segment), tail.offset);
    match (tail.cut_records, tail.sealed) {
        (0, false) if let Some(torn) = tail.torn_at => format!(
            "torn: ends at {file} offset {offset}; record {} at {torn} is not whole: a write that \
             a crash has torn and nobody was told of, or the last record, damaged",
            tail.last_lsn.0 + 1
        ),
        (0, true) => format!("sealed: ends at {file} offset {offset}"),
        (0, false) => format!("clean: ends at {file} offset {offset}, not sealed"),
        (cut, _) => format!(
            "torn: ends at {file} offset {offset}; {cut} records beyond were never acknowledged \
             and are cut by the next start"
        ),
    }
}

/// Which entries of each shard were found, as ranges of consecutive indexes.
#[derive(Default)]
struct EntryRanges {
    by_shard: BTreeMap<u16, Vec<(u64, u64)>>,
}

impl EntryRanges {
    fn add(&mut self, shard: u16, index: u64) {
        let ranges = self.by_shard.entry(shard).or_default();
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == index => *last = index,
            _ => ranges.push((index, index)),
        }
    }

    /// Whether each shard's entries continue its checkpoint, without gaps or duplicates. The log
    /// may start earlier.
    fn report(&mut self, bases: &Bases, out: &mut dyn Write) -> Result<bool> {
        let mut is_intact = true;
        for (shard, ranges) in &mut self.by_shard {
            let base = bases.index(ShardId(*shard));
            if usize::from(*shard) >= bases.count() {
                writeln!(out, "DAMAGED: there is no shard {shard} in this directory")?;
                is_intact = false;
                continue;
            }
            ranges.sort_unstable();
            let mut next = ranges.first().map_or(1, |(first, _)| *first).min(base.0 + 1);
            for (first, last) in ranges {
                // Entries covered by a checkpoint need not be in a log.
                next = next.max(base.0.saturating_add(1).min(*first));
                if *first != next {
                    writeln!(
                        out,
                        "DAMAGED: shard {shard} goes on with entry {first}, but {next} is next"
                    )?;
                    is_intact = false;
                }
                next = *last + 1;
            }
        }
        Ok(is_intact)
    }
}
