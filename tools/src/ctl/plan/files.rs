//! Private files, which appear whole and durably. Root gives them to their directory's owner.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Error, Result, anyhow};
use base::machine::toml_fault::toml_fault;
use serde::de::DeserializeOwned;
use storage::archive::s3::read_text;
use tempfile::NamedTempFile;

/// The text, without a byte order mark or surrounding white space.
pub(super) fn read(path: &Path) -> Result<String> {
    read_text(path).map_err(Error::msg)
}

pub(crate) fn read_toml<T: DeserializeOwned>(path: &Path) -> Result<T> {
    parse_toml(&read(path)?).with_context(|| path.display().to_string())
}

/// The error quotes no line, since that may hold a secret.
pub(crate) fn parse_toml<T: DeserializeOwned>(text: &str) -> Result<T> {
    toml::from_str(text).map_err(|error| anyhow!(toml_fault(text, &error)))
}

pub(crate) fn create_directory(path: &Path) -> Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.with_context(|| format!("cannot create {}", path.display()))
}

/// Leaves an existing file as it is.
pub(super) fn create(path: &Path, make: impl FnOnce() -> Result<String>) -> Result<()> {
    if path.exists() {
        return Ok(());
    }
    write(path, &make()?, |draft| Ok(draft.persist_noclobber(path)?))
}

/// For a file that can be made again.
pub(super) fn replace(path: &Path, text: &str) -> Result<()> {
    write(path, text, |draft| Ok(draft.persist(path)?))
}

/// Keeps a file with other content under an [`unused_name`].
pub(crate) fn supersede(path: &Path, text: &str) -> Result<()> {
    if path.exists() {
        if read(path)? == text.trim() {
            return Ok(());
        }
        let kept = fs::hard_link(path, unused_name(path));
        kept.with_context(|| format!("cannot keep the earlier {}", path.display()))?;
    }
    replace(path, text)
}

/// Moves a file, if it exists, to an [`unused_name`].
pub(crate) fn set_aside(path: &Path) -> Result<()> {
    if !path.exists() {
        return Ok(());
    }
    fs::rename(path, unused_name(path)).with_context(|| format!("cannot move {}", path.display()))
}

/// `PATH.old-N`.
pub(crate) fn unused_name(path: &Path) -> PathBuf {
    let mut names = (1_u64..).map(|number| path.with_added_extension(format!("old-{number}")));
    names.find(|name| name.symlink_metadata().is_err()).expect("a directory is finite")
}

fn write(
    path: &Path,
    text: &str,
    persist: impl FnOnce(NamedTempFile) -> io::Result<File>,
) -> Result<()> {
    let directory = path.parent().context("a file needs a name")?;
    let attempt = || {
        let mut draft = NamedTempFile::new_in(directory)?;
        if rustix::process::geteuid().is_root() {
            let owner = directory.metadata()?;
            fchown(&draft, Some(owner.uid()), Some(owner.gid()))?;
        }
        writeln!(draft, "{}", text.trim())?;
        draft.as_file().sync_all()?;
        persist(draft)?;
        File::open(directory)?.sync_all()
    };
    attempt().with_context(|| format!("cannot write {}", path.display()))
}
