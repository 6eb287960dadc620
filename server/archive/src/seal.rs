//! The seal that a forced promotion leaves in the old primary's archive. It is never removed.

use serde::{Deserialize, Serialize};

use crate::Result;
use crate::store::ObjectStore;

/// Plain JSON, also in an encrypted archive.
pub const SEAL: &str = "seal";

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
        seal.transpose().map_err(|error| format!("the object {SEAL} is invalid: {error}"))
    }

    /// Returns the seal that the archive has afterwards, which may be another standby's.
    pub fn create(self, store: &dyn ObjectStore) -> Result<Option<Seal>> {
        store.create(SEAL, &serde_json::to_vec(&self).expect("a seal is plain data"))?;
        Seal::fetch(store)
    }
}
