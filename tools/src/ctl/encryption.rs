//! The flags that name a key-encrypting key, and `quoring-ctl encryption`.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Error, Result, anyhow};
use base::config::archive::parse_instance_metadata;
use base::config::encryption::{Encryption, KeySource};
use replication::cipher::Keyring;
use runtime::secrets::forbid_core_dumps;

use super::client::{Server, command};
use super::owner::write_as_owner_of;
use super::server_flags::ServerFlags;

#[derive(clap::Subcommand)]
pub enum Action {
    /// Create a new data key for future writes
    Rotate(ServerFlags),
    /// Rewrap the data keys of the node and its archive with the current --encryption-key
    Rewrap(ServerFlags),
    /// Rewrite all files of a stopped node with a new data key, and drop the earlier keys
    Retire {
        /// The node's --dir
        directory: PathBuf,
        #[command(flatten)]
        key: KeyFlags,
    },
}

impl Action {
    pub fn run(self, out: &mut impl Write) -> Result<bool> {
        match self {
            Action::Rotate(at) => order(&at.server()?, "ROTATE", out),
            Action::Rewrap(at) => order(&at.server()?, "REWRAP", out),
            Action::Retire { directory, key } => retire(&directory, &key, out),
        }
    }
}

#[derive(clap::Args, Clone, Default)]
pub struct KeyFlags {
    /// The key of an encrypted directory or archive, as in the server's --encryption-key
    #[arg(long, value_name = "SOURCE", env = "QUORING_ENCRYPTION_KEY", hide_env_values = true)]
    encryption_key: Option<String>,
    /// The key that --encryption-key has replaced
    #[arg(long, value_name = "SOURCE", requires = "encryption_key")]
    encryption_previous_key: Option<String>,
    /// Without other credentials for AWS KMS, ask EC2's instance metadata
    #[arg(long, value_name = "no|yes|URL", value_parser = parse_instance_metadata)]
    encryption_instance_metadata: Option<String>,
}

impl KeyFlags {
    /// Disables core dumps if a key is given.
    pub fn settings(&self) -> Result<Encryption> {
        let parse = |text: &Option<String>, flag: &'static str| {
            let source = KeySource::parse_setting(text.as_deref().unwrap_or_default());
            source.map_err(Error::msg).context(flag)
        };
        let key = parse(&self.encryption_key, "--encryption-key")?;
        if key.is_some() {
            forbid_core_dumps().context("cannot forbid core dumps")?;
        }
        Ok(Encryption {
            key,
            previous_key: parse(&self.encryption_previous_key, "--encryption-previous-key")?,
            instance_metadata: self.encryption_instance_metadata.clone().unwrap_or("no".into()),
            ..Encryption::default()
        })
    }

    /// The data keys of a directory; none for an unencrypted one.
    pub(crate) fn unlock(&self, directory: &Path) -> Result<Keyring> {
        storage::keys::unlock(directory, &self.settings()?).map_err(Error::msg)
    }
}

/// `order` is ROTATE or REWRAP.
pub fn order(server: &Server, order: &str, out: &mut impl Write) -> Result<bool> {
    command(server, &["ENCRYPTION", order])?;
    writeln!(out, "OK. This was done at this node alone; its log names the keys.")?;
    Ok(true)
}

fn retire(directory: &Path, key: &KeyFlags, out: &mut impl Write) -> Result<bool> {
    write_as_owner_of(directory)?;
    let id = storage::keys::retire(directory, &key.settings()?).map_err(|it| anyhow!("{it}"))?;
    writeln!(out, "Done. All files have the data key {id}. Archives and copies keep their keys.")?;
    Ok(true)
}
