//! The identity of a data directory: the file `node.toml`, written when the directory is made, at
//! each start of a node of a cluster, and whenever another node is met that was not here before, or
//! has started since. It is a secret of the nodes: its owner alone may read it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use replication::cipher::Keyring;
use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::link::hello::DirectoryId;
use replication::link::proof::{Key, Keys};
use replication::log::LogIdentity;
use replication::version::{NotApplied, Version, Versions};
use serde::{Deserialize, Serialize};

use super::error::StartError;
use super::origin::{Origin, OriginFile, write_whole};
use crate::config::Config;
use crate::config::cluster::{Cluster, Token};
use crate::limits::ELECTION_TIMEOUT_MS;
use crate::machine::toml_fault::toml_fault;

pub(crate) const FILE: &str = "node.toml";
/// How a token is replaced, said in the log.
const REPLACE: &str = "stop one node after the other, say `quoring-ctl token DIR` there, and start \
                       it again";
/// What a directory that waits for its cluster is called.
const JOINING_FILE: &str = "joining";
/// 1 had neither the directory's own identity nor those of others, 2 no addresses, 3 no election
/// timeout, 4 no version of the cluster, 5 no key. 4 is written still where the version would be 1,
/// and 5 where the cluster has no key: the program before may then be started again.
/// 7 is written only by a node that began as a lone server.
const FORMAT: u32 = 7;
const FORMAT_WITHOUT_GROWTH: u32 = 6;
const FORMAT_WITHOUT_KEY: u32 = 5;
const FORMAT_WITHOUT_VERSION: u32 = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    pub cluster: u128,
    /// PBKDF2 of the token, which is not kept itself; `None`: the cluster's id is a hash of that.
    pub keys: Option<Keys>,
    pub node: u64,
    pub shards: usize,
    /// The version that the cluster began with. What it has since then the logs know.
    pub founded: Version,
    /// The nodes that the cluster began with; none where this one has no peers.
    pub voters: Vec<u64>,
    /// The node began as a lone server: logs and checkpoints of that time may be there.
    pub grown: bool,
    /// Of this directory, whatever node it is of; zeros in one of format 1, until its next start.
    pub directory: DirectoryId,
    /// The directories that other nodes had when they were first met.
    pub met: BTreeMap<u64, DirectoryId>,
    /// Where the nodes were when the directory was made; none in one of an older format.
    pub addresses: BTreeMap<u64, SocketAddr>,
    /// How often a survivor went on alone, and who does not count since then.
    pub epoch: u8,
    pub lost: Vec<u64>,
    /// With which this node of a cluster took part last; 0 in a directory of an older format, and
    /// without a cluster.
    pub election_timeout_ms: u64,
    /// What tells it from copies of it, and from what it was before.
    pub origin: Origin,
    /// The data keys, once they are unwrapped. They have a file of their own.
    pub keyring: Keyring,
}

/// Its user expects what is there to be served.
fn refuse_data_of_redis(directory: &Path) -> Result<(), String> {
    const FILES: [&str; 3] = ["dump.rdb", "appendonlydir", "appendonly.aof"];
    match FILES.iter().find(|name| directory.join(name).exists()) {
        None => Ok(()),
        Some(found) => Err(format!(
            "{} has the data of a Redis or Valkey ({found}), which this server does not read. \
             Nothing was changed. Name another --dir, and load an RDB file into the running \
             server with quoring-ctl import: see docs/migration.md",
            directory.display()
        )),
    }
}

/// For how long a node that starts with this election timeout takes no part yet. With a longer one
/// before, a leader that still has that may hold a lease that rests on what this node promised it
/// before the start, and the new timeout would forget too early (`docs/adr/0017`).
pub fn owed_ms(before_ms: u64, now_ms: u64) -> u64 {
    let owed = before_ms > now_ms && !is_planted(Fault::ShorterAtOnce);
    if owed { before_ms } else { 0 }
}

