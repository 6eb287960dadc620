//! The configured cluster membership. It is identical on all nodes except for the local node id.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use engine::rng::Rng;
use replication::group::roster::{Duty, Roster, RosterEntry};
use replication::group::{Members, NodeId};
use replication::link::hello::DirectoryId;
use replication::link::proof::{Key, Keys};
use replication::version::Version;

/// Maximum cluster size. Each Raft group has one replica per node.
pub const NODES_MAX: usize = 7;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Random, chosen when the cluster formed. Older versions used a hash of the token.
    pub id: u128,
    /// Derived from the cluster token; `None` if the id is the token's hash.
    pub keys: Option<Keys>,
    pub node: NodeId,
    /// The known nodes with their peer addresses, sorted by id.
    pub nodes: Vec<(NodeId, SocketAddr)>,
    /// Nodes that `--nodes` gives as HOST:PORT names. Unresolved ones are missing from `nodes`.
    pub names: Vec<(NodeId, String)>,
    /// Nodes whose addresses were configured at this startup, overriding the stored ones.
    pub told: Vec<NodeId>,
    /// The initial members of every Raft group.
    pub founders: Vec<NodeId>,
    /// The initial cluster version.
    pub founded: Version,
    /// How many times quorum was forced.
    pub epoch: u8,
    /// Nodes excluded by a forced quorum.
    pub lost: Vec<NodeId>,
    /// This node was permanently detached from the cluster, and has no peers.
    pub detached: bool,
    /// The cluster grew from this node, formerly a standalone server.
    pub grown: bool,
}

impl Cluster {
    /// From `--cluster-token`, `--node` and `--nodes`, which are given together or not at all.
    pub fn parse(
        token: Option<&str>,
        node: Option<u64>,
        nodes: Option<&str>,
    ) -> Result<Option<Cluster>, String> {
        Cluster::parse_for(&[], token, node, nodes)
    }

    /// As [`Cluster::parse`]. Names are resolved as by [`address_for`].
    pub(super) fn parse_for(
        bind: &[IpAddr],
        token: Option<&str>,
        node: Option<u64>,
        nodes: Option<&str>,
    ) -> Result<Option<Cluster>, String> {
        let (token, node, nodes) = match (token, node, nodes) {
            (None, None, None) => return Ok(None),
            (Some(token), Some(node), Some(nodes)) => (token, node, nodes),
            _ => return Err("cluster-token, node and nodes must be set together".into()),
        };
        // Provisional, until the data directory or a peer supplies the id.
        let id = id_of_token(token)?;
        let (nodes, names) = parse_nodes(nodes, bind)?;
        let mut cluster = Cluster { names, ..Cluster::of(id, NodeId(node), nodes) };
        cluster.told = cluster.founders.clone();
        let founders = cluster.founders.iter().copied().chain(cluster.nameless().map(|(id, _)| id));
        cluster.founders = founders.collect();
        cluster.founders.sort_unstable();
        match cluster.founders.contains(&cluster.node) {
            true => Ok(Some(cluster)),
            false => Err(format!("node {node} is not among nodes")),
        }
    }

    /// A cluster that begins with these nodes, and the newest version.
    pub fn of(id: u128, node: NodeId, nodes: Vec<(NodeId, SocketAddr)>) -> Cluster {
        let founders = nodes.iter().map(|(id, _)| *id).collect();
        let (founded, lost) = (Version::NEWEST, Vec::new());
        let told = Vec::new();
        let epoch = 0;
        let detached = false;
        let keys = None;
        let names = Vec::new();
        Cluster {
            id,
            keys,
            node,
            nodes,
            names,
            told,
            founders,
            founded,
            epoch,
            lost,
            detached,
            grown: false,
        }
    }

    /// Nodes whose names did not resolve at the last lookup.
    pub fn nameless(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let has_address = |node: &NodeId| self.nodes.iter().any(|(known, _)| known == node);
        let names = self.names.iter().filter(move |(node, _)| !has_address(node));
        names.map(|(node, name)| (*node, name.as_str()))
    }

    /// Records the address of a name that has now resolved.
    pub fn add_address(&mut self, node: NodeId, address: SocketAddr) {
        self.told.push(node);
        self.nodes.push((node, address));
        self.nodes.sort_unstable();
    }

    /// This node's host name in `--nodes`, unless it is an IP address.
    pub(crate) fn own_name(&self) -> Option<&str> {
        let (_, name) = self.names.iter().find(|(node, _)| *node == self.node)?;
        name.rsplit_once(':').map(|(host, _)| host)
    }

