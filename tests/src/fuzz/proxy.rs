//! Fuzzes PROXY headers. The parser decides within its bound, finds a header's end however the
//! bytes are split, and never lets a remote proxy name this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use base::proxy::{HEADER_BYTES_MAX, Header};

use super::damage::{damaged, pieces};
use super::memory::within;
use crate::differential::random::Random;

const PROXY: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 9)), 1000);

pub fn case(seed: u64) {
    let random = &mut Random::new(seed);
    let ip = match random.below(3) {
        0 => IpAddr::from([126 + random.below(3) as u8, 0, 0, random.next_u64() as u8]),
        1 => Ipv6Addr::from(u128::from(random.next_u64()) << 64 | 2).into(),
        _ => Ipv6Addr::LOCALHOST.into(),
    };
    let source = SocketAddr::new(ip, random.next_u64() as u16);
    let header = if random.percent(50) { version_1(source) } else { version_2(source, random) };
    let intact = [&header[..], b"*1\r\n$4\r\nPING\r\n"].concat();
    let expected = match header.len() {
        len if len > HEADER_BYTES_MAX => Header::Invalid,
        len => Header::Complete { client: if ip.is_loopback() { PROXY } else { source }, len },
    };
    assert_eq!(read(&intact, random), expected);

    let input = damaged(&intact, random);
    if let decision @ Header::Complete { client, len } = read(&input, random) {
        assert!(!client.ip().to_canonical().is_loopback());
        assert_eq!(Header::parse(&input[..len], PROXY), decision);
        assert_eq!(Header::parse(&input, PROXY), decision);
    }
}

/// Parses after each piece, up to the first decision.
fn read(input: &[u8], random: &mut Random) -> Header {
    let mut received = Vec::new();
    for piece in pieces(input, random) {
        received.extend_from_slice(piece);
        match within(HEADER_BYTES_MAX, || Header::parse(&received, PROXY)) {
            Header::Incomplete => assert!(received.len() < HEADER_BYTES_MAX),
            decision => return decision,
        }
    }
    Header::Incomplete
}

fn version_1(source: SocketAddr) -> Vec<u8> {
    let (family, ip) = (if source.is_ipv4() { "TCP4" } else { "TCP6" }, source.ip());
    format!("PROXY {family} {ip} {ip} {} 6379\r\n", source.port()).into_bytes()
}

fn version_2(source: SocketAddr, random: &mut Random) -> Vec<u8> {
    let (family, ip) = match source.ip() {
        IpAddr::V4(ip) => (0x11, ip.octets().to_vec()),
        IpAddr::V6(ip) => (0x21, ip.octets().to_vec()),
    };
    let extensions = vec![0; *random.pick(&[0, 3, HEADER_BYTES_MAX - 60]) + random.below(40)];
    let body = [&ip[..], &ip, &source.port().to_be_bytes(), &[24, 235], &extensions].concat();
    let len = (body.len() as u16).to_be_bytes();
    [&b"\r\n\r\n\0\r\nQUIT\n\x21"[..], &[family], &len, &body].concat()
}
