//! The archiver's steps on real files and stores. They block, beside the cores.
//!
//! - `files`: the node's logs and checkpoints. `directory`: a store in a directory.

mod directory;
mod files;

use std::sync::Arc;

use archive::Result;
use archive::store::ObjectStore;

use super::orders::ArchiveStep;
use crate::config::archive::Archive;
use directory::Directory;
pub use files::Files;

/// `may_create`: a new archive may begin there.
pub fn open(settings: &Archive, may_create: bool) -> Result<Arc<dyn ObjectStore>> {
    Ok(Arc::new(Directory::open(settings.location.as_ref(), may_create)?))
}

pub fn run(step: &mut ArchiveStep) {
    // Where that fails, it shares the first core's processor.
    let _ = crate::runtime::processors::unpin_thread();
    match step.store.take().map_or_else(|| open(&step.settings, true), Ok) {
        Ok(store) => {
            step.run(&*store, &mut Files::new(step.directory.clone()));
            step.store = Some(store);
        }
        Err(error) => step.result = Err(error),
    }
}
