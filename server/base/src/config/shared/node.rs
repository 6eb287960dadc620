//! One node's side of the cluster settings. Every core has a copy.

use archive::standby::role::{Role, TIERING_RECORD};
use engine::system::{Records, Section};
use engine::tier::Mode;
use faults::Fault;

use super::{
    ARCHIVE, ARCHIVE_CONNECTION, ClusterSettings, ENCRYPTION_REQUIRED, Electorate, MAXMEMORY, OFF,
    Order, RECORD, Report, Standalone, TIERING, Values, default_of, is_protection,
    value_or_default,
};
use crate::acl::password::Hash;
use crate::acl::table::Users;
use crate::config::settings::{PASSWORD, cluster_rows};
use crate::config::{Config, Durability};

#[derive(Default)]
pub struct NodeSettings {
    /// As of the committed system records.
    pub cluster: ClusterSettings,
    /// From the file, flags and environment, without defaults.
    file: Values,
    /// Passwords whose text peers have sent, the newest last. One may match the cluster's hash.
    offered_passwords: Vec<Vec<u8>>,
    has_inherited_tiering: bool,
    /// The configuration has `durability interval`.
    is_file_unsynced: bool,
}

/// Concurrent changes of the password, and the current one.
const OFFERED_PASSWORDS_MAX: usize = 8;

impl NodeSettings {
    /// `config` must be unchanged since startup.
    pub fn new(config: &Config) -> NodeSettings {
        let all =
            cluster_rows().map(|setting| (setting.name.to_owned(), setting.shared_value(config)));
        let mut file: Values = all.filter(|(name, value)| value != default_of(name)).collect();
        if config.adopts_tiering {
            file.remove(TIERING);
        }
        let is_file_unsynced = config.durability == Durability::Interval;
        NodeSettings { file, is_file_unsynced, ..NodeSettings::default() }
    }

    /// Takes the settings from committed records. A standalone server reads them once, since it
    /// decides in memory and stores the result afterwards.
    pub fn load(&mut self, config: &mut Config, records: &Records, public_id: u128, node: u64) {
        let record = records.get(Section::Settings, RECORD).map(|record| &record[..]);
        let decode = || ClusterSettings::decode(record, public_id);
        if config.has_port_for_nodes() {
            // A server that has just grown may have stored nothing yet.
            if record.is_some() || !self.cluster.is_complete {
                self.cluster = decode();
            }
        } else if !self.cluster.is_complete {
            self.cluster = decode();
            self.start_standalone(config, node);
        }
        self.cluster.inherit_password(records);
    }

    fn start_standalone(&mut self, config: &mut Config, node: u64) {
        self.cluster.retain_nodes(|other| other == node);
        let (stored, copy_id) = (self.cluster.standalone.take(), &config.archive.policy.copy_id);
        if stored.as_ref().is_none_or(|stored| stored.copy_id != *copy_id) {
            let is_of_archive = |name: &str| name == ARCHIVE || ARCHIVE_CONNECTION.contains(&name);
            self.cluster.entries.retain(|name, _| !is_of_archive(name));
        }
        let is_synced = self.is_file_unsynced && stored.is_some_and(|stored| stored.is_synced);
        self.cluster.standalone = Some(Standalone { copy_id: copy_id.clone(), is_synced });
        if is_synced {
            config.durability = Durability::Sync;
        }
        self.decide_alone(config, node, &Order::new(), 0);
    }

    /// At a standalone server: does what a leader does with a report and an order.
    pub fn decide_alone(
        &mut self,
        config: &Config,
        node: u64,
        order: &Order,
        password_changes: u64,
    ) {
        let last_id = self.cluster.nodes.get(&node).map_or(0, |report| report.order);
        let report = Report { order: last_id ^ 1, unmet: Vec::new(), ..self.report(config, false) };
        let electorate = Electorate { voters: vec![node], is_upgraded: false };
        self.cluster.submit((node, report), order, &electorate, password_changes);
        self.cluster.reconcile(&electorate);
        if let Some(standalone) = &mut self.cluster.standalone {
            standalone.is_synced = self.is_file_unsynced && config.durability == Durability::Sync;
        }
    }

