//! The state of a database that a restore or a copy has not yet filled (ADR 109), and of single
//! databases that are closed (ADR 133). The server and the tools share these names.

use std::collections::BTreeMap;

use engine::system::{Records, Section};

/// The system record. It names the unfinished work, and is empty once that work has ended.
pub const RECORD: &[u8] = b"loading";

/// The work of a database that was created with `awaits-restore`, until a tool begins to fill it.
pub const AWAITED_RESTORE: &str = "an awaited restore";

/// A client with this name is served while the database is incomplete.
pub const LOADER_NAME: &str = "quoring-loader";

/// The unfinished work. `awaits_restore` applies only until the record is first written.
pub fn unfinished_work(records: &Records, awaits_restore: bool) -> Option<&[u8]> {
    let initial = awaits_restore.then_some(AWAITED_RESTORE.as_bytes());
    let stored = records.get(Section::Settings, RECORD).map(|work| &work[..]);
    stored.or(initial).filter(|work| !work.is_empty())
}

/// The databases that an import or a migration is filling, each with the name of that work.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClosedDatabases(pub BTreeMap<u16, String>);

impl ClosedDatabases {
    pub fn of(records: &Records) -> ClosedDatabases {
        let record = records.get(Section::Settings, engine::system::databases::CLOSED_RECORD);
        ClosedDatabases(record.and_then(|it| serde_json::from_slice(it).ok()).unwrap_or_default())
    }

    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(&self.0).expect("its keys are numbers")
    }
}
