//! An encrypted archive is a layer around its store. The archive holds its own data keys, wrapped,
//! so a restore needs the key-encrypting key (KEK) and nothing of any node.
//!
//! Invariant: a key is in the store before an object that needs it.
//! Invariant: reading writes nothing, so a node adds no key to an archive that is not its own.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use archive::store::{Listed, ObjectStore};
use archive::{Error, ErrorKind, Result};
use replication::cipher::chunks::{self, PLAIN_BYTES, STORED_BYTES};
use replication::cipher::{Cipher, CipherError, DataKey, KeyId, Keyring, LABEL_BYTES, Label};
use runtime::secrets::random_bytes;

use crate::keys::file::KeysFile;
use crate::keys::wrapper::{Wrapped, Wrapper};

const HEAD_BYTES: usize = archive::object::MAGIC_ENCRYPTED.len() + LABEL_BYTES;
const KEYS: &str = "keys/";

/// Enough for nine nodes that rotate their keys daily for thirty years.
const KEY_OBJECTS_MAX: usize = 100_000;

/// AWS KMS gives at most 6 KiB.
const KEY_OBJECT_BYTES_MAX: u64 = 16 << 10;

/// Retry interval for switching to a new key-encrypting key. Attempts may stall the archiver.
const KEK_SWITCH_RETRY: Duration = Duration::from_secs(600);

/// The data keys of one archive.
pub struct ArchiveKeys {
    store: Arc<dyn ObjectStore>,
    wrapper: Wrapper,
    /// Keys unwrapped from the store. Without `node_keys`, the last one encrypts.
    fetched: Keyring,
    /// A node's keys, and its directory, where the newest is wrapped already.
    node_keys: Option<(Keyring, PathBuf)>,
    /// The node's key that is known to be in the store.
    stored: Mutex<Option<KeyId>>,
    /// The keys that objects are known to need.
    used: Mutex<BTreeSet<KeyId>>,
    /// The last key-encrypting key switched to, and the time of a failed attempt.
    last_kek_switch: Mutex<(String, Option<Instant>)>,
}

impl ArchiveKeys {
    pub fn new(
        store: Arc<dyn ObjectStore>,
        wrapper: Wrapper,
        node_keys: Option<(Keyring, PathBuf)>,
    ) -> Result<Arc<ArchiveKeys>> {
        let fetched = Keyring::new(random_bytes()?, []);
        let (stored, used, last_switch) = Default::default();
        Ok(Arc::new(ArchiveKeys {
            store,
            wrapper,
            fetched,
            node_keys,
            stored,
            used,
            last_kek_switch: last_switch,
        }))
    }

    /// The key-encrypting key that an archive needs. `None` if it is not encrypted.
    pub fn needed_by(store: &dyn ObjectStore) -> Result<Option<String>> {
        let Some(name) = store.list(KEYS, "", 1)?.pop() else { return Ok(None) };
        Ok(Some(fetch_wrapped(store, &name).map_or(name, |it| it.by).escape_debug().to_string()))
    }

    /// Adds encryption to `store`: the archive itself, or a cache of it.
    pub fn around(self: &Arc<Self>, store: Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
        Arc::new(EncryptedStore { store, keys: Arc::clone(self) })
    }

    /// Rewraps all keys with the current key-encrypting key, and calls `commit`. If either fails,
    /// nothing changes. Old objects are deleted last, so nodes may do this concurrently.
    pub fn rewrap(&self, commit: impl FnOnce() -> Result<()>) -> Result<()> {
        let (mut old, mut new) = (Vec::new(), Vec::new());
        let prepare = || {
            let by_key = self.names_by_key()?;
            let wrap = |id: &KeyId| {
                self.wrap(*id)
                    .map_err(|error| error.prefixed(format!("the archive's data key {id}: ")))
            };
            let wrapped = by_key.keys().map(wrap).collect::<Result<Vec<_>>>()?;
            for ((id, names), wrapped) in by_key.into_iter().zip(wrapped) {
                new.push(self.put(id, &wrapped)?);
                old.extend(names);
            }
            commit()
        };
        if let Err(error) = prepare() {
            // A leftover object is only a redundant copy of its key.
            new.iter().for_each(|name| drop(self.store.delete(name)));
            return Err(error.suffixed(". Nothing was changed"));
        }
        old.iter().try_for_each(|name| self.store.delete(name)).map_err(|error| {
            error
                .prefixed("the new key opens everything, but old wrappings remain: ")
                .suffixed(". Repeat this")
        })
    }

