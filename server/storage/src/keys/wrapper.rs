//! The key-encrypting key. It is fetched for each use, so a replaced file or token applies at once.
//!
//! Invariant: only settings choose a file, command or server. Stored data never does.

use std::path::Path;

use base::config::encryption::{Encryption, KeySource};
use base64::prelude::{BASE64_STANDARD, Engine};
use replication::cipher::{DataKey, KeyId};
use serde::{Deserialize, Serialize};

use super::kms::Kms;
pub use super::kms::read_reply as read_kms_reply;
use super::local::LocalKeys;
use super::provider::Provider;
use super::vault::Vault;
pub use super::vault::read_reply as read_vault_reply;

/// Encoded size of a data key with its id and creation time.
pub(super) const KEY_BYTES: usize = 48;

/// A data key as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wrapped {
    pub id: String,
    /// The key-encrypting key's name.
    pub by: String,
    /// In Base64.
    pub wrapped: String,
}

#[derive(Clone)]
pub struct Wrapper {
    key: KeySource,
    previous: Option<KeySource>,
    instance_metadata: String,
}

impl Wrapper {
    pub fn of(settings: &Encryption) -> Option<Wrapper> {
        let previous = settings.previous_key.clone();
        let instance_metadata = settings.instance_metadata.clone();
        Some(Wrapper { key: settings.key.clone()?, previous, instance_metadata })
    }

    /// Wraps a key and tests unwrapping it: a service may allow encryption but deny decryption.
    pub fn wrap(&self, key: &DataKey) -> Result<Wrapped, String> {
        let wrap = || {
            let (provider, secret) = (self.provider(&self.key)?, encode_key(key));
            let (wrapped, name) = provider.wrap(&secret)?;
            if provider.unwrap(&wrapped)? != secret {
                return Err("it does not unwrap what it has wrapped".into());
            }
            let by = name.map_or(self.key.to_string(), |name| format!("{} ({name})", self.key));
            Ok(Wrapped { id: key.id.to_string(), by, wrapped: BASE64_STANDARD.encode(wrapped) })
        };
        wrap().map_err(|cause: String| format!("the encryption key {}: {cause}", self.key))
    }

    /// Also returns whether the current key-encrypting key wrapped it.
    pub fn unwrap(&self, stored: &Wrapped) -> archive::Result<(DataKey, bool)> {
        let wrapped = BASE64_STANDARD.decode(&stored.wrapped).unwrap_or_default();
        let mut text = format!("It needs the key {}", stored.by.escape_debug());
        for (position, source) in [&self.key].into_iter().chain(&self.previous).enumerate() {
            let unwrap = |provider: Box<dyn Provider>| {
                let key = decode_key(&provider.unwrap(&wrapped)?);
                let key = key.filter(|key| key.id.to_string() == stored.id);
                let is_current = position == 0 && provider.is_current(&wrapped, &stored.by);
                Ok((key.ok_or("it unwraps another data key")?, is_current))
            };
            match self.provider(source).and_then(unwrap) {
                Ok(found) => return Ok(found),
                Err(cause) => text += &format!(". {source} fails: {cause}"),
            }
        }
        let remedy = ". A key that was replaced goes into --encryption-previous-key";
        let text = if self.previous.is_none() { text + remedy } else { text };
        Err(archive::Error::new(archive::ErrorKind::WrongKey, text))
    }

    /// Warns if the key file is in the data directory or world-readable.
    pub(crate) fn warn_of_place(&self, directory: &Path) {
        use std::os::unix::fs::PermissionsExt;
        let KeySource::File(file) = &self.key else { return };
        let Ok(path) = std::fs::canonicalize(file) else { return };
        if directory.canonicalize().is_ok_and(|directory| path.starts_with(directory)) {
            tracing::warn!(
                "the encryption key file is inside the data directory, so copies of the data \
                 include the key: move {file} elsewhere"
            );
        }
        if path
            .metadata()
            .is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o004 != 0)
        {
            tracing::warn!("the encryption key file is world-readable: chmod 600 {file}");
        }
    }

    fn provider(&self, source: &KeySource) -> Result<Box<dyn Provider>, String> {
        Ok(match source {
            KeySource::File(path) => Box::new(LocalKeys::of_file(path.as_ref())?),
            KeySource::Command(line) => Box::new(LocalKeys::of_command(line)?),
            KeySource::Vault(location) => Box::new(Vault::new(location)?),
            KeySource::AwsKms(key) => Box::new(Kms::new(key, &self.instance_metadata)?),
        })
    }
}

pub(super) fn encode_key(key: &DataKey) -> Vec<u8> {
    [&key.id.0.to_le_bytes()[..], &key.made_s.to_le_bytes(), &key.bytes].concat()
}

pub(super) fn decode_key(bytes: &[u8]) -> Option<DataKey> {
    let (id, rest) = bytes.split_first_chunk()?;
    let (made_s, bytes) = rest.split_first_chunk()?;
    let (id, made_s) = (KeyId(u64::from_le_bytes(*id)), i64::from_le_bytes(*made_s));
    Some(DataKey { id, made_s, bytes: bytes.try_into().ok()? })
}
