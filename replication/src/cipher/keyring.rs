//! The data keys of a process. All its threads share them, and lock them only for a new file or
//! salt. A record reads one atomic number, which changes only with a rotation.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use faults::Fault;
use sha2::{Digest, Sha256};

use super::{Cipher, CipherError, Label};

/// The random name of a data key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyId(pub u64);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A secret key for data at rest. It does not implement `Debug`, so it cannot be logged.
#[derive(Clone)]
pub struct DataKey {
    pub id: KeyId,
    pub bytes: [u8; 32],
    /// Seconds since 1970.
    pub made_s: i64,
}

/// A handle; its clones have the same keys. The default has none, and encrypts nothing.
#[derive(Clone, Default)]
pub struct Keyring {
    shared: Option<Arc<Shared>>,
    accepts_plaintext: bool,
}

struct Shared {
    seed: [u8; 32],
    salt_count: AtomicU64,
    newest: AtomicU64,
    /// Oldest first.
    keys: RwLock<Vec<DataKey>>,
}

impl Keyring {
    pub const NONE: Keyring = Keyring { shared: None, accepts_plaintext: false };

    /// `seed` is random, and no other keyring ever has it. The last key encrypts.
    pub fn new(seed: [u8; 32], keys: impl IntoIterator<Item = DataKey>) -> Keyring {
        let seed = if Fault::SaltsRepeated.is_injected() { [0; 32] } else { seed };
        let (salt_count, newest, none) = Default::default();
        let shared = Shared { seed, salt_count, newest, keys: none };
        let keyring = Keyring { shared: Some(Arc::new(shared)), accepts_plaintext: false };
        for key in keys {
            keyring.add(key);
        }
        keyring
    }

    pub fn is_on(&self) -> bool {
        self.shared.is_some()
    }

    /// A handle that also accepts plaintext, for reading a directory that is only partly encrypted.
    pub fn taking_plain(&self) -> Keyring {
        Keyring { accepts_plaintext: true, ..self.clone() }
    }

    /// Adds a key, unless it is known, and encrypts with it from now on. It must already be
    /// durable.
    pub fn add(&self, key: DataKey) {
        let Some(shared) = &self.shared else { return };
        let mut keys = shared.keys.write().unwrap_or_else(PoisonError::into_inner);
        if keys.iter().all(|known| known.id != key.id) {
            shared.newest.store(key.id.0, Ordering::Relaxed);
            keys.push(key);
        }
    }

    /// Oldest first.
    pub fn keys(&self) -> Vec<DataKey> {
        self.shared.as_ref().map_or(Vec::new(), |shared| shared.keys().clone())
    }

    pub fn newest(&self) -> Option<DataKey> {
        self.shared.as_ref()?.keys().last().cloned()
    }

    pub fn is_newest(&self, key: KeyId) -> bool {
        self.shared.as_ref().is_some_and(|shared| shared.newest.load(Ordering::Relaxed) == key.0)
    }

    /// A cipher for one writer, with a salt of its own. `None`: nothing is encrypted.
    pub fn begin(&self, purpose: &[&[u8]]) -> Option<Cipher> {
        let (shared, key) = (self.shared.as_ref()?, self.newest()?);
        let count = shared.salt_count.fetch_add(1, Ordering::Relaxed);
        let digest = Sha256::new_with_prefix(shared.seed).chain_update(count.to_le_bytes());
        let digest = digest.finalize();
        Some(Cipher::derive(&key, std::array::from_fn(|at| digest[at]), purpose))
    }

    /// The cipher of a writer, for its readers.
    pub fn cipher(&self, label: Label, purpose: &[&[u8]]) -> Result<Cipher, CipherError> {
        let keys = self.shared.as_ref().ok_or(CipherError::NoKeys(label.key))?.keys();
        let key = keys.iter().rfind(|key| key.id == label.key);
        Ok(Cipher::derive(key.ok_or(CipherError::UnknownKey(label.key))?, label.salt, purpose))
    }

    /// Reads what [`Cipher::encrypt_once`] has made.
    pub fn decrypt_once(&self, purpose: &[&[u8]], stored: &[u8]) -> Result<Vec<u8>, CipherError> {
        let (label, stored) = Label::split(stored).ok_or(CipherError::Changed)?;
        let mut secret = Vec::new();
        self.cipher(label, purpose)?.decrypt(0, &[], stored, &mut secret).map(|()| secret)
    }

    /// Rejects plaintext, so that an attacker with disk access cannot add it to encrypted data.
    pub fn check_plain(&self) -> Result<(), CipherError> {
        if self.is_on() && !self.accepts_plaintext { Err(CipherError::Plain) } else { Ok(()) }
    }
}

impl Shared {
    fn keys(&self) -> RwLockReadGuard<'_, Vec<DataKey>> {
        self.keys.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.keys().iter().map(|key| key.id)).finish()
    }
}

/// Compares key IDs.
impl PartialEq for Keyring {
    fn eq(&self, other: &Keyring) -> bool {
        self.keys().iter().map(|key| key.id).eq(other.keys().iter().map(|key| key.id))
    }
}

impl Eq for Keyring {}
