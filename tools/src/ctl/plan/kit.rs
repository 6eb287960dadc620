//! The recovery kit: a directory with the plan, and one file for each secret.
//!
//! Invariant: a secret is generated only before the plan is first saved.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Error, Result, bail, ensure};
use base::acl::token::sigv4::hex;
use base::config::archive::Service;
use base::config::cluster::id_of_token;
use base::config::encryption::{Encryption, KeySource};
use base::config::nearest::nearest;
use base::config::{Config, Durability, settings};
use replication::cipher::{DataKey, KeyId};
use runtime::secrets::random_bytes;
use serde::{Deserialize, Serialize};
use storage::keys::wrapper::Wrapper;

use super::{bundle, credentials, files, parse_host};

pub(super) const DIRECTORY: &str = "kit";
pub(crate) const PLAN: &str = "plan.toml";
pub(crate) const PASSWORD: &str = "password";
pub(super) const TOKEN: &str = "cluster-token";
pub(crate) const DATA_KEY: &str = "data.key";
pub(crate) const CA_CERTIFICATE: &str = "ca.crt";
pub(crate) const CA_KEY: &str = "ca.key";
/// The directory of the nodes' certificates and keys.
pub(super) const NODES: &str = "nodes";

pub(crate) const ON_CALL_PASSWORD: &str = "on-call-password";
/// Exists while `apply` changes the cluster. It lists the settings that the operator has approved.
pub(crate) const APPLYING: &str = "applying";
/// A line with a host and a setting for each one that `apply` has yet to return to its default.
pub(crate) const DROPPED: &str = "dropped-settings";
/// The archives of planned standbys, which share the data key.
pub(crate) const STANDBYS: &str = "standbys";

pub(crate) const SECRETS: [&str; 3] = [PASSWORD, TOKEN, DATA_KEY];

/// The setting of a recovery that has not ended.
pub(crate) const AWAITS_RESTORE: &str = "awaits-restore";
pub(crate) const STANDBY_OF: &str = "standby-of";
pub(super) const READ_REPLICA: &str = "read-replica";

/// A new plan records these, so that a later release's defaults do not change it.
const DEFAULTS: [(&str, &str); 5] = [
    ("tls-port", "6379"),
    ("peer-port", "16379"),
    ("shards", "8"),
    ("tls-auth-clients", "no"),
    ("tls-auto-reload-interval", "10"),
];

const INSTRUCTIONS: &str = "\
# The recovery kit of a Quoring cluster. Whoever has this directory can read all its data.
# After the loss of the cluster, put it at quoring-plan/kit, and follow the output of:
#     quoring-ctl plan NEW-HOST… --recover --archive UNUSED-URL
";

pub(super) struct Kit(pub PathBuf);

pub(super) type Texts = BTreeMap<String, String>;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Plan {
    pub hosts: BTreeSet<String>,
    pub shared_names: BTreeSet<String>,
    pub archive: String,
    /// Those of lost clusters, oldest first.
    pub earlier_archives: Vec<String>,
    /// A recovery of this plan leaves the old cluster as it is.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drill: bool,
    pub settings: Texts,
    /// By host: the settings that take the place of the common ones there.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub host_settings: BTreeMap<String, Texts>,
}

/// The file with a secret's next value, while `apply` gives that to the cluster.
pub(super) fn pending(secret: &str) -> String {
    format!("{secret}.next")
}

pub(crate) fn new_secret() -> Result<String> {
    Ok(hex(&random_bytes::<32>().map_err(Error::msg)?))
}

impl Kit {
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.path(name).exists()
    }

    pub(super) fn read(&self, name: &str) -> Result<String> {
        let text = files::read(&self.path(name))?;
        ensure!(!text.is_empty(), "{} is empty", self.path(name).display());
        Ok(text)
    }

    pub(super) fn load(&self) -> Result<Option<Plan>> {
        if !self.has(PLAN) {
            return Ok(None);
        }
        for name in SECRETS.into_iter().chain([CA_CERTIFICATE]) {
            if let Err(error) = self.read(name) {
                bail!("{error}. Take it from a copy of the kit: a new one would not fit");
            }
        }
        files::read_toml(&self.path(PLAN)).map(Some)
    }

    pub(super) fn save(&self, plan: &Plan) -> Result<()> {
        files::supersede(&self.path(PLAN), &format!("{INSTRUCTIONS}\n{}", toml::to_string(plan)?))
    }

    pub(crate) fn create_secrets(&self) -> Result<()> {
        files::create_directory(&self.path(NODES))?;
        // A copy may have lost its modes.
        std::fs::set_permissions(&self.0, Permissions::from_mode(0o700))?;
        SECRETS.iter().try_for_each(|name| files::create(&self.path(name), new_secret))
    }

    /// People edit these files for a rotation, and a node would not start with a wrong one.
    pub(crate) fn check_secrets(&self) -> Result<()> {
        id_of_token(&self.read(TOKEN)?).map_err(Error::msg).context(TOKEN)?;
        let key = Some(KeySource::File(self.path(DATA_KEY).display().to_string()));
        let wrapper = Wrapper::of(&Encryption { key, ..Encryption::default() });
        let sample = DataKey { id: KeyId(1), bytes: [0; 32], made_s: 0 };
        wrapper.expect("it has a key").wrap(&sample).map(drop).map_err(Error::msg)
    }

    /// Returns the file to add to the kit, if any.
    pub(crate) fn check_credentials(&self, plan: &Plan, given: Option<&Path>) -> Result<Texts> {
        let service = plan.credentials_service();
        if let Some(path) = given {
            let text = credentials::read(service, path)?;
            return Ok([(credentials::file_name(service).into(), text)].into());
        }
        let has_role = plan.config()?.archive.s3.instance_metadata != "no";
        ensure!(
            Service::of(&plan.archive).is_none() || has_role || self.has_credentials(service),
            "the nodes need access to {}: give --archive-credentials FILE, or on that cloud's \
             machines --set archive-instance-metadata=yes",
            service.name()
        );
        Ok(Texts::new())
    }

    pub(super) fn has_credentials(&self, service: Service) -> bool {
        self.has(credentials::file_name(service))
    }
}

