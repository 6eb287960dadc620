//! Creates, unwraps, rotates and rewraps a directory's data keys. Calls block (ADR 50).
//!
//! Invariant: a key is on stable storage before it encrypts anything, and until no file needs it.
//!
//! - [`file`]: `keys.toml`. [`wrapper`]: the key-encrypting key, from a `provider`: [`local`],
//!   `vault` or `kms`.
//! - `conversion`: rewrites all files with the newest key.

mod conversion;
pub mod file;
mod kms;
pub mod local;
mod provider;
mod vault;
pub mod wrapper;

use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use base::config::encryption::{Encryption, KeySource};
use base::directory::error::StartError;
use base::directory::identity::Identity;
use base::directory::orders::KeysOrder;
use file::KeysFile;
use replication::cipher::{DataKey, KeyId, Keyring};
use replication::link::hello::DirectoryId;
use runtime::disk::DataLock;
use runtime::secrets::random_bytes;
use wrapper::Wrapper;

use super::checkpoint_files::DIRECTORY;
use super::segments::core_directories;
use super::split::disk::RealDisk;

/// Interval between checks of the key files and the newest key's age.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Retry interval for a failed rotation.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// The directory of the running server, and its `keys.toml`. Locked while that is replaced.
static ACTIVE_KEYS: Mutex<Option<(DirectoryId, KeysFile)>> = Mutex::new(None);

/// Opens a locked directory's keys at startup, and completes a conversion that is due.
pub fn open(
    directory: &Path,
    identity: &Identity,
    settings: &Encryption,
) -> Result<Keyring, StartError> {
    let existing = KeysFile::load(directory)?;
    let Some(wrapper) = wrapper_for(directory, existing.as_ref(), settings)? else {
        return Ok(Keyring::default());
    };
    wrapper.warn_of_place(directory);
    let (mut keyring, fully_encrypted) = match existing {
        Some(existing) => reopen(directory, &existing, &wrapper)?,
        None => {
            // A lost `keys.toml` is not replaced by a new one.
            conversion::check_plain(directory, identity)?;
            conversion::check_space(directory)?;
            (create(directory, &wrapper, false)?, false)
        }
    };
    let mut file = KeysFile::load(directory)?.ok_or("keys.toml is missing")?;
    if !fully_encrypted {
        conversion::encrypt_directory(directory, identity, &keyring)?;
        keyring = Keyring::new(random_bytes()?, keyring.newest());
        file.mark_whole(&keyring.keys())?;
        file.store(directory)?;
    }
    *lock_active_keys() = Some((identity.directory, file));
    Ok(keyring)
}

/// Rewrites the files of a stopped server with a new data key, and drops all others. After an
/// interruption, this function or the next start completes the work. Returns the new key.
pub fn retire(directory: &Path, settings: &Encryption) -> Result<KeyId, StartError> {
    Identity::load(directory)?;
    let _lock = DataLock::acquire(directory)?;
    crate::recovery::sync_directories(directory)?;
    crate::split::resume(&mut RealDisk::default(), directory)?;
    let identity = Identity::load(directory)?;
    // Once rewritten, a copy would pass for the original.
    identity.check_origin(directory)?;
    crate::values::owner::check(directory)?;
    let existing = KeysFile::load(directory)?;
    let wrapper = wrapper_for(directory, existing.as_ref(), settings)?;
    let (existing, wrapper) = existing.zip(wrapper).ok_or("the directory is not encrypted")?;
    if let (keyring, true) = reopen(directory, &existing, &wrapper)? {
        crate::journal::replay(directory, &core_directories(directory)?)?;
        if crate::journal::path_of(directory).exists() {
            return Err("the journal does not fit the logs. Start and stop the server first".into());
        }
        conversion::check_readable(directory, &identity, &keyring)?;
        conversion::check_space(directory)?;
        keyring.add(new_key()?);
        KeysFile::new(&keyring.keys(), &wrapper, false)?.store(directory)?;
    }
    Ok(open(directory, &identity, settings)?.newest().ok_or("there is no data key")?.id)
}

