//! Blocking connections to a server, with or without TLS. For tools; never on a core.

use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use base::machine::tls::TlsSettings;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme, StreamOwned};

use super::error::{TlsError, explain};
use super::files::{read_authorities, read_certificates, read_identity};
use super::server_trust::{ServerTrust, system_certificates};
use super::suites::provider;

/// A client's certificate and CAs, and the tickets of its earlier connections.
#[derive(Clone)]
pub struct Connector {
    config: Arc<ClientConfig>,
    server_name: Option<String>,
}

pub trait Duplex: Read + Write + Send + Sync {}

impl<T: Read + Write + Send + Sync> Duplex for T {}

/// A `TcpStream`, or TLS over one.
pub type Stream = Box<dyn Duplex>;

impl Connector {
    /// Takes files, versions and ciphers from `settings`. Without a CA it trusts the system's.
    /// `server_name` takes the place of the host's name. `is_insecure` accepts any server.
    pub fn new(
        settings: &TlsSettings,
        server_name: Option<String>,
        is_insecure: bool,
    ) -> Result<Connector, TlsError> {
        let TlsSettings { cert_file, key_file, key_password, ca_file, ca_directory, .. } = settings;
        let provider = Arc::new(provider(settings)?);
        let schemes = provider.signature_verification_algorithms.supported_schemes();
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| explain(&error, "server"))?;
        let builder = if is_insecure {
            builder
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(InsecureVerifier(schemes)))
        } else {
            let certificates = match (ca_file.as_str(), ca_directory.as_str()) {
                ("", "") => system_certificates(),
                ("", _) => Vec::new(),
                (file, _) => read_certificates(file.as_ref())?,
            };
            let mut trust = ServerTrust::new(certificates, &provider);
            trust.roots.extend(read_authorities(ca_file, ca_directory)?.roots);
            builder.dangerous().with_custom_certificate_verifier(Arc::new(trust))
        };
        let config = if cert_file.is_empty() {
            builder.with_no_client_auth()
        } else {
            let identity = read_identity(cert_file, key_file, key_password)?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
        };
        Ok(Connector { config: Arc::new(config), server_name })
    }

    /// The first read or write makes the handshake, within the socket's timeouts.
    pub fn secure(&self, socket: TcpStream, host: &str) -> Result<Stream, TlsError> {
        let name = server_name(self.server_name.as_deref().unwrap_or(host))?;
        let connection = ClientConnection::new(self.config.clone(), name);
        let connection = connection.map_err(|error| explain(&error, "server"))?;
        Ok(Box::new(TlsStream(StreamOwned::new(connection, socket))))
    }
}

/// Checks a server's certificate and key as a client of `name` would, which trusts `ca_file`.
pub fn check_server_files(settings: &TlsSettings, name: &str) -> Result<(), TlsError> {
    let TlsSettings { cert_file, key_file, key_password, ca_file, .. } = settings;
    let chain = read_identity(cert_file, key_file, key_password)?.cert;
    let trust = ServerTrust::new(read_certificates(ca_file.as_ref())?, &provider(settings)?);
    let name = server_name(name)?;
    let verified = trust.verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::now());
    verified.map(drop).map_err(|error| TlsError(format!("{cert_file}: {error}")))
}

fn server_name(name: &str) -> Result<ServerName<'static>, TlsError> {
    ServerName::try_from(name.to_owned())
        .map_err(|_| TlsError(format!("'{name}' cannot be the name in a certificate")))
}

struct TlsStream(StreamOwned<ClientConnection, TcpStream>);

impl Read for TlsStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(explain_io)
    }
}

impl Write for TlsStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).map_err(explain_io)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush().map_err(explain_io)
    }
}

impl Drop for TlsStream {
    fn drop(&mut self) {
        let StreamOwned { conn, sock } = &mut self.0;
        conn.send_close_notify();
        // Best effort: the server may be disconnected or not reading.
        let _ = sock.set_nonblocking(true).and_then(|()| conn.write_tls(sock));
    }
}

fn explain_io(error: io::Error) -> io::Error {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(inner) => io::Error::new(error.kind(), explain(inner, "server")),
        None if error.kind() == ErrorKind::UnexpectedEof => {
            io::Error::new(error.kind(), "the server closed the connection")
        }
        None => error,
    }
}

/// A signature by an unverified key proves nothing, so none is checked.
#[derive(Debug)]
struct InsecureVerifier(Vec<SignatureScheme>);

impl ServerCertVerifier for InsecureVerifier {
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