    /// The initial Raft membership. Directory ids are recorded later, when peers connect.
    pub fn members(&self) -> Members {
        let known = |(node, address): &(NodeId, SocketAddr)| RosterEntry {
            node: *node,
            address: *address,
            directory: DirectoryId::default(),
            duty: Duty::Full,
            key: None,
        };
        let nodes: Vec<RosterEntry> = self.nodes.iter().map(known).collect();
        if nodes.is_empty() {
            return Members::of_voters(self.founders.iter().copied()).without(&self.lost);
        }
        let all = nodes.iter().map(|known| known.node).chain(self.lost.iter().copied());
        let last_node = all.chain(self.founders.iter().copied()).map(|node| node.0).max();
        let roster = Roster {
            nodes,
            last_node: last_node.unwrap_or(0),
            version: self.founded,
            ..Roster::default()
        };
        let voters = self.founders.clone();
        Members { voters, roster, ..Members::default() }.without(&self.lost)
    }

    /// Seeds for hashing keys. They are equal on all nodes regardless of the token, and secret from
    /// anyone who can read neither the nodes' files nor their traffic.
    pub fn hash_seeds(id: u128) -> [u64; 4] {
        let mut rng = Rng::new(id as u64 ^ (id >> 64) as u64);
        std::array::from_fn(|_| rng.next_u64())
    }

    /// This node's peer port.
    pub fn own_port(&self) -> Option<u16> {
        let resolved = self.nodes.iter().find(|(id, _)| *id == self.node);
        let unresolved = || self.nameless().find(|(id, _)| *id == self.node)?.1.rsplit_once(':');
        resolved.map(|(_, address)| address.port()).or_else(|| unresolved()?.1.parse().ok())
    }

    /// The nodes as `--nodes` names them.
    pub(crate) fn nodes_text(&self) -> String {
        let name = |(node, address): &(NodeId, SocketAddr)| format!("{}={address}", node.0);
        self.nodes.iter().map(name).collect::<Vec<_>>().join(",")
    }

    /// A node's address as configured at this startup.
    pub fn told_address(&self, node: NodeId) -> Option<SocketAddr> {
        let configured = self.nodes.iter().find(|(id, _)| *id == node && self.told.contains(id));
        configured.map(|(_, address)| *address)
    }
}

/// The values derived from the configured cluster token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    pub key: Key,
    /// The cluster id that older versions derived from the token; 0 if it is too short.
    pub hashed_id: u128,
    /// If the token ends in a line break, the key of the token without it. `quoring-ctl` trims
    /// token files that way.
    pub trimmed_key: Option<Key>,
}

impl Token {
    pub fn of(text: &str) -> Token {
        let hashed_id = id_of_token(text).unwrap_or_default();
        let trimmed = Some(text.trim_end_matches(['\r', '\n'])).filter(|it| *it != text);
        let trimmed_key = trimmed.map(|it| Key::of_token(it.as_bytes()));
        Token { key: Key::of_token(text.as_bytes()), hashed_id, trimmed_key }
    }

    /// Whether this is the newest token of the cluster with this id and these keys.
    pub fn is_of(&self, id: u128, keys: Option<Keys>) -> bool {
        keys.map_or(self.hashed_id == id, |keys| {
            self.key == keys.newest || self.trimmed_key == Some(keys.newest)
        })
    }
}

/// The cluster id that older versions derived from the token.
pub fn id_of_token(token: &str) -> Result<u128, String> {
    match token.len() < 8 {
        true => Err("cluster-token must have 8 characters or more".into()),
        false => Ok(fnv1a_128(token.as_bytes())),
    }
}

/// Parses `1=10.0.0.1:16379,2=db-2.example:16379,…` into resolved addresses and host names.
fn parse_nodes(text: &str, bind: &[IpAddr]) -> Result<(Addresses, Names), String> {
    let (mut nodes, mut names) = (Addresses::new(), Names::new());
    let mut ids = Vec::new();
    for part in text.split(',') {
        let invalid = || format!("nodes has '{part}', which is not of the form 1=HOST:PORT");
        let (id, host_port) = part.trim().split_once('=').ok_or_else(invalid)?;
        let id: u64 = id.parse().ok().filter(|id| *id > 0).ok_or_else(invalid)?;
        let (host, port) = host_port.rsplit_once(':').ok_or_else(invalid)?;
        if host.is_empty() || port.parse::<u16>().is_err() {
            return Err(invalid());
        }
        ids.push(id);
        match host_port.parse() {
            Ok(address) => nodes.push((NodeId(id), address)),
            Err(_) => names.push((NodeId(id), host_port.to_owned())),
        }
    }
    // An unresolved name may resolve once its host starts.
    let resolved = names.iter().filter_map(|(id, name)| Some((*id, address_for(bind, name)?)));
    nodes.extend(resolved.collect::<Vec<_>>());
    nodes.sort_unstable();
    ids.sort_unstable();
    if ids.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err("nodes names a node twice".into());
    }
    let mut addresses: Vec<SocketAddr> = nodes.iter().map(|(_, address)| *address).collect();
    addresses.sort_unstable();
    if addresses.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err("nodes gives two nodes the same address".into());
    }
    if !(2..=NODES_MAX).contains(&ids.len()) {
        return Err(format!("nodes must list 2 to {NODES_MAX} nodes, not {}", ids.len()));
    }
    Ok((nodes, names))
}

