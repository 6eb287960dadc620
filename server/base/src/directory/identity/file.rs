//! The text of `node.toml`. With encryption at rest the cluster's keys are never written plain.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use replication::cipher::Keyring;
use replication::link::hello::DirectoryId;
use replication::link::proof::{Key, Keys};
use replication::version::{UnsupportedVersion, Version, Versions};
use serde::{Deserialize, Serialize};

use super::{FILE, Identity, SPLIT_MARK};
use crate::directory::origin::{OriginFile, write_whole};
use crate::machine::split::SplitPlan;
use crate::machine::toml_fault::toml_fault;

/// Format 2 added directory ids, 3 addresses, 4 the election timeout, 5 the cluster version, 6 the
/// key, 7 growth from a standalone server, 8 encrypted keys, 9 a pending split, and 10 online
/// splits. Release 0.6.0 reads all of them.
const FORMAT: u32 = 10;

const PURPOSE: &[u8] = b"cluster";

#[derive(Serialize, Deserialize)]
struct File {
    /// Version of the directory's layout.
    format: u32,
    cluster: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// Keys of previous tokens, until all nodes have the newest.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    keys_before: Vec<String>,
    /// Replaces `key` and `keys_before` with encryption at rest; Base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    encrypted_keys: Option<String>,
    node: u64,
    shards: usize,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    voters: Vec<u64>,
    #[serde(default, skip_serializing_if = "is_zero")]
    grown: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    directory: Option<String>,
    /// CRC32C of the other fields: a wrong shard count would misinterpret the data files. Absent in
    /// old directories.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    check: Option<String>,
    #[serde(default, skip_serializing_if = "is_zero")]
    epoch: u8,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    lost: Vec<u64>,
    #[serde(default, skip_serializing_if = "is_zero")]
    election_timeout_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<u16>,
    /// Base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    split: Option<String>,
    /// JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    online_splits: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    met: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    addresses: BTreeMap<String, SocketAddr>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    origin: Option<OriginFile>,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

impl File {
    fn check(&self) -> String {
        let File { format, cluster, node, shards, voters, directory, .. } = self;
        let File { epoch, lost, met, addresses, election_timeout_ms, version, .. } = self;
        let mut text = format!("{format} {cluster} {node} {shards}");
        self.key.iter().for_each(|key| text += &format!(" key {key}"));
        self.keys_before.iter().for_each(|key| text += &format!(" before {key}"));
        if let Some(keys) = &self.encrypted_keys {
            text += &format!(" encrypted {keys}");
        }
        voters.iter().for_each(|voter| text += &format!(" {voter}"));
        directory.iter().for_each(|directory| text += &format!(" directory {directory}"));
        met.iter().for_each(|(node, directory)| text += &format!(" met {node} {directory}"));
        addresses.iter().for_each(|(node, address)| text += &format!(" at {node} {address}"));
        if self.grown {
            text += " grown";
        }
        if *epoch > 0 {
            text += &format!(" epoch {epoch} lost {lost:?}");
        }
        if *election_timeout_ms > 0 {
            text += &format!(" election timeout {election_timeout_ms}");
        }
        version.iter().for_each(|version| text += &format!(" version {version}"));
        self.split.iter().for_each(|split| text += &format!(" split {split}"));
        self.online_splits.iter().for_each(|splits| text += &format!(" online {splits}"));
        format!("{:08x}", crc32c::crc32c(text.as_bytes()))
    }
}

impl Identity {
    pub(super) fn parse(text: &str) -> Result<Identity, String> {
        let file = parse_verified(text)?;
        let cluster = u128::from_str_radix(&file.cluster, 16)
            .map_err(|_| "the cluster id is not a hexadecimal number".to_owned())?;
        if file.shards == 0 {
            return Err("a directory has at least one shard".into());
        }
        let keys = file.key.iter().chain(&file.keys_before).map(|text| parse_key(text));
        let keys = Keys::of(keys.collect::<Result<Vec<Key>, String>>()?);
        let encrypted_keys = file.encrypted_keys.map(|text| STANDARD.decode(text)).transpose();
        let encrypted_keys = encrypted_keys.map_err(|_| "encrypted_keys is not Base64")?;
        let decode_plan = |text| SplitPlan::decode(&STANDARD.decode(text).ok()?);
        let split =
            file.split.map(|text| decode_plan(text).ok_or("invalid split plan")).transpose()?;
        let online_splits = file.online_splits.map(|text| serde_json::from_str(&text)).transpose();
        let File { node, shards, voters, directory, met, addresses, epoch, lost, .. } = file;
        let election_timeout_ms = file.election_timeout_ms;
        let origin = file.origin.map(|origin| origin.read(&file.cluster)).transpose()?;
        let founded = Version(file.version.unwrap_or(1).max(1));
        UnsupportedVersion::check(Versions::OWN, founded)
            .map_err(|error| format!("it requires {error}. Nothing was changed"))?;
        let addresses = addresses.into_iter().map(|(node, address)| {
            let invalid = |_| "invalid node id in the address list".to_owned();
            Ok((node.parse().map_err(invalid)?, address))
        });
        let addresses = addresses.collect::<Result<_, String>>()?;
        let directory =
            directory.map(|text| parse_directory_id(&text)).transpose()?.unwrap_or_default();
        let met = met.into_iter().map(|(node, text)| {
            let node = node
                .parse()
                .map_err(|_| "invalid node id in the list of known peers".to_owned())?;
            Ok((node, parse_directory_id(&text)?))
        });
        let met = met.collect::<Result<_, String>>()?;
        Ok(Identity {
            cluster,
            keys,
            encrypted_keys,
            node,
            shards,
            founded,
            voters,
            grown: file.grown,
            directory,
            met,
            addresses,
            epoch,
            lost,
            election_timeout_ms,
            split,
            online_splits: online_splits.map_err(|_| "invalid online_splits")?.unwrap_or_default(),
            origin: origin.unwrap_or_default(),
            keyring: Keyring::default(),
        })
    }

