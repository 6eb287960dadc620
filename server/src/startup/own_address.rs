//! Finds the address that this server advertises to peers. Many systems resolve their own host name
//! to a loopback address, which peers cannot reach.

use std::io::{Error, ErrorKind, Result};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use base::config::Config;
use base::config::cluster::has_family;

/// The host from `--advertise`, or else the first bind address, with the peer port.
#[derive(Clone)]
pub(crate) struct OwnAddress {
    pub name: String,
    pub port: u16,
}

impl OwnAddress {
    /// Resolves the name. If that gives a loopback address and `peers` has a remote peer, returns
    /// the source address of the route to that peer.
    #[cfg(test)]
    pub(crate) fn look_up(&self, peers: &[String]) -> Result<SocketAddr> {
        self.look_up_for(&[], peers)
    }

    /// As [`OwnAddress::look_up`]. Of several addresses it takes one in a family of `bind`, and
    /// among those one in a family that the names of all peers have.
    pub(super) fn look_up_for(&self, bind: &[IpAddr], peers: &[String]) -> Result<SocketAddr> {
        let peers: Vec<_> = peers.iter().map(|name| found(name)).collect();
        let own = (self.name.as_str(), self.port).to_socket_addrs()?;
        let unresolved =
            || Error::new(ErrorKind::NotFound, format!("cannot resolve {}", self.name));
        let local = choose(own, bind, &peers).ok_or_else(unresolved)?;
        if !local.ip().is_loopback() {
            return Ok(local);
        }
        let others = peers.iter().flatten().filter(|at| !at.ip().is_loopback());
        let routable = others.filter_map(|at| Some((source_ip_for(*at).ok()?, self.port).into()));
        Ok(choose(routable, bind, &peers).unwrap_or(local))
    }
}

fn choose(
    candidates: impl Iterator<Item = SocketAddr>,
    bind: &[IpAddr],
    peers: &[Vec<SocketAddr>],
) -> Option<SocketAddr> {
    candidates.min_by_key(|own| {
        let is_remote = |at: &&SocketAddr| own.ip().is_loopback() || !at.ip().is_loopback();
        let lacks_family = |peer: &&Vec<SocketAddr>| {
            !peer.iter().filter(is_remote).any(|at| at.is_ipv4() == own.is_ipv4())
        };
        (!has_family(bind, *own), peers.iter().filter(lacks_family).count())
    })
}

/// This node's address according to the current flags, if they give one.
pub(crate) fn of_node(config: &Config) -> Option<SocketAddr> {
    let cluster = config.cluster.as_ref()?;
    let Some(join) = &config.join else { return cluster.told_address(cluster.node) };
    let name = join.advertise.clone().or_else(|| config.bind.first().map(IpAddr::to_string))?;
    let address =
        OwnAddress { name, port: config.peer_port }.look_up_for(&config.bind, &join.named).ok()?;
    (!address.ip().is_unspecified() && address.port() != 0).then_some(address)
}

/// Resolves `host:port`. Empty if the lookup fails.
pub(crate) fn found(name: &str) -> Vec<SocketAddr> {
    name.to_socket_addrs().map(Vec::from_iter).unwrap_or_default()
}

/// Whether the `resolved` addresses refer to the server at `local`.
pub(crate) fn is_own(local: SocketAddr, resolved: &[SocketAddr]) -> bool {
    let is_local_loopback = |at: &SocketAddr| at.ip().is_loopback() && at.port() == local.port();
    resolved.iter().any(|at| *at == local || !local.ip().is_loopback() && is_local_loopback(at))
}

/// The source address of the route to `other`. Sends no packet.
fn source_ip_for(other: SocketAddr) -> Result<IpAddr> {
    let any: IpAddr = match other {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(other)?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_name_counts_as_local() {
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        let local = at("10.0.0.1:16379");
        assert!(is_own(local, &[at("127.0.1.1:16379")]) && is_own(local, &[at("10.0.0.1:16379")]));
        assert!(
            !is_own(local, &[at("10.0.0.2:16379")]) && !is_own(local, &[at("127.0.0.1:16380")])
        );
        assert!(!is_own(local, &[]) && !is_own(at("127.0.0.1:16379"), &[at("127.0.0.2:16379")]));
    }

    #[test]
    fn family_follows_bind_and_then_the_peers() {
        let [v6, v4] = ["[fd00::1]:1", "10.0.0.1:1"].map(|it| it.parse::<SocketAddr>().unwrap());
        let pick = |bind: &[SocketAddr], peer: &[SocketAddr]| {
            let bind = Vec::from_iter(bind.iter().map(SocketAddr::ip));
            choose([v6, v4].into_iter(), &bind, &[vec![v6, v4], peer.into(), Vec::new()]).unwrap()
        };
        assert_eq!([pick(&[v4], &[v6, v4]), pick(&[v6], &[v4, v6])], [v4, v6]);
        assert_eq!([pick(&[v4, v6], &[v4]), pick(&[v4, v6], &[v6])], [v4, v6]);
    }

    #[test]
    fn loopback_peers_keep_loopback_address() {
        let host = OwnAddress { name: "127.0.0.1".into(), port: 16379 };
        let local = host.look_up(&["127.0.0.1:16380".into(), "127.0.0.2:16379".into()]);
        assert_eq!(local.unwrap(), "127.0.0.1:16379".parse().unwrap());
        assert_eq!(source_ip_for("127.0.0.3:9".parse().unwrap()).unwrap(), Ipv4Addr::LOCALHOST);
    }
}
