//! Joins a cluster at startup, given `--join` and an empty directory. The server polls the listed
//! peers until one assigns it a node id, or until an operator runs `init` here, which forms a
//! cluster of the waiting servers. The cores have not started, so nothing is promised yet.
//!
//! Waiting servers discover each other through these requests. `init` requires all listed peers to
//! be present, so running it on two servers forms the same cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use base::config::Config;
use base::config::healing::AutoInit;
use base::config::join::Join;
use base::config::settings::take_all;
use base::config::shared::{ARCHIVE, Values};
use base::directory::error::StartError;
use base::directory::identity::Identity;
use base::refusal::RefusalKind;
use replication::group::NodeId;
use replication::link::hello::DirectoryId;
use replication::link::join_protocol::{
    Capacity, JoinRequest, JoinResponse, JoinerCapabilities, Welcome,
};
use replication::link::proof::{Keys, id_of_founders};
use replication::version::{Version, Versions};
use runtime::disk::volume_of;
use runtime::supervisor;
use runtime::tls::NodeTls;
use storage::keys;

use super::join_requests::{
    ASK_PERIOD, AskError, IncomingRequest, LOOK_PERIOD, PeerCluster, Reply, ask_encoded, hear,
};
use super::lost_data::{ArchiveCheck, is_restore_awaited, set_restore_awaited};
use super::own_address::{OwnAddress, found, is_own};
use super::peer_sessions::{PeerSession, PeerSessions};
use super::reception::{AWAITS_CLUSTER, Reception};
use super::unattended::run_auto_init_command;

/// A peer that has sent no request for this long counts as absent.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between runs of a failing `auto-init` command.
const AUTO_INIT_RETRY: Duration = Duration::from_secs(5);
/// Maximum number of peers reported as having a different token.
const WRONG_TOKEN_PEERS_MAX: usize = 8;

const LOST_MAJORITY: &str = "If most nodes have lost their directories, put those back, or run \
                             quoring-ctl force-quorum at a node that has its data";

/// Yields this server's address and the peers' replies. It is a separate thread because this server
/// must answer meanwhile: two servers that only sent requests would block each other.
type Round = JoinHandle<(SocketAddr, Vec<Result<Reply, AskError>>)>;

struct Joining<'a> {
    config: &'a Config,
    join: &'a Join,
    tls: Option<Arc<NodeTls>>,
    host: OwnAddress,
    local_request: JoinRequest,
    /// Other waiting servers by address, with their last request and its time.
    waiting_peers: BTreeMap<SocketAddr, (JoinRequest, Instant)>,
    /// Peers with a different token, and the time of their last request.
    wrong_token_peers: BTreeMap<SocketAddr, Instant>,
    /// The status last logged.
    last_status: String,
    formed: Option<Identity>,
    /// Advice for the operator, if the last round found an existing cluster.
    existing_cluster_hint: Option<String>,
    /// Why the `auto-init` command failed last, and when.
    auto_init_failure: Option<(String, Instant)>,
    /// The peers' answers in the last round.
    peer_status: String,
    archive: ArchiveCheck,
    /// The cluster that this node founds begins incomplete.
    awaits_restore: bool,
    /// How often each waiting peer has been told so. A second request shows that it has heard.
    restore_notices: BTreeMap<SocketAddr, u64>,
}

