//! The data keys of a directory: made, unwrapped, rotated and wrapped anew. It blocks (ADR 50).
//!
//! Invariant: a key is on stable storage before it encrypts anything, and is never dropped.
//!
//! - [`file`]: `keys.toml`. [`wrapper`]: the key-encrypting key, from a `provider`: [`local`],
//!   `vault` or `kms`.
//! - `conversion`: a plain directory becomes an encrypted one.

mod conversion;
pub mod file;
mod kms;
pub mod local;
mod provider;
mod vault;
pub mod wrapper;

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use replication::cipher::{DataKey, KeyId, Keyring};

use super::error::StartError;
use super::identity::Identity;
use super::orders::KeysOrder;
use crate::config::encryption::Encryption;
use crate::runtime::secrets::random_bytes;
use file::KeysFile;
use wrapper::Wrapper;

/// Between two looks at the age of the newest key, and two tries at a key service that is away.
const ROTATION_LOOK_MS_MAX: u64 = 60_000;

/// Held while `keys.toml` of a running server is replaced.
static CHANGE: Mutex<()> = Mutex::new(());

/// The keys for a start, which has locked the directory. Plain files are encrypted first.
pub fn open(
    directory: &Path,
    identity: &Identity,
    settings: &Encryption,
) -> Result<Keyring, StartError> {
    let found = KeysFile::load(directory)?;
    let Some(wrapper) = wrapper_for(directory, found.as_ref(), settings)? else {
        return Ok(Keyring::default());
    };
    wrapper.warn_of_place(directory);
    let (keyring, is_whole) = match found {
        Some(found) => reopen(directory, &found, &wrapper)?,
        None => {
            // A lost `keys.toml` is not replaced by a new one.
            conversion::check_plain(directory, identity)?;
            (create(directory, &wrapper, false)?, false)
        }
    };
    if !is_whole {
        conversion::encrypt_directory(directory, identity, &keyring)?;
        let mut file = KeysFile::load(directory)?.ok_or("keys.toml has gone")?;
        file.mark_whole(&keyring.keys())?;
        file.store(directory)?;
    }
    Ok(keyring)
}

/// The keys of a directory that has no data yet.
pub fn begin(directory: &Path, settings: &Encryption) -> Result<Keyring, String> {
    file::remove(directory)?;
    Wrapper::of(settings)
        .map_or(Ok(Keyring::default()), |wrapper| create(directory, &wrapper, true))
}

/// The keys for a reader. Changes nothing.
pub fn unlock(directory: &Path, settings: &Encryption) -> Result<Keyring, String> {
    let found = KeysFile::load(directory)?;
    let wrapper = wrapper_for(directory, found.as_ref(), settings)?;
    let Some((found, wrapper)) = found.zip(wrapper) else { return Ok(Keyring::default()) };
    let opened = found.open(&wrapper).map_err(|error| refusal(directory, &error))?;
    match opened.is_whole {
        true => Ok(Keyring::new(random_bytes()?, opened.keys)),
        false => Err(format!(
            "the encryption of {} was interrupted. Start its server to complete it",
            directory.display()
        )),
    }
}

/// ENCRYPTION ROTATE and REWRAP.
pub fn obey(order: &KeysOrder) -> Result<(), String> {
    let _ = crate::runtime::processors::unpin_thread();
    let _alone = CHANGE.lock().unwrap_or_else(PoisonError::into_inner);
    replace(&order.directory, &order.encryption, order.rotates)?;
    if order.rotates || !order.archive.is_on() {
        return Ok(());
    }
    super::archive::rewrap(&order.archive, &order.encryption, &order.directory).map_err(|error| {
        format!("the directory's keys are wrapped anew, the archive's are not: {error}")
    })
}

/// Rotates the data key whenever it is old enough. Never returns while there is a schedule.
pub fn rotate_on_schedule(directory: &Path, settings: &Encryption) {
    let Some(every_ms) = settings.rotate_every_ms else { return };
    let mut last_error = None;
    loop {
        std::thread::sleep(Duration::from_millis(every_ms.min(ROTATION_LOOK_MS_MAX)));
        let _alone = CHANGE.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(newest) = settings.keyring.newest() else { return };
        if now_s().abs_diff(newest.made_s).saturating_mul(1000) < every_ms {
            continue;
        }
        let error = replace(directory, settings, true).err();
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::error!("the data key cannot be rotated, and stays in use: {error}");
        }
        last_error = error;
    }
}

/// Wraps the keys in memory by the key-encrypting key as it is now.
fn replace(directory: &Path, settings: &Encryption, rotates: bool) -> Result<(), String> {
    let wrapper = Wrapper::of(settings).ok_or("there is no --encryption-key")?;
    let mut keys = settings.keyring.keys();
    keys.extend(rotates.then(new_key).transpose()?);
    let mut file = KeysFile::new(&keys, &wrapper, true)?;
    file.store(directory)?;
    keys.pop().into_iter().for_each(|key| settings.keyring.add(key));
    let what = if rotates { "a new data key encrypts" } else { "the data keys are wrapped anew" };
    tracing::info!(data_key = file.newest.id, wrapped_by = file.newest.by, "{what}");
    Ok(())
}

fn reopen(
    directory: &Path,
    found: &KeysFile,
    wrapper: &Wrapper,
) -> Result<(Keyring, bool), String> {
    let opened = found.open(wrapper).map_err(|error| refusal(directory, &error))?;
    if opened.is_current {
        for name in found.complete_copies(directory)? {
            tracing::warn!(
                "{name} was missing, damaged or older than its twin: it is written anew"
            );
        }
    } else {
        let mut file = KeysFile::new(&opened.keys, wrapper, opened.is_whole)?;
        file.store(directory)?;
        tracing::info!(wrapped_by = file.newest.by, "the data keys are wrapped anew");
    }
    Ok((Keyring::new(random_bytes()?, opened.keys), opened.is_whole))
}

fn create(directory: &Path, wrapper: &Wrapper, is_whole: bool) -> Result<Keyring, String> {
    let keys = [new_key()?];
    KeysFile::new(&keys, wrapper, is_whole)?.store(directory)?;
    Ok(Keyring::new(random_bytes()?, keys))
}

fn wrapper_for(
    directory: &Path,
    found: Option<&KeysFile>,
    settings: &Encryption,
) -> Result<Option<Wrapper>, String> {
    match (Wrapper::of(settings), found) {
        (None, Some(found)) => Err(refusal(
            directory,
            &format!("It needs the key {}: give --encryption-key", found.newest.by.escape_debug()),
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
