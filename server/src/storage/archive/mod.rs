//! The archiver's steps on real files and stores. They block, beside the cores.
//!
//! - `files`: the node's logs and checkpoints. `directory`, `s3`: the stores.
//! - `hold`: a restore keeps its base. [`rehearsal`]: a restore that is compared.

mod directory;
mod files;
mod hold;
pub mod rehearsal;
mod s3;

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
use s3::S3;

/// `may_create`: a new archive may begin there.
pub fn open(settings: &Archive, may_create: bool) -> Result<Arc<dyn ObjectStore>> {
    Ok(match open_url(settings)? {
        Some(store) => Arc::new(store),
        None => Arc::new(Directory::open(settings.location.as_ref(), may_create)?),
    })
}

/// Refuses settings that can never work. The store itself may be away.
pub fn check(settings: &Archive) -> Result<()> {
    open_url(settings).map(drop)
}

/// `None` for a directory. A mistyped URL must not become one.
fn open_url(settings: &Archive) -> Result<Option<S3>> {
    let url = settings.location.trim().split_once(':').filter(|(scheme, _)| !scheme.contains('/'));
    let Some((scheme, rest)) = url else { return Ok(None) };
    match rest.strip_prefix("//").filter(|_| scheme.eq_ignore_ascii_case("s3")) {
        Some(place) => S3::open(place, &settings.s3).map(Some),
        None => {
            Err("an archive is s3://BUCKET/PREFIX or a directory. An S3 server's address goes \
                     into --archive-endpoint, and a directory with a colon begins with ./"
                .into())
        }
    }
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
