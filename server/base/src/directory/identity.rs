//! The identity of a data directory, stored in `node.toml`. The file is written when the directory
//! is created, at each startup of a cluster node, and when a new or restarted peer connects. It
//! holds cluster secrets, so only its owner may read it.

mod file;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use faults::Fault;
use file::{hex, parse_directory_id};
use replication::cipher::Keyring;
use replication::group::NodeId;
use replication::link::hello::DirectoryId;
use replication::link::proof::Keys;
use replication::log::LogIdentity;
use replication::version::Version;

use super::error::StartError;
use super::origin::{Origin, write_whole};
use crate::config::Config;
use crate::config::cluster::{Cluster, Token};
use crate::config::redis_files::RedisFiles;
use crate::limits::ELECTION_TIMEOUT_MS;
use crate::machine::online_split::SplitHistory;
use crate::machine::split::SplitPlan;

pub const FILE: &str = "node.toml";
/// The content of `node.toml` while a split replaces files. No version parses it as an identity.
pub const SPLIT_MARK: &str = "# The shards are being split. A start completes it.\n";
/// Token rotation instructions for log messages.
const ROTATION_STEPS: &str =
    "on each node in turn, stop it, run `quoring-ctl token DIR`, and restart it";
/// The file that holds the directory's id while the server waits to join a cluster.
const JOINING_FILE: &str = "joining";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    pub cluster: u128,
    /// PBKDF2 of the token, which is not stored; `None` if the cluster id is the token's hash.
    pub keys: Option<Keys>,
    /// The encrypted form of `keys`, until [`Identity::unlock`] decrypts it. Meanwhile it is
    /// written back unchanged.
    pub encrypted_keys: Option<Vec<u8>>,
    pub node: u64,
    pub shards: usize,
    /// The initial cluster version. Later versions are recorded in the logs.
    pub founded: Version,
    /// The initial voters; empty for a standalone server.
    pub voters: Vec<u64>,
    /// The node began as a standalone server: logs and checkpoints of that time may be there.
    pub grown: bool,
    /// The directory's id, independent of the node id. Zero in format 1 until the next startup.
    pub directory: DirectoryId,
    /// Each peer's directory id at first contact.
    pub met: BTreeMap<u64, DirectoryId>,
    /// The nodes' peer addresses; empty in older formats.
    pub addresses: BTreeMap<u64, SocketAddr>,
    /// How many times quorum was forced, and the nodes that this excluded.
    pub epoch: u8,
    pub lost: Vec<u64>,
    /// The election timeout last used; 0 in older formats and for a standalone server.
    pub election_timeout_ms: u64,
    /// The node has agreed to split the cluster's shards.
    pub split: Option<SplitPlan>,
    pub online_splits: SplitHistory,
    /// Distinguishes the directory from its copies and earlier states.
    pub origin: Origin,
    /// The data keys, once they are unwrapped. They have a file of their own.
    pub keyring: Keyring,
}

/// How long a node must wait at startup after its election timeout was lowered. A leader may still
/// hold a lease based on this node's promise under the old timeout, which the new timeout would end
/// too early (`docs/adr/0017`).
pub fn owed_ms(old_timeout_ms: u64, new_timeout_ms: u64) -> u64 {
    let must_wait = old_timeout_ms > new_timeout_ms && !Fault::ShorterAtOnce.is_injected();
    if must_wait { old_timeout_ms } else { 0 }
}

impl Identity {
    /// Reads the directory's identity, or gives a new directory one with `shards` shards, as a node
    /// of `cluster` if there is one.
    pub fn load_or_create(
        directory: &Path,
        shards: usize,
        cluster: Option<&Cluster>,
    ) -> Result<Identity, String> {
        Identity::load_or_create_with(directory, shards, cluster, || Ok(Keyring::default()))
    }

