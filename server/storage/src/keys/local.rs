//! Key-encrypting keys from a file or a command: one per line. The first wraps, and all unwrap.

use std::path::Path;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use replication::cipher::{CipherError, DataKey, KeyId, Keyring, Label};
use runtime::secrets::{output_of, random_bytes, read_bounded};
use rustix::process::geteuid;
use sha2::{Digest, Sha256};

use super::provider::{Provider, one_line};

/// About a thousand keys.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// Enough for a cloud's command-line tool.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

const PURPOSE: &[&[u8]] = &[b"wrap"];
const REMEDY: &str = "A key is 32 bytes, raw or in hexadecimal or Base64: openssl rand -hex 32";

pub struct LocalKeys(Vec<DataKey>);

impl LocalKeys {
    pub fn of_file(path: &Path) -> Result<LocalKeys, String> {
        let bytes = read_bounded(path, TEXT_BYTES_MAX);
        LocalKeys::parse(&bytes.map_err(|error| {
            let (path, user) = (std::path::absolute(path).unwrap_or_default(), geteuid().as_raw());
            format!("user {user} cannot read {}: {error}", path.display())
        })?)
    }

    pub(crate) fn of_command(line: &str) -> Result<LocalKeys, String> {
        let output = output_of(line, TEXT_BYTES_MAX, COMMAND_TIMEOUT);
        LocalKeys::parse(&output.map_err(|error| one_line(&error))?)
    }

    pub fn parse(bytes: &[u8]) -> Result<LocalKeys, String> {
        // 32 printable characters are a password or half a hex key, not a raw key.
        let is_printable =
            bytes.iter().all(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
        if let Some(raw) = bytes.try_into().ok().filter(|_| !is_printable) {
            return Ok(LocalKeys(vec![fingerprinted_key(raw)]));
        }
        let text = base::text::decode_lossy(bytes);
        let lines = text.lines().map(str::trim).zip(1..);
        let lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
        let key = |(line, number): (&str, usize)| {
            decode_line(line).map(fingerprinted_key).ok_or_else(|| {
                format!("line {number}, of {} bytes, is not a key. {REMEDY}", line.len())
            })
        };
        match lines.map(key).collect::<Result<Vec<_>, _>>()? {
            keys if keys.is_empty() => Err(format!("it has no key. {REMEDY}")),
            keys => Ok(LocalKeys(keys)),
        }
    }
}

impl Provider for LocalKeys {
    fn wrap(&self, secret: &[u8]) -> Result<(Vec<u8>, Option<String>), String> {
        let cipher = Keyring::new(random_bytes()?, self.0.first().cloned()).begin(PURPOSE);
        let cipher = cipher.ok_or("it has no key")?;
        let name = format!("fingerprint {}", cipher.label().key);
        Ok((cipher.encrypt_once(secret), Some(name)))
    }

    fn unwrap(&self, wrapped: &[u8]) -> Result<Vec<u8>, String> {
        let unwrapped = Keyring::new([0; 32], self.0.clone()).decrypt_once(PURPOSE, wrapped);
        unwrapped.map_err(|error| match error {
            CipherError::UnknownKey(_) => {
                let ids: Vec<_> = self.0.iter().map(|key| key.id.to_string()).collect();
                format!("it is a wrong key, with the fingerprint {}", ids.join(" or "))
            }
            _ => "the wrapped data key fails authentication".into(),
        })
    }

    fn is_current(&self, wrapped: &[u8], _: &str) -> bool {
        Label::split(wrapped).map(|(label, _)| label.key) == self.0.first().map(|key| key.id)
    }
}

/// Uses the key's fingerprint as its id.
fn fingerprinted_key(bytes: [u8; 32]) -> DataKey {
    let digest = Sha256::new_with_prefix(b"fingerprint").chain_update(bytes).finalize();
    DataKey {
        id: KeyId(u64::from_be_bytes(std::array::from_fn(|at| digest[at]))),
        bytes,
        made_s: 0,
    }
}

fn decode_line(line: &str) -> Option<[u8; 32]> {
    let digits: Option<Vec<u32>> = line.chars().map(|digit| digit.to_digit(16)).collect();
    let bytes = match digits.filter(|digits| digits.len() == 64) {
        Some(digits) => digits.chunks(2).map(|pair| (pair[0] * 16 + pair[1]) as u8).collect(),
        None => {
            let standard = line.trim_end_matches('=').replace('-', "+").replace('_', "/");
            BASE64_STANDARD_NO_PAD.decode(standard).ok()?
        }
    };
    bytes.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "808182838485868788898a8b8c8d8e8f909192939495969798999a9b9c9d9e9f";

    #[test]
    fn key_is_the_same_in_every_usual_form() {
        let raw: [u8; 32] = std::array::from_fn(|at| 0x80 + at as u8);
        let wide = format!("\u{feff}{HEX}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let texts = [
            format!("{HEX}\n"),
            format!("\u{feff}# of 2027\r\n\r\n  {} \r\n", HEX.to_uppercase()),
            "gIGCg4SFhoeIiYqLjI2Oj5CRkpOUlZaXmJmam5ydnp8=".into(),
        ];
        for bytes in texts.map(String::into_bytes).into_iter().chain([raw.to_vec(), wide]) {
            assert_eq!(LocalKeys::parse(&bytes).ok().map(|keys| keys.0[0].bytes), Some(raw));
        }
    }

    #[test]
    fn passwords_and_short_keys_are_refused_unquoted() {
        for text in ["", "hunter2\n", &HEX[..32], &HEX[..62], &format!("{HEX}\n{HEX}00")] {
            let error = LocalKeys::parse(text.as_bytes()).err().unwrap();
            assert!(error.contains("openssl rand") && !error.contains("8081"), "{error}");
        }
    }
}
