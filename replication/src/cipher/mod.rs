//! Encryption at rest: AES-256-GCM under keys that are derived for one writer and one purpose.
//! `FORMAT.md` has the bytes. No I/O, and no randomness except the seed of a [`Keyring`].
//!
//! Invariant: a derived key has one writer, which never uses a number twice. So no nonce repeats,
//! whatever is copied, restored or written again.
//!
//! - [`keyring`]: the data keys, and new salts. [`chunks`]: a file or an object in chunks.

pub mod chunks;
pub mod keyring;
#[cfg(test)]
mod tests;

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
pub use keyring::{DataKey, KeyId, Keyring};

pub const TAG_BYTES: usize = 16;
pub const LABEL_BYTES: usize = 24;

/// Identifies a derived key. Not secret; stored before the ciphertext.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Label {
    pub key: KeyId,
    pub salt: [u8; 16],
}

impl Label {
    pub fn encode(&self) -> [u8; LABEL_BYTES] {
        let mut bytes = [0; LABEL_BYTES];
        bytes[..8].copy_from_slice(&self.key.0.to_le_bytes());
        bytes[8..].copy_from_slice(&self.salt);
        bytes
    }

    /// The label at the start of `bytes`, and the rest.
    pub fn split(bytes: &[u8]) -> Option<(Label, &[u8])> {
        let (key, rest) = bytes.split_first_chunk()?;
        let (salt, rest) = rest.split_first_chunk()?;
        Some((Label { key: KeyId(u64::from_le_bytes(*key)), salt: *salt }, rest))
    }
}

/// A derived key.
pub struct Cipher {
    label: Label,
    key: LessSafeKey,
}

impl Cipher {
    /// `purpose` says what is encrypted, and whose it is.
    pub fn derive(key: &DataKey, salt: [u8; 16], purpose: &[&[u8]]) -> Cipher {
        let secret = Salt::new(HKDF_SHA256, &salt).extract(&key.bytes);
        let derived = secret.expand(purpose, &AES_256_GCM).expect("HKDF gives 32 bytes");
        Cipher { label: Label { key: key.id, salt }, key: LessSafeKey::new(derived.into()) }
    }

    pub fn label(&self) -> Label {
        self.label
    }

    /// Encrypts in place, and returns the tag. It covers `context` too.
    pub fn encrypt(&self, number: u64, context: &[u8], bytes: &mut [u8]) -> [u8; TAG_BYTES] {
        let tag = self.key.seal_in_place_separate_tag(nonce(number), Aad::from(context), bytes);
        let tag = tag.expect("nothing of 64 GiB is encrypted at once");
        tag.as_ref().try_into().expect("a tag of AES-GCM has 16 bytes")
    }

    /// Appends the plain bytes of `stored`, which ends with its tag.
    pub fn decrypt(
        &self,
        number: u64,
        context: &[u8],
        stored: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), CipherError> {
        let (bytes, tag) = stored.split_last_chunk::<TAG_BYTES>().ok_or(CipherError::Changed)?;
        let start = out.len();
        out.resize(start + bytes.len(), 0);
        let (nonce, context) = (nonce(number), Aad::from(context));
        self.key.open_separate_gather(nonce, context, bytes, tag, &mut out[start..]).map_err(|_| {
            out.truncate(start);
            CipherError::Changed
        })
    }

    /// A short secret with its label, under a key that encrypts nothing else.
    pub fn encrypt_once(self, secret: &[u8]) -> Vec<u8> {
        let mut out = [&self.label.encode()[..], secret].concat();
        let tag = self.encrypt(0, &[], &mut out[LABEL_BYTES..]);
        out.extend(tag);
        out
    }
}

fn nonce(number: u64) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[..8].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}

/// Why stored bytes are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CipherError {
    /// The data is encrypted, and the reader has no keys.
    NoKeys(KeyId),
    UnknownKey(KeyId),
    /// The data is plaintext, but encryption is required.
    Plain,
    /// Authentication failed.
    Changed,
}

impl CipherError {
    /// If true, the data may be intact, and must not be treated as corrupt.
    pub(crate) fn lacks_key(self) -> bool {
        matches!(self, CipherError::NoKeys(_) | CipherError::UnknownKey(_))
    }
}

impl fmt::Display for CipherError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CipherError::NoKeys(key) | CipherError::UnknownKey(key) => write!(
                f,
                "it is encrypted with the data key {key}, which is not here. Restore the \
                 keys.toml of its directory, from the same backup or a later one"
            ),
            CipherError::Plain => f.write_str(
                "it is not encrypted, unlike the rest. It comes from elsewhere, or is forged",
            ),
            CipherError::Changed => {
                f.write_str("it fails authentication: it was changed, cut or moved")
            }
        }
    }
}

impl std::error::Error for CipherError {}
