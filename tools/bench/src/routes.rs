//! The routing table from slots to nodes.

use std::net::{SocketAddr, ToSocketAddrs};

use anyhow::{Context, Result};

pub(crate) const SLOTS: usize = 16384;

/// CRC-16/XMODEM of each byte.
const CRC: [u16; 256] = {
    let (mut table, mut step) = ([0_u16; 256], 0);
    while step < 256 * 8 {
        let crc = if step % 8 == 0 { ((step / 8) as u16) << 8 } else { table[step / 8] };
        table[step / 8] = (crc << 1) ^ if crc >> 15 == 1 { 0x1021 } else { 0 };
        step += 1;
    }
    table
};

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Node {
    pub address: SocketAddr,
    /// The name in its certificate.
    pub host: String,
}

impl Node {
    /// `HOST:PORT` or `HOST`.
    pub(crate) fn named(text: &str) -> Result<Node> {
        let (host, port) = match text.trim().rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (host, port),
            _ => (text.trim(), "6379"),
        };
        let host = host.trim_matches(['[', ']']);
        let address = resolve(host, port).with_context(|| format!("--at {text}"))?;
        Ok(Node { address, host: host.into() })
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Routes {
    /// None is ever removed.
    pub nodes: Vec<Node>,
    /// Each slot's node index; a single entry outside cluster mode.
    pub owners: Vec<usize>,
    /// Nodes that have no slot and do not answer.
    pub abandoned: Vec<SocketAddr>,
}

impl Routes {
    /// The index of a node that node `reporter` reported. An empty host means its own host.
    pub(crate) fn learn(&mut self, reporter: usize, host: &str, port: &str) -> Result<usize> {
        let reporter = &self.nodes[reporter];
        let address = match host.trim_matches(['[', ']']) {
            "" | "?" => SocketAddr::new(reporter.address.ip(), port.parse()?),
            host => resolve(host, port)?,
        };
        let node = Node { address, host: reporter.host.clone() };
        Ok(self.place_of(&node))
    }

    /// The index of a node, which is added if it is new.
    pub(crate) fn place_of(&mut self, node: &Node) -> usize {
        self.nodes.iter().position(|known| known.address == node.address).unwrap_or_else(|| {
            self.nodes.push(node.clone());
            self.nodes.len() - 1
        })
    }

    pub(crate) fn assign(&mut self, slot: usize, node: usize) {
        self.owners.resize(SLOTS, self.owners[0]);
        self.owners[slot % SLOTS] = node;
    }

    /// For each node, whether it has a slot.
    pub(crate) fn in_use(&self) -> Vec<bool> {
        let mut in_use = vec![false; self.nodes.len()];
        self.owners.iter().for_each(|owner| in_use[*owner] = true);
        in_use
    }
}

pub(crate) fn slot_of(key: &[u8]) -> usize {
    let tag = memchr::memchr(b'{', key).and_then(|open| {
        let rest = &key[open + 1..];
        Some(&rest[..memchr::memchr(b'}', rest).filter(|length| *length > 0)?])
    });
    let step = |crc: u16, byte: &u8| (crc << 8) ^ CRC[usize::from((crc >> 8) as u8 ^ byte)];
    usize::from(tag.unwrap_or(key).iter().fold(0, step)) % SLOTS
}

/// IPv4 first: a server on `localhost` often listens there alone.
fn resolve(host: &str, port: &str) -> Result<SocketAddr> {
    let port: u16 = port.parse().context("the port must be a number up to 65535")?;
    (host, port)
        .to_socket_addrs()?
        .min_by_key(SocketAddr::is_ipv6)
        .context("cannot resolve the host name")
}

#[cfg(test)]
mod tests {
    use super::slot_of;

    /// The first vector is from the cluster specification, the others from CLUSTER KEYSLOT.
    #[test]
    fn slots_are_those_of_redis() {
        assert_eq!(slot_of(b"123456789"), 0x31C3);
        assert_eq!((slot_of(b"foo"), slot_of(b"a{foo}{b}")), (12182, 12182));
        assert_ne!(slot_of(b"{}{foo}"), 12182);
    }
}
