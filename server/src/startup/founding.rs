//! Finds the cluster id at startup for a node of `--nodes` with an empty directory. The first
//! listed node generates a random id; the others poll their peers for it.
//!
//! An id is generated only when all nodes are reachable and none has one: an unreachable node may
//! hold the cluster's data while the others have lost their directories.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use replication::group::NodeId;

use super::asking::{ASK_PERIOD, AskError, Found, LOOK_PERIOD, ask_cluster};
use super::peer_sessions::PeerSessions;
use super::reception::Reception;
use crate::config::Config;
use crate::config::cluster::{Cluster, address_of};
use crate::runtime::supervisor;
use crate::runtime::tls::NodeTls;
use crate::storage::error::StartError;
use crate::storage::identity::{Identity, random};

type Answers = Vec<(String, Result<Option<Found>, AskError>)>;

/// Host names to resolve, and the resolved addresses.
type Names = Vec<(NodeId, String)>;
type Addresses = Vec<(NodeId, SocketAddr)>;

/// For a new node, blocks until the cluster id is known and stores it in `config`.
pub fn settle_cluster(
    config: &mut Config,
    clients: &mut Reception,
    tls: Option<&Arc<NodeTls>>,
) -> Result<(), StartError> {
    let Some((cluster, token)) = config.cluster.as_ref().zip(config.token_told) else {
        return Ok(());
    };
    if Identity::exists(&config.dir) {
        return Ok(());
    }
    let mut cluster = cluster.clone();
    await_addresses(&mut cluster, clients)?;
    let mut peers = PeerSessions::listen_to_nodes(config, tls)?;
    config.cluster = Some(cluster.clone());
    let own = cluster.node;
    let first = cluster.nodes.first().map_or(own, |(node, _)| *node);
    let others = cluster.nodes.iter().filter(|(node, _)| *node != own);
    let others: Vec<String> = others.map(|(_, address)| address.to_string()).collect();
    let ask_all = || -> std::io::Result<JoinHandle<Answers>> {
        let (others, tls) = (others.clone(), tls.cloned());
        let ask =
            move |name: String| (name.clone(), ask_cluster(&name, &token, tls.as_deref(), own.0));
        let asking = std::thread::Builder::new().name("founding".into());
        asking.spawn(move || others.into_iter().map(ask).collect())
    };
    let why = "waits for its cluster: every node in --nodes must start once";
    let told = format!("This node {why}");
    let (mut next_ask, mut round, mut said) = (Instant::now(), None, None);
    let found = loop {
        super::wiped::hear_all(config, &token, (clients, &mut peers), &told)?;
        if round.as_ref().is_some_and(JoinHandle::is_finished)
            && let Some(Ok(answers)) = round.take().map(JoinHandle::join)
        {
            let reasons = match cluster_of(answers) {
                Ok(found) => break found,
                Err(Unknown { all_wait: true, .. }) if own == first => {
                    break Found { cluster: random()?, key: Some(token.key) };
                }
                Err(Unknown { reasons, .. }) => reasons,
            };
            if said.is_none() {
                supervisor::tell_waiting(why);
                tracing::info!(address = %clients.address()?, "node {why}");
            }
            if said.as_ref() != Some(&reasons) {
                tracing::info!("cannot form the cluster yet: {reasons}");
                said = Some(reasons);
            }
            next_ask = Instant::now() + ASK_PERIOD;
        }
        if Instant::now() >= next_ask && round.is_none() {
            // A failed spawn is retried.
            round = ask_all().ok();
        }
        std::thread::sleep(LOOK_PERIOD);
    };
    if let Some(cluster) = &mut config.cluster {
        (cluster.id, cluster.keys) = (found.cluster, found.key.map(Into::into));
    }
    Ok(())
}

/// Waits until all node names resolve. A container may have no address until it starts.
fn await_addresses(cluster: &mut Cluster, clients: &mut Reception) -> Result<(), StartError> {
    let (mut round, mut said) = (None::<JoinHandle<Addresses>>, None);
    let mut next_look = Instant::now();
    loop {
        let nameless = cluster.nameless().map(|(node, name)| (node, name.to_owned()));
        let nameless: Names = nameless.collect();
        if nameless.is_empty() {
            return Ok(());
        }
        let names: Vec<&str> = nameless.iter().map(|(_, name)| name.as_str()).collect();
        let why = format!("waits for its cluster: cannot resolve {}", names.join(", "));
        clients.hear(&format!("This node {why}"), |_| None)?;
        if said.as_ref() != Some(&why) {
            supervisor::tell_waiting(&why);
            tracing::info!(address = %clients.address()?, "node {why}");
            said = Some(why);
        }
        if round.as_ref().is_some_and(JoinHandle::is_finished)
            && let Some(Ok(found)) = round.take().map(JoinHandle::join)
        {
            for (node, address) in found {
                if cluster.nodes.iter().any(|(_, known)| *known == address) {
                    return Err("nodes gives two nodes the same address".into());
                }
                cluster.add_address(node, address);
            }
            next_look = Instant::now() + ASK_PERIOD;
        } else if round.is_none() && Instant::now() >= next_look {
            let find = |(node, name): (NodeId, String)| Some((node, address_of(&name)?));
            let find_all = move || nameless.into_iter().filter_map(find).collect();
            // A failed spawn is retried.
            round = std::thread::Builder::new().name("names".into()).spawn(find_all).ok();
        }
        std::thread::sleep(LOOK_PERIOD);
    }
}

/// No peer reported a cluster id.
struct Unknown {
    reasons: String,
    /// All peers answered, and none has a cluster.
    all_wait: bool,
}

fn cluster_of(answers: Answers) -> Result<Found, Unknown> {
    let (mut reasons, mut all_wait) = (Vec::new(), true);
    for (name, answer) in answers {
        match answer {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => reasons.push(format!("{name} waits too")),
            Err(error) => {
                all_wait = false;
                reasons.push(error.why());
            }
        }
    }
    Err(Unknown { reasons: reasons.join("; "), all_wait })
}
