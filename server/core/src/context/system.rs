//! A core's read-only copy of the system keyspace: users, function libraries and cluster settings.

use archive::standby::progress::Progress;
use archive::standby::role::Role;
use base::config::shared::node::NodeSettings;
use base::machine::io::ConnId;
use engine::keyspace::Shard;
use engine::system::Records;

use crate::mesh::system::Freshness;

#[derive(Default)]
pub struct SystemCopy {
    /// The committed records, as last sent by the coordinator core.
    pub released: Records,
    /// Shard 0's records with uncommitted changes, during an operation that may edit them.
    pub draft: Option<Records>,
    pub settings: NodeSettings,
    pub role: Role,
    /// Another database has replaced this primary, so its data is outdated.
    pub is_sealed: bool,
    /// Tracks whether this copy is up to date, and which revision all nodes have confirmed.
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
    /// Whether this is a standby, and the shard has only part of the source's data.
    pub(crate) fn is_loading(&self, shard: &Shard) -> bool {
        self.role.standby().is_some_and(|standby| match &shard.upstream {
            _ if self.role.is_loading => true,
            Some(position) => Progress::encodes_loading(position),
            None => standby.handover.is_none() && shard.key_count() == 0,
        })
    }

    /// The records that the running command sees.
    pub fn records(&self) -> &Records {
        self.draft.as_ref().unwrap_or(&self.released)
    }
}

impl super::Context {
    /// Call after the configuration has changed.
    pub(crate) fn reload_settings(&mut self) {
        self.config.raise_database_count(&self.system.released);
        let catalog = self.settings.catalog.clone();
        self.settings = engine::settings::Settings {
            catalog,
            tombstones_until_ms: self.settings.tombstones_until_ms,
            backfill_spare_bytes: self.settings.backfill_spare_bytes,
            ..self.config.engine_settings().with_blocking(engine::tier::Blocking::Never)
        };
    }

    /// Call after the records that commands see have changed.
    pub(crate) fn refresh_catalog(&mut self) {
        self.settings.tombstones_until_ms =
            engine::system::tombstones::until_ms(self.system.records());
        if let Some(catalog) = self.settings.catalog.updated(self.system.records()) {
            self.settings.catalog = catalog.into();
        }
    }

    /// Switches commands back to the committed records. Returns the draft.
    pub(crate) fn close_draft(&mut self) -> Option<Records> {
        self.system.draft.take().inspect(|_| self.refresh_catalog())
    }
}
