//! The archiver's steps on real files and stores. They block, beside the cores.
//!
//! - `files`: the node's logs and checkpoints. `directory`: a store in a directory.
//! - `hold`: a restore keeps its base. [`rehearsal`]: a restore that is compared.

mod directory;
mod files;
mod hold;
pub mod rehearsal;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use archive::Result;
use archive::store::ObjectStore;
use engine::hash::Hasher64;

use super::orders::ArchiveStep;
use crate::config::archive::Archive;
pub use directory::Directory;
pub use files::Files;
pub use hold::Hold;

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

/// For shards outside a server.
pub fn random_hasher() -> Hasher64 {
    Hasher64::new([0, 1, 2, 3].map(|seed| RandomState::new().hash_one(seed)))
}
