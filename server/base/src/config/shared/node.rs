//! One node's side of the cluster settings. Every core has a copy.

use replication::fault::{Fault, is_planted};

use super::{
    ARCHIVE, ARCHIVE_ROUTE, ClusterSettings, ENCRYPTION_REQUIRED, MAXMEMORY, Report, Values,
    default_of, value_in,
};
use crate::acl::password::Hash;
use crate::acl::table::Users;
use crate::config::Config;
use crate::config::settings::{PASSWORD, cluster_rows};

#[derive(Default)]
pub struct NodeSettings {
    /// As of the committed system records.
    pub cluster: ClusterSettings,
    /// From the file, flags and environment, without defaults.
    file: Values,
}

impl NodeSettings {
    /// `config` must be unchanged since startup.
    pub fn new(config: &Config) -> NodeSettings {
        let all = cluster_rows().map(|row| (row.name.to_owned(), row.shared_value(config)));
        let file = all.filter(|(name, value)| value != default_of(name)).collect();
        NodeSettings { cluster: ClusterSettings::default(), file }
    }

    /// CONFIG REWRITE has written the current values. Flags still override the file.
    pub fn on_rewritten(&mut self, config: &Config) {
        let written = cluster_rows().filter(|row| config.rewrites(row));
        for row in written.filter(|row| !config.told.own.flag_names.contains(&row.name)) {
            self.file.insert(row.name.into(), row.shared_value(config));
        }
        self.file.retain(|name, value| value != default_of(name));
    }

    /// Puts the cluster's values into the configuration. Returns the changes.
    pub fn apply(&self, config: &mut Config) -> Vec<(&'static str, String)> {
        let mut changes = Vec::new();
        for row in cluster_rows().filter(|row| row.name != PASSWORD) {
            if let Some(value) = self.effective(config, row.name)
                && value != row.shared_value(config)
                && !is_planted(Fault::SettingsIgnored)
                && row.take(config, value.as_ref()).is_ok()
            {
                changes.push((row.name, value));
            }
        }
        changes
    }

    /// A password in a node's file applies there until CONFIG SET replaces it, so a rolling restart
    /// can change it. A node without one uses the cluster's.
    pub fn apply_password(&self, config: &mut Config, users: &mut Users) {
        let Some(shared) = self.cluster.value(PASSWORD) else { return };
        let (own, typed) = (value_in(&self.file, PASSWORD), config.requirepass.as_deref());
        let is_local =
            config.is_local(PASSWORD) && typed.is_some() && !config.told.own.is_password_outdated;
        if is_local {
            return;
        }
        let holds = !own.is_empty() && !self.cluster.has_replaced(PASSWORD, own);
        let digits = if holds { own } else { shared };
        let hash = Hash::parse(digits.as_bytes());
        config.told.own.is_password_outdated = typed.map(Hash::of) != hash;
        users.share_requirepass(hash, self.cluster.password_changes.filter(|_| digits == shared));
    }

    pub fn report(&self, config: &Config, lacks_archive: bool) -> Report {
        let mut report = Report {
            file: self.file.clone(),
            zone: config.discovery.zone.clone(),
            encrypts: config.encryption.is_on(),
            ..Report::default()
        };
        if !self.cluster.is_complete || !config.told.own.local_settings.is_empty() {
            for row in cluster_rows() {
                let value = row.shared_value(config);
                if config.is_local(row.name) {
                    report.local.insert(row.name.into(), value);
                } else if self.cluster.value(row.name).is_none()
                    && value != value_in(&self.file, row.name)
                {
                    report.changed.insert(row.name.into(), value);
                }
            }
        }
        let limit = self.effective(config, MAXMEMORY);
        let lacks = [
            (ARCHIVE, lacks_archive || !config.archive.is_on() && self.cluster.archive().is_some()),
            (ENCRYPTION_REQUIRED, config.encryption.is_required() && !report.encrypts),
            (MAXMEMORY, limit.is_some_and(|it| Some(&*it) != self.cluster.value(MAXMEMORY))),
        ];
        report.unmet = lacks.iter().filter(|it| it.1).map(|it| it.0.into()).collect();
        report
    }

    /// The value in effect at this node. `None`: the node decides.
    fn effective(&self, config: &Config, name: &str) -> Option<String> {
        let value = self.cluster.value(name).filter(|_| !config.is_local(name))?;
        let own = value_in(&self.file, name);
        let at_most = |most: u64| Some(value.parse::<u64>().ok()?.min(most).to_string());
        let names_archive = || {
            config.is_local(ARCHIVE)
                || self.cluster.value(ARCHIVE) == Some(value_in(&self.file, ARCHIVE))
        };
        match name {
            MAXMEMORY => at_most(
                config.told.own.memory_possible_bytes.unwrap_or(u64::MAX).max(own.parse().ok()?),
            ),
            "maxclients" => at_most(config.clients_possible as u64),
            _ if ARCHIVE_ROUTE.contains(&name) && names_archive() => Some(own.into()),
            _ => Some(value.into()),
        }
    }
}