impl Plan {
    pub(super) fn new(archive: &str) -> Plan {
        let settings = DEFAULTS.map(|(name, value)| (name.into(), value.into())).into();
        Plan { archive: archive.into(), settings, ..Plan::default() }
    }

    pub(super) fn check(&self) -> Result<()> {
        ensure!(self.voters().next().is_some(), "name the machines: plan HOST… --archive URL");
        ensure!(!self.settings.contains_key(READ_REPLICA), "name read replicas by --read-replica");
        self.hosts.iter().chain(&self.shared_names).try_for_each(|it| parse_host(it).map(drop))?;
        ensure!(
            Service::of(&self.archive).is_some() || self.archive.starts_with('/'),
            "--archive must be {}, or an absolute path",
            Service::FORMS
        );
        for (host, settings) in &self.host_settings {
            ensure!(
                self.hosts.contains(host),
                "{host} has settings, and is not a host of the plan"
            );
            let is_shared = |name: &&String| {
                settings::find_cluster_row(name).is_some()
                    || DEFAULTS[..3].iter().any(|it| it.0 == *name)
            };
            if let Some(name) = settings.keys().find(is_shared) {
                bail!("{name} must be the same on all hosts");
            }
        }
        for name in self.settings.keys().chain(self.host_settings.values().flat_map(Texts::keys)) {
            ensure!(!bundle::RESERVED.contains(&&**name), "the plan decides the setting {name}");
            if !settings::is_known(name) {
                let similar = nearest(name, settings::rows().map(|row| row.name));
                let advice = similar.map(|it| format!("; did you mean '{it}'?"));
                bail!("unknown setting '{name}'{}", advice.unwrap_or_default());
            }
        }
        self.host_settings.values().try_for_each(|settings| config_of(settings).map(drop))?;
        let config = self.config()?;
        ensure!(config.durability == Durability::Sync, "a cluster needs durability sync");
        ensure!(
            config.peer_port != 0 && ![0, config.peer_port].contains(&config.tls.port),
            "tls-port and peer-port must be two ports other than 0"
        );
        ensure!(
            config.dir.is_absolute() || !self.settings.contains_key("dir"),
            "dir must be an absolute path"
        );
        Ok(())
    }

    pub(super) fn config(&self) -> Result<Config> {
        config_of(&self.settings)
    }

    /// The hosts that are not read replicas.
    pub(super) fn voters(&self) -> impl Iterator<Item = &String> {
        let config = |host| config_of(self.host_settings.get(host)?).ok();
        self.hosts
            .iter()
            .filter(move |host| config(*host).is_none_or(|it| !it.joins_as_read_replica))
    }

    /// HOST:PORT of each node. The voters come first, since only they can form the cluster.
    pub(super) fn addresses(&self, port: u16) -> Vec<String> {
        let read_replicas = self.hosts.iter().filter(|host| self.voters().all(|it| it != *host));
        self.voters().chain(read_replicas).map(|host| address(host, port)).collect()
    }

    /// The setting `join`. A cluster forms only when all nodes that it lists are up.
    pub(super) fn founders(&self) -> Result<String> {
        let port = self.config()?.peer_port;
        Ok(Vec::from_iter(self.voters().map(|host| address(host, port))).join(","))
    }

    /// The service for `--archive-credentials`. A standby may need them only for its source.
    pub(super) fn credentials_service(&self) -> Service {
        let source = || Service::of(self.settings.get(STANDBY_OF)?);
        Service::of(&self.archive).or_else(source).unwrap_or(Service::S3)
    }
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Reads settings as the server does.
pub(crate) fn config_of(values: &Texts) -> Result<Config> {
    let mut config = Config::default();
    let values = values.iter().map(|(name, value)| (name.clone(), value.clone().into_bytes()));
    settings::take_all(&mut config, values.collect()).map_err(Error::msg)?;
    Ok(config)
}

/// A value as CONFIG GET shows it. `None` if it is invalid, or if the server does not show it
/// alone.
pub(crate) fn read_as_server(name: &str, value: &str) -> Option<String> {
    let config = config_of(&[(name.into(), value.into())].into()).ok()?;
    let is_hidden = bundle::RESERVED.contains(&name);
    settings::find(name).filter(|_| !is_hidden).map(|setting| setting.shared_value(&config))
}
