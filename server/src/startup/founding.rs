//! Finds the cluster id at startup for a node of `--nodes` with an empty directory. The first
//! listed node generates a random id; the others poll their peers for it.
//!
//! An id is generated only when all nodes are reachable and none has one: an unreachable node may
//! hold the cluster's data while the others have lost their directories.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use base::config::Config;
use base::config::cluster::{Cluster, address_for};
use base::directory::error::StartError;
use base::directory::identity::{Identity, random};
use replication::group::NodeId;
use runtime::supervisor;
use runtime::tls::NodeTls;

use super::join_requests::{ASK_PERIOD, AskError, LOOK_PERIOD, PeerCluster, ask_cluster};
use super::lost_data::ArchiveCheck;
use super::peer_sessions::PeerSessions;
use super::reception::{AWAITS_CLUSTER, Reception};

type Answers = Vec<(String, Result<Option<PeerCluster>, AskError>)>;

/// Host names to resolve, and the resolved addresses.
type Names = Vec<(NodeId, String)>;
type Addresses = Vec<(NodeId, SocketAddr)>;

/// For a new node, blocks until the cluster id is known and stores it in `config`.
pub(crate) fn settle_cluster(
    config: &mut Config,
    clients: &mut Reception,
    tls: Option<&Arc<NodeTls>>,
) -> Result<(), StartError> {
    let Some((cluster, token)) = config.cluster.as_ref().zip(config.given_token) else {
        return Ok(());
    };
    if Identity::exists(&config.dir) {
        return Ok(());
    }
    let mut cluster = cluster.clone();
    await_addresses(&mut cluster, &config.bind, clients)?;
    let mut peers = PeerSessions::listen_to_nodes(config, tls)?;
    config.cluster = Some(cluster.clone());
    let local_node = cluster.node;
    let first = cluster.nodes.first().map_or(local_node, |(node, _)| *node);
    let others = cluster.nodes.iter().filter(|(node, _)| *node != local_node);
    let others: Vec<String> = others.map(|(_, address)| address.to_string()).collect();
    let query_peers = || -> std::io::Result<JoinHandle<Answers>> {
        let (others, tls) = (others.clone(), tls.cloned());
        let query = move |name: String| {
            (name.clone(), ask_cluster(&name, &token, tls.as_deref(), local_node.0))
        };
        let thread = std::thread::Builder::new().name("founding".into());
        thread.spawn(move || others.into_iter().map(query).collect())
    };
    let why = &format!("{AWAITS_CLUSTER}: every node in --nodes must start once");
    let (archive, mut client_status) = (ArchiveCheck::start(config)?, format!("This node {why}"));
    let mut next_query_at = Instant::now();
    let mut round = None;
    let mut last_logged = None;
    let found = loop {
        super::wiped::serve_while_waiting(config, &token, clients, &mut peers, &client_status)?;
        if round.as_ref().is_some_and(JoinHandle::is_finished)
            && let Some(Ok(answers)) = round.take().map(JoinHandle::join)
        {
            let found = find_cluster(answers);
            let are_all_empty = found.as_ref().is_err_and(|it| it.all_peers_waiting);
            let advice = archive.lost_database().filter(|_| are_all_empty);
            client_status = match advice {
                Some(advice) => format!("This node {AWAITS_CLUSTER}: {advice}"),
                None => format!("This node {why}"),
            };
            let reasons = match found {
                Ok(found) => break found,
                Err(NoClusterFound { all_peers_waiting: true, .. }) if local_node == first => {
                    match archive.allow_forming() {
                        Ok(()) => break PeerCluster { cluster: random()?, key: Some(token.key) },
                        Err(obstacle) => obstacle,
                    }
                }
                Err(NoClusterFound { reasons, .. }) => reasons,
            };
            if last_logged.is_none() {
                supervisor::tell_waiting(why);
                tracing::info!(address = %clients.address()?, "node {why}");
            }
            if last_logged.as_ref() != Some(&reasons) {
                tracing::info!("cannot form the cluster yet: {reasons}");
                last_logged = Some(reasons);
            }
            next_query_at = Instant::now() + ASK_PERIOD;
        }
        if Instant::now() >= next_query_at && round.is_none() {
            // A failed spawn is retried.
            round = query_peers().ok();
        }
        std::thread::sleep(LOOK_PERIOD);
    };
    if let Some(cluster) = &mut config.cluster {
        cluster.id = found.cluster;
        cluster.keys = found.key.map(Into::into);
    }
    Ok(())
}

/// Waits until all node names resolve. A container may have no address until it starts.
fn await_addresses(
    cluster: &mut Cluster,
    bind: &[IpAddr],
    clients: &mut Reception,
) -> Result<(), StartError> {
    let (mut round, mut last_logged) = (None::<JoinHandle<Addresses>>, None);
    let mut next_lookup_at = Instant::now();
    loop {
        let unresolved = cluster.nameless().map(|(node, name)| (node, name.to_owned()));
        let unresolved: Names = unresolved.collect();
        if unresolved.is_empty() {
            return Ok(());
        }
        let names: Vec<&str> = unresolved.iter().map(|(_, name)| name.as_str()).collect();
        let why = format!("{AWAITS_CLUSTER}: cannot resolve {}", names.join(", "));
        clients.hear(&format!("This node {why}"), |_| None)?;
        if last_logged.as_ref() != Some(&why) {
            supervisor::tell_waiting(&why);
            tracing::info!(address = %clients.address()?, "node {why}");
            last_logged = Some(why);
        }
        if round.as_ref().is_some_and(JoinHandle::is_finished)
            && let Some(Ok(resolved)) = round.take().map(JoinHandle::join)
        {
            for (node, address) in resolved {
                if cluster.nodes.iter().any(|(_, known)| *known == address) {
                    return Err("nodes gives two nodes the same address".into());
                }
                cluster.add_address(node, address);
            }
            next_lookup_at = Instant::now() + ASK_PERIOD;
        } else if round.is_none() && Instant::now() >= next_lookup_at {
            let bind = bind.to_vec();
            let find =
                move |(node, name): (NodeId, String)| Some((node, address_for(&bind, &name)?));
            let find_all = move || unresolved.into_iter().filter_map(find).collect();
            // A failed spawn is retried.
            round = std::thread::Builder::new().name("names".into()).spawn(find_all).ok();
        }
        std::thread::sleep(LOOK_PERIOD);
    }
}

/// No peer reported a cluster id.
struct NoClusterFound {
    reasons: String,
    /// All peers answered, and none has a cluster.
    all_peers_waiting: bool,
}

fn find_cluster(answers: Answers) -> Result<PeerCluster, NoClusterFound> {
    let (mut reasons, mut all_peers_waiting) = (Vec::new(), true);
    for (name, answer) in answers {
        match answer {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => reasons.push(format!("{name} waits too")),
            Err(error) => {
                all_peers_waiting = false;
                reasons.push(error.why());
            }
        }
    }
    Err(NoClusterFound { reasons: reasons.join("; "), all_peers_waiting })
}
