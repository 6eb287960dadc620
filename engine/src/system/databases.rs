//! The record with the number of databases. It only rises, so no key is ever out of reach
//! (ADR 132).

use super::{Edit, Records, Section};
use crate::effect::decode::{Change, Effect};
use crate::limits::{DATABASES_MAX, DATABASES_MIN};
use crate::number::parse_i64;

/// Its name in the section of settings. It is absent while there are [`DATABASES_MIN`].
pub const RECORD: &[u8] = b"databases";

/// The record of the databases that are closed to applications (ADR 133).
pub const CLOSED_RECORD: &[u8] = b"closed-databases";

pub fn count(records: &Records) -> usize {
    let stored = records.get(Section::Settings, RECORD).and_then(|digits| parse_i64(digits));
    stored.unwrap_or(0).clamp(DATABASES_MIN as i64, DATABASES_MAX as i64) as usize
}

/// `None` if the records have that many databases already.
pub fn raise(records: &Records, wanted: usize) -> Option<Edit> {
    (wanted > count(records)).then(|| (RECORD.into(), Some(wanted.to_string().as_bytes().into())))
}

/// The cluster version that brings these records and the databases above 15.
pub(crate) const CLUSTER_VERSION: u16 = 12;

/// Whether an effect needs [`CLUSTER_VERSION`].
pub(crate) fn is_needed_by(effect: &Effect<'_>) -> bool {
    match effect.change {
        Change::System(_) => {
            effect.db == Section::Settings as u16 && [RECORD, CLOSED_RECORD].contains(&effect.key)
        }
        Change::SwapDatabases { other } if other >= DATABASES_MIN as u64 => true,
        _ => usize::from(effect.db) >= DATABASES_MIN,
    }
}