/// Blocks until the data directory, already locked, has the identity of a cluster member.
pub(crate) fn await_cluster(
    config: &Config,
    join: &Join,
    clients: &mut Reception,
    tls: Option<&Arc<NodeTls>>,
) -> Result<(), StartError> {
    if Identity::exists(&config.dir) {
        return check_member(config);
    }
    // If the encryption key is unavailable, fail before the cluster adds this server.
    let keyring = keys::begin_node(&config.dir, &config.encryption)?;
    let directory = Identity::directory_to_be(&config.dir)?;
    let ip = config.bind.first().ok_or("no address to listen on")?;
    let mut peers = PeerSessions::listen_to_nodes(config, tls)?;
    let name = join.advertise.clone().unwrap_or_else(|| ip.to_string());
    let host = OwnAddress { name, port: peers.address()?.port() };
    let address = host.look_up_for(&config.bind, &join.named)?;
    if address.ip().is_unspecified() {
        return Err(format!(
            "peers cannot reach this node at {address}: set --advertise to a reachable name or \
             address"
        )
        .into());
    }
    let mut joining = Joining {
        config,
        join,
        tls: tls.cloned(),
        host,
        local_request: join_request(config, directory, address),
        waiting_peers: BTreeMap::new(),
        wrong_token_peers: BTreeMap::new(),
        last_status: String::new(),
        formed: None,
        existing_cluster_hint: None,
        auto_init_failure: None,
        peer_status: String::new(),
        archive: ArchiveCheck::start(config)?,
        awaits_restore: config.awaits_restore || is_restore_awaited(&config.dir),
        restore_notices: BTreeMap::new(),
    };
    tracing::info!(
        address = %clients.address()?,
        peers = %address,
        "node waits for its cluster: no member has answered yet. For a new cluster, run \
         `quoring-ctl init`; to extend a standalone server, run `quoring-ctl grow` there"
    );
    supervisor::tell_waiting("waits for its cluster: quoring-ctl init");
    let (mut next_request_at, mut round) = (Instant::now(), None::<Round>);
    loop {
        peers.hear(|session| joining.serve_peer(session))?;
        joining.serve_clients(clients)?;
        if round.as_ref().is_some_and(JoinHandle::is_finished)
            && let Some(Ok((address, answers))) = round.take().map(JoinHandle::join)
            && joining.formed.is_none()
        {
            joining.local_request.address = address;
            joining.on_answers(answers);
            next_request_at = Instant::now() + ASK_PERIOD;
        }
        // This precedes the next request, which confirms it.
        let is_founder = joining.formed.as_ref().is_none_or(|it| it.voters.contains(&it.node));
        set_restore_awaited(&config.dir, joining.awaits_restore && is_founder)?;
        if Instant::now() >= next_request_at && round.is_none() {
            // A failed spawn is retried.
            round = joining.send_join_requests().ok();
        }
        if let Some(identity) = &joining.formed {
            Identity { keyring, ..identity.clone() }.create(&config.dir)?;
            tracing::info!(node = identity.node, cluster = ?identity.voters, "joined the cluster");
            return Ok(());
        }
        std::thread::sleep(LOOK_PERIOD);
    }
}

fn join_request(config: &Config, directory: DirectoryId, address: SocketAddr) -> JoinRequest {
    let is_read_replica = config.joins_as_read_replica;
    // An older node would admit a read replica as a voter. It does refuse this range.
    let least = if is_read_replica { Version::READ_REPLICAS } else { config.applied.least };
    JoinRequest {
        // The peer supplies the cluster id.
        cluster: [0; 16],
        directory: directory.with_name(&config.node_name(address)),
        shards: config.shards.unwrap_or(0) as u16,
        address,
        election_timeout_ms: config.election_timeout_ms as u16,
        applied: Versions { least, ..config.applied },
        capabilities: JoinerCapabilities {
            has_key: config.encryption.is_on(),
            has_archive: config.is_local(ARCHIVE),
            is_read_replica,
        },
    }
}

fn capacity(config: &Config) -> Capacity {
    let mut capacity = Capacity::default();
    if config.join_checks_capacity {
        capacity.disk_bytes = volume_of(&config.dir).map_or(0, |it| it.available_bytes.max(1));
        capacity.memory_bytes = runtime::process::system_bytes();
    }
    capacity
}

/// Rejects standalone data: restored on several servers, it would yield separate databases.
fn check_member(config: &Config) -> Result<(), StartError> {
    if Identity::load(&config.dir)?.is_member() {
        return Ok(());
    }
    Err(format!(
        "{} has the data of a standalone server, which cannot join a cluster. Nothing was changed. \
         To join, start with an empty directory. To make a cluster of these data, start one server \
         on them without --join, and run quoring-ctl grow",
        config.dir.display()
    )
    .into())
}

