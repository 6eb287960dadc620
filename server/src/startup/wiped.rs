//! Keeps a former cluster member with an emptied directory from starting a second database
//! (`docs/adr/0012`). A marker file, or a connection from a former peer, reveals the membership.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base::config::Config;
use base::config::cluster::Token;
use base::directory::error::StartError;
use base::directory::identity::Identity;
use base::machine::founding::FOUNDER_DIAL_INTERVAL_NS;
use replication::link::join_protocol::JoinResponse;
use replication::link::proof::{Greeting, Side};
use runtime::supervisor;
use runtime::tls::NodeTls;
use storage::marker::Marker;

use super::join_requests::{IncomingRequest, LOOK_PERIOD, read_request_as};
use super::peer_sessions::PeerSessions;
use super::reception::{AWAITS_CLUSTER, Reception};

/// How long a server with a new directory and cluster settings listens for former peers.
const LISTEN_DURATION: Duration = Duration::from_nanos(4 * FOUNDER_DIAL_INTERVAL_NS);

/// Returns unless the directory is empty and is known to have belonged to a cluster member.
pub(super) fn check(
    config: &Config,
    clients: &mut Reception,
    tls: Option<&Arc<NodeTls>>,
) -> Result<(), StartError> {
    let Some(marker) = Marker::of(config).filter(|_| !Identity::exists(&config.dir)) else {
        return Ok(());
    };
    if !marker.existing_files().is_empty() {
        return await_operator(&marker, clients);
    }
    // A standalone server needs no peer port, so it starts even if the port is in use.
    if (config.given_token.is_some() || config.is_peer_port_given)
        && let Ok(mut peers) = PeerSessions::listen_to_nodes(config, tls)
    {
        let (token, began) = (config.given_token.unwrap_or_else(|| Token::of("")), Instant::now());
        if config.cluster.is_some() {
            tracing::info!(
                address = %clients.address()?,
                "asking peers whether this node belonged to a cluster before"
            );
        }
        while began.elapsed() < LISTEN_DURATION {
            let why = "This node checks whether a cluster knows it";
            serve_while_waiting(config, &token, clients, &mut peers, why)?;
            std::thread::sleep(LOOK_PERIOD);
        }
    }
    Ok(())
}

/// Tells clients and peers why this server is waiting. Does not return if a node that joined this
/// server's former cluster connects.
pub(crate) fn serve_while_waiting(
    config: &Config,
    token: &Token,
    clients: &mut Reception,
    peers: &mut PeerSessions,
    why: &str,
) -> Result<(), StartError> {
    let mut is_contacted = false;
    clients.hear(why, |_| None)?;
    peers.hear(|session| {
        match read_request_as(session, token, |greeting| is_from_joined_node(config, greeting))? {
            IncomingRequest::More => return Ok(true),
            IncomingRequest::Question(_) => {
                session.say(&JoinResponse::Wait(why.into()).encode())?
            }
            IncomingRequest::Stranger(_) if config.given_token.is_some() => {}
            IncomingRequest::Stranger(_) | IncomingRequest::Nothing => {
                let greeting = session
                    .exchange
                    .as_ref()
                    .and_then(|it| Greeting::decode(Side::Caller, &it.caller));
                is_contacted |=
                    greeting.is_some_and(|greeting| is_from_joined_node(config, &greeting));
            }
        }
        Ok(false)
    })?;
    let Some(marker) = Marker::of(config).filter(|_| is_contacted) else { return Ok(()) };
    marker.write_inside()?;
    await_operator(&marker, clients)
}

fn is_from_joined_node(config: &Config, greeting: &Greeting) -> bool {
    match &config.cluster {
        Some(it) => {
            greeting.to_node == it.node.0 && it.founders.iter().all(|node| node.0 != greeting.node)
        }
        None => greeting.to_node > 0,
    }
}

fn await_operator(marker: &Marker, clients: &mut Reception) -> Result<(), StartError> {
    let files: Vec<String> =
        marker.existing_files().iter().map(|it| it.display().to_string()).collect();
    let why = format!(
        "{AWAITS_CLUSTER}: it was a member, and its data directory is empty. Put the \
         directory back, or remove the node (quoring-ctl remove-node) and start it with --join. If \
         the cluster is gone for good, delete {} and restart",
        files.join(" and ")
    );
    supervisor::tell_waiting(&why);
    tracing::error!(address = %clients.address()?, "node {why}");
    loop {
        clients.hear(&format!("This node {why}"), |_| None)?;
        std::thread::sleep(LOOK_PERIOD);
    }
}
