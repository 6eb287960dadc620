//! Increases a directory's shard count at startup (ADR 57, and 59 for a cluster's node). It blocks.
//!
//! The new checkpoints, log and identity are written into the folder `splitting`, and read back.
//! Then a mark replaces `node.toml`, the new files replace the old ones, and the new identity
//! replaces the mark.
//!
//! Invariant: no old file changes before the mark is on stable storage. Invariant: the new files
//! are whole and on stable storage before the mark is there.
//!
//! - [`disk`]: the steps that change files. [`draft`]: the new files. [`summary`]: their check.
//!
//! The folder of the new files is the draft. The mark is a placeholder `node.toml` that commits the
//! split.

pub mod disk;
pub mod draft;
pub mod summary;

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use base::config::cluster::Cluster;
use base::directory::error::StartError;
use base::directory::identity::{FILE, Identity, SPLIT_MARK, random};
use disk::{Disk, Step};
use engine::hash::Hasher64;
use engine::settings::Settings;
use runtime::disk::volume_of;
use runtime::newest::DIRECTORY_PREFIX;
use summary::Summary;

use super::checkpoint_files::DIRECTORY;
use super::new_directory::PARENT_FILE;
use super::newest::next_incarnation;
use super::recovery::{Recovered, recover_directory};
use super::segments::core_directories;

/// The folder of the new files.
pub const DRAFT: &str = "splitting";

/// The split marker's name until it replaces `node.toml`.
const MARK_FILE: &str = "mark";

/// A split of a locked directory.
pub struct Split<'a> {
    pub directory: &'a Path,
    /// Includes the data keys and, for a cluster node, a decided split.
    pub identity: &'a Identity,
    pub settings: &'a Settings,
    pub shard_count: usize,
}

impl Split<'_> {
    /// Returns the directory's new identity and data. `on_freed` is called between freeing the old
    /// shards and loading the new ones.
    pub fn run(
        &self,
        disk: &mut dyn Disk,
        old: Recovered,
        on_freed: fn(),
    ) -> Result<(Identity, Recovered), StartError> {
        self.run_archived(disk, old, on_freed, None)
    }

    /// Like [`Split::run`]. With `archive`, the location of the server's, that can go on.
    pub fn run_archived(
        &self,
        disk: &mut dyn Disk,
        old: Recovered,
        on_freed: fn(),
        archive: Option<&str>,
    ) -> Result<(Identity, Recovered), StartError> {
        let is_agreed = self.identity.decided_split().is_some();
        assert!(is_agreed || !self.identity.is_grouped(), "other nodes would keep the old shards");
        assert!(self.shard_count > self.identity.shards, "a split makes more shards");
        let (directory, draft) = (self.directory, self.directory.join(DRAFT));
        let prepared =
            check_folders(directory).and_then(|()| self.prepare(disk, old, on_freed, archive));
        let new = prepared.map_err(|error| {
            // The next startup removes any leftovers.
            let _ = disk.run(Step::RemoveFolder(draft.clone()));
            let (shown, old_count) = (directory.display(), self.identity.shards);
            let remedy = match is_agreed {
                true => "The cluster has decided on the split: the next start tries again".into(),
                false => format!("To serve them meanwhile, start with --shards {old_count}"),
            };
            format!("cannot split the shards of {shown}: {error}. Its data are as before. {remedy}")
        })?;
        let marked = disk.run(Step::Rename(draft.join(MARK_FILE), directory.join(FILE)));
        let replaced = marked.map_err(Into::into).and_then(|()| replace_files(disk, directory));
        replaced.map_err(|error| interrupted(directory, &error))?;
        Ok(new)
    }

    fn prepare(
        &self,
        disk: &mut dyn Disk,
        old: Recovered,
        on_freed: fn(),
        archive: Option<&str>,
    ) -> Result<(Identity, Recovered), StartError> {
        check_free_space(self.directory, draft::bytes_for(&old, self.shard_count))?;
        let members = self.identity.decided_split().map(|plan| &plan.members);
        // A new id keeps old files and archives from being mistaken for the new shards'. Other
        // nodes and a continued archive know the data by its id, so it stays for them.
        let keeps_id = members.is_some() || archive.is_some();
        let cluster = if keeps_id { self.identity.cluster } else { random()? };
        let identity = Identity {
            cluster,
            shards: self.shard_count,
            split: None,
            online_splits: Default::default(),
            ..self.identity.clone()
        };
        // A leader completes the archive before it decides on a split.
        let complete = archive.filter(|_| members.is_some());
        let parent = draft::parent(self.identity, &old.shards, complete) + "\n";
        let (draft, before) = (self.directory.join(DRAFT), Summary::read(&old.shards)?);
        disk.run(Step::MakeFolder(draft.clone()))?;
        draft::write_checkpoints(disk, &draft, &identity, members, old.shards)?;
        on_freed();
        draft::write_log(disk, &draft, &identity, next_incarnation(&old.tails))?;
        disk.write_file(&draft.join(PARENT_FILE), parent.into_bytes())?;
        disk.write_file(&draft.join(MARK_FILE), SPLIT_MARK.into())?;
        disk.run(Step::WriteIdentity(draft.clone(), Box::new(identity.clone())))?;
        disk.run(Step::Sync(draft.clone()))?;
        disk.run(Step::Sync(self.directory.into()))?;
        let hasher = Hasher64::new(Cluster::hash_seeds(identity.cluster));
        // The new checkpoints refer to the same value files.
        let settings = crate::values::attach(self.settings, self.directory, &identity.keyring)?;
        let new = recover_directory(&draft, &identity, &settings, hasher)?;
        match Summary::read(&new.shards)? == before {
            true => Ok((identity, new)),
            false => Err("the new shards were read back, and differ from the old ones".into()),
        }
    }
}