    /// Restores deleted keys that objects still need.
    fn restore_missing_keys(&self) -> Result<()> {
        let (stored, used) = (self.names_by_key()?, self.used().clone());
        for id in used.into_iter().filter(|id| !stored.contains_key(id)) {
            self.wrap_and_store(id)?;
            tracing::warn!("the data key {id} was missing from the archive, and is stored again");
        }
        Ok(())
    }

    /// Wraps all keys with the directory's new key-encrypting key, since the operator may soon
    /// destroy the previous one. Keeps the old objects, which other nodes need.
    fn switch_to_node_kek(&self) {
        let Some((_, directory)) = &self.node_keys else { return };
        let Some(kek_name) = KeysFile::load(directory).ok().flatten().map(|file| file.newest.by)
        else {
            return;
        };
        let mut last_switch = self.last_kek_switch.lock().unwrap_or_else(PoisonError::into_inner);
        if last_switch.0 == kek_name
            && last_switch.1.is_none_or(|failed| failed.elapsed() < KEK_SWITCH_RETRY)
        {
            return;
        }
        // The next request reports an unreachable store.
        let Ok(mut by_key) = self.names_by_key() else { return };
        by_key.retain(|id, names| {
            !names.iter().any(|name| name.starts_with(&prefix(*id, &kek_name)))
        });
        let errors: Vec<_> =
            by_key.keys().filter_map(|id| self.wrap_and_store(*id).err()).collect();
        if let Some(error) = errors.first() {
            let count = errors.len();
            tracing::error!(
                "{count} data keys of the archive do not open with {kek_name}. {error}"
            );
        }
        *last_switch = (kek_name, errors.first().map(|_| Instant::now()));
    }

    fn wrap_and_store(&self, id: KeyId) -> Result<()> {
        self.put(id, &self.wrap(id)?).map(drop)
    }

    fn wrap(&self, id: KeyId) -> Result<Wrapped> {
        let node_keys = self.node_keys.as_ref().map_or(Vec::new(), |(keyring, _)| keyring.keys());
        let cached = node_keys.into_iter().chain(self.fetched.keys()).find(|key| key.id == id);
        Ok(self.wrapper.wrap(&cached.map_or_else(|| self.fetch(id), Ok)?)?)
    }

    fn names_by_key(&self) -> Result<BTreeMap<KeyId, Vec<String>>> {
        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        for name in self.store.list(KEYS, "", KEY_OBJECTS_MAX)? {
            let id = name.get(KEYS.len()..KEYS.len() + 16).map(|id| u64::from_str_radix(id, 16));
            if let Some(Ok(id)) = id {
                by_key.entry(KeyId(id)).or_default().push(name);
            }
        }
        Ok(by_key)
    }

    fn cipher_for_write(&self, name: &str) -> Result<Cipher> {
        let keyring = self.node_keys.as_ref().map_or(&self.fetched, |(keyring, _)| keyring);
        let cipher = keyring.begin(&purpose(name)).ok_or("the archive has no data key")?;
        let (id, mut stored) = (cipher.label().key, self.stored());
        if let Some((_, directory)) = self.node_keys.as_ref().filter(|_| *stored != Some(id)) {
            if self.list_key_objects(id)?.is_empty() {
                let wrapped = KeysFile::load(directory).ok().flatten().map(|file| file.newest);
                let key = keyring.keys().into_iter().find(|key| key.id == id);
                let wrap = || self.wrapper.wrap(&key.expect("a keyring never loses its keys"));
                self.put(id, &wrapped.filter(|it| it.id == id.to_string()).map_or_else(wrap, Ok)?)?;
            }
            *stored = Some(id);
            self.used().insert(id);
        }
        Ok(cipher)
    }

