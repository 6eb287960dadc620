//! An object store in a directory, which several machines may share.
//!
//! Invariant: a file gets its final name only once it is complete and durable.

use std::collections::BinaryHeap;
use std::fs::{self, DirBuilder, File, Permissions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{
    DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown, lchown,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

use archive::catalogue::{LOG_PREFIX, log_name, log_number};
use archive::store::{Listed, ObjectStore};
use archive::{Error, Result};

/// Holds temporary files. Only `open` creates it, so writes fail if the volume is unmounted.
const DRAFTS: &str = "drafts";

/// The folders of the archive's objects.
const FOLDERS: [&str; 4] = ["log", "base", "keys", "holds"];

/// Older temporary files are considered abandoned.
const TEMP_FILE_AGE_MAX: Duration = Duration::from_secs(3600);

/// A file in the data directory, with the location of the archive that the node last opened.
const LAST_OPENED: &str = "archive-location";

/// A listing looks up this many log objects by name, and tolerates as many absent ones.
const PROBED_NAMES_MAX: usize = 1000;

const MOUNT_HINT: &str = "Mount the volume again, or make its folder `drafts`";

pub struct Directory(PathBuf);

/// Fails if the node has used this archive before, and its volume is missing. Opening it would
/// begin another archive under the mount point, and release log that the real one still needs.
pub fn check_mounted(location: &str, data_directory: &Path) -> Result<()> {
    let has = |folder: &&str| Path::new(location).join(folder).exists();
    match is_known(location, data_directory) && !FOLDERS.iter().chain([&DRAFTS]).any(has) {
        true => Err(format!("the archive at {location} has disappeared. {MOUNT_HINT}").into()),
        false => Ok(()),
    }
}

/// Call in each step with an open archive, so that a failed write is repeated.
pub(super) fn remember(location: &str, data_directory: &Path) {
    if Path::new(location).join(DRAFTS).exists() && !is_known(location, data_directory) {
        // A full data disk must not stop the archiver, which lets the log shrink.
        let _ = base::directory::origin::write_whole(data_directory, LAST_OPENED, |_| {
            Ok(location.into())
        });
    }
}

fn is_known(location: &str, data_directory: &Path) -> bool {
    fs::read(data_directory.join(LAST_OPENED)).is_ok_and(|it| it == location.as_bytes())
}

impl Directory {
    pub fn open(root: &Path, may_create: bool) -> Result<Directory> {
        let temp_dir = root.join(DRAFTS);
        if may_create {
            create_durably(&temp_dir).map_err(failure("create", root))?;
            // The previous writer may have ended between a link and the sync of its folder.
            for folder in FOLDERS.map(|name| root.join(name)).iter().filter(|it| it.is_dir()) {
                sync(folder).map_err(failure("sync", folder))?;
            }
            remove_world_access(root);
            for temp_file in fs::read_dir(&temp_dir).map_err(failure("list", &temp_dir))?.flatten()
            {
                let age = temp_file.metadata().and_then(|it| it.modified()).map(|at| at.elapsed());
                if matches!(age, Ok(Ok(age)) if age > TEMP_FILE_AGE_MAX) {
                    // Another node may have removed it.
                    let _ = fs::remove_file(temp_file.path());
                }
            }
        }
        fs::read_dir(root).map(|_| Directory(root.into())).map_err(failure("open", root))
    }

    fn write_and_link(&self, temp_file: &Path, name: &str, bytes: &[u8]) -> io::Result<bool> {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(temp_file)?;
        let (path, temp_dir) = (self.0.join(name), fs::metadata(self.0.join(DRAFTS))?);
        // Files written by a tool running as root must stay accessible to the server.
        let owner = (file.metadata()?.uid() == 0 && temp_dir.uid() != 0)
            .then_some((Some(temp_dir.uid()), Some(temp_dir.gid())));
        owner.map_or(Ok(()), |(user, group)| fchown(&file, user, group))?;
        file.write_all(bytes)?;
        file.sync_all()?;
        // Create each level separately, so that a vanished root is not recreated.
        let mut folder = self.0.clone();
        for part in Path::new(name).parent().into_iter().flatten() {
            folder.push(part);
            let created = DirBuilder::new().mode(0o700).create(&folder);
            if let Some((user, group)) = ignore_error(ErrorKind::AlreadyExists, created)?.and(owner)
            {
                lchown(&folder, user, group)?;
            }
        }
        let is_new =
            ignore_error(ErrorKind::AlreadyExists, fs::hard_link(temp_file, &path))?.is_some();
        for folder in Path::new(name).ancestors().skip(1) {
            sync(&self.0.join(folder))?;
        }
        Ok(is_new)
    }

    /// The log objects that follow `after`, without reading a folder that may have millions of
    /// names. `None` if there are too few nearby.
    fn nearby_logs(&self, after: &str, limit: usize) -> io::Result<Option<Vec<String>>> {
        let Some(end) = log_number(after).filter(|_| limit <= PROBED_NAMES_MAX) else {
            return Ok(None);
        };
        let mut names = Vec::new();
        for name in (0..end).rev().take(limit + PROBED_NAMES_MAX).map(log_name) {
            if names.len() == limit {
                break;
            } else if self.0.join(&name).try_exists()? {
                names.push(name);
            }
        }
        Ok(Some(names).filter(|names| names.len() == limit))
    }

    fn walk(&self, folder: &str, visit: &mut dyn FnMut(String)) -> io::Result<()> {
        let Some(entries) = ignore_error(ErrorKind::NotFound, fs::read_dir(self.0.join(folder)))?
        else {
            return fs::metadata(&self.0).map(drop);
        };
        for entry in entries {
            let entry = entry?;
            let name = format!("{folder}{}", entry.file_name().display());
            match entry.file_type()?.is_dir() {
                true => self.walk(&(name + "/"), visit)?,
                false => visit(name),
            }
        }
        Ok(())
    }

    /// Validates the name, which may come from an untrusted manifest.
    fn path(&self, name: &str) -> Result<PathBuf> {
        match name.split('/').any(|part| matches!(part, "" | "..")) {
            true => Err(format!("invalid object name {name:?}").into()),
            false => Ok(self.0.join(name)),
        }
    }
}

impl ObjectStore for Directory {
    fn create(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        let temp_file =
            self.0.join(DRAFTS).join(format!("{:016x}", RandomState::new().hash_one(name)));
        let (path, linked) = (self.path(name)?, self.write_and_link(&temp_file, name, bytes));
        // On failure, a later `open` removes the file.
        let _ = fs::remove_file(temp_file);
        linked.map_err(failure("write", &path)).map_err(|error| {
            match self.0.join(DRAFTS).exists() {
                true => error,
                false => error.suffixed(format!(". {MOUNT_HINT}")),
            }
        })
    }

    fn get(&self, name: &str, first_bytes: Option<u64>) -> Result<Option<Vec<u8>>> {
        let path = self.path(name)?;
        let read = |file: File| {
            let len = file.metadata()?.len().min(first_bytes.unwrap_or(u64::MAX));
            let mut bytes = Vec::with_capacity(len as usize);
            file.take(len).read_to_end(&mut bytes).map(|_| bytes)
        };
        ignore_error(ErrorKind::NotFound, File::open(&path).and_then(read))
            .map_err(failure("read", &path))
    }

    fn get_end(&self, name: &str, len: u64) -> Result<Option<(u64, Vec<u8>)>> {
        let path = self.path(name)?;
        let read = |mut file: File| {
            let offset = file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(len)))?;
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes).map(|_| (offset, bytes))
        };
        ignore_error(ErrorKind::NotFound, File::open(&path).and_then(read))
            .map_err(failure("read", &path))
    }

    fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>> {
        let path = self.0.join(prefix);
        if prefix == LOG_PREFIX
            && let Some(names) = self.nearby_logs(after, limit).map_err(failure("list", &path))?
        {
            return Ok(names);
        }
        let mut first = BinaryHeap::new();
        let mut keep = |name: String| {
            if name.as_str() > after {
                first.push(name);
            }
            if first.len() > limit {
                first.pop();
            }
        };
        self.walk(prefix, &mut keep).map_err(failure("list", &path))?;
        Ok(first.into_sorted_vec())
    }

    fn list_sizes(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<Listed>> {
        let size = |name: &str| self.0.join(name).metadata().ok().map(|it| it.len());
        Ok(self.list(prefix, after, limit)?.iter().map(|name| (name.clone(), size(name))).collect())
    }

    fn delete(&self, name: &str) -> Result<()> {
        let path = self.path(name)?;
        ignore_error(ErrorKind::NotFound, fs::remove_file(&path))
            .map_err(failure("remove", &path))?;
        if let Some((folder, _)) = name.rsplit_once('/').filter(|(folder, _)| folder.contains('/'))
        {
            // Fails until the base backup's last part is deleted.
            let _ = fs::remove_dir(self.0.join(folder));
        }
        Ok(())
    }
}

/// Creates a folder and its missing parents, and syncs their names.
fn create_durably(folder: &Path) -> io::Result<()> {
    let folder = std::path::absolute(folder)?;
    let missing_count = folder.ancestors().take_while(|path| !path.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
    folder.ancestors().skip(1).take(missing_count.max(1)).try_for_each(sync)
}

fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Earlier releases left the modes of these folders to the umask.
fn remove_world_access(root: &Path) {
    for folder in FOLDERS.map(|name| root.join(name)) {
        let mode = fs::metadata(&folder).map_or(0, |metadata| metadata.mode());
        if mode & 0o007 != 0
            && let Err(error) = fs::set_permissions(&folder, Permissions::from_mode(mode & !0o007))
        {
            tracing::warn!(
                "cannot restrict access to the archive {}: {error}. Run chmod o= on it",
                folder.display()
            );
        }
    }
}

fn ignore_error<T>(expected: ErrorKind, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == expected => Ok(None),
        other => other.map(Some),
    }
}

fn failure(action: &str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |error| format!("cannot {action} {}: {error}", path.display()).into()
}
