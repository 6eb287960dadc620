//! `keys.toml` and its copy. The newest data key is wrapped, and encrypts the list of all keys. So
//! startup calls a key service once, however many keys there are.

use std::io::ErrorKind;
use std::path::Path;

use base::directory::origin::write_whole;
use base64::prelude::{BASE64_STANDARD, Engine};
use replication::cipher::{DataKey, Keyring};
use runtime::disk::remove_file;
use runtime::secrets::{random_bytes, read_bounded};
use serde::{Deserialize, Serialize};

use super::wrapper::{KEY_BYTES, Wrapped, Wrapper, decode_key, encode_key};

/// Two copies, since losing this file loses all data.
const NAMES: [&str; 2] = ["keys.toml", "keys.copy.toml"];
const FORMAT: u32 = 1;
/// Earlier releases cannot complete a retirement of keys.
const FORMAT_WHILE_RETIRING: u32 = 2;
const PURPOSE: &[&[u8]] = &[b"keys"];

/// Some 500 years of a key a day.
const KEYS_MAX: usize = 200_000;
const FILE_BYTES_MAX: usize = 2 * KEYS_MAX * KEY_BYTES;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysFile {
    format: u32,
    /// Of two valid copies, the higher serial wins.
    serial: u64,
    /// Encrypted: whether no plain file is left, then all keys.
    list: String,
    /// CRC32C of the rest, to tell damage from a wrong key.
    check: String,
    pub newest: Wrapped,
}

pub struct Opened {
    pub keys: Vec<DataKey>,
    /// No conversion is in progress, so every file of the directory is encrypted.
    pub is_whole: bool,
    /// The newest key is wrapped by the current key-encrypting key.
    pub is_current: bool,
}

impl KeysFile {
    pub fn new(
        keys: &[DataKey],
        wrapper: &Wrapper,
        fully_encrypted: bool,
    ) -> Result<KeysFile, String> {
        if keys.len() > KEYS_MAX {
            return Err(format!("a directory has at most {KEYS_MAX} data keys"));
        }
        let newest = wrapper.wrap(keys.last().ok_or("there is no data key")?)?;
        let list = encrypt_list(keys, fully_encrypted)?;
        let is_retiring = !fully_encrypted && keys.len() > 1;
        let format = if is_retiring { FORMAT_WHILE_RETIRING } else { FORMAT };
        Ok(KeysFile { format, serial: 0, list, check: String::new(), newest })
    }

    /// Records that every file of the directory is encrypted.
    pub(crate) fn mark_whole(&mut self, keys: &[DataKey]) -> Result<(), String> {
        encrypt_list(keys, true).map(|list| (self.format, self.list) = (FORMAT, list))
    }

    pub fn open(&self, wrapper: &Wrapper) -> Result<Opened, String> {
        let (newest, is_current) = wrapper.unwrap(&self.newest)?;
        let list = BASE64_STANDARD.decode(&self.list).unwrap_or_default();
        let list = Keyring::new([0; 32], [newest]).decrypt_once(PURPOSE, &list);
        let list = list.map_err(|_| format!("The list in {} fails authentication", NAMES[0]))?;
        let (stage, keys) = list.split_first().unwrap_or((&1, &[]));
        let keys = keys.chunks(KEY_BYTES).filter_map(decode_key).collect();
        Ok(Opened { keys, is_whole: *stage == 1, is_current })
    }

    /// `None` if the directory has neither copy.
    pub fn load(directory: &Path) -> Result<Option<KeysFile>, String> {
        let (mut valid, mut faults) = (Vec::new(), Vec::new());
        for path in NAMES.map(|name| directory.join(name)) {
            match read_bounded(&path, FILE_BYTES_MAX).map(|bytes| KeysFile::parse(&bytes)) {
                Ok(Ok(file)) => valid.push(file),
                Ok(Err(fault)) => faults.push(format!("{} {fault}", path.display())),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => faults.push(format!("cannot read {}: {error}", path.display())),
            }
        }
        match valid.into_iter().max_by_key(|file| file.serial) {
            None if !faults.is_empty() => Err(faults.join("; ")),
            found => Ok(found),
        }
    }

    pub fn parse(bytes: &[u8]) -> Result<KeysFile, String> {
        const DAMAGED: &str = "is corrupt: restore it from a backup";
        let table: toml::Table = toml::from_slice(bytes).map_err(|_| DAMAGED)?;
        let format = table.get("format").and_then(toml::Value::as_integer);
        if let Some(format) = format.filter(|format| *format > FORMAT_WHILE_RETIRING.into()) {
            return Err(format!("has format {format}: start a newer binary"));
        }
        let file = table.try_into::<KeysFile>().ok().filter(|file| file.check == file.check());
        file.ok_or_else(|| DAMAGED.into())
    }

    /// Replaces both copies, one after the other.
    pub fn store(&mut self, directory: &Path) -> Result<(), String> {
        let before = KeysFile::load(directory).ok().flatten();
        self.serial = before.map_or(0, |file| file.serial).saturating_add(1);
        self.check = self.check();
        self.complete_copies(directory).map(drop)
    }

    /// Writes each copy that is missing, damaged or older. Returns their names.
    pub(crate) fn complete_copies(&self, directory: &Path) -> Result<Vec<&'static str>, String> {
        let text = toml::to_string(self).map_err(|error| error.to_string())?;
        let read = |name: &str| read_bounded(&directory.join(name), FILE_BYTES_MAX);
        let mut names = NAMES.to_vec();
        names.retain(|name| !read(name).is_ok_and(|on_disk| on_disk == text.as_bytes()));
        for name in &names {
            write_whole(directory, name, |_| Ok(text.clone())).map_err(|error| {
                format!("cannot write {name} of {}: {error}", directory.display())
            })?;
        }
        Ok(names)
    }

    fn check(&self) -> String {
        let KeysFile { format, serial, list, newest: Wrapped { id, by, wrapped }, .. } = self;
        let text = format!("{format} {serial} {list} {id} {by} {wrapped}");
        format!("{:08x}", crc32c::crc32c(text.as_bytes()))
    }
}

pub(super) fn is_missing(directory: &Path) -> bool {
    NAMES.iter().any(|name| !directory.join(name).exists())
}

pub(super) fn remove(directory: &Path) -> Result<(), String> {
    let remove = |name: &str| remove_file(&directory.join(name));
    NAMES.into_iter().try_for_each(remove).map_err(|error| error.to_string())
}

fn encrypt_list(keys: &[DataKey], fully_encrypted: bool) -> Result<String, String> {
    let list: Vec<u8> =
        [fully_encrypted.into()].into_iter().chain(keys.iter().flat_map(encode_key)).collect();
    let cipher = Keyring::new(random_bytes()?, keys.last().cloned()).begin(PURPOSE);
    Ok(BASE64_STANDARD.encode(cipher.ok_or("there is no data key")?.encrypt_once(&list)))
}
