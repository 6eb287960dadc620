//! TLS for the HTTP client of archive stores, key services and token issuers.

use std::io::{Read, Write};
use std::sync::Arc;

use base::machine::tls::TlsSettings;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, ClientConnection, Error, StreamOwned};
use ureq::http::Uri;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport, TransportAdapter,
};

use super::error::{TlsError, explain_certificate};
use super::files::read_identity;
use super::server_trust::{ServerTrust, certificates_at, system_certificates};
use super::suites::provider;

/// Replaces the TLS connector of `ureq`, which takes neither a verifier nor a server name.
#[derive(Clone, Debug)]
pub struct Https {
    config: Arc<ClientConfig>,
    /// Replaces the host name of every server except `proxy`.
    pub server_name: Option<String>,
    pub proxy: Option<Uri>,
}

/// Trusts the CAs of a file or directory, or else the system's. `needs_ca` requires at least one.
pub fn config(ca_path: Option<&str>, needs_ca: bool) -> Result<Https, TlsError> {
    const NO_CA: &str = "this system has no CAs: install ca-certificates or give --archive-ca-file";
    let certificates = match ca_path {
        Some(path) => certificates_at(path.as_ref())?,
        None => system_certificates(),
    };
    if needs_ca && certificates.is_empty() {
        let why = ca_path.map(|path| format!("{path} has no certificate in PEM form"));
        return Err(TlsError(why.unwrap_or(NO_CA.into())));
    }
    let provider = Arc::new(provider(&TlsSettings::default())?);
    let trust = Arc::new(ServerTrust::new(certificates, &provider));
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| super::error::explain(&error, "server"))?
        .dangerous()
        .with_custom_certificate_verifier(trust)
        .with_no_client_auth();
    Ok(Https { config: Arc::new(config), server_name: None, proxy: None })
}

impl Https {
    /// Presents this certificate to servers that ask for one.
    pub fn set_identity(&mut self, cert_file: &str, key_file: &str) -> Result<(), TlsError> {
        let identity = SingleCertAndKey::from(read_identity(cert_file, key_file, "")?);
        Arc::make_mut(&mut self.config).client_auth_cert_resolver = Arc::new(identity);
        Ok(())
    }
}

impl<In: Transport> Connector<In> for Https {
    type Out = Box<dyn Transport>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        socket: Option<In>,
    ) -> Result<Option<Self::Out>, ureq::Error> {
        let socket: Self::Out = Box::new(socket.ok_or(ureq::Error::ConnectionFailed)?);
        if !details.needs_tls() {
            return Ok(Some(socket));
        }
        let is_proxy = self.proxy.iter().any(|it| it.authority() == details.uri.authority());
        let name = self.server_name.as_deref().filter(|_| !is_proxy).or(details.uri.host());
        let name = ServerName::try_from(name.unwrap_or_default().trim_matches(['[', ']']))
            .map_err(|_| ureq::Error::Tls("invalid server name"))?;
        let mut session = ClientConnection::new(self.config.clone(), name.to_owned())?;
        let mut socket = TransportAdapter::new(socket, details.current_time.clone());
        socket.set_timeout(details.timeout);
        session.complete_io(&mut socket)?;
        let sizes = details.config;
        let buffers = LazyBuffers::new(sizes.input_buffer_size(), sizes.output_buffer_size());
        Ok(Some(Box::new(TlsTransport { tls: StreamOwned::new(session, socket), buffers })))
    }
}

struct TlsTransport {
    tls: StreamOwned<ClientConnection, TransportAdapter>,
    buffers: LazyBuffers,
}

impl Transport for TlsTransport {
    fn is_tls(&self) -> bool {
        true
    }

    fn is_open(&mut self) -> bool {
        self.tls.sock.get_mut().is_open()
    }

    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, len: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.tls.sock.set_timeout(timeout);
        Ok(self.tls.write_all(&self.buffers.output()[..len])?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.tls.sock.set_timeout(timeout);
        let len = self.tls.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(len);
        Ok(len > 0)
    }
}

impl std::fmt::Debug for TlsTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.tls.conn.fmt(f)
    }
}

/// Describes a TLS failure, as text to follow the host name. Never includes the current time.
pub fn explain(error: &ureq::Error) -> Option<String> {
    use CertificateError as E;
    let error = match error {
        ureq::Error::Rustls(error) => error,
        ureq::Error::Io(error) => error.get_ref()?.downcast_ref()?,
        _ => return None,
    };
    Some(match error {
        Error::InvalidCertificate(E::UnknownIssuer | E::BadSignature) => {
            "has a certificate of an unknown CA: give --archive-ca-file".into()
        }
        Error::InvalidCertificate(E::ExpiredContext { .. } | E::NotValidYetContext { .. }) => {
            "has a certificate that has expired, or is not valid yet".into()
        }
        Error::InvalidCertificate(E::NotValidForNameContext { .. }) => {
            "has a certificate for another name".into()
        }
        Error::InvalidCertificate(error) if format!("{error:?}").contains("CaUsedAsEndEntity") => {
            "has a self-signed or CA certificate: to trust it, give --archive-ca-file".into()
        }
        Error::InvalidCertificate(error) => {
            format!("has a certificate that {}", explain_certificate(error))
        }
        Error::InvalidMessage(_) => "does not speak TLS".into(),
        error => format!("fails in TLS: {error}"),
    })
}
