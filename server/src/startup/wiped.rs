//! Keeps a former cluster member with an emptied directory from starting a second database
//! (`docs/adr/0012`). A marker file, or a connection from a former peer, reveals the membership.

use std::sync::Arc;
use std::time::{Duration, Instant};

use replication::link::meeting::Answer;
use replication::link::proof::{Greeting, Side};

use super::asking::{Asked, LOOK_PERIOD, hear_as};
use super::peer_sessions::PeerSessions;
use super::reception::Reception;
use crate::config::Config;
use crate::config::cluster::Token;
use crate::machine::founding::FOUNDER_CALL_NS;
use crate::runtime::supervisor;
use crate::runtime::tls::NodeTls;
use crate::storage::error::StartError;
use crate::storage::identity::Identity;
use crate::storage::marker::Marker;

/// How long a server with a new directory and cluster settings listens for former peers.
const LISTENING: Duration = Duration::from_nanos(4 * FOUNDER_CALL_NS);

/// Returns unless the directory is empty and is known to have belonged to a cluster member.
pub fn check(
    config: &Config,
    clients: &mut Reception,
    tls: Option<&Arc<NodeTls>>,
) -> Result<(), StartError> {
    let Some(marker) = Marker::of(config).filter(|_| !Identity::exists(&config.dir)) else {
        return Ok(());
    };
    if !marker.found().is_empty() {
        return await_operator(&marker, clients);
    }
    // A standalone server needs no peer port, so it starts even if the port is in use.
    if (config.token_told.is_some() || config.peer_port_told)
        && let Ok(mut peers) = PeerSessions::listen_to_nodes(config, tls)
    {
        let (token, began) = (config.token_told.unwrap_or_else(|| Token::of("")), Instant::now());
        if config.cluster.is_some() {
            tracing::info!(
                address = %clients.address()?,
                "checking for an earlier cluster membership"
            );
        }
        while began.elapsed() < LISTENING {
            let why = "This node checks whether a cluster knows it";
            hear_all(config, &token, (clients, &mut peers), why)?;
            std::thread::sleep(LOOK_PERIOD);
        }
    }
    Ok(())
}

/// Tells clients and peers why this server is waiting. Does not return if a node that joined this
/// server's former cluster connects.
pub fn hear_all(
    config: &Config,
    token: &Token,
    (clients, peers): (&mut Reception, &mut PeerSessions),
    why: &str,
) -> Result<(), StartError> {
    let mut is_called = false;
    clients.hear(why, |_| None)?;
    peers.hear(|session| {
        match hear_as(session, token, |call| is_of_joined_node(config, call))? {
            Asked::More => return Ok(true),
            Asked::Question(_) => session.say(&Answer::Wait(why.into()).encode())?,
            Asked::Stranger(_) if config.token_told.is_some() => {}
            Asked::Stranger(_) | Asked::Nothing => {
                let call = session
                    .exchange
                    .as_ref()
                    .and_then(|it| Greeting::decode(Side::Caller, &it.caller));
                is_called |= call.is_some_and(|call| is_of_joined_node(config, &call));
            }
        }
        Ok(false)
    })?;
    let Some(marker) = Marker::of(config).filter(|_| is_called) else { return Ok(()) };
    marker.leave_inside()?;
    await_operator(&marker, clients)
}

fn is_of_joined_node(config: &Config, call: &Greeting) -> bool {
    match &config.cluster {
        Some(it) => call.to_node == it.node.0 && it.founders.iter().all(|node| node.0 != call.node),
        None => call.to_node > 0,
    }
}

fn await_operator(marker: &Marker, clients: &mut Reception) -> Result<(), StartError> {
    let files: Vec<String> = marker.found().iter().map(|it| it.display().to_string()).collect();
    let why = format!(
        "waits for its cluster: it was a member, and its data directory is empty. Put the \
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