/// Creates the keys of an empty directory.
pub fn begin(directory: &Path, settings: &Encryption) -> Result<Keyring, String> {
    file::remove(directory)?;
    Wrapper::of(settings)
        .map_or(Ok(Keyring::default()), |wrapper| create(directory, &wrapper, true))
}

/// Creates the keys for a new node's first `node.toml`. A directory with data keeps its keys, which
/// startup validates later.
pub fn begin_node(directory: &Path, settings: &Encryption) -> Result<Keyring, String> {
    let has_data = ["core-0", DIRECTORY, crate::values::DIRECTORY]
        .iter()
        .any(|name| directory.join(name).exists());
    if has_data { Ok(Keyring::default()) } else { begin(directory, settings) }
}

/// Unwraps the keys without changing any file.
pub fn unlock(directory: &Path, settings: &Encryption) -> Result<Keyring, String> {
    let existing = KeysFile::load(directory)?;
    let wrapper = wrapper_for(directory, existing.as_ref(), settings)?;
    let Some((existing, wrapper)) = existing.zip(wrapper) else { return Ok(Keyring::default()) };
    let opened = existing.open(&wrapper).map_err(|error| refusal(directory, &error))?;
    match opened.is_whole {
        true => Ok(Keyring::new(random_bytes()?, opened.keys)),
        false => Err(format!(
            "the encryption of {} was interrupted. Start its server to complete it",
            directory.display()
        )),
    }
}

/// A keyring whose only key is never stored.
pub(crate) fn ephemeral() -> Result<Keyring, String> {
    Ok(Keyring::new(random_bytes()?, [new_key()?]))
}

/// Executes ENCRYPTION ROTATE or REWRAP.
pub fn obey(request: &KeysOrder) -> Result<(), String> {
    runtime::placement::move_to_background();
    let commit = || rewrite_keys_file(&request.directory, &request.encryption, request.rotates);
    match Wrapper::of(&request.encryption).filter(|_| !request.rotates && request.archive.is_on()) {
        Some(wrapper) => Ok(super::archive::rewrap(request, wrapper, || Ok(commit()?))?),
        None => commit(),
    }
}

/// ENCRYPTION STATUS: names the key that wraps the data keys, and the one that a rewrap would use.
pub fn inspect(settings: &Encryption) -> Result<String, String> {
    runtime::placement::move_to_background();
    let offered = offered_key(settings)?;
    let stored =
        lock_active_keys().as_ref().ok_or("the directory is not encrypted")?.1.newest.by.clone();
    Ok(format!("stored_key:{}\r\noffered_key:{offered}\r\n", key_name(&stored)))
}

/// The name of the key with which the configured source wraps now.
pub fn offered_key(settings: &Encryption) -> Result<String, String> {
    let wrapper = Wrapper::of(settings).ok_or("there is no --encryption-key")?;
    Ok(key_name(&wrapper.wrap(&new_key()?)?.by).into())
}

/// Omits the path or command, which may differ between nodes that have the same key.
fn key_name(wrapped_by: &str) -> &str {
    wrapped_by
        .strip_suffix(')')
        .and_then(|it| it.rsplit_once(" ("))
        .map_or(wrapped_by, |(_, name)| name)
}

/// Restores deleted key files, rotates the data key, and renews Vault's token. Never returns.
pub fn tend(directory: &Path, settings: &Encryption) {
    if let Some(KeySource::Vault(location)) = settings.key.clone() {
        let thread = std::thread::Builder::new().name("vault-token".into());
        if let Err(error) = thread.spawn(move || vault::keep_token_alive(&location)) {
            tracing::error!(
                "cannot start the renewal of the Vault token: {error}. The token may expire"
            );
        }
    }
    let mut failed: Option<(Instant, String)> = None;
    loop {
        std::thread::sleep(POLL_INTERVAL);
        put_back(directory);
        let age_ms = |key: DataKey| now_s().abs_diff(key.made_s).saturating_mul(1000);
        let age_ms = settings.keyring.newest().map(age_ms);
        let is_due = settings.rotate_every_ms.is_some_and(|every_ms| age_ms >= Some(every_ms));
        if !is_due || failed.as_ref().is_some_and(|(at, _)| at.elapsed() < RETRY_PAUSE) {
            continue;
        }
        let error = rewrite_keys_file(directory, settings, true).err();
        if let Some(error) = error.as_ref().filter(|it| failed.iter().all(|(_, last)| last != *it))
        {
            tracing::error!("the data key cannot be rotated, and stays in use: {error}");
        }
        failed = error.map(|error| (Instant::now(), error));
    }
}