    /// Whether a restart would lose something, if a standalone server did not store its settings.
    pub fn are_worth_storing(&self) -> bool {
        let mut entries = self.cluster.entries.iter();
        entries.any(|(name, entry)| entry.is_ordered || is_protection(name, &entry.value))
            || self.cluster.standalone.as_ref().is_some_and(|standalone| standalone.is_synced)
    }

    /// CONFIG REWRITE has written the current values. Flags still override the file.
    pub fn on_rewritten(&mut self, config: &Config) {
        let written = cluster_rows().filter(|setting| config.rewrites(setting));
        for setting in
            written.filter(|setting| !config.overrides.flag_names.contains(&setting.name))
        {
            self.file.insert(setting.name.into(), setting.shared_value(config));
        }
        self.file.retain(|name, value| value != default_of(name));
        if !config.overrides.flag_names.contains(&"durability") {
            self.is_file_unsynced = config.durability == Durability::Interval;
        }
    }

    /// Puts the cluster's values into the configuration. Returns the changes.
    pub fn apply(&self, config: &mut Config) -> Vec<(&'static str, String)> {
        config.adopts_tiering &= config.tiering.mode != Mode::No
            && self.cluster.value(TIERING).is_none_or(|it| it == OFF);
        let mut changes = Vec::new();
        for setting in cluster_rows().filter(|setting| setting.name != PASSWORD) {
            if let Some(value) = self.effective_value(config, setting.name)
                && value != setting.shared_value(config)
                && !Fault::SettingsIgnored.is_injected()
                && setting.apply(config, value.as_ref()).is_ok()
            {
                changes.push((setting.name, value));
            }
        }
        changes
    }

    /// Turns tiering on at a present or former standby with a limit, if its source has tiering.
    /// It happens once per start, so CONFIG SET can undo it. Returns whether the mode has changed.
    pub fn inherit_tiering(&mut self, config: &mut Config, records: &Records) -> bool {
        let is_due = !self.has_inherited_tiering
            && config.maxmemory_bytes > 0
            && !config.is_local(TIERING)
            && records.get(Section::Settings, TIERING_RECORD).is_some()
            && Role::of(records).is_some();
        self.has_inherited_tiering |= is_due;
        is_due && config.adopt_tiering()
    }

    /// Keeps a password that is, or may become, the cluster's. The cluster stores only its hash,
    /// and CONFIG GET and CONFIG REWRITE need the text.
    pub fn offer_password(&mut self, password: &[u8]) {
        self.offered_passwords.retain(|it| it != password);
        if self.offered_passwords.len() == OFFERED_PASSWORDS_MAX {
            self.offered_passwords.remove(0);
        }
        self.offered_passwords.push(password.into());
    }

