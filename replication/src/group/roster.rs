//! The roster: each node's address, data directory and duty, and the cluster version
//! (`docs/adr/0018`). It is replicated and stored with every group's membership, so a node that
//! knows the members can also reach them (`docs/adr/0014`).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::NodeId;
use crate::link::channel::Fingerprint;
use crate::link::hello::DirectoryId;
use crate::version::Version;

/// A node's eligibility for leadership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Duty {
    /// May lead.
    #[default]
    Full,
    /// Transfers its leaderships, and campaigns only if no other node does.
    Drained,
    /// Drained, and about to be removed.
    Leaving,
    /// Stays a learner in all groups until it is promoted (`docs/adr/0140`).
    ReadReplica,
}

/// A node's entry in the roster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RosterEntry {
    pub node: NodeId,
    /// The peer address.
    pub address: SocketAddr,
    /// Zeros if unknown.
    pub directory: DirectoryId,
    pub duty: Duty,
    /// The fingerprint that the node's TLS key must have: its pin (`docs/adr/0048`). `None` before
    /// [`WITH_KEYS`].
    pub key: Option<Fingerprint>,
}

/// All nodes, ascending by number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    pub nodes: Vec<RosterEntry>,
    /// The highest node ID ever assigned. IDs are never reused.
    pub last_node: u64,
    /// The cluster version, which limits the formats that may be written.
    pub version: Version,
    pub layout: Layout,
}

/// Whether one node leads all shards (`docs/adr/0056`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Leaders {
    /// One node leads all shards.
    #[default]
    Together,
    /// Together until all transactions are settled.
    Spreading,
    /// Each shard has a leader of its own. No open transaction precedes this change in any log.
    Spread,
}

/// The progress of a split into more shards (`docs/adr/0059`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Split {
    #[default]
    None,
    /// The leader stops serving, and waits until all nodes have everything. It may give up.
    Asked(u16),
    /// Every node's log has all data. These shards are never served again.
    Decided(u16),
}

/// How shards are placed on the nodes. The default, until leaders are spread or shards are split.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    pub leaders: Leaders,
    /// Copies of each shard except the first.
    pub replicas: u8,
    /// The balancer evens out load and size. It repairs placements even if this is off.
    pub is_balanced: bool,
    /// Rises with each change of the first shard's roster.
    pub revision: u64,
    pub split: Split,
}

/// The cluster versions from which an encoded roster has each of these parts.
const WITH_KEYS: Version = Version(5);
const WITH_LAYOUT: Version = Version(6);
const WITH_SPLIT: Version = Version(7);

/// The longest encoded layout. A key pin is longer, so the decoder tells them apart by the
/// remaining length.
const LAYOUT_BYTES_MAX: usize = 14;

impl Layout {
    pub fn is_spread(self) -> bool {
        self.leaders == Leaders::Spread
    }

    fn encode(self, out: &mut Vec<u8>) {
        out.extend([self.leaders as u8, self.replicas, self.is_balanced.into()]);
        out.extend(self.revision.to_le_bytes());
        if let Split::Asked(count) | Split::Decided(count) = self.split {
            out.push(matches!(self.split, Split::Decided(_)).into());
            out.extend(count.to_le_bytes());
        }
    }

    fn decode(rest: &mut &[u8], version: Version) -> Option<Layout> {
        let [leaders, replicas, is_balanced @ (0 | 1)] = take(rest)? else { return None };
        let modes = [Leaders::Together, Leaders::Spreading, Leaders::Spread];
        let leaders = *modes.get(usize::from(leaders))?;
        let revision = u64::from_le_bytes(take(rest)?);
        let split = match (version >= WITH_SPLIT).then(|| take(rest)).flatten() {
            None => Split::None,
            Some([0, low, high]) => Split::Asked(u16::from_le_bytes([low, high])),
            Some([1, low, high]) => Split::Decided(u16::from_le_bytes([low, high])),
            Some(_) => return None,
        };
        let is_balanced = is_balanced == 1;
        (revision > 0).then_some(Layout { leaders, replicas, is_balanced, revision, split })
    }
}

impl Roster {
    pub fn get(&self, node: NodeId) -> Option<&RosterEntry> {
        self.nodes.iter().find(|entry| entry.node == node)
    }

    pub fn get_mut(&mut self, node: NodeId) -> Option<&mut RosterEntry> {
        self.nodes.iter_mut().find(|entry| entry.node == node)
    }

