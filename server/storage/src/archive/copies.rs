//! The identity of a copied or detached data directory towards archives (ADR 62).
//!
//! Its logs keep the id of the original's data, so a file of its own tells the two apart.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use base::directory::error::StartError;
use base::directory::identity::random;
use base::directory::origin::write_whole;

const FILE: &str = "copy-id";

/// Empty unless the directory was marked as a copy.
pub fn id_of(directory: &Path) -> Result<String, StartError> {
    match fs::read_to_string(directory.join(FILE)) {
        Ok(text) => Ok(text.trim().into()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(format!("cannot read {FILE} of {}: {error}", directory.display()).into()),
    }
}

/// Marks the directory as a copy, which may continue only archives that it created.
pub fn mark(directory: &Path) -> Result<(), StartError> {
    let id: u128 = random()?;
    write_whole(directory, FILE, |_| Ok(format!("{id:032x}\n")))
        .map_err(|error| format!("cannot write {FILE} of {}: {error}", directory.display()).into())
}

/// Removes the copy mark, so the directory replaces its original.
pub(crate) fn unmark(directory: &Path) -> Result<(), StartError> {
    match fs::remove_file(directory.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => Ok(removed.and_then(|()| File::open(directory)?.sync_all())?),
    }
}
