//! A core's read-only copy of the system keyspace: users, function libraries and cluster settings.

use base::config::shared::node::NodeSettings;
use base::machine::io::ConnId;
use engine::system::Records;

use crate::mesh::system::Freshness;

#[derive(Default)]
pub struct SystemCopy {
    /// The committed records, as last sent by the coordinator core.
    pub released: Records,
    /// The first shard's own records, during an operation that may change them.
    pub draft: Option<Records>,
    pub settings: NodeSettings,
    pub currency: Freshness,
    pub unconfirmed: Vec<Unconfirmed>,
}

/// A reply that waits until all nodes have a revision.
pub struct Unconfirmed {
    pub revision: u64,
    pub conn: ConnId,
    pub ticket: u64,
}

impl SystemCopy {
    /// The records that the running command sees.
    pub fn records(&self) -> &Records {
        self.draft.as_ref().unwrap_or(&self.released)
    }
}

impl super::Context {
    /// Call after the configuration has changed.
    pub(crate) fn reload_settings(&mut self) {
        let catalog = self.settings.catalog.clone();
        self.settings = engine::settings::Settings {
            catalog,
            backfill_room_bytes: self.settings.backfill_room_bytes,
            ..self.config.engine_settings()
        };
    }

    /// Call after the records that commands see have changed.
    pub(crate) fn follow_catalog(&mut self) {
        if let Some(catalog) = self.settings.catalog.updated(self.system.records()) {
            self.settings.catalog = catalog.into();
        }
    }

    /// Commands see the released records again. Returns the draft.
    pub(crate) fn close_draft(&mut self) -> Option<Records> {
        self.system.draft.take().inspect(|_| self.follow_catalog())
    }
}
