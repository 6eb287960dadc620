//! Verifies the certificate of a server that this process connects to.
//!
//! A certificate that is itself in the CA file needs no chain, as with OpenSSL. Its dates and name
//! are still checked. Self-signed certificates often have `CA:TRUE`, which `rustls` would refuse.

use std::path::Path;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::error::TlsError;
use super::files::read_certificates;
use super::x509::Fields;

/// The CAs of the system on Debian, on Red Hat, on SUSE and on Alpine.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

#[derive(Debug)]
pub(super) struct ServerTrust {
    pub roots: RootCertStore,
    certificates: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerTrust {
    pub(super) fn new(
        certificates: Vec<CertificateDer<'static>>,
        provider: &CryptoProvider,
    ) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        ServerTrust { roots, certificates, algorithms: provider.signature_verification_algorithms }
    }
}

/// The system's CAs, and those of OpenSSL's variables. As in OpenSSL, a missing file is no error.
pub(super) fn system_certificates() -> Vec<CertificateDer<'static>> {
    let bundle = SYSTEM_BUNDLES.into_iter().map(Path::new).find(|path| path.exists());
    let mut paths = Vec::from_iter(bundle.map(Path::to_owned));
    for list in ["SSL_CERT_FILE", "SSL_CERT_DIR"].into_iter().filter_map(std::env::var_os) {
        paths.extend(std::env::split_paths(&list));
    }
    paths.iter().flat_map(|path| certificates_at(path).unwrap_or_default()).collect()
}

/// The certificates of a file, or of all PEM files in a directory.
pub(super) fn certificates_at(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let Ok(entries) = path.read_dir() else { return read_certificates(path) };
    Ok(entries.flatten().flat_map(|it| read_certificates(&it.path()).unwrap_or_default()).collect())
}

impl ServerCertVerifier for ServerTrust {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let ServerTrust { roots, certificates, algorithms } = self;
        let (parsed, now_s) = (ParsedCertificate::try_from(leaf)?, now.as_secs() as i64);
        let trusted = Fields::of(leaf).filter(|_| certificates.iter().any(|it| **it == **leaf));
        match &trusted {
            Some(fields) if now_s < fields.begins_unix_s => Err(CertificateError::NotValidYet)?,
            Some(fields) if now_s > fields.expires_unix_s => Err(CertificateError::Expired)?,
            Some(_) => {}
            None => verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                chain,
                now,
                algorithms.all,
            )?,
        }
        let common_name = trusted.filter(|it| !it.has_alt_names()).and_then(|it| it.common_name());
        if !common_name.is_some_and(|only| only.eq_ignore_ascii_case(name.to_str().as_bytes())) {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