#[derive(Serialize, Deserialize)]
struct File {
    /// Version of the directory's layout.
    format: u32,
    cluster: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// Of the tokens before, until all nodes have the newest.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    keys_before: Vec<String>,
    node: u64,
    shards: usize,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    voters: Vec<u64>,
    #[serde(default, skip_serializing_if = "is_zero")]
    grown: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    directory: Option<String>,
    /// CRC32C of the others. What lies beside this file says something else with other shards, so
    /// no damage here may pass; directories made before it was written have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    check: Option<String>,
    #[serde(default, skip_serializing_if = "is_zero")]
    epoch: u8,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    lost: Vec<u64>,
    #[serde(default, skip_serializing_if = "is_zero")]
    election_timeout_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<u16>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    met: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    addresses: BTreeMap<String, SocketAddr>,
    /// Older programs pass over it, and leave it out when they write the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    origin: Option<OriginFile>,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

impl File {
    fn check(&self) -> String {
        let File { format, cluster, node, shards, voters, directory, check: _, .. } = self;
        let File { epoch, lost, met, addresses, election_timeout_ms, version, .. } = self;
        let mut said = format!("{format} {cluster} {node} {shards}");
        self.key.iter().for_each(|key| said += &format!(" key {key}"));
        self.keys_before.iter().for_each(|key| said += &format!(" before {key}"));
        voters.iter().for_each(|voter| said += &format!(" {voter}"));
        directory.iter().for_each(|directory| said += &format!(" directory {directory}"));
        met.iter().for_each(|(node, directory)| said += &format!(" met {node} {directory}"));
        addresses.iter().for_each(|(node, address)| said += &format!(" at {node} {address}"));
        if self.grown {
            said += " grown";
        }
        if *epoch > 0 {
            said += &format!(" epoch {epoch} lost {lost:?}");
        }
        if *election_timeout_ms > 0 {
            said += &format!(" election timeout {election_timeout_ms}");
        }
        version.iter().for_each(|version| said += &format!(" version {version}"));
        format!("{:08x}", crc32c::crc32c(said.as_bytes()))
    }
}

impl Identity {
    /// Reads the directory's identity, or gives a new directory one with `shards` shards, as a node
    /// of `cluster` if there is one.
    pub fn load_or_create(
        directory: &Path,
        shards: usize,
        cluster: Option<&Cluster>,
    ) -> Result<Identity, String> {
        let path = directory.join(FILE);
        let shown = path.display();
        match std::fs::read_to_string(&path) {
            Ok(text) => {
                let mut identity = Identity::parse(&text).map_err(|e| format!("{shown}: {e}"))?;
                identity.check_cluster(cluster).map_err(|e| format!("{shown}: {e}"))?;
                if identity.directory == DirectoryId::default() {
                    identity.directory = new_directory()?;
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
                refuse_data_of_redis(directory)?;
                let identity = match cluster {
                    Some(cluster) => Identity {
                        cluster: cluster.id,
                        keys: cluster.keys,
                        node: cluster.node.0,
                        shards,
                        founded: cluster.founded,
                        voters: cluster.founders.iter().map(|node| node.0).collect(),
                        directory: new_directory()?,
                        addresses: cluster.nodes.iter().map(|(id, at)| (id.0, *at)).collect(),
                        epoch: cluster.epoch,
                        lost: cluster.lost.iter().map(|node| node.0).collect(),
                        ..Identity::default()
                    },
                    None => Identity {
                        cluster: random()?,
                        node: 1,
                        shards,
                        directory: new_directory()?,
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

    /// Whether a directory has an identity.
    pub fn exists(directory: &Path) -> bool {
        directory.join(FILE).exists()
    }

    /// The identity that a directory will have once it is a node's: the same at each start.
    pub fn directory_to_be(directory: &Path) -> Result<DirectoryId, String> {
        let path = directory.join(JOINING_FILE);
        let shown = path.display();
        match std::fs::read_to_string(&path) {
            Ok(text) => directory_of(text.trim()).map_err(|e| format!("{shown}: {e}")),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let id = new_directory()?;
                write_whole(directory, JOINING_FILE, |_| Ok(hex(id)))
                    .map_err(|e| format!("cannot write {shown}: {e}"))?;
                Ok(id)
            }
            Err(error) => Err(format!("cannot read {shown}: {error}")),
        }
    }

    /// Whether its shards' groups have replicas on other nodes, or had.
    pub fn is_grouped(&self) -> bool {
        !self.voters.is_empty()
    }

    /// Whether it is of a cluster's node, rather than of a server of its own.
    pub fn is_member(&self) -> bool {
        self.is_grouped() && !self.origin.detached
    }

    /// The node takes part with this election timeout, from when [`owed_ms`] is over.
    pub fn note_election_timeout(&mut self, directory: &Path, ms: u64) -> std::io::Result<()> {
        if self.election_timeout_ms == ms {
            return Ok(());
        }
        self.election_timeout_ms = ms;
        self.create(directory)
    }

    /// An operator has said where nodes are: later starts with the directory alone go by that.
    pub fn note_addresses(&mut self, directory: &Path, told: &Cluster) -> std::io::Result<()> {
        let is_told = |(node, _): &&(NodeId, SocketAddr)| told.told.contains(node);
        let said = told.nodes.iter().filter(is_told).map(|(node, address)| (node.0, *address));
        let mut addresses = self.addresses.clone();
        addresses.extend(said);
        if std::mem::replace(&mut self.addresses, addresses.clone()) == addresses {
            return Ok(());
        }
        self.create(directory)
    }

    /// With which it may have promised something before this start.
    pub fn promised_with_ms(&self) -> u64 {
        match self.election_timeout_ms {
            // It was no setting.
            0 => ELECTION_TIMEOUT_MS,
            ms => ms,
        }
    }

    /// The cluster that the directory is of, if any; `told` at this start, perhaps.
    pub fn cluster(&self, told: Option<&Cluster>) -> Option<Cluster> {
        if !self.is_grouped() {
            return None;
        }
        let known = self.addresses.iter().map(|(node, address)| (NodeId(*node), *address));
        let nodes = match told {
            None => known.collect(),
            Some(told) => {
                let nameless = |(id, _): &(NodeId, _)| told.nameless().any(|(node, _)| node == *id);
                told.nodes.iter().copied().chain(known.filter(nameless)).collect()
            }
        };
        Some(Cluster {
            keys: self.keys,
            told: told.map(|cluster| cluster.told.clone()).unwrap_or_default(),
            names: told.map(|cluster| cluster.names.clone()).unwrap_or_default(),
            founders: self.voters.iter().copied().map(NodeId).collect(),
            founded: self.founded,
            epoch: self.epoch,
            lost: self.lost.iter().copied().map(NodeId).collect(),
            detached: self.origin.detached,
            grown: self.grown,
            ..Cluster::of(self.cluster, NodeId(self.node), nodes)
        })
    }

    /// An operator who changes these may think that it is done.
    pub fn warn_of_flags(&self, config: &Config) {
        if config.join.is_some() && !self.is_member() {
            tracing::warn!(
                "--join is not obeyed: the data directory is that of a server of its own. A \
                 machine joins with an empty one. To let others join this server: quoring-ctl grow"
            );
        }
        if !self.is_grouped() || self.origin.detached {
            return;
        }
        self.warn_of_token(config.token_told);
        let known = self.addresses.get(&self.node).copied();
        // One that is alone is looked for by nobody.
        let is_sought =
            self.addresses.keys().any(|node| *node != self.node && !self.lost.contains(node));
        let moved = known.filter(|known| is_sought && known.port() != config.peer_port);
        if let Some((known, mut cluster)) = moved.zip(config.cluster.clone())
            && cluster.told.is_empty()
        {
            let own = cluster.nodes.iter_mut().filter(|(_, address)| *address == known);
            own.for_each(|(_, address)| address.set_port(config.peer_port));
            tracing::warn!(
                "the other nodes look for this one at another port than it listens on. Start it \
                 with --peer-port {}; or restart all nodes at once with \
                 --cluster-token, the node's number as --node, and --nodes {}",
                known.port(),
                cluster.nodes_text()
            );
        }
    }

    fn warn_of_token(&self, told: Option<Token>) {
        if self.keys.is_none() {
            tracing::warn!(
                "an older program formed this cluster, and made its id of the --cluster-token: \
                 who can read a data directory or a checkpoint of it, or listens between its \
                 nodes, finds out a token that can be guessed. Once all nodes have this program, \
                 give them another token: {REPLACE}"
            );
        }
        if self.keys.is_some_and(|keys| keys.is_being_replaced()) {
            tracing::info!(
                "the cluster's token is being replaced: until all nodes have shown that they have \
                 the new one, the one before holds too"
            );
        }
        if told.is_some_and(|told| !told.is_of(self.cluster, self.keys)) {
            tracing::error!(
                "--cluster-token is not the token that the data directory has. That one holds: the \
                 start goes on with it. To replace it, {REPLACE}; otherwise start with the \
                 cluster's own, which machines that join need too"
            );
        }
    }

    /// Reads the identity of a directory that has one.
    pub fn load(directory: &Path) -> Result<Identity, String> {
        let path = directory.join(FILE);
        let shown = path.display();
        let text =
            std::fs::read_to_string(&path).map_err(|e| format!("cannot read {shown}: {e}"))?;
        Identity::parse(&text).map_err(|e| format!("{shown}: {e}"))
    }

    /// Whether a directory of this identity is that of this node of this cluster.
    fn check_cluster(&self, cluster: Option<&Cluster>) -> Result<(), String> {
        match cluster {
            Some(_) if self.origin.detached => Err("the directory was detached from its cluster: \
                                                    leave out --node and --nodes"
                .into()),
            None if self.is_grouped() && self.addresses.is_empty() => Err(format!(
                "the directory is that of node {} of a cluster: name --cluster-token, --node and \
                 --nodes",
                self.node
            )),
            None => Ok(()),
            Some(_) if !self.is_grouped() => {
                Err("the directory is that of a node without peers; it cannot join a cluster"
                    .into())
            }
            Some(cluster) if cluster.node.0 != self.node => Err(format!(
                "the directory is that of node {}, not {}: leave out --node and --nodes, the \
                     directory knows who it is",
                self.node, cluster.node.0
            )),
            Some(_) => Ok(()),
        }
    }

    fn parse(text: &str) -> Result<Identity, String> {
        let file: File = toml::from_str(text).map_err(|error| toml_fault(text, &error))?;
        if file.format > FORMAT {
            return Err(format!(
                "the directory has format {}, this program knows up to {FORMAT}; start a newer one",
                file.format
            ));
        }
        let unchecked = file.check.is_none() && file.format > 1;
        if unchecked || file.check.as_ref().is_some_and(|check| *check != file.check()) {
            return Err("it is corrupt: what it says is not what was written (see its line \
                        `check`). Nothing was changed. Restore it from a backup"
                .into());
        }
        let cluster = u128::from_str_radix(&file.cluster, 16)
            .map_err(|_| "the cluster id is not a hexadecimal number".to_owned())?;
        if file.shards == 0 {
            return Err("a directory has at least one shard".into());
        }
        let keys = file.key.iter().chain(&file.keys_before).map(|text| key_of(text));
        let keys = Keys::of(keys.collect::<Result<Vec<Key>, String>>()?);
        let File { node, shards, voters, directory, met, addresses, epoch, lost, .. } = file;
        let election_timeout_ms = file.election_timeout_ms;
        let origin = file.origin.map(|origin| origin.read(&file.cluster)).transpose()?;
        let founded = Version(file.version.unwrap_or(1).max(1));
        NotApplied::check(Versions::OWN, founded)
            .map_err(|error| format!("it is of {error}. Nothing was changed"))?;
        let addresses = addresses.into_iter().map(|(node, address)| {
            let wrong = |_| "a node that has an address has no number".to_owned();
            Ok((node.parse().map_err(wrong)?, address))
        });
        let addresses = addresses.collect::<Result<_, String>>()?;
        let directory = directory.map(|text| directory_of(&text)).transpose()?.unwrap_or_default();
        let met = met.into_iter().map(|(node, text)| {
            let node = node.parse().map_err(|_| "a node that was met has no number".to_owned())?;
            Ok((node, directory_of(&text)?))
        });
        let met = met.collect::<Result<_, String>>()?;
        Ok(Identity {
            cluster,
            keys,
            node,
            shards,
            founded,
            voters,
            grown: file.grown,
            directory,
            met,
            addresses,
            epoch,
            lost,
            election_timeout_ms,
            origin: origin.unwrap_or_default(),
            keyring: Keyring::default(),
        })
    }

    /// Written under another name first, so that it is whole or absent.
    pub fn create(&self, directory: &Path) -> std::io::Result<()> {
        let version = Some(self.founded.0).filter(|version| *version > 1);
        let format = match (self.keys, version) {
            _ if self.grown => FORMAT,
            (Some(_), _) => FORMAT_WITHOUT_GROWTH,
            (None, Some(_)) => FORMAT_WITHOUT_KEY,
            (None, None) => FORMAT_WITHOUT_VERSION,
        };
        let mut file = File {
            format,
            cluster: format!("{:032x}", self.cluster),
            key: self.keys.map(|keys| text_of(keys.newest)),
            keys_before: self
                .keys
                .iter()
                .flat_map(|keys| keys.all().skip(1))
                .map(text_of)
                .collect(),
            node: self.node,
            shards: self.shards,
            voters: self.voters.clone(),
            grown: self.grown,
            directory: (self.directory != DirectoryId::default()).then(|| hex(self.directory)),
            check: None,
            epoch: self.epoch,
            lost: self.lost.clone(),
            election_timeout_ms: self.election_timeout_ms,
            version,
            met: self.met.iter().map(|(node, id)| (node.to_string(), hex(*id))).collect(),
            addresses: self.addresses.iter().map(|(node, at)| (node.to_string(), *at)).collect(),
            origin: None,
        };
        file.check = Some(file.check());
        write_whole(directory, FILE, |born_ns| {
            // A server without peers may be started from any copy.
            let origin = || self.origin.to_file(born_ns, &file.cluster);
            file.origin = self.is_grouped().then(origin);
            toml::to_string(&file).map_err(std::io::Error::other)
        })
    }
}

pub(crate) fn random() -> Result<u128, String> {
    let seeds = random_seeds().map_err(|e| e.to_string())?;
    Ok(u128::from(seeds[0]) << 64 | u128::from(seeds[1]))
}

pub(super) fn new_directory() -> Result<DirectoryId, String> {
    random().map(|number| DirectoryId(number.to_be_bytes()))
}

fn hex(DirectoryId(bytes): DirectoryId) -> String {
    format!("{:032x}", u128::from_be_bytes(bytes))
}

fn text_of(Key(bytes): Key) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn key_of(text: &str) -> Result<Key, String> {
    let byte = |at: usize| u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok();
    let mut key = Key([0; 32]);
    for (at, place) in key.0.iter_mut().enumerate() {
        *place = byte(at).ok_or("the key is not 64 hexadecimal digits")?;
    }
    Ok(key)
}

fn directory_of(text: &str) -> Result<DirectoryId, String> {
    let number = u128::from_str_radix(text, 16);
    let wrong = |_| "the identity of a directory is not a hexadecimal number".to_owned();
    number.map(|number| DirectoryId(number.to_be_bytes())).map_err(wrong)
}

/// Keys of the hash function and of chance: clients must not be able to guess them.
pub fn random_seeds() -> Result<[u64; 4], StartError> {
    use std::io::Read;
    let mut bytes = [0u8; 32];
    std::fs::File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(&mut bytes))
        .map_err(|e| format!("cannot read /dev/urandom: {e}"))?;
    let mut seeds = [0u64; 4];
    for (seed, chunk) in seeds.iter_mut().zip(bytes.chunks_exact(8)) {
        *seed = chunk.iter().fold(0, |seed, byte| seed << 8 | u64::from(*byte));
    }
    Ok(seeds)
}

#[cfg(test)]
mod tests;