    fn cipher_for_read(&self, label: Label, name: &str) -> Result<Cipher> {
        let cipher_from = |keyring: &Keyring| keyring.cipher(label, &purpose(name));
        if let Some(Ok(cipher)) = self.node_keys.as_ref().map(|(keyring, _)| cipher_from(keyring)) {
            return Ok(cipher);
        }
        // Only one of several concurrent readers calls the key service.
        let _guard = self.stored();
        if cipher_from(&self.fetched).is_err() {
            self.fetched.add(self.fetch(label.key)?);
        }
        cipher_from(&self.fetched).map_err(Error::other)
    }

    /// A rewrap may remove an object between the listing and the read, so it lists twice.
    fn fetch(&self, id: KeyId) -> Result<DataKey> {
        let text = format!("Its data key {id} is missing: there is no object below {KEYS}{id}/");
        let mut error = Error::new(ErrorKind::Missing, text);
        for _ in 0..2 {
            for name in self.list_key_objects(id)? {
                match fetch_wrapped(&*self.store, &name).and_then(|it| self.wrapper.unwrap(&it)) {
                    Ok((key, _)) if key.id == id => return Ok(key),
                    Ok(_) => error = format!("{name} holds another data key").into(),
                    Err(cause) => error = cause,
                }
            }
        }
        Err(error)
    }

    fn list_key_objects(&self, id: KeyId) -> Result<Vec<String>> {
        self.store.list(&format!("{KEYS}{id}/"), "", 100)
    }

    /// Returns the object's name.
    fn put(&self, id: KeyId, wrapped: &Wrapped) -> Result<String> {
        let name =
            format!("{}{:016x}", prefix(id, &wrapped.by), u64::from_le_bytes(random_bytes()?));
        let bytes = serde_json::to_vec(wrapped).expect("it is plain data");
        self.store.create(&name, &bytes).map(|_| name)
    }

    fn used(&self) -> std::sync::MutexGuard<'_, BTreeSet<KeyId>> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn stored(&self) -> std::sync::MutexGuard<'_, Option<KeyId>> {
        self.stored.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct EncryptedStore {
    store: Arc<dyn ObjectStore>,
    keys: Arc<ArchiveKeys>,
}

impl EncryptedStore {
    /// The cipher of an object that begins with `stored`, and the bytes after its head.
    fn open<'a>(&self, name: &str, stored: &'a [u8]) -> Result<(Cipher, &'a [u8])> {
        if stored.starts_with(archive::object::MAGIC) {
            return Err(format!(
                "the object {name} is not encrypted. With --encryption-key, --archive needs a \
                 prefix without plain objects. A cluster changes to a new prefix once all its \
                 voters name it"
            )
            .into());
        }
        let head = stored.strip_prefix(archive::object::MAGIC_ENCRYPTED).and_then(Label::split);
        let (label, rest) = head.ok_or_else(|| damage(name, 0, CipherError::Changed))?;
        let cipher = self.keys.cipher_for_read(label, name);
        let cipher = cipher.map_err(|error| Error::undecryptable(name, error))?;
        self.keys.used().insert(label.key);
        Ok((cipher, rest))
    }
}

impl ObjectStore for EncryptedStore {
    /// Empty objects stay empty: only their names matter.
    fn create(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        if name == archive::seal::SEAL {
            return self.store.create(name, bytes);
        }
        let mut stored = Vec::new();
        if !bytes.is_empty() {
            let cipher = self.keys.cipher_for_write(name)?;
            stored.extend(archive::object::MAGIC_ENCRYPTED.iter().chain(&cipher.label().encode()));
            chunks::encrypt(&cipher, 0, bytes, true, &mut stored);
        }
        self.store.create(name, &stored)
    }