    pub fn read_replicas(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|entry| entry.duty == Duty::ReadReplica).map(|entry| entry.node)
    }

    pub fn is_read_replica(&self, node: NodeId) -> bool {
        self.read_replicas().any(|it| it == node)
    }

    /// Whether `node` is a former member.
    pub fn has_removed(&self, node: NodeId) -> bool {
        !self.nodes.is_empty() && node.0 <= self.last_node && self.get(node).is_none()
    }

    /// Adds a node under the next ID.
    pub fn add(&mut self, address: SocketAddr, directory: DirectoryId) -> NodeId {
        self.last_node += 1;
        let node = NodeId(self.last_node);
        self.nodes.push(RosterEntry { node, address, directory, duty: Duty::Full, key: None });
        node
    }

    pub fn remove(&mut self, node: NodeId) {
        self.nodes.retain(|entry| entry.node != node);
    }

    /// `last-node:u64 count:u8`, then of each node `number:u64 directory:16 duty:u8 address`, where
    /// `address` is `4 or 6:u8`, the bytes of the IP address, `port:u16`; then `version:u16`, which
    /// is left out where it is 1; then `number:u64 fingerprint:32` of each node that has a pin, in
    /// their order; then, once there is a layout, `leaders:u8 replicas:u8 balanced:u8
    /// revision:u64`; then, during a split, `decided:u8 shards:u16`. Little-endian but for the IP
    /// address.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.last_node.to_le_bytes());
        out.push(u8::try_from(self.nodes.len()).expect("the node count fits in u8"));
        for RosterEntry { node, address, directory, duty, .. } in &self.nodes {
            out.extend_from_slice(&node.0.to_le_bytes());
            out.extend_from_slice(&directory.0);
            out.push(match duty {
                Duty::Full => 0,
                Duty::Drained => 1,
                Duty::Leaving => 2,
                Duty::ReadReplica => 3,
            });
            encode_address(address, out);
        }
        if self.version > Version(1) {
            out.extend_from_slice(&self.version.0.to_le_bytes());
        }
        for RosterEntry { node, key, .. } in &self.nodes {
            if let Some(key) = key.filter(|_| self.version >= WITH_KEYS) {
                out.extend_from_slice(&node.0.to_le_bytes());
                out.extend_from_slice(&key.0);
            }
        }
        if self.layout.revision > 0 {
            self.layout.encode(out);
        }
    }

    /// Reads what [`Roster::encode`] wrote, all of it.
    pub fn decode(mut bytes: &[u8]) -> Option<Roster> {
        let rest = &mut bytes;
        let last_node = u64::from_le_bytes(take(rest)?);
        let [count] = take(rest)?;
        let mut nodes = Vec::new();
        for _ in 0..count {
            let node = NodeId(u64::from_le_bytes(take(rest)?));
            let directory = DirectoryId(take(rest)?);
            let duty = match take(rest)? {
                [0] => Duty::Full,
                [1] => Duty::Drained,
                [2] => Duty::Leaving,
                [3] => Duty::ReadReplica,
                [_] => return None,
            };
            nodes.push(RosterEntry {
                node,
                address: decode_address(rest)?,
                directory,
                duty,
                key: None,
            });
        }
        let bytes_left = rest.len();
        let version = match bytes_left {
            0 => Version(1),
            _ => Version(u16::from_le_bytes(take(rest)?)),
        };
        for entry in nodes.iter_mut().filter(|_| version >= WITH_KEYS) {
            if let Some(pin) = rest.strip_prefix(&entry.node.0.to_le_bytes())
                && rest.len() > LAYOUT_BYTES_MAX
            {
                *rest = pin;
                entry.key = Some(Fingerprint(take(rest)?));
            }
        }
        let layout = match version >= WITH_LAYOUT && !rest.is_empty() {
            true => Layout::decode(rest, version)?,
            false => Layout::default(),
        };
        let is_sorted = nodes.is_sorted_by(|a, b| a.node < b.node);
        let is_canonical = bytes_left == 0 || version > Version(1);
        (is_sorted && is_canonical && rest.is_empty()).then_some(Roster {
            nodes,
            last_node,
            version,
            layout,
        })
    }
}

pub fn encode_address(address: &SocketAddr, out: &mut Vec<u8>) {
    match address.ip() {
        IpAddr::V4(ip) => {
            out.push(4);
            out.extend_from_slice(&ip.octets());
        }
        IpAddr::V6(ip) => {
            out.push(6);
            out.extend_from_slice(&ip.octets());
        }
    }
    out.extend_from_slice(&address.port().to_le_bytes());
}

pub fn decode_address(rest: &mut &[u8]) -> Option<SocketAddr> {
    let ip = match take(rest)? {
        [4] => IpAddr::V4(Ipv4Addr::from(take::<4>(rest)?)),
        [6] => IpAddr::V6(Ipv6Addr::from(take::<16>(rest)?)),
        [_] => return None,
    };
    Some(SocketAddr::new(ip, u16::from_le_bytes(take(rest)?)))
}

