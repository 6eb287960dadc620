//! Fuzzes certificate fields, and PEM certificates and keys corrupted as text and as DER.
//!
//! A text editor's reformatting is harmless. A key is accepted only with its certificate, and no
//! error reveals it. The samples were made by `openssl`, and protect nothing.

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use runtime::tls::files::{read_authorities, read_identity};
use runtime::tls::x509::Fields;

use super::damage::{contains, damaged, write_anew};
use super::memory::within;
use crate::differential::random::Random;

/// For the name `fuzzed-name`, and the URIs below.
const CERTIFICATE: &str = include_str!("samples/p256.crt");
const URIS: [&[u8]; 2] = [b"spiffe://a/b", b"spiffe://a/d"];
const NAME: &[u8] = b"fuzzed-name";

/// The certificate's key in PKCS #8, in SEC 1, and encrypted by PBKDF2 and by scrypt.
const KEYS: [&str; 4] = [
    include_str!("samples/p256.key"),
    include_str!("samples/p256-sec1.key"),
    include_str!("samples/p256-pbkdf2.key"),
    include_str!("samples/p256-scrypt.key"),
];
const OTHER_KEYS: [&str; 2] =
    [include_str!("samples/ed25519.key"), include_str!("samples/rsa.key")];
const PASSPHRASE: &str = "passphrase";

/// The memory limit of scrypt, plus a margin.
const MEMORY_BYTES_MAX: usize = 300 << 20;

pub fn case(seed: u64) {
    let random = &mut Random::new(seed);
    (0..16).for_each(|_| fields_case(random));

    let (folder, key) = (tempfile::tempdir().expect("a folder"), *random.pick(&KEYS));
    let read = |certificate: &[u8], key: &[u8]| read_pair(folder.path(), certificate, key);
    let (certificate, intact) = (CERTIFICATE.as_bytes(), der_of(CERTIFICATE));
    assert_eq!(
        read(&reformatted(CERTIFICATE, random), &reformatted(key, random)),
        Ok(intact.clone())
    );

    let other = *random.pick(&OTHER_KEYS);
    assert!(read(certificate, &damaged_pem(other, random)).is_err());
    if let Err(error) = read(certificate, &damaged_pem(key, random)) {
        let mut lines = key.lines().filter(|line| line.len() == 64);
        assert!(!lines.any(|line| error.contains(line)), "{error}");
    }
    if let Ok(first) = read(&damaged_pem(CERTIFICATE, random), key.as_bytes()) {
        assert!(contains(&first, Fields::of(&intact).expect("it is whole").public_key));
    }
    let path = folder.path().join("crt").display().to_string();
    assert!(within(1 << 20, || read_authorities(&path, "")).iter().all(|store| !store.is_empty()));
}

fn fields_case(random: &mut Random) {
    let mut der = der_of(CERTIFICATE);
    let at = der.windows(NAME.len()).position(|part| part == NAME).expect("it has the name");
    let name: Vec<u8> = NAME.iter().map(|_| random.next_u64() as u8).collect();
    der[at..at + NAME.len()].copy_from_slice(&name);
    let fields = Fields::of(&der).expect("it is whole");
    assert_eq!((fields.common_name(), fields.uris().collect()), (Some(&name[..]), URIS.to_vec()));
    assert_eq!(fields.expires_unix_s - fields.begins_unix_s, 36_500 * 86_400);

    let der = damaged(&der, random);
    // Names are parts of the certificate, and no copies.
    within(0, || Fields::of(&der).map(|fields| (fields.common_name(), fields.uris().count())));
}

/// The first certificate, if the key matches it.
fn read_pair(folder: &Path, certificate: &[u8], key: &[u8]) -> Result<Vec<u8>, String> {
    let [certificate, key] = [("crt", certificate), ("key", key)].map(|(name, bytes)| {
        write_anew(&folder.join(name), bytes);
        folder.join(name).display().to_string()
    });
    let read = within(MEMORY_BYTES_MAX, || read_identity(&certificate, &key, PASSPHRASE));
    read.map(|identity| identity.cert[0].to_vec()).map_err(|error| error.0)
}

fn reformatted(pem: &str, random: &mut Random) -> Vec<u8> {
    let before = *random.pick(&["", "\u{feff}", "subject=CN = é\n"]);
    let end = *random.pick(&["\n", "\r\n", "\r", " \n\t"]);
    let text = format!("{before}{pem}").replace('\n', end);
    match random.below(4) {
        0 => format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        1 => text.trim_end().into(),
        _ => text.into(),
    }
}

fn damaged_pem(pem: &str, random: &mut Random) -> Vec<u8> {
    match random.percent(30) {
        true => damaged(pem.as_bytes(), random),
        false => with_der(pem, &damaged(&der_of(pem), random)),
    }
}

fn der_of(pem: &str) -> Vec<u8> {
    let digits: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    BASE64_STANDARD.decode(digits).expect("it is whole")
}

fn with_der(pem: &str, der: &[u8]) -> Vec<u8> {
    let (begin, end) = (pem.lines().next(), pem.lines().last());
    let lines = [begin.unwrap_or_default(), &BASE64_STANDARD.encode(der), end.unwrap_or_default()];
    lines.join("\n").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Longer numbers borrow their extra bytes from the eight-byte salt.
    #[test]
    fn key_with_an_absurd_derivation_is_refused_before_it_is_derived() {
        let folder = tempfile::tempdir().unwrap();
        let pbkdf2: (_, &[u8]) = (KEYS[2], &[2, 1, 16]);
        let scrypt: (_, &[u8]) = (KEYS[3], &[2, 1, 16, 2, 1, 1, 2, 1, 1]);
        let absurd: [(_, &[u8]); 4] = [
            (pbkdf2, &[2, 4, 0x7f, 0, 0, 0]),
            (scrypt, &[2, 1, 0, 2, 1, 1, 2, 1, 1]),
            (scrypt, &[2, 6, 1, 0, 0, 0, 0, 0, 2, 1, 8, 2, 1, 1]),
            (scrypt, &[2, 1, 16, 2, 2, 0x7f, 0, 2, 2, 0x7f, 0]),
        ];
        for ((pem, usual), numbers) in absurd {
            let mut der = der_of(pem);
            let at = der.windows(usual.len()).position(|part| part == usual).unwrap();
            let more = numbers.len() - usual.len();
            der[at - 9] -= more as u8;
            der[at - more..at + usual.len()].copy_from_slice(numbers);
            let read = read_pair(folder.path(), CERTIFICATE.as_bytes(), &with_der(pem, &der));
            assert!(read.as_ref().unwrap_err().contains("cost is too high"), "{read:?}");
        }
    }
}