    /// Like `load_or_create`; `create_keys` creates the data keys of a new directory.
    pub fn load_or_create_with(
        directory: &Path,
        shards: usize,
        cluster: Option<&Cluster>,
        create_keys: impl FnOnce() -> Result<Keyring, String>,
    ) -> Result<Identity, String> {
        let path = directory.join(FILE);
        let shown = path.display();
        match std::fs::read_to_string(&path) {
            Ok(text) => {
                let mut identity = Identity::parse(&text).map_err(|e| format!("{shown}: {e}"))?;
                identity.check_cluster(cluster).map_err(|e| format!("{shown}: {e}"))?;
                if identity.directory == DirectoryId::default() {
                    identity.directory = new_directory_id()?;
                    identity.create(directory).map_err(|e| format!("cannot write {shown}: {e}"))?;
                }
                Ok(identity)
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                if directory.join("core-0").exists() {
                    return Err(format!(
                        "{shown} is missing, but there are logs beside it; restore it from a backup"
                    ));
                }
                RedisFiles::default().require_absent(directory)?;
                let identity = match cluster {
                    Some(cluster) => Identity {
                        cluster: cluster.id,
                        keys: cluster.keys,
                        keyring: create_keys()?,
                        node: cluster.node.0,
                        shards,
                        founded: cluster.founded,
                        voters: cluster.founders.iter().map(|node| node.0).collect(),
                        directory: new_directory_id()?,
                        addresses: cluster.nodes.iter().map(|(id, at)| (id.0, *at)).collect(),
                        epoch: cluster.epoch,
                        lost: cluster.lost.iter().map(|node| node.0).collect(),
                        ..Identity::default()
                    },
                    None => Identity {
                        cluster: random()?,
                        node: 1,
                        shards,
                        directory: new_directory_id()?,
                        ..Identity::default()
                    },
                };
                identity.create(directory).map_err(|e| format!("cannot write {shown}: {e}"))?;
                Ok(identity)
            }
            Err(error) => Err(format!("cannot read {shown}: {error}")),
        }
    }

    pub fn log(&self, core: u16) -> LogIdentity {
        LogIdentity { cluster: self.cluster, node: self.node, core }
    }

    pub fn exists(directory: &Path) -> bool {
        directory.join(FILE).exists()
    }