impl Joining<'_> {
    /// Answers another waiting server. Returns false when the session is finished.
    fn serve_peer(&mut self, session: &mut PeerSession) -> std::io::Result<bool> {
        match hear(session, &self.join.token)? {
            IncomingRequest::More => return Ok(true),
            IncomingRequest::Question(request) => {
                session.say(&JoinResponse::Wait(self.handle_join_request(request)).encode())?;
            }
            IncomingRequest::Stranger(Some(request))
                if self.wrong_token_peers.len() < WRONG_TOKEN_PEERS_MAX =>
            {
                self.wrong_token_peers.insert(request.address, Instant::now());
            }
            IncomingRequest::Stranger(_) | IncomingRequest::Nothing => {}
        }
        Ok(false)
    }

    fn handle_join_request(&mut self, request: JoinRequest) -> String {
        // The peer's address may have changed, and its name with it.
        let unnamed = |request: &JoinRequest| request.directory.with_name("");
        self.waiting_peers.retain(|_, (before, _)| unnamed(before) != unnamed(&request));
        self.waiting_peers.insert(request.address, (request, Instant::now()));
        let address = self.local_request.address;
        match self.incompatibility(&request) {
            Some(why) => why,
            None if self.awaits_restore => {
                *self.restore_notices.entry(request.address).or_default() += 1;
                format!("{address} waits too, and {}", RefusalKind::AwaitsRestore.text())
            }
            None => format!("{address} waits too, for `quoring-ctl init`"),
        }
    }

    /// Why a waiting peer is incompatible with this server, if it is.
    fn incompatibility(&self, other: &JoinRequest) -> Option<String> {
        let timeout = other.differs_in_timeout(self.local_request.election_timeout_ms);
        timeout.or_else(|| other.differs_in_shards(self.shards()))
    }

    /// The shard count configured on any waiting server, or 0 if none has one.
    fn shards(&self) -> u16 {
        let peer_counts = self.waiting_peers.values().map(|(request, _)| request.shards);
        [self.local_request.shards]
            .into_iter()
            .chain(peer_counts)
            .find(|shards| *shards > 0)
            .unwrap_or(0)
    }

    fn send_join_requests(&self) -> std::io::Result<Round> {
        let (names, token) = (self.join.named.clone(), self.join.token);
        let host = self.host.clone();
        let local_request = self.local_request;
        let tls = self.tls.clone();
        let (capacity, bind) = (capacity(self.config), self.config.bind.clone());
        let send_all = move || {
            // Keep the previous address while the name does not resolve.
            let address = host.look_up_for(&bind, &names).unwrap_or(local_request.address);
            let local_request = JoinRequest { address, ..local_request }.encode_with(capacity);
            let others = names.iter().filter(|name| !is_own(address, &found(name)));
            (
                address,
                others
                    .map(|name| ask_encoded(name, &token, tls.as_deref(), &local_request))
                    .collect(),
            )
        };
        std::thread::Builder::new().name("joining".into()).spawn(send_all)
    }

    fn on_answers(&mut self, answers: Vec<Result<Reply, AskError>>) {
        let (mut reasons, mut archive) = (Vec::new(), None);
        self.existing_cluster_hint = None;
        let are_all_empty = answers.iter().all(|answer| matches!(answer, Ok(Reply::Wait(_))));
        for answer in answers {
            match answer {
                Ok(Reply::Welcome(found, welcome)) => {
                    self.formed = Some(self.identity_of(found, &welcome));
                    return;
                }
                Ok(Reply::Wait(why)) => {
                    self.awaits_restore |= RefusalKind::AwaitsRestore.is_in(&why);
                    reasons.push(why);
                }
                Ok(Reply::WaitForCluster(why)) => {
                    self.existing_cluster_hint = Some(format!("{why}. {LOST_MAJORITY}"));
                    reasons.push(why);
                }
                Ok(Reply::TryArchive(settings)) => archive = Some(settings),
                Err(error) => reasons.push(error.why()),
            }
        }
        match archive.map(|settings| try_archive(self.config, &settings)) {
            Some(Ok(())) => self.local_request.capabilities.has_archive = true,
            Some(Err(why)) => reasons.push(why),
            None => {}
        }
        self.wrong_token_peers.retain(|_, at| at.elapsed() < PEER_TIMEOUT);
        reasons.extend(self.wrong_token_peers.keys().map(|address| {
            format!(
                "{address} tried to join, but was started with another --cluster-token than this \
                 machine: start the misconfigured node with the cluster's value"
            )
        }));
        self.peer_status = reasons.join("; ");
        if are_all_empty {
            reasons.extend(self.archive.lost_database().or_else(|| self.auto_init().err()));
        }
        let status = reasons.join("; ");
        if status != self.last_status && !status.is_empty() {
            tracing::info!("joining the cluster: {status}");
            self.last_status = status;
        }
    }

    /// At the first node of `--join`: forms a cluster of the listed nodes. Others join it later.
    fn auto_init(&mut self) -> Result<(), String> {
        let (setting, seeds) = (&self.config.healing().auto_init, &self.join.named);
        let AutoInit::Command(command) = setting else { return Ok(()) };
        if !is_own(self.local_request.address, &found(&seeds[0])) {
            return Ok(());
        }
        if let Some((why, _)) =
            self.auto_init_failure.as_ref().filter(|it| it.1.elapsed() < AUTO_INIT_RETRY)
        {
            return Err(why.clone());
        }
        let listed: Vec<SocketAddr> = seeds.iter().flat_map(|name| found(name)).collect();
        self.waiting_peers.retain(|address, _| listed.contains(address));
        let identity = self.init()?;

        run_auto_init_command(command, identity.cluster)
            .inspect_err(|why| self.auto_init_failure = Some((why.clone(), Instant::now())))?;
        self.formed = Some(identity);
        Ok(())
    }

    fn identity_of(&self, found: PeerCluster, welcome: &Welcome) -> Identity {
        let numbers = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let nodes = welcome.roster.nodes.iter();
        Identity {
            cluster: found.cluster,
            keys: found.key.map(Keys::from),
            node: welcome.node.0,
            shards: usize::from(welcome.shards),
            founded: welcome.founded,
            voters: numbers(&welcome.founders),
            directory: self.local_request.directory,
            met: BTreeMap::new(),
            addresses: nodes.map(|member| (member.node.0, member.address)).collect(),
            epoch: welcome.epoch,
            election_timeout_ms: self.config.election_timeout_ms,
            lost: numbers(&welcome.lost),
            ..Identity::default()
        }
    }

    /// Serves `NODES INIT`, and tells other clients why the server is not ready.
    fn serve_clients(&mut self, clients: &mut Reception) -> std::io::Result<()> {
        let mut why = format!("This node {AWAITS_CLUSTER}: quoring-ctl init or grow forms it");
        let lost_database = self.archive.lost_database().filter(|_| !self.waiting_peers.is_empty());
        if self.waiting_peers.is_empty() && !self.last_status.is_empty() {
            // No peer is waiting too, or it would have sent a request.
            why = format!("This node {AWAITS_CLUSTER}: {}", self.last_status);
        } else if let Some(existing) = &self.existing_cluster_hint {
            why = format!("This node {AWAITS_CLUSTER}: {existing}");
        } else if let Some(advice) = lost_database {
            why = format!("This node {AWAITS_CLUSTER}: {advice}");
        } else if self.awaits_restore {
            why = format!("This node {AWAITS_CLUSTER}: quoring-ctl restore --cluster forms it");
        } else if let Some((auto_init_failure, _)) = &self.auto_init_failure {
            why = format!("This node {AWAITS_CLUSTER}: {auto_init_failure}");
        }
        clients.hear(&why, |args| {
            let is = |at: usize, name: &str| args[at].eq_ignore_ascii_case(name.as_bytes());
            let for_restore = args.len() == 3 && is(2, "restore");
            if !(args.len() == 2 || for_restore) || !is(0, "nodes") || !is(1, "init") {
                return None;
            }
            Some(
                self.on_init(for_restore)
                    .map_or_else(|why| format!("-ERR {why}"), |()| "+OK".into()),
            )
        })
    }

    /// NODES INIT, and NODES INIT RESTORE, which forms a cluster that begins incomplete.
    fn on_init(&mut self, for_restore: bool) -> Result<(), String> {
        if self.awaits_restore && !for_restore {
            return Err(format!(
                "this node {}: run quoring-ctl restore --cluster. To form an empty cluster \
                 instead, stop all nodes, remove the setting awaits-restore, and empty their data \
                 directories",
                RefusalKind::AwaitsRestore.text()
            ));
        }
        if for_restore && !self.awaits_restore {
            // A cluster that cannot be formed must not mark its nodes.
            self.init()?;
            self.awaits_restore = true;
        }
        self.formed = Some(self.init()?);
        Ok(())
    }

    /// Forms a cluster of the waiting servers, numbered in address order. Read replicas join later.
    fn init(&mut self) -> Result<Identity, String> {
        if self.config.joins_as_read_replica {
            return Err("a read replica cannot form a cluster: use a node that is to vote".into());
        }
        self.waiting_peers.retain(|_, (_, at)| at.elapsed() < PEER_TIMEOUT);
        let is_present = |name: &&String| {
            let resolved = found(name);
            is_own(self.local_request.address, &resolved)
                || resolved.iter().any(|at| self.waiting_peers.contains_key(at))
        };
        let missing: Vec<&String> =
            self.join.named.iter().filter(|name| !is_present(name)).collect();
        if self.waiting_peers.is_empty() && !missing.is_empty() && !self.peer_status.is_empty() {
            // An existing cluster may have refused this server.
            return Err(format!(
                "no other node is waiting to form a cluster. Peer status: {}",
                self.peer_status
            ));
        }
        if let Some(existing) = self.existing_cluster_hint.as_ref().filter(|_| !missing.is_empty())
        {
            return Err(format!("a cluster exists already: {existing}"));
        }
        if !missing.is_empty() {
            let missing = missing.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(", ");
            return Err(format!(
                "{missing} of --join have not connected yet: start them, with the same --join \
                 and cluster token, or leave them out of --join on all. If one of them has the \
                 data of this cluster, do not run init"
            ));
        }
        if let Some((at, why)) = self
            .waiting_peers
            .iter()
            .find_map(|(at, (request, _))| self.incompatibility(request).map(|why| (at, why)))
        {
            return Err(format!("{at} cannot take part: {why}"));
        }
        let version = self.initial_version()?;
        self.archive.allow_forming()?;
        let has_heard = |peer| self.restore_notices.get(peer).is_some_and(|count| *count > 1);
        if self.awaits_restore && !self.waiting_peers.keys().all(has_heard) {
            return Err(RefusalKind::Busy.because("the other nodes are learning of the restore"));
        }
        let requests = self.waiting_peers.values().map(|(request, _)| request);
        let founders = requests.filter(|request| !request.capabilities.is_read_replica);
        let mut members = Vec::from_iter(founders.map(|it| (it.address, it.directory)));
        members.push((self.local_request.address, self.local_request.directory));
        members.sort_unstable_by_key(|(at, _)| *at);
        let numbered = || (1..).zip(&members);
        let local_entry = numbered().find(|(_, (at, _))| *at == self.local_request.address);
        let node = local_entry.map(|(node, _)| node).ok_or("this node is not an initial member")?;
        let directories = members.iter().map(|(_, directory)| *directory);
        Ok(Identity {
            cluster: u128::from_le_bytes(id_of_founders(directories)),
            keys: Some(self.join.token.key.into()),
            node,
            shards: match self.shards() {
                0 => self.config.cores,
                configured => usize::from(configured),
            },
            founded: version,
            voters: numbered().map(|(node, _)| node).collect(),
            directory: self.local_request.directory,
            met: numbered()
                .filter(|(other, _)| *other != node)
                .map(|(other, (_, directory))| (other, *directory))
                .collect(),
            addresses: numbered().map(|(node, (at, _))| (node, *at)).collect(),
            election_timeout_ms: self.config.election_timeout_ms,
            ..Identity::default()
        })
    }
}

