//! TLS, with the flags of `redis-cli`.

use std::io::{ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, RootCertStore, SignatureScheme,
};

/// The CAs of the system on Debian, on Red Hat, on SUSE and on Alpine.
const SYSTEM_BUNDLES: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

#[derive(clap::Args, Default, PartialEq, Eq)]
pub struct TlsFlags {
    /// Connect with TLS; each of the flags below implies it
    #[arg(long)]
    tls: bool,
    /// CA certificates for verifying the server [default: the system's]
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Client certificate
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Unencrypted private key, if not in the certificate file
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// The name in the server's certificate, if it is not the host of --at
    #[arg(long, value_name = "NAME")]
    sni: Option<String>,
    /// Accept any certificate of the server
    #[arg(long)]
    insecure: bool,
}

pub(crate) struct Connector {
    config: Arc<ClientConfig>,
    name: Option<String>,
}

impl Connector {
    /// `None` for plain connections.
    pub(crate) fn new(flags: &TlsFlags) -> Result<Option<Connector>> {
        if *flags == TlsFlags::default() {
            return Ok(None);
        }
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let schemes = provider.signature_verification_algorithms.supported_schemes();
        let builder =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let builder = if flags.insecure {
            builder.dangerous().with_custom_certificate_verifier(Arc::new(NoVerification(schemes)))
        } else {
            let system = || SYSTEM_BUNDLES.iter().map(PathBuf::from).find(|path| path.exists());
            let path = flags.cacert.clone().or_else(system).context("TLS needs --cacert here")?;
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(read_certificates(&path)?);
            builder.with_root_certificates(roots)
        };
        let config = match &flags.cert {
            None => builder.with_no_client_auth(),
            Some(cert) => {
                let (chain, path) = (read_certificates(cert)?, flags.key.as_ref().unwrap_or(cert));
                let failure =
                    || format!("no usable key without a passphrase in {}", path.display());
                let key = PrivateKeyDer::from_pem_slice(&read(path)?).with_context(failure)?;
                builder.with_client_auth_cert(chain, key).with_context(failure)?
            }
        };
        Ok(Some(Connector { config: Arc::new(config), name: flags.sni.clone() }))
    }

    pub(crate) fn begin(&self, host: &str) -> Result<ClientConnection> {
        let name = ServerName::try_from(self.name.as_deref().unwrap_or(host).to_owned())?;
        let mut session = ClientConnection::new(self.config.clone(), name)?;
        // The pipeline depth bounds the buffered data.
        session.set_buffer_limit(None);
        Ok(session)
    }
}

/// Replaces plaintext with the session's pending TLS output.
pub(crate) fn seal(session: &mut ClientConnection, bytes: &mut Vec<u8>) -> std::io::Result<()> {
    session.writer().write_all(bytes)?;
    bytes.clear();
    while session.wants_write() {
        session.write_tls(bytes)?;
    }
    Ok(())
}

/// Decrypts received bytes and appends them to `plain`.
pub(crate) fn unseal(
    session: &mut ClientConnection,
    mut bytes: &[u8],
    plain: &mut Vec<u8>,
) -> Result<()> {
    // Nothing is read after the session has closed.
    while !bytes.is_empty() && session.read_tls(&mut bytes)? > 0 {
        session.process_new_packets()?;
        match session.reader().read_to_end(plain) {
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error.into()),
            _ => {}
        }
    }
    Ok(())
}

fn read(path: &Path) -> Result<Vec<u8>> {
    let text = crate::read_text(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(text.into_bytes())
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let found: Vec<_> = CertificateDer::pem_slice_iter(&read(path)?).flatten().collect();
    ensure!(!found.is_empty(), "{} has no certificate in PEM form", path.display());
    Ok(found)
}

/// `--insecure`.
#[derive(Debug)]
struct NoVerification(Vec<SignatureScheme>);

impl ServerCertVerifier for NoVerification {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}
