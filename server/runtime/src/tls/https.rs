//! TLS for the HTTP client of archive stores, key services and token issuers.

use std::sync::Arc;

use base::machine::tls::TlsSettings;
use rustls::{CertificateError, Error};
use ureq::tls::{Certificate, TlsConfig};

use super::client::system_bundle;
use super::error::TlsError;
use super::files::read_certificates;
use super::suites::provider;

/// Trusts the CAs in `ca_file`, or else the system's. Finding none fails only with `needs_ca`.
pub fn config(ca_file: Option<&str>, needs_ca: bool) -> Result<TlsConfig, TlsError> {
    const NO_CA: &str = "this system has no CAs: install ca-certificates or give --archive-ca-file";
    let authorities = match ca_file.or(system_bundle()) {
        Some(file) => read_certificates(file.as_ref())?,
        None if needs_ca => return Err(TlsError(NO_CA.into())),
        None => Vec::new(),
    };
    Ok(TlsConfig::builder()
        .root_certs(authorities.iter().map(|der| Certificate::from_der(der).to_owned()).into())
        .unversioned_rustls_crypto_provider(Arc::new(provider(&TlsSettings::default())?))
        .build())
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
        Error::InvalidMessage(_) => "does not speak TLS".into(),
        error => format!("fails in TLS: {error}"),
    })
}