type Addresses = Vec<(NodeId, SocketAddr)>;
type Names = Vec<(NodeId, String)>;

/// The first address that HOST:PORT has.
pub fn address_of(name: &str) -> Option<SocketAddr> {
    address_for(&[], name)
}

/// The first address of HOST:PORT in a family that this node listens on, or else the first of all.
/// The nodes of a cluster listen on the same families.
pub fn address_for(bind: &[IpAddr], name: &str) -> Option<SocketAddr> {
    name.to_socket_addrs().ok()?.min_by_key(|address| !has_family(bind, *address))
}

/// Whether one of these addresses has the family of `address`.
pub fn has_family(addresses: &[IpAddr], address: SocketAddr) -> bool {
    addresses.iter().any(|it| it.is_ipv4() == address.is_ipv4())
}

fn fnv1a_128(bytes: &[u8]) -> u128 {
    let start = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d_u128;
    let prime = 0x0000_0000_0100_0000_0000_0000_0000_013b_u128;
    bytes.iter().fold(start, |hash, byte| (hash ^ u128::from(*byte)).wrapping_mul(prime))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(node: u64, nodes: &str) -> Result<Cluster, String> {
        Cluster::parse(Some("a secret"), Some(node), Some(nodes)).map(Option::unwrap)
    }

    #[test]
    fn cluster_options_must_be_complete() {
        let cluster = parse(2, "2=127.0.0.1:8, 1=127.0.0.1:7").unwrap();
        assert_eq!((cluster.own_port(), cluster.own_name()), (Some(8), None));
        assert_eq!(cluster.nodes_text(), "1=127.0.0.1:7,2=127.0.0.1:8");
        assert_eq!(cluster.founders, [NodeId(1), NodeId(2)]);
        assert_eq!(cluster.members().roster.last_node, 2);
        assert_eq!(cluster.told_address(NodeId(1)), Some(([127, 0, 0, 1], 7).into()));
        assert_eq!(Cluster::parse(None, None, None), Ok(None));
        for (node, nodes, part) in [
            (3, "1=127.0.0.1:7,2=127.0.0.1:8", "not among"),
            (1, "1=127.0.0.1:7", "2 to 7"),
            (1, "1=127.0.0.1:7,1=127.0.0.1:8", "twice"),
            (1, "1=127.0.0.1:7,2=127.0.0.1:7", "same address"),
            (1, "1=127.0.0.1:7,x", "1=HOST:PORT"),
            (1, "1=127.0.0.1:7,0=127.0.0.1:8", "1=HOST:PORT"),
        ] {
            let error = parse(node, nodes).unwrap_err();
            assert!(error.contains(part), "{nodes}: {error}");
        }
        assert!(Cluster::parse(Some("a secret"), Some(1), None).is_err());
        assert!(Cluster::parse(Some("short"), Some(1), Some("1=127.0.0.1:7")).is_err());
    }

    /// Names in `.invalid` never resolve.
    #[test]
    fn names_may_have_no_address_yet() {
        let mut cluster = parse(2, "1=db1.invalid:7, 2=db-2.invalid:8, 3=127.0.0.1:9").unwrap();
        assert_eq!((cluster.own_port(), cluster.own_name()), (Some(8), Some("db-2.invalid")));
        assert_eq!(cluster.founders, [1, 2, 3].map(NodeId));
        let nameless: Vec<_> = cluster.nameless().collect();
        assert_eq!(nameless, [(NodeId(1), "db1.invalid:7"), (NodeId(2), "db-2.invalid:8")]);
        assert_eq!(cluster.told_address(NodeId(1)), None);
        cluster.add_address(NodeId(1), ([10, 0, 0, 1], 7).into());
        assert_eq!(cluster.nameless().count(), 1);
        assert_eq!(cluster.nodes_text(), "1=10.0.0.1:7,3=127.0.0.1:9");
    }

    /// Vector of the FNV reference code: the offset basis, and the hash of "foobar".
    #[test]
    fn the_hash_is_fnv1a() {
        assert_eq!(fnv1a_128(b""), 0x6c62272e07bb014262b821756295c58d);
        assert_eq!(fnv1a_128(b"foobar"), 0x343e1662793c64bf6f0d3597ba446f18);
    }
}
