//! The PROXY protocol, by which a load balancer tells the address of its client (ADR 137).
//!
//! Invariant: only a connection from a listed network is searched for a header, and it must begin
//! with one. So no client can claim an address, either directly or through the balancer.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use proxy_header::{Error, ParseConfig, ProxyHeader};

pub const SETTING: &str = "proxy-protocol-from";
pub const UNEXPECTED_HEADER: &str = "a PROXY header from an address outside proxy-protocol-from";

/// Addresses take up to 232 bytes. The rest is for extensions, which are skipped.
pub const HEADER_BYTES_MAX: usize = 4096;

/// The setting `proxy-protocol-from`.
#[derive(Clone, Debug, Default)]
pub struct ProxyNetworks(Vec<IpNet>);

/// What the first bytes of a proxy's connection hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Header {
    Incomplete,
    Invalid,
    /// The client's own bytes begin after `len` bytes.
    Complete {
        client: SocketAddr,
        len: usize,
    },
}

impl ProxyNetworks {
    /// Parses addresses and networks in CIDR notation, separated by spaces or commas.
    pub fn parse(text: &str) -> Result<ProxyNetworks, String> {
        let parse = |word: &str| {
            let network = word.parse().or_else(|_| word.parse::<IpAddr>().map(IpNet::from));
            let network = network.map(to_canonical);
            network.map_err(|_| format!("'{word}' is no address, and no network like 10.0.0.0/24"))
        };
        let words = text.split([' ', ',']).filter(|word| !word.is_empty());
        words.map(parse).collect::<Result<_, _>>().map(ProxyNetworks)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a connection from this peer must begin with a header. Port 0 is the Unix socket.
    pub fn contains(&self, peer: SocketAddr) -> bool {
        let address = peer.ip().to_canonical();
        peer.port() != 0 && self.0.iter().any(|network| network.contains(&address))
    }
}

/// A network of IPv4-mapped addresses becomes one of IPv4, as the address of each peer does.
fn to_canonical(network: IpNet) -> IpNet {
    let mapped = network.prefix_len().checked_sub(96).zip(match network.addr() {
        IpAddr::V6(address) => address.to_ipv4_mapped(),
        IpAddr::V4(_) => None,
    });
    mapped.map_or(network, |(len, address)| IpNet::new_assert(address.into(), len))
}

impl fmt::Display for ProxyNetworks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(IpNet::to_string)).join(" "))
    }
}

impl Header {
    /// Whether a connection's first bytes are those of a header, of either version.
    pub fn begins(bytes: &[u8]) -> bool {
        bytes.starts_with(b"PROXY ") || bytes.starts_with(b"\r\n\r\n\0")
    }

    /// Reads the bytes that `proxy` has sent so far. A header without an address, as of a health
    /// check, stands for the proxy itself.
    pub fn parse(bytes: &[u8], proxy: SocketAddr) -> Header {
        let bytes = &bytes[..bytes.len().min(HEADER_BYTES_MAX)];
        let config = ParseConfig { include_tlvs: false, allow_v1: true, allow_v2: true };
        match ProxyHeader::parse(bytes, config) {
            Ok((header, len)) => {
                let source = header.proxied_address().map(|addresses| addresses.source);
                Header::Complete { client: source.map_or(proxy, |it| client_of(it, proxy)), len }
            }
            Err(Error::BufferTooShort) if bytes.len() < HEADER_BYTES_MAX => Header::Incomplete,
            Err(_) => Header::Invalid,
        }
    }
}

/// A loopback address means the proxy's machine. It must not pass for this machine, whose clients
/// have privileges, or for the Unix socket.
fn client_of(source: SocketAddr, proxy: SocketAddr) -> SocketAddr {
    let source = SocketAddr::new(source.ip().to_canonical(), source.port());
    let is_remote = !proxy.ip().to_canonical().is_loopback();
    if source.ip().is_loopback() && (is_remote || source.port() == 0) { proxy } else { source }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The signature of version 2, from section 2.2 of HAProxy's `proxy-protocol.txt`.
    const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

    fn address(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn headers_of_both_versions_name_the_client() {
        let v2 = |rest: &[u8]| [SIGNATURE, rest].concat();
        let proxy = address("10.0.0.9:1000");
        for (header, client) in [
            (b"PROXY TCP4 192.0.2.1 10.0.0.1 56324 443\r\n".to_vec(), "192.0.2.1:56324"),
            (b"PROXY TCP6 2001:db8::1 ::1 7 8\r\n".to_vec(), "[2001:db8::1]:7"),
            (b"PROXY TCP6 ::ffff:192.0.2.1 ::1 7 8\r\n".to_vec(), "192.0.2.1:7"),
            (b"PROXY TCP4 127.0.0.1 127.0.0.1 7 8\r\n".to_vec(), "10.0.0.9:1000"),
            (b"PROXY TCP6 ::ffff:127.0.0.1 ::1 7 8\r\n".to_vec(), "10.0.0.9:1000"),
            (b"PROXY UNKNOWN\r\n".to_vec(), "10.0.0.9:1000"),
            (v2(b"\x21\x11\0\x0f\xc0\0\x02\x01\x0a\0\0\x01\x01\0\0\x02\x04\0\0"), "192.0.2.1:256"),
            (v2(b"\x20\0\0\0"), "10.0.0.9:1000"),
        ] {
            let (client, len) = (address(client), header.len());
            let input = [&header[..], b"PING\r\n"].concat();
            assert_eq!(Header::parse(&input, proxy), Header::Complete { client, len });
            assert!((0..len).all(|end| Header::parse(&input[..end], proxy) == Header::Incomplete));
        }
        let endless = [v2(b"\x21\x11\xff\xff"), vec![0; HEADER_BYTES_MAX]].concat();
        for wrong in [&b"*1\r\n"[..], b"\x16\x03\x01", b"PROXY TCP4 a b 1 2\r\n", &endless] {
            assert_eq!(Header::parse(wrong, proxy), Header::Invalid);
        }
    }

    #[test]
    fn networks_contain_their_addresses_and_never_the_unix_socket() {
        let networks = ProxyNetworks::parse("10.1.0.0/16, 127.0.0.1 fd00::/8").unwrap();
        assert_eq!(networks.to_string(), "10.1.0.0/16 127.0.0.1/32 fd00::/8");
        for peer in ["10.1.2.3:1", "[::ffff:10.1.2.3]:1", "127.0.0.1:1", "[fd00::1]:1"] {
            assert!(networks.contains(address(peer)), "{peer}");
        }
        for peer in ["10.2.0.1:1", "127.0.0.2:1", "127.0.0.1:0", "[::1]:1"] {
            assert!(!networks.contains(address(peer)), "{peer}");
        }
        let mapped = ProxyNetworks::parse("::ffff:10.1.0.0/112 ::ffff:10.2.0.1").unwrap();
        assert_eq!(mapped.to_string(), "10.1.0.0/16 10.2.0.1/32");
        assert!(ProxyNetworks::parse("balancer").is_err());
    }
}
