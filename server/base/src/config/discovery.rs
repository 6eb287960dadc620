//! The settings by which cluster clients and Sentinel clients find the nodes, and those that
//! choose among Redis's behaviours.

use std::net::SocketAddr;

use super::Config;
use super::healing::Healing;
use crate::placement::{ActiveCores, CorePorts};

/// The maximum DNS name length.
const NAME_BYTES_MAX: usize = 253;

#[derive(Clone, Debug)]
pub struct Discovery {
    pub cluster_enabled: bool,
    /// `cluster-endpoint core`.
    pub has_core_ports: bool,
    pub port_step: u16,
    /// The distance of the replica ports from the client ports. 0: there are none.
    pub replica_port_offset: u16,
    /// Empty: none.
    pub zone: String,
    pub healing: Healing,
    /// `cluster-move-notices`: push SMIGRATED when a shard's leader changes. Off by default:
    /// clients request these notices unprompted, and some break node-redis.
    pub has_move_notices: bool,
    /// The address announced to clients. Empty or 0: the node's own.
    pub announced_host: String,
    pub announced_port: u16,
    /// 0: none.
    pub sentinel_port: u16,
    pub master_name: String,
    /// Whether `requirepass` applies on the Sentinel port.
    pub sentinel_auth: bool,
    /// The Redis version that clients are told.
    pub version: [u8; 3],
    pub replica_read_only: bool,
}

impl Default for Discovery {
    fn default() -> Discovery {
        Discovery {
            cluster_enabled: false,
            has_core_ports: false,
            port_step: 10,
            replica_port_offset: 0,
            zone: String::new(),
            healing: Healing::default(),
            has_move_notices: false,
            announced_host: String::new(),
            announced_port: 0,
            sentinel_port: 0,
            master_name: "mymaster".into(),
            sentinel_auth: true,
            version: [7, 4, 0],
            replica_read_only: true,
        }
    }
}

impl Discovery {
    /// The mode reported by INFO and HELLO on the client port.
    pub fn mode(&self) -> &'static str {
        if self.cluster_enabled { "cluster" } else { "standalone" }
    }

    pub fn version_text(&self) -> String {
        self.version.map(|part| part.to_string()).join(".")
    }

    /// Whether a follower calls itself a master in INFO and HELLO. Cluster clients need true roles.
    pub fn follower_acts_as_master(&self) -> bool {
        !self.replica_read_only && !self.cluster_enabled
    }

    pub fn is_sentinel_port(&self, port: u16) -> bool {
        port != 0 && port == self.sentinel_port
    }
}

impl Config {
    pub fn healing(&self) -> &Healing {
        &self.discovery.healing
    }

    /// `node-name`, or else the advertised name and peer port, or else the peer address.
    pub fn node_name(&self, peer_address: SocketAddr) -> String {
        match (self.healing().node_name.as_str(), self.advertised_name()) {
            ("", Some(host)) => format!("{host}:{}", peer_address.port()),
            ("", None) => format!("{}:{}", peer_address.ip(), peer_address.port()),
            (name, _) => name.into(),
        }
    }

    /// The number of cores that are active at the start.
    pub fn cores_at_start(&self) -> usize {
        // A client of a core's port expects that core to own certain slots.
        self.cores_min.filter(|_| !self.discovery.has_core_ports).unwrap_or(self.cores)
    }

    /// Whether the number of active cores follows the load.
    pub fn follows_load(&self) -> bool {
        self.cores_at_start() < self.cores
    }

    pub fn active_cores_at_start(&self) -> ActiveCores {
        ActiveCores::new(self.cores_at_start(), self.cores)
    }

    pub fn core_ports(&self) -> Option<CorePorts> {
        let Discovery { has_core_ports, port_step, .. } = self.discovery;
        has_core_ports.then_some(CorePorts { cores: self.cores as u16, step: port_step })
    }

