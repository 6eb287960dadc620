//! The settings of encryption at rest.

use std::fmt;

use replication::cipher::Keyring;

const KEY_SOURCE_USAGE: &str = "argument must be the place of a key, not the key itself: \
                     file:PATH, command:COMMAND, vault:MOUNT/KEY or aws-kms:KEY";

#[derive(Clone, Debug)]
pub struct Encryption {
    /// The key-encrypting key. `None`: nothing is encrypted.
    pub key: Option<KeySource>,
    /// Used only to unwrap.
    pub previous_key: Option<KeySource>,
    /// `encryption-required`; `None` for `auto`.
    pub required: Option<bool>,
    pub rotate_every_ms: Option<u64>,
    /// `no`, `yes` or a URL.
    pub instance_metadata: String,
    /// The data keys, once the directory is open.
    pub keyring: Keyring,
}

impl Default for Encryption {
    fn default() -> Encryption {
        Encryption {
            key: None,
            previous_key: None,
            required: None,
            rotate_every_ms: Some(30 * 86_400_000),
            instance_metadata: "no".into(),
            keyring: Keyring::default(),
        }
    }
}

impl Encryption {
    pub fn is_on(&self) -> bool {
        self.key.is_some()
    }

    pub fn is_required(&self) -> bool {
        self.required.unwrap_or(self.is_on())
    }

    /// The lines of INFO.
    pub fn info(&self, unix_ms: i64) -> String {
        let keys = self.keyring.keys();
        let mut lines = format!("encryption_at_rest:{}\r\n", u8::from(!keys.is_empty()));
        for (name, key) in [("data_key", keys.last()), ("oldest_data_key", keys.first())] {
            let Some(key) = key else { continue };
            let age_s = (unix_ms / 1000).saturating_sub(key.made_s).max(0);
            lines += &format!("encryption_{name}:{}\r\n", key.id);
            lines += &format!("encryption_{name}_age_seconds:{age_s}\r\n");
        }
        lines
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    File(String),
    /// A command that prints the contents of a key file.
    Command(String),
    /// `MOUNT/KEY` of the transit engine of Vault or OpenBao, optionally after the server's URL.
    Vault(String),
    /// An id, an alias or an ARN.
    AwsKms(String),
}

impl KeySource {
    /// The error never repeats the text, which may be a key itself.
    pub fn parse(text: &str) -> Result<KeySource, String> {
        let (kind, rest) = text.trim().split_once(':').ok_or(KEY_SOURCE_USAGE)?;
        let rest = rest.trim().to_owned();
        match kind.to_ascii_lowercase().as_str() {
            _ if rest.is_empty() || rest.contains(char::is_control) => Err(KEY_SOURCE_USAGE.into()),
            "file" => Ok(KeySource::File(rest)),
            "command" => Ok(KeySource::Command(rest)),
            "vault" | "openbao" if rest.contains('/') && !rest.contains('@') => {
                Ok(KeySource::Vault(rest))
            }
            "vault" | "openbao" if !rest.contains('/') => {
                Err("the mount is missing: give vault:MOUNT/KEY, such as vault:transit/KEY".into())
            }
            "aws-kms" => Ok(KeySource::AwsKms(rest)),
            "arn" => Ok(KeySource::AwsKms(format!("arn:{rest}"))),
            _ => Err(KEY_SOURCE_USAGE.into()),
        }
    }

    /// An empty string gives `None`.
    pub fn parse_setting(text: &str) -> Result<Option<KeySource>, String> {
        (!text.trim().is_empty()).then(|| KeySource::parse(text)).transpose()
    }
}

/// Without the arguments of a command, which may hold a secret.
impl fmt::Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeySource::File(path) => write!(f, "file:{path}"),
            KeySource::Command(line) => {
                let program = line.split_whitespace().find(|word| !word.contains('='));
                write!(f, "command:{}", program.unwrap_or_default())
            }
            KeySource::Vault(path_in_vault) => write!(f, "vault:{path_in_vault}"),
            KeySource::AwsKms(key) => write!(f, "aws-kms:{key}"),
        }
    }
}
