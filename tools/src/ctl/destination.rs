//! The flags for a new data directory, and the last steps of filling it.

use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, anyhow};
use base::limits::SHARDS_MAX;
use engine::checkpoint::Contents;
use engine::checkpoint::packer::Packer;
use engine::keyspace::Shard;
use storage::new_directory::{NewDirectory, ShardFile};

use super::encryption::KeyFlags;
use super::{owner, parallel};

/// The checkpoints that are written at once. Each has a file descriptor and a buffer.
const OPEN_FILES_MAX: usize = 32;

#[derive(clap::Args, Default)]
pub(crate) struct Destination {
    /// Create this data directory, for `quoring --dir`
    #[arg(long, value_name = "DIRECTORY")]
    pub dir: Option<PathBuf>,
    /// Number of shards in the new directory [default: the archive's, or one per CPU]
    #[arg(long, requires = "dir", value_parser = clap::value_parser!(u16).range(1..=SHARDS_MAX))]
    pub shards: Option<u16>,
}

pub(crate) fn begin(path: &Path, key: &KeyFlags) -> Result<NewDirectory> {
    owner::write_as_owner_of(path)?;
    NewDirectory::begin(path, &key.settings()?).map_err(|error| anyhow!("{error}"))
}

/// All packers have the same number of shards.
pub(crate) fn finish(
    directory: NewDirectory,
    path: &Path,
    packers: Vec<Packer>,
    parent: &str,
    out: &mut impl Write,
) -> Result<()> {
    let mut shards: Vec<Vec<_>> = packers[0].shards.iter().map(|_| Vec::new()).collect();
    for packer in packers {
        shards.iter_mut().zip(packer.shards).for_each(|(parts, part)| parts.push(part));
    }
    let keys: u64 = shards.iter().flatten().flat_map(|(contents, _)| contents.keys).sum();
    let count = shards.len();
    let write = |(parts, shard)| directory.write_shard(shard, parts);
    let written = parallel::map(shards.into_iter().zip(0..), parallel::processors(), write);
    written.collect::<Result<(), _>>().with_context(|| cannot_write(path))?;
    conclude(directory, path, (keys, count), parent, out)
}

/// As [`finish`] for shards in memory, which become `count` shards. Their checkpoints are written
/// as they are encoded, so the data is never in memory twice.
pub(super) fn finish_with_shards(
    directory: NewDirectory,
    path: &Path,
    shards: &mut [Box<Shard>],
    count: usize,
    parent: &str,
    out: &mut impl Write,
) -> Result<()> {
    let foresee = |shard: &mut Box<Shard>| Packer::foresee(count, std::iter::once(&**shard));
    let shares = Vec::from_iter(parallel::map(shards.iter_mut(), parallel::processors(), foresee));
    for first in (0..count).step_by(OPEN_FILES_MAX) {
        let targets = first..count.min(first + OPEN_FILES_MAX);
        write_targets(&directory, shards, &shares, targets).with_context(|| cannot_write(path))?;
    }
    let keys = shares.iter().flatten().flat_map(|contents| contents.keys).sum();
    conclude(directory, path, (keys, count), parent, out)
}

/// `shares` has the keys that each of the `shards` gives to each new shard.
fn write_targets(
    directory: &NewDirectory,
    shards: &mut [Box<Shard>],
    shares: &[Vec<Contents>],
    targets: Range<usize>,
) -> io::Result<()> {
    let begin = |target: usize| {
        let keys = std::array::from_fn(|db| shares.iter().map(|it| it[target].keys[db]).sum());
        Mutex::new(directory.begin_shard(target as u16, Contents { keys }))
    };
    let files = Vec::from_iter(targets.clone().map(begin));
    let drain = |packer: &mut Packer| {
        let mut outputs = packer.shards[targets.clone()].iter_mut().zip(&files);
        outputs.try_for_each(|((_, blocks), file)| match blocks.has_block() {
            true => file.lock().unwrap_or_else(PoisonError::into_inner).drain(blocks),
            false => Ok(()),
        })
    };
    // The first shard also has the users, libraries and settings.
    let sources = shards.iter_mut().zip(shares).filter(|(shard, share)| {
        shard.id() == 0 && targets.start == 0
            || share[targets.clone()].iter().any(|it| it.keys.iter().any(|keys| *keys > 0))
    });
    let stream = |(shard, share): (&mut Box<Shard>, &Vec<Contents>)| {
        let mut packer = Packer::new(share.len(), shard.id()).limited_to(targets.clone());
        packer.stream_shard(shard, drain)?;
        packer.shards.iter_mut().for_each(|(_, blocks)| blocks.seal());
        drain(&mut packer)
    };
    parallel::map(sources, parallel::processors(), stream).collect::<io::Result<()>>()?;
    let finish = |file: Mutex<ShardFile<'_>>| {
        file.into_inner().unwrap_or_else(PoisonError::into_inner).finish()
    };
    parallel::map(files.into_iter(), parallel::processors(), finish).collect()
}

fn cannot_write(path: &Path) -> String {
    format!("cannot write to {}", path.display())
}

fn conclude(
    directory: NewDirectory,
    path: &Path,
    (keys, count): (u64, usize),
    parent: &str,
    out: &mut impl Write,
) -> Result<()> {
    let is_root_owned = path.metadata().is_ok_and(|metadata| metadata.uid() == 0);
    let path = path.display();
    let key = if directory.is_encrypted() { " --encryption-key …" } else { "" };
    let tiering = if directory.has_values() { " --tiering yes --maxmemory …" } else { "" };
    directory.finish(count, parent).map_err(|error| anyhow!("{path}: {error}"))?;
    if is_root_owned {
        writeln!(out, "The files are root's. For a server of another user: chown -R USER: {path}")?;
    }
    let start = format!("quoring --dir {path}{key}{tiering}");
    Ok(writeln!(out, "{path} has {keys} keys in {count} shards. Start: {start}")?)
}
