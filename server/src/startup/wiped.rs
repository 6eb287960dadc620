//! A start with an empty directory that may have been a node's (`docs/adr/0012`). It must not begin
//! a second database: a marker file says so, or a node of the cluster that calls here.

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

/// For how long a new directory with cluster settings listens for such a call.
const LISTENING: Duration = Duration::from_nanos(4 * FOUNDER_CALL_NS);

/// Returns unless the directory is empty and known to have been a node's.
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
    // A lone server needs no port for nodes, so it starts also if that is taken.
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

/// Tells clients and nodes why this one waits. Does not return if a node calls that has joined a
/// cluster in which this one was.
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
    tracing::error!(address = %clients.address()?, "{why}");
    loop {
        clients.hear(&format!("This node {why}"), |_| None)?;
        std::thread::sleep(LOOK_PERIOD);
    }
}
