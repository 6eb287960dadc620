//! Opens local files and objects of stores, and creates temporary ones.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Error, Result, anyhow};
use archive::store::ObjectStore;
use base::config::archive::Service;

use super::source::Source;
use crate::ctl::archive::location::StoreFlags;

const PART_BYTES: u64 = 16 << 20;

#[derive(clap::Args, Default)]
pub struct Stores {
    /// The directory for data that is fetched or decompressed, and not yet loaded
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    pub spool: PathBuf,
    #[command(flatten)]
    s3: StoreFlags,
}

/// An unnamed file, which needs no cleanup.
pub(crate) fn spool_file(directory: &Path) -> Result<File> {
    tempfile::tempfile_in(directory).map_err(spool_error)
}

/// Flattens the error, so that it is not mistaken for a lost connection.
pub(crate) fn spool_error(error: std::io::Error) -> Error {
    anyhow!("cannot write to the directory of --spool: {error}")
}

pub(crate) fn is_remote(path: &Path) -> bool {
    path.to_str().and_then(Service::of).is_some()
}

impl Stores {
    /// An object is fetched whole first, since it is read twice.
    pub fn open(&self, path: &Path) -> Result<Source> {
        let source = if is_remote(path) { self.fetch(path) } else { Source::open(path) };
        source.and_then(|it| it.expanded(&self.spool)).with_context(|| path.display().to_string())
    }

    pub fn exists(&self, path: &Path) -> Result<bool> {
        if !is_remote(path) {
            return Ok(path.exists());
        }
        let (store, name) = self.locate(path)?;
        Ok(store.get(name, Some(1))?.is_some())
    }

    fn fetch(&self, path: &Path) -> Result<Source> {
        let (store, name) = self.locate(path)?;
        let mut file = spool_file(&self.spool)?;
        for offset in (0..).step_by(PART_BYTES as usize) {
            let part = store.get_range(name, offset, PART_BYTES)?;
            let part = part.context("there is no such object")?;
            file.write_all(&part).map_err(spool_error)?;
            if part.len() < PART_BYTES as usize {
                break;
            }
        }
        Source::of_file(file)
    }

    fn locate<'a>(&self, path: &'a Path) -> Result<(Arc<dyn ObjectStore>, &'a str)> {
        let parts = path.to_str().and_then(|text| text.rsplit_once('/'));
        let parts = parts.filter(|(folder, name)| !folder.ends_with(":/") && !name.is_empty());
        let (folder, name) = parts.context(
            "an object is named s3://BUCKET/PREFIX/NAME, or likewise with gs:// or az://",
        )?;
        Ok((self.s3.open(folder)?, name))
    }
}