    /// Each core with its port, for one port of the node.
    pub(crate) fn ports_of_cores(
        &self,
        node_port: u16,
    ) -> impl Iterator<Item = (u16, u16)> + use<> {
        let all = move |ports: CorePorts| {
            (0..ports.cores).map(move |core| (core, ports.port_of(core, node_port)))
        };
        self.core_ports().filter(|_| node_port != 0).into_iter().flat_map(all)
    }

    /// The per-core ports of both the plain and the TLS port.
    pub fn all_ports_of_cores(&self) -> impl Iterator<Item = (u16, u16)> {
        self.client_ports().flat_map(|port| self.ports_of_cores(port))
    }

    /// The replica port that belongs to a client port.
    pub fn replica_port_of(&self, port: u16) -> Option<u16> {
        let offset = self.discovery.replica_port_offset;
        port.checked_add(offset).filter(|_| offset != 0 && port != 0)
    }

    pub fn replica_ports(&self) -> impl Iterator<Item = u16> {
        self.client_ports().filter_map(|port| self.replica_port_of(port))
    }

    pub(super) fn check_replica_ports(&self) -> Result<(), String> {
        if self.discovery.replica_port_offset == 0 {
            return Ok(());
        }
        if !self.discovery.cluster_enabled {
            return Err("cluster-replica-port-offset needs cluster-enabled yes".into());
        }
        let announced = [self.discovery.announced_port, self.tls.announced_port];
        let mut ports = self.client_ports().chain(announced.into_iter().filter(|port| *port != 0));
        if let Some(port) = ports.find(|port| self.replica_port_of(*port).is_none()) {
            return Err(format!("cluster-replica-port-offset cannot be added to port {port}"));
        }
        let mut used_ports = vec![self.peer_port, self.discovery.sentinel_port, self.metrics.port];
        used_ports
            .extend(self.client_ports().chain(self.all_ports_of_cores().map(|(_, port)| port)));
        match self.replica_ports().find(|port| used_ports.contains(port)) {
            Some(port) => Err(format!(
                "replica port {port} is another port of this server: change \
                 cluster-replica-port-offset"
            )),
            None => Ok(()),
        }
    }

    pub(super) fn check_core_ports(&self) -> Result<(), String> {
        let Some(CorePorts { cores, step }) = self.core_ports() else { return Ok(()) };
        if !self.discovery.cluster_enabled {
            return Err("cluster-endpoint core needs cluster-enabled yes".into());
        }
        if self.client_port() == 0 {
            return Err("cluster-endpoint core needs a port other than 0".into());
        }
        let announced = [self.discovery.announced_port, self.tls.announced_port];
        let highest = self.client_ports().chain(announced).max().unwrap_or(0);
        let last = u64::from(highest) + u64::from(cores) * u64::from(step);
        if last > u16::MAX.into() {
            return Err(format!(
                "the last of {cores} cores would have port {last}: lower the port, or \
                 cluster-port-step"
            ));
        }
        let mut used_ports = vec![self.peer_port, self.discovery.sentinel_port, self.metrics.port];
        used_ports.extend(self.client_ports());
        for (core, port) in self.all_ports_of_cores() {
            if used_ports.contains(&port) {
                return Err(format!(
                    "core {core} would have port {port}, which is another port of this server: \
                     change cluster-port-step"
                ));
            }
            used_ports.push(port);
        }
        Ok(())
    }
}

/// Whether the text asks for a port for each core.
pub(crate) fn parse_endpoint(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "node" => Ok(false),
        "core" => Ok(true),
        _ => Err("argument(s) must be one of the following: node, core".into()),
    }
}

/// Validates a name for use as one word in a reply line.
pub fn parse_name(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_:".contains(c);
    match text.len() <= NAME_BYTES_MAX && text.chars().all(is_allowed) {
        true => Ok(text.into()),
        false => {
            Err(format!("argument must have at most {NAME_BYTES_MAX} letters, digits or .-_:"))
        }
    }
}
