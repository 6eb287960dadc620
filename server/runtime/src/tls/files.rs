//! Certificates and keys from PEM files. Blocks.

use std::fmt::Display;
use std::path::Path;

use pkcs8::EncryptedPrivateKeyInfoRef;
use pkcs8::pkcs5::pbes2::Kdf;
use rustls::RootCertStore;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;

use super::error::{MAKE_KEY, TlsError};
use super::x509::Fields;
use crate::limits::{PBKDF2_ROUNDS_MAX, PEM_FILE_BYTES_MAX, SCRYPT_BLOCKS_MAX};

const ENCRYPTED: &str = "ENCRYPTED PRIVATE KEY";

/// A chain of certificates with the key of the first one.
pub fn read_identity(cert: &str, key: &str, password: &str) -> Result<CertifiedKey, TlsError> {
    let chain = read_certificates(Path::new(cert))?;
    let signer = any_supported_type(&read_key(Path::new(key), password)?).map_err(|_| {
        TlsError(format!(
            "the key in {key} is none of RSA with 2048 to 8192 bits, P-256, P-384, P-521 and \
             Ed25519: make one with `{MAKE_KEY}`"
        ))
    })?;
    // The key check of `rustls` would reject X.509 version 1, which many clients accept.
    let fields = Fields::of(&chain[0]).ok_or_else(|| damaged(cert))?;
    if signer.public_key().is_none_or(|public| *public != *fields.public_key) {
        return Err(TlsError(format!(
            "the key in {key} is not that of the first certificate in {cert}: compare \
             `openssl pkey -pubout -in {key}` with `openssl x509 -noout -pubkey -in {cert}`"
        )));
    }
    Ok(CertifiedKey::new(chain, signer))
}

/// The CAs of a file and of a directory. Either name may be empty.
pub fn read_authorities(file: &str, directory: &str) -> Result<RootCertStore, TlsError> {
    let mut store = RootCertStore::empty();
    if !file.is_empty() && store.add_parsable_certificates(read_certificates(file.as_ref())?).0 == 0
    {
        return Err(damaged(file));
    }
    if directory.is_empty() {
        return Ok(store);
    }
    let entries = std::fs::read_dir(directory).map_err(|error| unreadable(directory, error))?;
    let mut paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    paths.retain(|path| is_hash_link(path));
    paths.sort();
    for path in paths {
        // Ignore dangling symlinks.
        store.add_parsable_certificates(read_certificates(&path).unwrap_or_default());
    }
    match store.is_empty() {
        true => Err(TlsError(format!(
            "{directory} has no certificate under its hash: run `openssl rehash {directory}`"
        ))),
        false => Ok(store),
    }
}

/// OpenSSL trusts only names like `5ed36f99.0`. Other files of the directory must not gain trust.
fn is_hash_link(path: &Path) -> bool {
    let parts = path.file_name().and_then(|name| name.to_str()?.split_once('.'));
    parts.is_some_and(|(hash, number)| {
        hash.len() == 8 && u32::from_str_radix(hash, 16).is_ok() && number.parse::<u32>().is_ok()
    })
}

/// Fails if the file has no certificate.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let (text, path) = (read_pem(path)?, path.display());
    match CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Err(_) => Err(damaged(path)),
        Ok(found) if found.is_empty() => Err(TlsError(format!(
            "{path} has no certificate in PEM form: name another file, or convert it with \
             `openssl x509 -in {path} -out NAME.crt`"
        ))),
        Ok(found) => Ok(found),
    }
}

pub(crate) fn read_key(path: &Path, password: &str) -> Result<PrivateKeyDer<'static>, TlsError> {
    let (text, path) = (read_pem(path)?, path.display());
    let convert = |cause: &str| {
        TlsError(format!(
            "{path} {cause}: convert the key with `openssl pkcs8 -topk8 -in {path} -out NAME.key`"
        ))
    };
    let (no_key, obsolete) = ("has no whole private key in PEM form", "has an obsolete encryption");
    if text.contains("Proc-Type:") {
        return Err(convert(obsolete));
    }
    if !text.contains(ENCRYPTED) {
        return PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| convert(no_key));
    }
    // The PEM reader skips the label of encrypted keys.
    let text = text.replace(ENCRYPTED, "PRIVATE KEY");
    let encrypted =
        PrivatePkcs8KeyDer::from_pem_slice(text.as_bytes()).map_err(|_| convert(no_key))?;
    let encrypted = EncryptedPrivateKeyInfoRef::try_from(encrypted.secret_pkcs8_der()).ok();
    let encrypted = encrypted.ok_or_else(|| convert(obsolete))?;
    if !is_kdf_cost_bounded(
        &encrypted.encryption_algorithm.pbes2().ok_or_else(|| convert(obsolete))?.kdf,
    ) {
        return Err(convert("is corrupt, or its key derivation cost is too high"));
    }
    let key = encrypted.decrypt(password).map_err(|_| {
        TlsError(format!(
            "the passphrase of {path} (tls-key-file-pass) is missing or wrong: give it, or \
             decrypt the key with `openssl pkey -in {path} -out NAME.key`"
        ))
    })?;
    Ok(PrivatePkcs8KeyDer::from(key.as_bytes().to_vec()).into())
}

/// Bounds the key derivation cost: `pkcs8` has no limit, and panics on an scrypt cost of 0.
fn is_kdf_cost_bounded(derivation: &Kdf) -> bool {
    if let Some(scrypt) = derivation.scrypt() {
        let factor = u64::from(scrypt.block_size) * u64::from(scrypt.parallelization);
        return (1..=SCRYPT_BLOCKS_MAX).contains(&scrypt.cost_parameter.saturating_mul(factor));
    }
    derivation.pbkdf2().is_some_and(|pbkdf2| pbkdf2.iteration_count <= PBKDF2_ROUNDS_MAX)
}

/// The text of a file, without indentation.
fn read_pem(path: &Path) -> Result<String, TlsError> {
    let file = std::fs::metadata(path).map_err(|error| unreadable(path.display(), error))?;
    // Reading a pipe or device could block forever.
    if !file.is_file() || file.len() > PEM_FILE_BYTES_MAX {
        let why = format!("it is not a regular file of at most {PEM_FILE_BYTES_MAX} bytes");
        return Err(unreadable(path.display(), why));
    }
    let bytes = std::fs::read(path).map_err(|error| unreadable(path.display(), error))?;
    // Files may have been concatenated with their byte order marks, and without a final newline.
    let text = base::text::decode_lossy(&bytes).replace('\u{feff}', "");
    let text = text.replace("----------BEGIN", "-----\n-----BEGIN");
    Ok(text.split(['\r', '\n']).flat_map(|line| [line.trim(), "\n"]).collect())
}

fn unreadable(path: impl Display, why: impl Display) -> TlsError {
    TlsError(format!("cannot read {path}: {why}"))
}

fn damaged(path: impl Display) -> TlsError {
    TlsError(format!(
        "a certificate in {path} is corrupt or cut short: check with `openssl storeutl -noout \
         -text {path}`"
    ))
}
