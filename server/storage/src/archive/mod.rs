//! The archiver's steps on real files and stores. They block, and run on background threads.
//!
//! - `files`: the node's logs and checkpoints. `directory`, [`s3`], [`cloud`]: the stores.
//! - `place`: a bucket and a prefix, and their listing.
//! - [`encrypted`]: the layer around the store of an encrypted archive.
//! - [`copies`]: the mark that keeps a copied data directory out of its original's archive.
//! - `hold`: protects a base backup during a restore. [`rehearsal`]: a test restore.
//! - [`source`]: the archive that a standby follows.

pub mod cloud;
pub mod copies;
mod directory;
pub mod encrypted;
mod files;
mod hold;
mod place;
pub mod rehearsal;
pub mod s3;
pub mod source;

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::sync::Arc;

use archive::catalogue::Catalogue;
use archive::store::ObjectStore;
use archive::{Error, ErrorKind, Result};
use base::config::archive::{Archive, Service};
use base::config::encryption::Encryption;
use cloud::Cloud;
pub use directory::{Directory, check_mounted};
use encrypted::ArchiveKeys;
use engine::hash::Hasher64;
pub use files::Files;
pub use hold::Hold;
use s3::S3;

use super::keys::wrapper::Wrapper;
use base::directory::orders::{ArchiveStep, KeysOrder};

/// `may_create` allows creating a new archive.
pub fn open(settings: &Archive, may_create: bool) -> Result<Arc<dyn ObjectStore>> {
    Ok(match open_url(settings)? {
        Some(store) => store,
        None => Arc::new(Directory::open(settings.location.as_ref(), may_create)?),
    })
}

/// The archive of the node with this directory, encrypted if the node is.
fn open_for_node(
    settings: &Archive,
    encryption: &Encryption,
    directory: &Path,
    may_create: bool,
) -> Result<Arc<dyn ObjectStore>> {
    let store = open(settings, may_create)?;
    let Some(wrapper) = Wrapper::of(encryption) else { return Ok(store) };
    let node_keys = (encryption.keyring.clone(), directory.into());
    Ok(ArchiveKeys::new(Arc::clone(&store), wrapper, Some(node_keys))?.around(store))
}

/// Rewraps the data keys of a node's archive, together with `commit` or not at all.
pub(super) fn rewrap(
    request: &KeysOrder,
    wrapper: Wrapper,
    commit: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let open_keys = || {
        let (owner, store) = (request.owner.clone()?, open(&request.archive, false)?);
        let node_keys = (request.encryption.keyring.clone(), request.directory.clone());
        let keys = ArchiveKeys::new(Arc::clone(&store), wrapper, Some(node_keys))?;
        let newest = Catalogue::fetch(&*keys.around(store))?;
        newest.map_or(Ok(()), |newest| newest.check_owner(&owner)).map(|()| keys)
    };
    open_keys().map_err(|error: Error| error.suffixed(". Nothing was changed"))?.rewrap(commit)
}

/// Validates the settings without contacting the store.
pub fn check(settings: &Archive) -> Result<()> {
    open_url(settings).map(drop)
}

/// Reads the newest catalogue, and writes nothing.
pub fn try_read(settings: &Archive, encryption: &Encryption) -> Result<()> {
    newest_catalogue(settings, encryption).map(drop)
}

/// Fails for an empty archive.
pub fn newest_catalogue(settings: &Archive, encryption: &Encryption) -> Result<Catalogue> {
    Catalogue::fetch(&*open_readable(settings, encryption)?)?.ok_or("it is empty here".into())
}

/// Decrypts the archive if it is encrypted.
fn open_readable(settings: &Archive, encryption: &Encryption) -> Result<Arc<dyn ObjectStore>> {
    let mut store = open(settings, false)?;
    if let Some(needed) = ArchiveKeys::needed_by(&*store)? {
        let no_key = || Error::new(ErrorKind::NoKey, format!("it needs the key {needed}"));
        let wrapper = Wrapper::of(encryption).ok_or_else(no_key)?;
        store = ArchiveKeys::new(Arc::clone(&store), wrapper, None)?.around(store);
    }
    Ok(store)
}

/// Whether the location holds no archive. Reads only object names, so it needs no key.
pub fn is_unused(settings: &Archive) -> Result<bool> {
    Ok(Catalogue::newest_number(&*open(settings, true)?)?.is_none())
}

/// Whether the location holds an archive. Unlike [`is_unused`], it creates no directory.
pub fn has_data(settings: &Archive) -> Result<bool> {
    if open_url(settings)?.is_none()
        && Path::new(&settings.location).try_exists().ok() == Some(false)
    {
        return Ok(false);
    }
    Ok(Catalogue::newest_number(&*open(settings, false)?)?.is_some())
}

/// `None` for a directory. A mistyped URL must not be treated as a path.
fn open_url(settings: &Archive) -> Result<Option<Arc<dyn ObjectStore>>> {
    let Archive { location, s3: settings, .. } = settings;
    match Service::split(location) {
        Some((Service::S3, rest)) => Ok(Some(Arc::new(S3::open(rest, settings)?))),
        Some((service, rest)) => Ok(Some(Arc::new(Cloud::open(service, rest, settings)?))),
        None if location.split_once(':').is_none_or(|(start, _)| start.contains('/')) => Ok(None),
        None => Err(format!(
            "an archive is {} or a directory. A server's address goes into --archive-endpoint, \
             and a directory with a colon begins with ./",
            Service::FORMS
        )
        .into()),
    }
}

pub fn run(step: &mut ArchiveStep) {
    runtime::placement::move_to_background();
    let open = || {
        check_mounted(&step.settings.location, &step.directory)?;
        open_for_node(&step.settings, &step.encryption, &step.directory, true)
    };
    match step.store.take().map_or_else(open, Ok) {
        Ok(store) => {
            directory::remember(&step.settings.location, &step.directory);
            let policy = &mut step.situation.policy;
            let wanted_bytes = policy.object_bytes.max(store.preferred_object_bytes());
            policy.object_bytes =
                wanted_bytes.min(step.archiver.object_bytes_max.unwrap_or(usize::MAX));
            step.run(&*store, &mut Files::new(step.directory.clone()));
            step.store = Some(store);
        }
        Err(error) => step.result = Err(error),
    }
}

/// Looks for copies of unreadable values. Blocks.
pub fn search(request: &mut base::directory::values::ArchiveSearch) {
    runtime::placement::move_to_background();
    let store = open_for_node(&request.settings, &request.encryption, &request.directory, false);
    request.result = store
        .and_then(|store| archive::values::find_values(&*store, &request.keys, random_hasher()))
        .map_err(String::from);
}

/// For shards outside a server.
pub fn random_hasher() -> Hasher64 {
    Hasher64::new([0, 1, 2, 3].map(|seed| RandomState::new().hash_one(seed)))
}
