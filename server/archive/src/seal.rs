//! The seal that a forced promotion or a recovery leaves in the old archive. It is never removed.

use serde::{Deserialize, Serialize};

use crate::Result;
use crate::store::ObjectStore;

/// Plain JSON, also in an encrypted archive.
pub const SEAL: &str = "seal";
const SUCCESSOR: &str = "successor";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// The cut at which the standby took over. Only the old primary has later entries.
    pub cut: u64,
    pub time_ms: i64,
    /// Identifies that standby.
    pub by: u64,
}

impl Seal {
    pub fn fetch(store: &dyn ObjectStore) -> Result<Option<Seal>> {
        let seal = store.get(SEAL, None)?.map(|bytes| serde_json::from_slice(&bytes));
        seal.transpose().map_err(|error| format!("the object {SEAL} is invalid: {error}").into())
    }

    /// Returns the seal that the archive has afterwards, which may be another standby's.
    pub fn create(self, store: &dyn ObjectStore) -> Result<Option<Seal>> {
        store.create(SEAL, &serde_json::to_vec(&self).expect("a seal is plain data"))?;
        Seal::fetch(store)
    }

    /// As [`Seal::create`], for a recovery. It also names the new cluster's archive.
    pub fn create_for(self, store: &dyn ObjectStore, successor: &str) -> Result<()> {
        let mut object = serde_json::to_value(self).expect("a seal is plain data");
        object[SUCCESSOR] = successor.into();
        store.create(SEAL, object.to_string().as_bytes()).map(drop)
    }

    /// The archive in which the database continues, if the seal names one.
    pub fn successor(store: &dyn ObjectStore) -> Result<Option<String>> {
        let object = store.get(SEAL, None)?.and_then(|it| serde_json::from_slice(&it).ok());
        let object: serde_json::Value = object.unwrap_or_default();
        Ok(object[SUCCESSOR].as_str().filter(|it| !it.is_empty()).map(String::from))
    }
}
