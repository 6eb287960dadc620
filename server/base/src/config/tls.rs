//! The ports that speak TLS.

use super::Config;
use crate::machine::tls::TlsSettings;

#[derive(Clone, Debug, Default)]
pub struct Tls {
    /// 0: none.
    pub port: u16,
    /// 0: `port`.
    pub announced_port: u16,
    /// Whether the Sentinel port speaks TLS. `None`: only if there is no plain port.
    pub for_sentinel: Option<bool>,
    pub settings: TlsSettings,
}

impl Config {
    /// With a TLS port, `port 0` disables the plain port, as in Redis; otherwise it picks one.
    pub fn is_tls_only(&self) -> bool {
        self.port == 0 && self.tls.port != 0
    }

    /// The plain port and the TLS port, as far as they exist.
    pub fn client_ports(&self) -> impl Iterator<Item = u16> + use<> {
        let plain = self.has_plain_port().then_some(self.port);
        plain.into_iter().chain(Some(self.tls.port).filter(|port| *port != 0))
    }

    /// The port by which operators know the node.
    pub fn client_port(&self) -> u16 {
        if self.is_tls_only() { self.tls.port } else { self.port }
    }

    /// Describes the encryption of peer links.
    pub fn link_protection(&self) -> &'static str {
        match self.tls.settings.covers_nodes() {
            true => "TLS, with certificates",
            false => "TLS, with node keys",
        }
    }

    pub fn has_sentinel_tls(&self) -> bool {
        self.tls.for_sentinel.unwrap_or(self.is_tls_only())
    }

    pub fn tls_ports(&self) -> impl Iterator<Item = u16> + use<> {
        let sentinel = self.has_sentinel_tls().then_some(self.discovery.sentinel_port);
        let core_ports = self.ports_of_cores(self.tls.port).map(|(_, port)| port);
        let ports = sentinel.into_iter().chain([self.tls.port]).filter(|port| *port != 0);
        ports.chain(core_ports).chain(self.replica_port_of(self.tls.port))
    }

    pub fn is_tls_port(&self, port: u16) -> bool {
        self.tls_ports().any(|tls_port| tls_port == port)
    }
}
