//! TLS flags, named as in `redis-cli`.

use anyhow::Result;
use base::machine::tls::TlsSettings;
use clap::builder::FalseyValueParser;
use runtime::tls::client::Connector;

#[derive(clap::Args, Default, PartialEq, Eq)]
pub struct TlsFlags {
    /// Connect with TLS; each of the flags below implies it
    #[arg(long, env = "QUORING_TLS", value_parser = FalseyValueParser::new())]
    tls: bool,
    /// CA certificates for verifying the server [default: the system's]
    #[arg(long, env = "QUORING_CACERT", value_name = "FILE")]
    cacert: Option<String>,
    /// Directory of CA certificates, prepared with `openssl rehash`
    #[arg(long, value_name = "DIRECTORY")]
    cacertdir: Option<String>,
    /// This client's certificate
    #[arg(long, env = "QUORING_CERT", value_name = "FILE")]
    cert: Option<String>,
    /// Its key, unless that is in the same file; QUORING_TLS_KEY_FILE_PASS has its passphrase
    #[arg(long, env = "QUORING_KEY", value_name = "FILE", requires = "cert")]
    key: Option<String>,
    /// The name in the server's certificate, if it is not the host of --at
    #[arg(long, env = "QUORING_SNI", value_name = "NAME")]
    sni: Option<String>,
    /// Accept any certificate of the server
    #[arg(long)]
    insecure: bool,
    /// Ciphers of TLS 1.2
    #[arg(long, value_name = "LIST")]
    tls_ciphers: Option<String>,
    /// Ciphers of TLS 1.3
    #[arg(long, value_name = "LIST")]
    tls_ciphersuites: Option<String>,
}

impl TlsFlags {
    /// The same flags for `redis-cli`.
    pub(super) fn as_arguments(&self) -> Vec<String> {
        let valued = [
            ("--cacert", self.cacert.as_ref()),
            ("--cacertdir", self.cacertdir.as_ref()),
            ("--cert", self.cert.as_ref()),
            ("--key", self.key.as_ref().filter(|it| !it.is_empty()).or(self.cert.as_ref())),
            ("--sni", self.sni.as_ref()),
            ("--tls-ciphers", self.tls_ciphers.as_ref()),
            ("--tls-ciphersuites", self.tls_ciphersuites.as_ref()),
        ];
        let mut arguments = Vec::from_iter(self.insecure.then(|| "--insecure".into()));
        for (flag, value) in valued {
            let value = value.filter(|it| !it.is_empty());
            arguments.extend(value.into_iter().flat_map(|value| [flag.into(), value.clone()]));
        }
        arguments.extend((self.tls || !arguments.is_empty()).then(|| "--tls".into()));
        arguments
    }

    /// `None` for a plain connection.
    pub fn connector(mut self) -> Result<Option<Connector>> {
        // An empty environment variable counts as unset.
        for value in [&mut self.cacert, &mut self.cert, &mut self.key, &mut self.sni] {
            value.take_if(|text| text.is_empty());
        }
        if self == TlsFlags::default() {
            return Ok(None);
        }
        let settings = TlsSettings {
            key_file: self.key.or_else(|| self.cert.clone()).unwrap_or_default(),
            key_password: std::env::var("QUORING_TLS_KEY_FILE_PASS").unwrap_or_default(),
            cert_file: self.cert.unwrap_or_default(),
            ca_file: self.cacert.unwrap_or_default(),
            ca_directory: self.cacertdir.unwrap_or_default(),
            ciphers: self.tls_ciphers.unwrap_or_default(),
            ciphersuites: self.tls_ciphersuites.unwrap_or_default(),
            ..TlsSettings::default()
        };
        Ok(Some(Connector::new(&settings, self.sni, self.insecure)?))
    }
}
