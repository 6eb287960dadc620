//! The flags that name an archive.

use std::sync::Arc;

use anyhow::{Context, Error, Result};
use archive::catalogue::Catalogue;
use archive::store::ObjectStore;
use server::config::archive::Archive;

#[derive(clap::Args)]
pub struct Location {
    /// A directory or s3://BUCKET/PREFIX, as in the server's --archive
    pub archive: String,
}

impl Location {
    /// The store, and its newest catalogue.
    pub fn open(&self) -> Result<(Arc<dyn ObjectStore>, Catalogue)> {
        let settings = Archive { location: self.archive.clone(), ..Archive::default() };
        let store = server::storage::archive::open(&settings, false).map_err(Error::msg)?;
        let newest = Catalogue::fetch(&*store).map_err(Error::msg)?;
        Ok((store, newest.with_context(|| format!("there is no archive at {}", self.archive))?))
    }
}
