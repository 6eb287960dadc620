//! The flags of a migration.

use std::num::NonZeroU32;
use std::path::PathBuf;

use anyhow::{Context, Result};
use base::config::archive::parse_duration;
use base::machine::tls::TlsSettings;
use runtime::tls::client::Connector;

use crate::ctl::client::Server;
use crate::ctl::databases::DatabaseMap;
use crate::ctl::import::stores::Stores;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    pub source: SourceFlags,
    #[command(flatten)]
    pub map: DatabaseMap,
    /// Cut over as soon as the target has caught up
    #[arg(long)]
    pub cut_over: bool,
    /// Cut over once this file exists
    #[arg(long, value_name = "PATH", default_value = "cut-over", conflicts_with = "cut_over")]
    pub cut_over_file: PathBuf,
    /// Do not pause the source's writes at the cut-over; stop its clients yourself first
    #[arg(long)]
    pub no_pause: bool,
    /// Delete all keys and libraries of the target first; with --map-db, only the mapped databases
    #[arg(long)]
    pub flush_target: bool,
    /// Confirms --flush-target where the target's keys are not those of an unfinished migration
    #[arg(long, requires = "flush_target")]
    pub yes_delete_live_data: bool,
    /// Leave out keys that are too large, and indexes, aliases, dictionaries, compaction rules,
    /// users and libraries that cannot be copied
    #[arg(long)]
    pub skip_unsupported: bool,
    /// The source's name for PSYNC; or HOST:PORT=NAME, once for each node
    #[arg(long, value_name = "NAME", conflicts_with = "scan")]
    pub psync_command: Vec<String>,
    /// Follow by SCAN, DUMP and keyspace events, where PSYNC is forbidden
    #[arg(long)]
    pub scan: bool,
    /// The source forbids CONFIG GET, so verify its keyspace events by writing a probe key
    #[arg(long, requires = "scan")]
    pub trust_events: bool,
    /// Instead of SCAN, wait for these RDB files or s3:// objects, saved after this start
    #[arg(long, value_name = "FILE", num_args = 1.., requires = "scan")]
    pub snapshot: Vec<PathBuf>,
    /// Defer expiry times within this period; the longest stall that is tolerated [default: 10m]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub hold: Option<u64>,
    /// Rate limit in megabytes per second
    #[arg(long, value_name = "MB")]
    pub rate: Option<NonZeroU32>,
    #[command(flatten)]
    pub stores: Stores,
}

#[derive(clap::Args)]
pub struct SourceFlags {
    /// The source: a primary, or any node of a Redis Cluster
    #[arg(long, value_name = "HOST:PORT")]
    pub from: String,
    /// The user at the source, if not `default`
    #[arg(long, value_name = "USER")]
    from_user: Option<String>,
    /// That user's password; better in the environment
    #[arg(long, value_name = "PASSWORD", env = "QUORING_FROM_PASSWORD", hide_env_values = true)]
    from_password: Option<String>,
    /// Connect to the source with TLS; each of the next five flags implies it
    #[arg(long)]
    from_tls: bool,
    /// CA certificates for verifying the source [default: the system's]
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<String>,
    /// This client's certificate for the source
    #[arg(long, value_name = "FILE")]
    from_cert: Option<String>,
    /// Its key, unless that is in the same file; QUORING_FROM_KEY_FILE_PASS has its passphrase
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<String>,
    /// The name in the source's certificates, if it is not their host
    #[arg(long, value_name = "NAME")]
    from_sni: Option<String>,
    /// Accept any certificate of the source
    #[arg(long)]
    from_insecure: bool,
}

impl SourceFlags {
    pub fn server(&self) -> Result<Server> {
        let (host, port) = self.from.rsplit_once(':').context("--from must be HOST:PORT")?;
        let settings = TlsSettings {
            key_file: self.from_key.clone().or_else(|| self.from_cert.clone()).unwrap_or_default(),
            key_password: std::env::var("QUORING_FROM_KEY_FILE_PASS").unwrap_or_default(),
            cert_file: self.from_cert.clone().unwrap_or_default(),
            ca_file: self.from_cacert.clone().unwrap_or_default(),
            ..TlsSettings::default()
        };
        let named = [&self.from_cacert, &self.from_cert, &self.from_sni];
        let has_tls = self.from_tls || self.from_insecure || named.into_iter().any(Option::is_some);
        let connector = || Connector::new(&settings, self.from_sni.clone(), self.from_insecure);
        Ok(Server {
            host: host.trim_matches(['[', ']']).into(),
            port: port.parse().context("--from must be HOST:PORT")?,
            user: self.from_user.clone(),
            password: self.from_password.clone().filter(|text| !text.is_empty()),
            tls: has_tls.then(connector).transpose()?,
        })
    }
}
