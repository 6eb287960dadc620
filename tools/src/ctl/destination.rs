//! The flags for a new data directory, and the last steps of filling it.

use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use base::limits::SHARDS_MAX;
use engine::checkpoint::packer::Packer;
use storage::new_directory::NewDirectory;

use super::encryption::KeyFlags;
use super::{owner, parallel};

#[derive(clap::Args, Default)]
pub struct Destination {
    /// Create this data directory, for `quoring --dir`
    #[arg(long, value_name = "DIRECTORY")]
    pub dir: Option<PathBuf>,
    /// Number of shards in the new directory [default: the archive's, or one per CPU]
    #[arg(long, requires = "dir", value_parser = clap::value_parser!(u16).range(1..=SHARDS_MAX))]
    pub shards: Option<u16>,
}

pub fn begin(path: &Path, key: &KeyFlags) -> Result<NewDirectory> {
    owner::write_as_owner_of(path)?;
    NewDirectory::begin(path, &key.settings()?).map_err(|error| anyhow!("{error}"))
}

/// All packers have the same number of shards.
pub fn finish(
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
    let is_root_owned = path.metadata().is_ok_and(|metadata| metadata.uid() == 0);
    let (count, path) = (shards.len(), path.display());
    let write = |(parts, shard)| directory.write_shard(shard, parts);
    let written = parallel::map(shards.into_iter().zip(0..), parallel::processors(), write);
    written.collect::<Result<(), _>>().with_context(|| format!("cannot write to {path}"))?;
    let key = if directory.is_encrypted() { " --encryption-key …" } else { "" };
    let tiering = if directory.has_values() { " --tiering yes --maxmemory …" } else { "" };
    directory.finish(count, parent).map_err(|error| anyhow!("{path}: {error}"))?;
    if is_root_owned {
        writeln!(out, "The files are root's. For a server of another user: chown -R USER: {path}")?;
    }
    let start = format!("quoring --dir {path}{key}{tiering}");
    Ok(writeln!(out, "{path} has {keys} keys in {count} shards. Start: {start}")?)
}