    /// The password that CONFIG SET has given the cluster, if this node has its text.
    pub fn ordered_password<'a>(&self, config: &'a Config) -> Option<&'a [u8]> {
        let shared = self.cluster.password_changes.and(self.cluster.value(PASSWORD))?;
        config.requirepass.as_deref().filter(|it| Hash::of(it).to_string() == shared)
    }

    /// A password in a node's file applies there until CONFIG SET replaces it, so a rolling restart
    /// can change it. A node without one uses the cluster's, and so does one that joins with
    /// another.
    pub fn apply_password(&self, config: &mut Config, users: &mut Users) {
        let Some(shared) = self.cluster.value(PASSWORD) else { return };
        let file_value = value_or_default(&self.file, PASSWORD);
        let plaintext = config.requirepass.as_deref();
        let is_local = config.is_local(PASSWORD)
            && plaintext.is_some()
            && !config.overrides.is_password_outdated;
        if is_local {
            return;
        }
        let node = config.cluster.as_ref().map(|cluster| cluster.node.0);
        let file_applies = !file_value.is_empty()
            && !self.cluster.overrides_file_value(PASSWORD, file_value)
            && !node.is_some_and(|node| self.cluster.is_foreign_password(node, file_value));
        let hash_hex = if file_applies { file_value } else { shared };
        let hash = Hash::parse(hash_hex.as_bytes());
        let offered = self.offered_passwords.iter().find(|it| Some(Hash::of(it)) == hash);
        if !config.is_local(PASSWORD) && (offered.is_some() || hash.is_none()) {
            config.requirepass = offered.cloned();
        }
        config.overrides.is_password_outdated = config.requirepass.as_deref().map(Hash::of) != hash;
        users.set_cluster_requirepass(
            hash,
            self.cluster.password_changes.filter(|_| hash_hex == shared),
        );
    }

    pub fn report(&self, config: &Config, lacks_archive: bool) -> Report {
        let mut report = Report {
            file: self.file.clone(),
            zone: config.discovery.zone.clone(),
            encrypts: config.encryption.is_on(),
            // Nodes that only follow each other's reports would never turn it off.
            has_tiering: config.tiering.mode != Mode::No
                && (config.is_local(TIERING) || self.configured_tiering(config) != Some(OFF)),
            ..Report::default()
        };
        if !self.cluster.is_complete || !config.overrides.local_settings.is_empty() {
            for setting in cluster_rows() {
                let value = setting.shared_value(config);
                if config.is_local(setting.name) {
                    report.local.insert(setting.name.into(), value);
                } else if self.cluster.value(setting.name).is_none()
                    && value != value_or_default(&self.file, setting.name)
                {
                    report.changed.insert(setting.name.into(), value);
                }
            }
        }
        if config.adopts_tiering {
            report.changed.insert(TIERING.into(), config.tiering.mode.name().into());
        }
        let limit = self.effective_value(config, MAXMEMORY);
        let unmet = [
            (ARCHIVE, lacks_archive || !config.archive.is_on() && self.cluster.archive().is_some()),
            (ENCRYPTION_REQUIRED, config.encryption.is_required() && !report.encrypts),
            (MAXMEMORY, limit.is_some_and(|it| Some(&*it) != self.cluster.value(MAXMEMORY))),
        ];
        report.unmet = unmet.iter().filter(|it| it.1).map(|it| it.0.into()).collect();
        report
    }

    /// The value in effect at this node. `None`: the node decides.
    fn effective_value(&self, config: &Config, name: &str) -> Option<String> {
        let value = self.cluster.value(name).filter(|_| !config.is_local(name))?;
        let file_value = value_or_default(&self.file, name);
        let capped = |max: u64| Some(value.parse::<u64>().ok()?.min(max).to_string());
        let has_archive_config = || {
            config.is_local(ARCHIVE)
                || self.cluster.value(ARCHIVE) == Some(value_or_default(&self.file, ARCHIVE))
        };
        match name {
            MAXMEMORY if self.cluster.standalone.is_none() => capped(
                config
                    .overrides
                    .maxmemory_cap_bytes
                    .unwrap_or(u64::MAX)
                    .max(file_value.parse().ok()?),
            ),
            TIERING => match self.configured_tiering(config)? {
                OFF if self.is_tiering_in_use(config) => Some(Mode::Yes.name().into()),
                mode => Some(mode.into()),
            },
            "maxclients" => capped(config.clients_possible as u64),
            _ if ARCHIVE_CONNECTION.contains(&name) && has_archive_config() => {
                Some(file_value.into())
            }
            _ => Some(value.into()),
        }
    }

    fn configured_tiering(&self, config: &Config) -> Option<&str> {
        let adopted = config.adopts_tiering.then_some(Mode::Yes.name());
        self.cluster.tiering_of_file(&self.file).or(adopted).or(self.cluster.value(TIERING))
    }

    /// Whether some node's data needs tiering, or a node has it without the cluster's value, as in
    /// version 0.4.
    fn is_tiering_in_use(&self, config: &Config) -> bool {
        let limit = self.effective_value(config, MAXMEMORY).and_then(|it| it.parse().ok());
        let limit_bytes = limit.unwrap_or(config.maxmemory_bytes);
        self.cluster.nodes.values().any(|report| {
            report.has_tiering && !report.local.contains_key(TIERING)
                || report.exceeded_limit.is_some_and(|it| (1..=it).contains(&limit_bytes))
        })
    }
}