/// Whether a running node's directory could be split, as far as can be told without its data.
pub(crate) fn check_ahead(
    directory: &Path,
    shard_count: usize,
    memory_bytes: u64,
) -> Result<(), String> {
    let checked =
        check_folders(directory).and_then(|()| check_space(directory, shard_count, memory_bytes));
    checked.map_err(|error| error.to_string())
}

pub(crate) fn check_space(
    directory: &Path,
    shard_count: usize,
    memory_bytes: u64,
) -> Result<(), StartError> {
    let mut stored_bytes = 0;
    for folder in core_directories(directory)?.into_iter().chain([directory.join(DIRECTORY)]) {
        // Ignore errors: files are created and deleted concurrently.
        let files = fs::read_dir(folder).into_iter().flatten().flatten();
        stored_bytes += files.flat_map(|it| it.metadata()).map(|it| it.len()).sum::<u64>();
    }
    let data_bytes = stored_bytes.min(memory_bytes);
    check_free_space(directory, data_bytes + draft::bytes_beside_data(shard_count))
}

fn check_free_space(directory: &Path, needed_bytes: u64) -> Result<(), StartError> {
    let free_bytes = volume_of(directory)?.available_bytes;
    if free_bytes >= needed_bytes {
        return Ok(());
    }
    let (needed, free) = (needed_bytes.div_ceil(1 << 20), free_bytes >> 20);
    Err(format!("it needs {needed} MiB of free space, and there are {free}. Make room").into())
}

/// Folders are replaced by renaming, which works within one file system only.
fn check_folders(directory: &Path) -> Result<(), StartError> {
    let device = fs::metadata(directory)?.dev();
    let mut folders = core_directories(directory)?;
    folders.push(directory.join(DIRECTORY));
    for folder in folders {
        if fs::symlink_metadata(&folder).is_ok_and(|it| it.is_symlink() || it.dev() != device) {
            let shown = folder.display();
            return Err(format!(
                "{shown} is a link or a mount point. Put its files into a plain folder of \
                 that name"
            )
            .into());
        }
    }
    Ok(())
}

/// Completes a split that was interrupted after its mark, or removes the files of one before it.
/// Startup calls it first, with the directory locked.
pub fn resume(disk: &mut dyn Disk, directory: &Path) -> Result<(), StartError> {
    let draft = directory.join(DRAFT);
    // Startup reports an unreadable file. It may be the mark, so remove nothing.
    let Ok(text) = fs::read(directory.join(FILE)) else { return Ok(()) };
    if text == SPLIT_MARK.as_bytes() {
        if !Identity::exists(&draft) {
            return Err(format!(
                "a split of the shards was interrupted, and {} is missing. Nothing was changed. \
                 Bring that folder back whole, or restore the directory from a backup",
                draft.join(FILE).display()
            )
            .into());
        }
        tracing::warn!("a split of the shards was interrupted: completing it");
        return replace_files(disk, directory).map_err(|error| interrupted(directory, &error));
    }
    if draft.exists() && Identity::load(directory).is_ok() {
        tracing::warn!("a split of the shards was interrupted: removing its temporary files");
        remove_draft(disk, directory)?;
    }
    Ok(())
}

/// Any step may be interrupted. The files that are left in the draft show where to resume.
fn replace_files(disk: &mut dyn Disk, directory: &Path) -> Result<(), StartError> {
    let draft = directory.join(DRAFT);
    // A process that was killed may have left its last step in the page cache.
    disk.run(Step::Sync(directory.into()))?;
    // The checkpoints move first. Until then, every log in the directory is an old one.
    if draft.join(DIRECTORY).try_exists()? {
        for name in old_folders(directory)? {
            disk.run(Step::RemoveFolder(directory.join(name)))?;
        }
        disk.run(Step::Sync(directory.into()))?;
    }
    for name in [DIRECTORY, draft::LOG, PARENT_FILE, FILE] {
        if draft.join(name).try_exists()? {
            disk.run(Step::Rename(draft.join(name), directory.join(name)))?;
            disk.run(Step::Sync(directory.into()))?;
        }
    }
    Ok(remove_draft(disk, directory)?)
}

/// Lists the folders to remove. Some may be gone already, so core numbers may have gaps.
fn old_folders(directory: &Path) -> io::Result<Vec<String>> {
    let is_numbered = |name: &str, prefix| {
        name.strip_prefix(prefix).is_some_and(|digits| u64::from_str_radix(digits, 16).is_ok())
    };
    let mut names = vec![DIRECTORY.to_owned()];
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if is_numbered(&name, "core-") || is_numbered(&name, DIRECTORY_PREFIX) {
            names.push(name);
        }
    }
    names.sort();
    Ok(names)
}

/// A power cut must not bring the mark back once the draft is gone.
fn remove_draft(disk: &mut dyn Disk, directory: &Path) -> io::Result<()> {
    disk.run(Step::Sync(directory.into()))?;
    disk.run(Step::RemoveFolder(directory.join(DRAFT)))
}

fn interrupted(directory: &Path, error: &StartError) -> StartError {
    let shown = directory.display();
    format!("the split of {shown} is not complete: {error}. The next start resumes from here")
        .into()
}