    /// Writes `node.toml` atomically, by rename.
    pub fn create(&self, directory: &Path) -> std::io::Result<()> {
        let version = Some(self.founded.0).filter(|version| *version > 1);
        let encrypted_keys = self.encrypt_keys().or_else(|| self.encrypted_keys.clone());
        let plain = self.keys.filter(|_| encrypted_keys.is_none());
        let online_splits = Some(&self.online_splits).filter(|it| !is_zero(*it));
        let mut file = File {
            format: FORMAT,
            cluster: format!("{:032x}", self.cluster),
            key: plain.map(|keys| key_to_hex(keys.newest)),
            keys_before: plain.iter().flat_map(|keys| keys.all().skip(1)).map(key_to_hex).collect(),
            encrypted_keys: encrypted_keys.map(|bytes| STANDARD.encode(bytes)),
            node: self.node,
            shards: self.shards,
            voters: self.voters.clone(),
            grown: self.grown,
            directory: (self.directory != DirectoryId::default()).then(|| hex(self.directory)),
            check: None,
            epoch: self.epoch,
            lost: self.lost.clone(),
            election_timeout_ms: self.election_timeout_ms,
            version,
            split: self.split.as_ref().map(|plan| STANDARD.encode(plan.encode())),
            online_splits: online_splits.map(serde_json::to_string).transpose()?,
            met: self.met.iter().map(|(node, id)| (node.to_string(), hex(*id))).collect(),
            addresses: self.addresses.iter().map(|(node, at)| (node.to_string(), *at)).collect(),
            origin: None,
        };
        file.check = Some(file.check());
        write_whole(directory, FILE, |created_ns| {
            // A standalone server may be started from any copy.
            let origin = || self.origin.to_file(created_ns, &file.cluster);
            file.origin = self.is_grouped().then(origin);
            toml::to_string(&file).map_err(std::io::Error::other)
        })
    }

    /// Takes the directory's data keys, and decrypts the cluster's keys with them.
    pub fn unlock(&mut self, keyring: Keyring) -> Result<(), String> {
        if let Some(stored) = &self.encrypted_keys {
            let plain = keyring.decrypt_once(&[PURPOSE, &self.cluster.to_le_bytes()], stored);
            let plain = plain.map_err(|error| format!("the cluster's key in {FILE}: {error}"))?;
            let keys = Keys::of(plain.as_chunks().0.iter().copied().map(Key));
            self.keys = Some(keys.ok_or(format!("{FILE} has no key of the cluster"))?);
        }
        self.keyring = keyring;
        self.encrypted_keys = None;
        Ok(())
    }

    fn encrypt_keys(&self) -> Option<Vec<u8>> {
        let plain: Vec<u8> = self.keys?.all().flat_map(|Key(bytes)| bytes).collect();
        Some(self.keyring.begin(&[PURPOSE, &self.cluster.to_le_bytes()])?.encrypt_once(&plain))
    }
}

pub(super) fn hex(DirectoryId(bytes): DirectoryId) -> String {
    format!("{:032x}", u128::from_be_bytes(bytes))
}

fn key_to_hex(Key(bytes): Key) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn parse_key(text: &str) -> Result<Key, String> {
    let byte = |at: usize| u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok();
    let mut key = Key([0; 32]);
    for (at, target) in key.0.iter_mut().enumerate() {
        *target = byte(at).ok_or("the key is not 64 hexadecimal digits")?;
    }
    Ok(key)
}

pub(super) fn parse_directory_id(text: &str) -> Result<DirectoryId, String> {
    let number = u128::from_str_radix(text, 16);
    let invalid = |_| "the identity of a directory is not a hexadecimal number".to_owned();
    number.map(|number| DirectoryId(number.to_be_bytes())).map_err(invalid)
}

/// Parses the TOML text, and checks its format version and checksum.
fn parse_verified(text: &str) -> Result<File, String> {
    if text == SPLIT_MARK {
        let why = "a split of the shards was interrupted. Start its server to complete it";
        return Err(why.into());
    }
    let file: File = toml::from_str(text).map_err(|error| toml_fault(text, &error))?;
    if file.format > FORMAT {
        return Err(format!(
            "the directory has format {}, this binary supports up to {FORMAT}; start a newer \
                 one",
            file.format
        ));
    }
    let unchecked = file.check.is_none() && file.format > 1;
    if unchecked || file.check.as_ref().is_some_and(|check| *check != file.check()) {
        return Err("it is corrupt: checksum mismatch (see its line `check`). Nothing was \
                        changed. Restore it from a backup"
            .into());
    }
    Ok(file)
}
