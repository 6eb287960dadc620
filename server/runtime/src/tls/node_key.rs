//! The key of a node: an Ed25519 key in the file `node.key` of its data directory. Blocks.

use std::fs::File;
use std::io;
use std::path::Path;

use aws_lc_rs::signature::Ed25519KeyPair;
use base::directory::origin::write_whole;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use replication::link::channel::Fingerprint;
use rustls::crypto::aws_lc_rs::sign::any_eddsa_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::error::TlsError;
use super::files::read_key;

const FILE: &str = "node.key";

/// Creates the key if missing. Its raw public key is used instead of a certificate.
pub(super) fn load_or_create(directory: &Path) -> Result<(CertifiedKey, Fingerprint), TlsError> {
    let path = directory.join(FILE);
    let shown = path.display();
    if !path.exists() {
        create(directory).map_err(|error| TlsError(format!("cannot write {shown}: {error}")))?;
    }
    File::open(&path).map_err(|error| TlsError(format!("cannot read {shown}: {error}")))?;
    let signer = match read_key(&path, "") {
        Ok(PrivateKeyDer::Pkcs8(key)) => any_eddsa_type(&key).ok(),
        _ => None,
    };
    let public = signer.as_ref().and_then(|signer| Some(signer.public_key()?.to_vec()));
    let Some((signer, public)) = signer.zip(public) else {
        return Err(TlsError(format!(
            "{shown} is corrupt: it has no Ed25519 key in PEM form. Restore it from a backup. \
             Without one, remove the node (quoring-ctl remove-node), and start it with an empty \
             directory and --join"
        )));
    };
    let fingerprint = Fingerprint::of(&public);
    Ok((CertifiedKey::new(vec![CertificateDer::from(public)], signer), fingerprint))
}

/// Writes a new key atomically and durably, readable only by its owner.
fn create(directory: &Path) -> io::Result<()> {
    let key = Ed25519KeyPair::generate().and_then(|key| key.to_pkcs8v1());
    let key = STANDARD.encode(key.map_err(|_| io::Error::other("no key could be made"))?);
    let label = "PRIVATE KEY";
    let text = format!("-----BEGIN {label}-----\n{key}\n-----END {label}-----\n");
    write_whole(directory, FILE, |_| Ok(text))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn key_is_stable_private_and_refused_if_truncated() {
        let [one, other] = [0; 2].map(|_| tempfile::tempdir().unwrap());
        let load = |folder: &tempfile::TempDir| load_or_create(folder.path()).map(|key| key.1);
        let made = load(&one).unwrap();
        assert_ne!(load(&other), Ok(made));
        let path = one.path().join(FILE);
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
        assert_eq!(load(&one), Ok(made));
        for len in 0..text.len() - "-----\n".len() {
            fs::write(&path, &text[..len]).unwrap();
            assert!(load(&one).map_or_else(|why| why.0.contains("corrupt"), |key| key == made));
        }
    }
}
