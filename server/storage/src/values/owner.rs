//! Binds a `values` folder that is a link or a mount to one data directory. A copy of the directory
//! would share such a folder, and each server removes the files that only the other needs.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;
use std::{fs, io};

use base::directory::origin::write_whole;
use runtime::disk::is_copied;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use super::DIRECTORY;

/// Two lines, which identify the folder and its data directory.
const FILE: &str = "OWNER";

/// Fails if the folder belongs to another data directory.
pub fn check(directory: &Path) -> Result<(), String> {
    let folder = directory.join(DIRECTORY);
    let Some((folder_id, directory_id)) = ids_if_external(directory) else { return Ok(()) };
    let is_foreign = match fs::read_to_string(folder.join(FILE)) {
        // A copy of the folder belongs to nobody yet.
        Ok(text) => text.strip_prefix(&folder_id).is_some_and(|owner| owner != directory_id),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            is_copied(directory) && folder.is_symlink()
        }
        Err(error) => return Err(format!("cannot read {}/{FILE}: {error}", folder.display())),
    };
    match is_foreign {
        false => Ok(()),
        true => Err(format!(
            "{} leads to the value files of another data directory, which this server would \
             delete. Give this directory a folder of its own; `cp -aL` copies one. If the other \
             directory is gone for good, run quoring-ctl moved, or empty the folder for a new node",
            folder.display()
        )),
    }
}

/// Records the directory as the folder's owner.
pub fn claim(directory: &Path) -> Result<(), String> {
    let Some((folder_id, directory_id)) = ids_if_external(directory) else { return Ok(()) };
    let (folder, text) = (directory.join(DIRECTORY), folder_id + &directory_id);
    if fs::read_to_string(folder.join(FILE)).is_ok_and(|stored| stored == text) {
        return Ok(());
    }
    write_whole(&folder, FILE, |_| Ok(text))
        .map_err(|error| format!("cannot write {}/{FILE}: {error}", folder.display()))
}

fn ids_if_external(directory: &Path) -> Option<(String, String)> {
    let folder = directory.join(DIRECTORY);
    let is_mount = statx(CWD, &folder, AtFlags::empty(), StatxFlags::empty())
        .is_ok_and(|it| it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    id_of(&folder).zip(id_of(directory)).filter(|_| is_mount || folder.is_symlink())
}

/// A line that a rename or a remount keeps, and a copy does not.
fn id_of(path: &Path) -> Option<String> {
    let metadata = fs::metadata(path).ok()?;
    let created = metadata.created().ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
    Some(format!("{} {}\n", metadata.ino(), created.unwrap_or_default().as_nanos()))
}
