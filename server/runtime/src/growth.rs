//! Prepares a standalone server to grow into a cluster: derives the key, resolves its address and
//! tests the peer port. Runs on a background thread, and changes nothing.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use base::machine::founding::{Preparation, Prepared};
use replication::link::proof::Key;

use super::socket::try_port_for_nodes;

/// Errors are messages for the operator.
pub fn prepare_growth(
    Preparation { order: request, listen }: &Preparation,
) -> Result<Prepared, String> {
    let key = Key::of_token(request.token.as_bytes());
    let Some((bind, port)) = listen else { return Ok(Prepared { key, address: None }) };
    let advertised_ip = match &request.advertise {
        Some(name) => advertised_address(name, bind)?,
        None => bound_address(bind)?,
    };
    for address in bind.iter().map(|ip| SocketAddr::new(*ip, *port)) {
        try_port_for_nodes(address).map_err(|error| {
            format!("cannot listen for peers on {address}: {error}. Name another --peer-port")
        })?;
    }
    Ok(Prepared { key, address: Some(SocketAddr::new(advertised_ip, *port)) })
}

const LOOPBACK_ONLY: &str = "this server listens on loopback only, where no other machine \
                             reaches it. Restart it with another bind. For a trial on one \
                             machine pass --advertise 127.0.0.1";

fn bound_address(bind: &[IpAddr]) -> Result<IpAddr, String> {
    match bind.iter().find(|ip| !ip.is_loopback()) {
        None => Err(LOOPBACK_ONLY.into()),
        Some(ip) if ip.is_unspecified() => Err(format!(
            "this server listens on {ip}: set --advertise to an address that peers can reach"
        )),
        Some(ip) => Ok(*ip),
    }
}

/// The result need not be in `bind`: a container is reached by the address of its host.
fn advertised_address(name: &str, bind: &[IpAddr]) -> Result<IpAddr, String> {
    let name = name.trim_start_matches('[').trim_end_matches(']');
    let resolved = (name, 0).to_socket_addrs();
    let resolved = resolved.map_err(|error| format!("cannot resolve --advertise: {error}"))?;
    // Many hosts resolve their own name to loopback.
    let means_loopback = name == "localhost" || name.parse::<IpAddr>().is_ok();
    let is_served = |ip: &IpAddr| {
        let mut same_family = bind.iter().filter(|bound| bound.is_ipv4() == ip.is_ipv4());
        match ip.is_loopback() {
            true => {
                means_loopback && same_family.any(|bound| bound == ip || bound.is_unspecified())
            }
            false => !ip.is_unspecified() && same_family.any(|bound| !bound.is_loopback()),
        }
    };
    let resolved: Vec<IpAddr> = resolved.map(|address| address.ip()).collect();
    resolved.iter().copied().find(is_served).ok_or_else(|| {
        match bind.iter().all(IpAddr::is_loopback) {
            true => LOOPBACK_ONLY.into(),
            false => format!(
                "--advertise resolves to {resolved:?}, where peers cannot reach a server that \
             listens on {bind:?}. Name its address"
            ),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertised_address_is_reachable_by_peers() {
        for (bind, name, expected) in [
            ("127.0.0.1 10.0.0.1", None, Ok("10.0.0.1")),
            ("127.0.0.1 ::1", None, Err("loopback only")),
            ("0.0.0.0", None, Err("set --advertise")),
            ("0.0.0.0", Some("10.0.0.1"), Ok("10.0.0.1")),
            ("172.17.0.2", Some("10.0.0.1"), Ok("10.0.0.1")),
            ("::", Some("[fd00::1]"), Ok("fd00::1")),
            ("127.0.0.1", Some("127.0.0.1"), Ok("127.0.0.1")),
            ("127.0.0.1", Some("10.0.0.1"), Err("loopback only")),
            ("10.0.0.1", Some("127.0.0.1"), Err("Name its address")),
            ("0.0.0.0", Some("fd00::1"), Err("Name its address")),
            ("0.0.0.0", Some("0.0.0.0"), Err("Name its address")),
        ] {
            let bind: Vec<IpAddr> = bind.split(' ').map(|ip| ip.parse().unwrap()).collect();
            let resolved =
                name.map_or(bound_address(&bind), |name| advertised_address(name, &bind));
            match expected {
                Ok(ip) => assert_eq!(resolved.unwrap().to_string(), ip),
                Err(part) => assert!(resolved.unwrap_err().contains(part), "{bind:?} {name:?}"),
            }
        }
    }
}