impl Joining<'_> {
    /// The newest cluster version that all waiting servers support.
    fn initial_version(&self) -> Result<Version, String> {
        let others = self.waiting_peers.iter().map(|(at, (request, _))| (*at, request.applied));
        let all: Vec<(SocketAddr, Versions)> =
            others.chain([(self.local_request.address, self.local_request.applied)]).collect();
        let version = all.iter().map(|(_, supported)| supported.most).min().unwrap_or_default();
        match all.iter().find(|(_, supported)| !supported.contains(version)) {
            None => Ok(version),
            Some((at, supported)) => Err(format!(
                "the binary at {at} supports versions {supported} of a cluster, another one no \
                 more than {version}: start all with the same binary"
            )),
        }
    }
}

/// Reads the cluster's archive with this machine's credentials and key.
fn try_archive(config: &Config, settings: &[u8]) -> Result<(), String> {
    let values: Values = serde_json::from_slice(settings).map_err(|error| error.to_string())?;
    let mut tried = config.clone();
    if values.get(ARCHIVE) != Some(&config.archive.location) {
        take_all(&mut tried, values.into_iter().map(|(name, it)| (name, it.into())).collect())?;
    }
    storage::archive::try_read(&tried.archive, &config.encryption).map_err(|error| {
        format!(
            "cannot read the cluster's archive {}: {error}. This machine joins once it has access",
            tried.archive.location
        )
    })
}