/// Writes `keys.toml` and its copy again if one was removed. The data would be lost without them.
pub fn put_back(directory: &Path) {
    let active = lock_active_keys();
    let Some((id, file)) = active.as_ref().filter(|_| file::is_missing(directory)) else { return };
    // A failure is retried at the next check.
    if let Ok(names) =
        check_directory_id(directory, *id).and_then(|()| file.complete_copies(directory))
    {
        tracing::warn!("restored missing encryption key files: {}", names.join(" and "));
    }
}

fn lock_active_keys() -> MutexGuard<'static, Option<(DirectoryId, KeysFile)>> {
    ACTIVE_KEYS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Guards against overwriting the keys of another directory now at the same path.
fn check_directory_id(directory: &Path, id: DirectoryId) -> Result<(), String> {
    match Identity::load(directory)?.directory == id {
        true => Ok(()),
        false => Err(format!("{} is not this server's directory any more", directory.display())),
    }
}

/// Stores the keys under the current key-encrypting key, adding a data key if `rotates`.
fn rewrite_keys_file(directory: &Path, settings: &Encryption, rotates: bool) -> Result<(), String> {
    let mut active = lock_active_keys();
    let (id, stored) = active.as_mut().ok_or("the directory is not encrypted")?;
    let wrapper = Wrapper::of(settings).ok_or("there is no --encryption-key")?;
    let mut keys = settings.keyring.keys();
    keys.extend(rotates.then(new_key).transpose()?);
    let mut file = KeysFile::new(&keys, &wrapper, true)?;
    check_directory_id(directory, *id)?;
    file.store(directory)?;
    if let Some(key) = keys.pop() {
        settings.keyring.add(key);
    }
    let what = if rotates {
        "data key rotated"
    } else {
        "data keys rewrapped with the new encryption key"
    };
    tracing::info!(data_key = file.newest.id, wrapped_by = file.newest.by, "{what}");
    *stored = file;
    Ok(())
}

fn reopen(
    directory: &Path,
    existing: &KeysFile,
    wrapper: &Wrapper,
) -> Result<(Keyring, bool), String> {
    let opened = existing.open(wrapper).map_err(|error| refusal(directory, &error))?;
    if opened.is_current {
        for name in existing.complete_copies(directory)? {
            tracing::warn!(
                "{name} was missing, corrupt or older than its second copy: it is rewritten"
            );
        }
    } else {
        let mut file = KeysFile::new(&opened.keys, wrapper, opened.is_whole)?;
        file.store(directory)?;
        tracing::info!(
            wrapped_by = file.newest.by,
            "data keys rewrapped with the new encryption key"
        );
    }
    Ok((Keyring::new(random_bytes()?, opened.keys), opened.is_whole))
}

fn create(directory: &Path, wrapper: &Wrapper, fully_encrypted: bool) -> Result<Keyring, String> {
    let keys = [new_key()?];
    KeysFile::new(&keys, wrapper, fully_encrypted)?.store(directory)?;
    Ok(Keyring::new(random_bytes()?, keys))
}

fn wrapper_for(
    directory: &Path,
    existing: Option<&KeysFile>,
    settings: &Encryption,
) -> Result<Option<Wrapper>, String> {
    match (Wrapper::of(settings), existing) {
        (None, Some(existing)) => Err(refusal(
            directory,
            &format!(
                "It needs the key {}: give --encryption-key",
                existing.newest.by.escape_debug()
            ),
        )),
        (wrapper, _) => Ok(wrapper),
    }
}

fn refusal(directory: &Path, why: &str) -> String {
    format!("{} is encrypted. {why}. Nothing was changed", directory.display())
}

fn new_key() -> Result<DataKey, String> {
    let id = KeyId(u64::from_le_bytes(random_bytes()?));
    Ok(DataKey { id, bytes: random_bytes()?, made_s: now_s() })
}

fn now_s() -> i64 {
    jiff::Timestamp::now().as_second()
}