    fn get(&self, name: &str, first_bytes: Option<u64>) -> Result<Option<Vec<u8>>> {
        let chunk_count = first_bytes.map(|bytes| bytes.div_ceil(PLAIN_BYTES as u64));
        let part_bytes = chunk_count.map(|count| count.saturating_mul(STORED_BYTES as u64));
        // One byte more tells whether the last of these chunks is the object's last.
        let wanted = part_bytes.map(|bytes| bytes.saturating_add(HEAD_BYTES as u64 + 1));
        let stored = match self.store.get(name, wanted)? {
            Some(stored) if !stored.is_empty() && name != archive::seal::SEAL => stored,
            other => return Ok(other),
        };
        let (cipher, rest) = self.open(name, &stored)?;
        let part = part_bytes.and_then(|bytes| rest.get(..usize::try_from(bytes).ok()?));
        let (part, mut plain) = (part.unwrap_or(rest), Vec::new());
        chunks::decrypt(&cipher, 0, part, part.len() == rest.len(), &mut plain)
            .map_err(|(chunk, error)| damage(name, chunk_offset(chunk), error))?;
        Ok(Some(plain))
    }

    /// The last chunk is encrypted as such, so a truncated object fails here.
    fn get_end(&self, name: &str, len: u64) -> Result<Option<(u64, Vec<u8>)>> {
        let wanted = chunk_offset(len.div_ceil(PLAIN_BYTES as u64) + 2);
        let Some((offset, end)) = self.store.get_end(name, wanted)? else { return Ok(None) };
        let cipher = match offset {
            0 => self.open(name, &end)?.0,
            _ => {
                let head = self.store.get(name, Some(HEAD_BYTES as u64))?;
                self.open(name, &head.ok_or_else(|| Error::missing(name))?)?.0
            }
        };
        let first = offset.saturating_sub(HEAD_BYTES as u64).div_ceil(STORED_BYTES as u64);
        let stored = end.get((chunk_offset(first) - offset) as usize..).unwrap_or_default();
        let mut plain = Vec::new();
        chunks::decrypt(&cipher, first, stored, true, &mut plain)
            .map_err(|(chunk, error)| damage(name, chunk_offset(chunk), error))?;
        Ok(Some((first * PLAIN_BYTES as u64, plain)))
    }

    /// A restarting writer lists first. Recheck the key: the store may be emptied or replaced.
    fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>> {
        *self.keys.stored() = None;
        self.store.list(prefix, after, limit)
    }

    fn list_sizes(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<Listed>> {
        *self.keys.stored() = None;
        self.store.list_sizes(prefix, after, limit)
    }

    fn listed_size(&self, len: u64) -> u64 {
        let tag_bytes = (STORED_BYTES - PLAIN_BYTES) as u64;
        HEAD_BYTES as u64 + len + len.div_ceil(PLAIN_BYTES as u64) * tag_bytes
    }

    fn preferred_object_bytes(&self) -> usize {
        self.store.preferred_object_bytes()
    }

    fn is_replica(&self) -> bool {
        self.store.is_replica()
    }

    fn maintain(&self, is_thorough: bool) -> Result<()> {
        self.keys.switch_to_node_kek();
        if is_thorough { self.keys.restore_missing_keys() } else { Ok(()) }
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.store.delete(name)
    }
}

fn chunk_offset(chunk: u64) -> u64 {
    HEAD_BYTES as u64 + chunk * STORED_BYTES as u64
}

fn damage(name: &str, offset: u64, error: CipherError) -> Error {
    Error::corrupt(name).suffixed(format!(" at offset {offset}: {error}"))
}

fn fetch_wrapped(store: &dyn ObjectStore, name: &str) -> Result<Wrapped> {
    let bytes = store.get(name, Some(KEY_OBJECT_BYTES_MAX))?.unwrap_or_default();
    serde_json::from_slice(&bytes)
        .map_err(|_| Error::new(ErrorKind::Corrupt, format!("Its data key {name} is corrupt")))
}

/// The object name identifies the key-encrypting key, so a listing shows it.
fn prefix(id: KeyId, wrapped_by: &str) -> String {
    format!("{KEYS}{id}/{:08x}-", crc32c::crc32c(wrapped_by.as_bytes()))
}

fn purpose(name: &str) -> [&[u8]; 2] {
    [b"archive", name.as_bytes()]
}