/// Reads `N` bytes from the front of `rest`.
pub fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (first, tail) = rest.split_first_chunk()?;
    *rest = tail;
    Some(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_roster_is_read_back_whole_or_not_at_all() {
        let mut roster = Roster::default();
        let first = roster.add(SocketAddr::from(([10, 0, 0, 1], 0x0203)), DirectoryId([7; 16]));
        let second = roster.add(SocketAddr::from(([1; 8], 9)), DirectoryId::default());
        roster.get_mut(second).unwrap().duty = Duty::Leaving;
        let mut bytes = Vec::new();
        roster.encode(&mut bytes);
        let mut expected = b"\x02\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0\0".to_vec();
        expected.extend_from_slice(&[7; 16]);
        expected.extend_from_slice(b"\0\x04\x0a\0\0\x01\x03\x02\x02\0\0\0\0\0\0\0");
        expected.extend_from_slice(&[0; 16]);
        expected
            .extend_from_slice(b"\x02\x06\0\x01\0\x01\0\x01\0\x01\0\x01\0\x01\0\x01\0\x01\x09\0");
        assert_eq!(bytes, expected);
        assert_eq!(Roster::decode(&bytes), Some(roster.clone()));
        assert_eq!(Roster::decode(&bytes[..bytes.len() - 1]), None);
        assert_eq!(Roster::decode(&[&bytes[..], &[0]].concat()), None);
        roster.version = Version(0x0203);
        let mut longer = Vec::new();
        roster.encode(&mut longer);
        assert_eq!(longer, [&bytes[..], b"\x03\x02"].concat());
        assert_eq!(Roster::decode(&longer), Some(roster.clone()));
        assert_eq!(Roster::decode(&[&longer[..], &[0]].concat()), None);
        assert_eq!(Roster::decode(&[&bytes[..], &[1, 0]].concat()), None);
        // A number is not given again.
        roster.remove(second);
        assert!(roster.has_removed(second) && !roster.has_removed(first));
        assert_eq!(roster.add(SocketAddr::from(([1; 8], 9)), DirectoryId([1; 16])), NodeId(3));
        assert!(!roster.has_removed(NodeId(4)));
    }

    #[test]
    fn a_layout_follows_the_pins() {
        let mut roster = Roster { version: WITH_LAYOUT, ..Roster::default() };
        (0..2).for_each(|_| _ = roster.add(([10, 0, 0, 1], 1).into(), DirectoryId([7; 16])));
        roster.nodes[0].key = Some(Fingerprint([9; 32]));
        let (mut before, mut bytes) = (Vec::new(), Vec::new());
        roster.encode(&mut before);
        // Its first eight bytes read as the number of the second node.
        let revision = 1 << 40;
        roster.layout = Layout { leaders: Leaders::Spread, revision, ..Layout::default() };
        roster.encode(&mut bytes);
        assert_eq!(bytes, [&before[..], b"\x02\0\0\0\0\0\0\0\x01\0\0"].concat());
        assert_eq!(Roster::decode(&bytes), Some(roster.clone()));
        assert_eq!(Roster::decode(&[&before[..], &[0; 11]].concat()), None);
        assert_eq!(Roster::decode(&[&bytes[..], &[0, 2, 1]].concat()), None, "it needs version 7");
        for (split, end) in [(Split::Asked(0x102), [0, 2, 1]), (Split::Decided(3), [1, 3, 0])] {
            roster.version = WITH_SPLIT;
            roster.layout.split = split;
            bytes.clear();
            roster.encode(&mut bytes);
            assert!(bytes.ends_with(&end));
            assert_eq!(Roster::decode(&bytes), Some(roster.clone()));
        }
    }

    /// Each choice of pins. Whatever is cut or changed, what is read encodes to those bytes.
    #[test]
    fn pins_follow_the_version_and_have_one_form() {
        let encoded = |roster: &Roster| {
            let mut bytes = Vec::new();
            roster.encode(&mut bytes);
            bytes
        };
        for pinned in 0..8 {
            let mut roster = Roster { version: WITH_KEYS, ..Roster::default() };
            (0..3).for_each(|_| _ = roster.add(([10, 0, 0, 1], 1).into(), DirectoryId([7; 16])));
            let (mut expected, older) = (encoded(&roster), Version(4));
            let without = encoded(&Roster { version: older, ..roster.clone() });
            for place in (0..3).filter(|place| pinned >> place & 1 == 1) {
                roster.nodes[usize::from(place)].key = Some(Fingerprint([place; 32]));
                expected.extend([place + 1, 0, 0, 0, 0, 0, 0, 0].into_iter().chain([place; 32]));
            }
            assert_eq!(encoded(&roster), expected);
            assert_eq!(Roster::decode(&expected), Some(roster.clone()));
            assert_eq!(encoded(&Roster { version: older, ..roster }), without);
            for (at, bit) in (0..expected.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
                let mut changed = expected.clone();
                changed[at] ^= 1 << bit;
                for bytes in [&changed[..], &changed[..at]] {
                    assert!(Roster::decode(bytes).is_none_or(|read| encoded(&read) == bytes));
                }
            }
        }
    }
}