    /// The id that a directory will have after joining; stable across restarts.
    pub fn directory_to_be(directory: &Path) -> Result<DirectoryId, String> {
        let path = directory.join(JOINING_FILE);
        let shown = path.display();
        match std::fs::read_to_string(&path) {
            Ok(text) => parse_directory_id(text.trim()).map_err(|e| format!("{shown}: {e}")),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let id = new_directory_id()?;
                write_whole(directory, JOINING_FILE, |_| Ok(hex(id)))
                    .map_err(|e| format!("cannot write {shown}: {e}"))?;
                Ok(id)
            }
            Err(error) => Err(format!("cannot read {shown}: {error}")),
        }
    }

    /// Whether the directory belongs, or once belonged, to a cluster.
    pub fn is_grouped(&self) -> bool {
        !self.voters.is_empty()
    }

    /// The split that the next startup performs.
    pub fn decided_split(&self) -> Option<&SplitPlan> {
        self.split.as_ref().filter(|plan| plan.is_decided)
    }

    /// Whether the directory currently belongs to a cluster.
    pub fn is_member(&self) -> bool {
        self.is_grouped() && !self.origin.detached
    }

    /// Stores the election timeout. Call once [`owed_ms`] has elapsed.
    pub fn note_election_timeout(&mut self, directory: &Path, ms: u64) -> std::io::Result<()> {
        if self.election_timeout_ms == ms {
            return Ok(());
        }
        self.election_timeout_ms = ms;
        self.create(directory)
    }

    /// Stores the configured node addresses for later startups without those flags.
    pub fn note_addresses(
        &mut self,
        directory: &Path,
        configured: &Cluster,
    ) -> std::io::Result<()> {
        let is_configured = |(node, _): &&(NodeId, SocketAddr)| {
            configured.told.contains(node) && self.was_ever_member(*node)
        };
        let updates =
            configured.nodes.iter().filter(is_configured).map(|(node, address)| (node.0, *address));
        let mut addresses = self.addresses.clone();
        addresses.extend(updates);
        if std::mem::replace(&mut self.addresses, addresses.clone()) == addresses {
            return Ok(());
        }
        self.create(directory)
    }

    /// The election timeout under which the node may have granted a lease before this startup.
    pub fn promised_with_ms(&self) -> u64 {
        match self.election_timeout_ms {
            // Older versions had a fixed timeout.
            0 => ELECTION_TIMEOUT_MS,
            ms => ms,
        }
    }

    /// The directory's cluster, if any, merged with the configured membership `configured`.
    pub fn cluster(&self, configured: Option<&Cluster>) -> Option<Cluster> {
        if !self.is_grouped() {
            return None;
        }
        let stored = self.addresses.iter().map(|(node, address)| (NodeId(*node), *address));
        let nodes = match configured {
            None => stored.collect(),
            Some(configured) => {
                let is_unresolved =
                    |(id, _): &(NodeId, _)| configured.nameless().any(|(node, _)| node == *id);
                configured
                    .nodes
                    .iter()
                    .copied()
                    .filter(|(node, _)| self.was_ever_member(*node))
                    .chain(stored.filter(is_unresolved))
                    .collect()
            }
        };
        Some(Cluster {
            keys: self.keys,
            told: configured.map(|cluster| cluster.told.clone()).unwrap_or_default(),
            names: configured.map(|cluster| cluster.names.clone()).unwrap_or_default(),
            founders: self.voters.iter().copied().map(NodeId).collect(),
            founded: self.founded,
            epoch: self.epoch,
            lost: self.lost.iter().copied().map(NodeId).collect(),
            detached: self.origin.detached,
            grown: self.grown,
            ..Cluster::of(self.cluster, NodeId(self.node), nodes)
        })
    }

    /// Whether a node was ever a member, as far as this one knows. A later addition to `--nodes` is
    /// not: it takes itself for a founder, and enough of them would elect a leader without data.
    fn was_ever_member(&self, NodeId(node): NodeId) -> bool {
        node == self.node
            || self.voters.contains(&node)
            || self.met.contains_key(&node)
            || self.addresses.contains_key(&node)
    }

    /// Warns of changed flags that an operator may wrongly expect to take effect.
    pub fn warn_of_flags(&self, config: &Config) {
        if !self.is_grouped() || self.origin.detached {
            return;
        }
        self.warn_of_token(config.given_token);
        for NodeId(node) in
            config.cluster.iter().flat_map(|it| &it.told).filter(|it| !self.was_ever_member(**it))
        {
            tracing::warn!(
                "node {node} of --nodes is not a known member, and is ignored. To add a node, \
                 start it with an empty directory and --join"
            );
        }
    }

    fn warn_of_token(&self, configured: Option<Token>) {
        if self.keys.is_none() {
            tracing::warn!(
                "an older binary derived this cluster's id from --cluster-token, so a weak token \
                 can be recovered from its files or peer traffic. Upgrade all nodes, then rotate \
                 the token: {ROTATION_STEPS}"
            );
        }
        if self.keys.is_some_and(|keys| keys.is_being_replaced()) {
            tracing::info!(
                "cluster token rotation in progress: the old token stays valid until all nodes \
                 have the new one"
            );
        }
        if configured.is_some_and(|configured| !configured.is_of(self.cluster, self.keys)) {
            tracing::error!(
                "--cluster-token differs from the token in the data directory, and is ignored. \
                 Joining nodes need the stored token. To replace it, run `quoring-ctl \
                 rotate-token`; or, {ROTATION_STEPS}"
            );
        }
    }

    pub fn load(directory: &Path) -> Result<Identity, String> {
        let path = directory.join(FILE);
        let shown = path.display();
        let text =
            std::fs::read_to_string(&path).map_err(|e| format!("cannot read {shown}: {e}"))?;
        Identity::parse(&text).map_err(|e| format!("{shown}: {e}"))
    }

    /// Checks the directory against the configured cluster and node.
    fn check_cluster(&self, cluster: Option<&Cluster>) -> Result<(), String> {
        match cluster {
            Some(_) if self.origin.detached => Err("the directory was detached from its cluster: \
                                                    leave out --node and --nodes"
                .into()),
            None if self.is_grouped() && self.addresses.is_empty() => Err(format!(
                "the directory belongs to node {} of a cluster: set --cluster-token, --node and \
                 --nodes",
                self.node
            )),
            None => Ok(()),
            Some(_) if !self.is_grouped() => {
                Err("the data directory belongs to a standalone server; it cannot join a cluster"
                    .into())
            }
            Some(cluster) if cluster.node.0 != self.node => Err(format!(
                "the directory belongs to node {}, not {}: leave out --node and --nodes",
                self.node, cluster.node.0
            )),
            Some(_) => Ok(()),
        }
    }
}

pub fn random() -> Result<u128, String> {
    let seeds = random_seeds().map_err(|e| e.to_string())?;
    Ok(u128::from(seeds[0]) << 64 | u128::from(seeds[1]))
}

pub fn new_directory_id() -> Result<DirectoryId, String> {
    random().map(|number| DirectoryId(number.to_be_bytes()))
}

/// Seeds for hashing and random numbers: clients must not be able to guess them.
pub fn random_seeds() -> Result<[u64; 4], StartError> {
    use std::io::Read;
    let mut bytes = [0u8; 32];
    std::fs::File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(&mut bytes))
        .map_err(|e| format!("cannot read /dev/urandom: {e}"))?;
    let mut seeds = [0u64; 4];
    for (seed, chunk) in seeds.iter_mut().zip(bytes.as_chunks::<8>().0) {
        *seed = chunk.iter().fold(0, |seed, byte| seed << 8 | u64::from(*byte));
    }
    Ok(seeds)
}

#[cfg(test)]
mod tests;
