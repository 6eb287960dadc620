//! One node's settings and secrets, as a TOML file. It has no key of the authority or another node.

use std::net::IpAddr;
use std::path::Path;

use anyhow::Result;
use base::config::archive::Service;
use serde::{Deserialize, Serialize};

use super::kit::{AWAITS_RESTORE, DATA_KEY, Kit, PASSWORD, Plan, READ_REPLICA, TOKEN, Texts};
use super::{certificates, credentials};

pub(super) const CERTIFICATE: &str = "tls.crt";
pub(crate) const TLS_KEY: &str = "tls.key";

/// The settings that `--set` may not name.
pub(super) const RESERVED: [&str; 12] = [
    "advertise",
    "archive",
    "cluster-token",
    "encryption-key",
    "join",
    "node",
    "node-name",
    "nodes",
    "port",
    "requirepass",
    "tls-cert-file",
    "tls-key-file",
];

/// These matter only at a node's first start.
pub(crate) const NOT_COMPARED: [&str; 4] = [AWAITS_RESTORE, READ_REPLICA, "shards", "standby-of"];
/// A restart of one node with another value would cut it off from its data or its cluster.
pub(super) const FIXED: [&str; 5] =
    ["dir", "durability", "election-timeout-ms", "peer-port", "tls-port"];

/// `files` comes last and ends in a required field, so a truncated bundle does not parse.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Bundle {
    pub host: String,
    /// For `apply`: the settings that the plan had, and no longer has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<String>,
    pub settings: Texts,
    pub files: Files,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Files {
    aws_credentials: Option<String>,
    google_credentials: Option<String>,
    azure_credentials: Option<String>,
    pub certificate: String,
    pub tls_key: String,
    pub data_key: String,
}

impl Files {
    pub(super) fn credentials(&self) -> impl Iterator<Item = (Service, &String)> {
        let all = [&self.aws_credentials, &self.google_credentials, &self.azure_credentials];
        credentials::by_service(all)
    }
}

impl Bundle {
    pub(super) fn of(kit: &Kit, plan: &Plan, host: &str) -> Result<Bundle> {
        let bind = match host.parse::<IpAddr>() {
            Ok(address) if address.is_loopback() => host,
            Ok(IpAddr::V6(_)) => "::",
            _ if host == "localhost" => "127.0.0.1",
            Ok(IpAddr::V4(_)) => "0.0.0.0",
            // A name may have either family, or both. A machine without IPv6 skips the second.
            _ => "0.0.0.0 -::*",
        };
        let own = [
            ("bind", bind),
            ("port", "0"),
            ("advertise", host),
            ("join", &plan.founders()?),
            ("requirepass", &kit.read(PASSWORD)?),
            ("cluster-token", &kit.read(TOKEN)?),
            ("archive", &plan.archive),
            ("archive-rehearse-every", "1d"),
        ];
        let mut settings = Texts::from(own.map(|(name, value)| (name.into(), value.into())));
        settings.extend(plan.settings.clone());
        settings.extend(plan.host_settings.get(host).cloned().unwrap_or_default());
        let [certificate, tls_key] = certificates::files_of(host);
        let read = |service| {
            let name = credentials::file_name(service);
            kit.has(name).then(|| kit.read(name)).transpose()
        };
        let files = Files {
            aws_credentials: read(Service::S3)?,
            google_credentials: read(Service::Google)?,
            azure_credentials: read(Service::Azure)?,
            certificate: kit.read(&certificate)?,
            tls_key: kit.read(&tls_key)?,
            data_key: kit.read(DATA_KEY)?,
        };
        Ok(Bundle { host: host.into(), dropped: Vec::new(), settings, files })
    }

    /// All settings, for a node with its files in `directory`.
    pub(crate) fn settings_in(&self, directory: &Path, default_data: &Path) -> Texts {
        let path = |name| directory.join(name).display().to_string();
        let paths = [
            ("dir", default_data.display().to_string()),
            ("tls-cert-file", path(CERTIFICATE)),
            ("tls-key-file", path(TLS_KEY)),
            ("encryption-key", format!("file:{}", path(DATA_KEY))),
        ];
        let paths = paths.map(|(name, value)| (name.into(), value));
        paths.into_iter().chain(self.settings.clone()).collect()
    }
}
