//! A CA with certificates for one test, made by the `openssl` program.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use base::machine::tls::TlsSettings;
use runtime::tls::client::Connector;
use tempfile::TempDir;

/// Some CAs add such extensions, and a parser with 32-bit OID arcs rejects them.
const UUID_EXTENSION: &str = "2.25.329800735698586629295641978511506172918=ASN1:NULL";
const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc";

/// A directory of NAME.crt and NAME.key files, initially `ca`, `server` and `client`.
pub struct Authority(TempDir);

impl Authority {
    pub fn create() -> Result<Authority> {
        let ca = Authority(tempfile::tempdir()?);
        ca.openssl(&format!("req -x509 {NEW_KEY} -subj /CN=ca -keyout ca.key -out ca.crt"))?;
        ca.issue("server", "-addext subjectAltName=IP:127.0.0.1")?;
        ca.issue("client", "-addext subjectAltName=URI:spiffe://a/b,DNS:c,URI:spiffe://a/d")?;
        Ok(ca)
    }

    /// `extra_args` are further arguments of `openssl req`.
    pub fn issue(&self, name: &str, extra_args: &str) -> Result<()> {
        self.openssl(&format!(
            "req -x509 -CA ca.crt -CAkey ca.key {NEW_KEY} -subj /O=test/CN={name} \
             -addext basicConstraints=CA:FALSE -addext {UUID_EXTENSION} \
             -keyout {name}.key -out {name}.crt {extra_args}"
        ))
    }

    /// A certificate of the year 2001. In OpenSSL 3.0 only `ca` takes dates.
    pub fn issue_expired(&self, name: &str) -> Result<()> {
        let rules = "[own]\ndatabase=index\nrand_serial=yes\npolicy=any\n\
                     [any]\ncommonName=supplied\n[leaf]\nbasicConstraints=CA:FALSE\n";
        std::fs::write(self.path("rules"), rules)?;
        std::fs::write(self.path("index"), "")?;
        self.openssl(&format!("req {NEW_KEY} -subj /CN={name} -keyout {name}.key -out request"))?;
        self.openssl(&format!(
            "ca -batch -config rules -name own -extensions leaf -cert ca.crt -keyfile ca.key \
             -md sha256 -startdate 010101000000Z -enddate 020101000000Z -outdir . \
             -in request -out {name}.crt"
        ))
    }

    /// Runs in the directory of the files.
    pub fn openssl(&self, arguments: &str) -> Result<()> {
        let mut command = Command::new("openssl");
        command.args(arguments.split_whitespace()).current_dir(self.0.path());
        let output = command.output().context("the tests of TLS need openssl 3")?;
        ensure!(output.status.success(), "{arguments}: {}", output.stderr.escape_ascii());
        Ok(())
    }

    pub fn path(&self, file: &str) -> String {
        self.0.path().join(file).display().to_string()
    }

    /// The words of a command line, in which `@` stands for the directory of the files.
    pub fn words(&self, line: &str) -> Vec<String> {
        line.split_whitespace().map(|word| word.replace('@', &self.path(""))).collect()
    }

    pub fn server_flags(&self, tls_port: u16, extra_args: &str) -> Vec<String> {
        self.words(&format!(
            "--tls-port {tls_port} --tls-cert-file @server.crt --tls-key-file @server.key \
             --tls-ca-cert-file @ca.crt {extra_args}"
        ))
    }

    /// Settings for a client that trusts this CA, and presents the certificate `name` if not empty.
    pub fn client_settings(&self, name: &str) -> TlsSettings {
        let file = |kind| (!name.is_empty()).then(|| self.path(&format!("{name}.{kind}")));
        let [cert_file, key_file] = ["crt", "key"].map(|kind| file(kind).unwrap_or_default());
        TlsSettings { cert_file, key_file, ca_file: self.path("ca.crt"), ..TlsSettings::default() }
    }

    pub fn connector(&self, name: &str) -> Result<Connector> {
        Ok(Connector::new(&self.client_settings(name), None, false)?)
    }
}
