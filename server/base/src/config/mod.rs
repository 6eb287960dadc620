//! Server configuration. Flags, the file and CONFIG use the same setting names.
//!
//! - [`flags`]: the command line and the file.
//! - [`cluster`], [`join`]: membership. `growth`: a standalone server becomes a cluster.
//! - [`tls`]: TLS ports. [`access`]: users and logins. [`cpu_list`]: lists of CPUs.
//! - [`discovery`]: cluster and Sentinel clients. [`healing`]: node names and replacement.
//! - [`settings`]: the table that defines every setting. [`shared`]: cluster-wide settings.
//! - [`fixed`]: Redis settings with a fixed value. `modules`: those of its modules.
//! - [`disabled_commands`]: commands that no user may run.
//! - [`redis_conf`], [`redis_flags`]: Redis's file format and command line.
//! - `redis_files`: refuses a start beside Redis's data. [`unix_socket`]: its settings.
//! - [`stored_tls`]: TLS settings that outlast a restart.
//! - [`log_filter`]: log levels by module, from the environment.
//! - [`rewrite`]: CONFIG REWRITE. [`nearest`]: suggestions for misspelled names.
//! - [`memory_text`], [`output_limits`]: parsers for sizes and buffer limits.

pub mod access;
pub mod archive;
pub mod cluster;
pub mod cpu_list;
pub mod defrag;
pub mod disabled_commands;
pub mod discovery;
pub mod encryption;
pub mod fixed;
pub mod flags;
mod growth;
pub mod healing;
pub mod io_backend;
pub mod join;
pub mod log_filter;
pub mod memory_text;
mod modules;
pub mod nearest;
pub mod output_limits;
pub(crate) mod redis_conf;
pub(crate) mod redis_files;
mod redis_flags;
pub mod rewrite;
pub mod settings;
pub mod shared;
pub mod stored_tls;
mod tiering;
pub mod tls;
pub mod unix_socket;

use std::net::IpAddr;
use std::path::PathBuf;

use cluster::{Cluster, Token};
use discovery::Discovery;
use engine::classes::Classes;
use engine::keyspace::event_stream::EventStreams;
use engine::limits::DATABASES_MIN;
use engine::settings::{DatabaseCount, EntryLimits, Eviction, Settings};
use engine::value::limits::EncodingLimits;
use io_backend::Io;
use join::Join;
use output_limits::{ClientMemory, OutputLimits};
use replication::version::Versions;

use crate::acl::table::Users;
use crate::limits::{
    CLIENTS_MAX, GROUP_ELECTION_TICKS, QUERY_BUFFER_BYTES_MAX, QUERY_BUFFER_BYTES_POSSIBLE,
    SLOWLOG_ENTRIES_MAX,
};

const DIR_DEFAULT: &str = "quoring-data";

/// When a write is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Durability {
    /// Once it is on stable storage.
    Sync,
    /// From memory; it reaches stable storage within a second.
    Interval,
    /// There is no log: a cache.
    None,
}

impl Durability {
    pub fn name(self) -> &'static str {
        match self {
            Durability::Sync => "sync",
            Durability::Interval => "interval",
            Durability::None => "none",
        }
    }
}

/// `replica-serve-stale-data`: what a follower without a lease on the users answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum StaleReads {
    /// Reads of data during a short grace, and all other commands.
    Auto,
    /// Everything, without a bound in time.
    Yes,
    /// Only commands that describe the node.
    No,
}

/// Who may use DEBUG, as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum DebugAccess {
    No,
    Yes,
    /// Connections from this machine.
    Local,
}

impl DebugAccess {
    pub fn name(self) -> &'static str {
        match self {
            DebugAccess::No => "no",
            DebugAccess::Yes => "yes",
            DebugAccess::Local => "local",
        }
    }
}

/// The raw cluster options, from which [`cluster`] and [`join`] are built.
#[derive(Clone, Debug, Default)]
pub struct ClusterOptions {
    pub token: Option<String>,
    pub join: Option<String>,
    pub advertise: Option<String>,
    pub nodes: Option<String>,
    pub node: Option<u64>,
}

/// All settings; each core holds a copy.
#[derive(Clone, Debug)]
pub struct Config {
    /// The configuration file, if there is one.
    pub file: Option<PathBuf>,
    /// Settings from the environment, which CONFIG REWRITE omits.
    pub of_environment: Vec<(String, Vec<u8>)>,
    pub port: u16,
    /// The peer port, on the same addresses as the client port.
    pub peer_port: u16,
    /// Whether `peer_port` was set explicitly. The data directory may record another port.
    pub is_peer_port_given: bool,
    /// Derived from the token given at this startup.
    pub given_token: Option<Token>,
    /// The cluster options as given, until startup has combined them.
    pub given: ClusterOptions,
    pub overrides: LocalOverrides,
    /// The cluster that the node is part of.
    pub cluster: Option<Cluster>,
    /// The peers to contact while the data directory is empty.
    pub join: Option<Join>,
    pub discovery: Discovery,
    pub tls: tls::Tls,
    /// Must be equal on all nodes: leases depend on it.
    pub election_timeout_ms: u64,
    /// Entry bytes cached per Raft group for lagging followers. A follower with more than this to
    /// apply stalls its leader.
    pub catch_up_memory_bytes: usize,
    /// Log bytes retained per core for lagging followers; 0: they receive checkpoints.
    pub catch_up_log_bytes: u64,
    /// Each core's read rate limit for follower catch-up; 0: no limit.
    pub catch_up_bytes_per_second: u64,
    pub bind: Vec<IpAddr>,
    pub metrics: MetricsPort,
    pub logging: crate::machine::logging::Logging,
    pub dir: PathBuf,
    /// The setting `databases`, which only asks for a count.
    pub databases: usize,
    /// The databases in effect. It never falls (ADR 132).
    pub database_count: usize,
    /// All cores, active or not.
    pub cores: usize,
    /// The setting `cores-max`, or 0.
    pub cores_max: usize,
    /// The least number of active cores, if that number follows the load (ADR 125).
    pub cores_min: Option<usize>,
    /// The CPUs for the cores, ascending. Empty: the server chooses.
    pub cpus: Vec<usize>,
    /// Whether a core polls for an event that it expects soon.
    pub polls: bool,
    /// Whether a connection's writes to different shards survive as a prefix (ADR 90).
    pub orders_writes: bool,
    /// Commands for one other core after which a connection moves there (ADR 93). 0: never.
    pub client_move_threshold: u32,
    /// Each shard has its own stream of keyspace events.
    pub event_streams: EventStreams,
    /// The data needs tiering, which neither this node's file nor its cluster names yet.
    pub adopts_tiering: bool,
    pub join_checks_capacity: bool,
    /// Matters only until the node has joined. The roster then has its duty.
    pub joins_as_read_replica: bool,
    /// Whether a new database begins incomplete, so that it serves no application.
    pub awaits_restore: bool,
    pub unix_socket: unix_socket::UnixSocket,
    /// Shards of a new data directory; an existing one keeps its own.
    pub shards: Option<usize>,
    pub durability: Durability,
    /// Unless configured, sized to fit the volume.
    pub log_segment_bytes: u64,
    /// Whether startup derives `log_segment_bytes` from the volume's size.
    pub fits_segments: bool,
    pub log_writes_in_flight: usize,
    /// Per core; 0: no limit.
    pub checkpoint_bytes_per_second: u64,
    /// Bytes of entries since its last checkpoint at which a shard's next one is due.
    pub checkpoint_log_bytes: u64,
    /// Need not be text.
    pub requirepass: Option<Vec<u8>>,
    pub access: access::Access,
    pub protected_mode: bool,
    pub proxy_networks: crate::proxy::ProxyNetworks,
    /// No transparent huge pages for this process: a fault then never waits for 2 MB.
    pub disable_thp: bool,
    pub defrag: defrag::DefragSettings,
    pub tiering: engine::tier::Tiering,
    /// Tests whether the host has memory for an allocation. `None`: memory is unlimited, as in the
    /// simulator.
    pub can_spare: Option<engine::settings::CanSpare>,
    /// How long this start took to load the data directory.
    pub load_ns: u64,
    pub size_logs: SizeLogs,
    pub maxclients: usize,
    /// The client limit that file descriptors allow. Not configurable.
    pub clients_possible: usize,
    /// Seconds after which an idle client is closed; 0 never.
    pub timeout_s: u64,
    /// How long a client drain waits for a load balancer to notice that the node is unready.
    pub drain_wait_ms: u64,
    pub tcp_keepalive_s: u32,
    /// The I/O backend. If `None`, it is detected at startup.
    pub io: Option<Io>,
    pub poll_us: u32,
    pub proto_max_bulk_len: usize,
    pub encoding: EncodingLimits,
    pub query_buffer_bytes_max: usize,
    pub output_limits: OutputLimits,
    /// Memory that data and clients may take on all cores together; 0 any amount.
    pub maxmemory_bytes: u64,
    pub maxmemory_clients: ClientMemory,
    pub eviction: Eviction,
    pub idempotence: engine::settings::IdempotenceBounds,
    /// The size limits of a log entry. Not configurable.
    pub entry: EntryLimits,
    /// The cluster versions that this binary supports. Not configurable.
    pub applied: Versions,
    /// SLOWLOG threshold; 0 logs every command, negative none.
    pub slowlog_slower_than_us: i64,
    pub slowlog_entries_max: usize,
    /// LATENCY event threshold; 0 disables it.
    pub latency_threshold_ms: u64,
    /// Whether every command's time is counted for LATENCY HISTOGRAM.
    pub latency_tracking: bool,
    /// `notify-keyspace-events`.
    pub notified: Classes,
    /// `tracking-table-max-keys`; 0 for any number.
    pub tracked_keys_max: usize,
    /// The percentiles in INFO latencystats.
    pub latency_percentiles: Vec<f64>,
    pub enable_debug: DebugAccess,
    pub disabled_commands: disabled_commands::DisabledCommands,
    pub search: engine::search::Defaults,
    /// DEBUG SET-ACTIVE-EXPIRE.
    pub active_expire: bool,
    /// DEBUG SET-DISABLE-DENY-SCRIPTS.
    pub scripts_may_debug: bool,
    pub busy_reply_threshold_ms: u64,
    pub busy_blocks_node: bool,
    pub script_stall_limit_ms: u64,
    pub large: Large,
    pub stale_reads: StaleReads,
    pub archive: archive::Archive,
    pub encryption: encryption::Encryption,
    /// The address that this node takes while it is the only one of its cluster.
    pub lone_address: Option<std::net::SocketAddr>,
}

/// The ways in which this node may depart from its cluster's settings.
#[derive(Clone, Debug, Default)]
pub struct LocalOverrides {
    /// Settings that flags or the environment name. They override the file.
    pub flag_names: Vec<&'static str>,
    /// Cluster settings for which this node keeps its own value.
    pub local_settings: Vec<&'static str>,
    /// The cluster has another password, of which this node knows only the hash.
    pub is_password_outdated: bool,
    /// This host's cap on the cluster's `maxmemory`.
    pub maxmemory_cap_bytes: Option<u64>,
}

/// COMMANDLOG's logs of large requests and of large replies, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SizeLogs {
    /// A negative value disables the log.
    pub bytes_min: [i64; 2],
    pub entries_max: [usize; 2],
}

impl Default for SizeLogs {
    fn default() -> SizeLogs {
        SizeLogs { bytes_min: [1 << 20; 2], entries_max: [SLOWLOG_ENTRIES_MAX; 2] }
    }
}

#[derive(Clone, Debug, Default)]
pub struct MetricsPort {
    /// 0: none.
    pub port: u16,
    /// `None`: as `bind`.
    pub bind: Option<Vec<IpAddr>>,
    pub shows_users: bool,
}

/// The thresholds for large commands, which run on a background thread, and for large strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Large {
    /// 0: no command counts as large.
    pub command_elements: usize,
    /// Only the simulator changes it.
    pub string_bytes: usize,
    /// Only the simulator changes it.
    pub huge_elements_min: usize,
}

impl Large {
    /// The higher element threshold that applies to an undo, and to the command of an unblocked
    /// client. 0: there is none.
    pub fn huge_elements(&self) -> usize {
        match self.command_elements {
            0 => 0,
            large => large.max(self.huge_elements_min),
        }
    }
}

impl Default for Large {
    fn default() -> Large {
        let command_elements = crate::limits::LARGE_COMMAND_ELEMENTS;
        Large {
            command_elements,
            string_bytes: engine::limits::SHARED_BYTES_MIN,
            huge_elements_min: engine::limits::HUGE_ELEMENTS_MIN,
        }
    }
}

impl Default for Config {
    fn default() -> Config {
        Config {
            file: None,
            of_environment: Vec::new(),
            port: 6379,
            peer_port: 16379,
            is_peer_port_given: false,
            given_token: None,
            given: ClusterOptions::default(),
            overrides: LocalOverrides::default(),
            cluster: None,
            join: None,
            discovery: Discovery::default(),
            tls: tls::Tls::default(),
            election_timeout_ms: crate::limits::ELECTION_TIMEOUT_MS,
            catch_up_memory_bytes: crate::limits::CATCH_UP_MEMORY_BYTES,
            catch_up_log_bytes: crate::limits::CATCH_UP_LOG_BYTES,
            catch_up_bytes_per_second: crate::limits::CATCH_UP_BYTES_PER_SECOND,
            bind: vec![IpAddr::from([127, 0, 0, 1])],
            metrics: MetricsPort::default(),
            logging: Default::default(),
            dir: PathBuf::from(DIR_DEFAULT),
            databases: DATABASES_MIN,
            database_count: DATABASES_MIN,
            cores: 1,
            cores_max: 0,
            cores_min: None,
            cpus: Vec::new(),
            polls: true,
            orders_writes: true,
            client_move_threshold: 1000,
            event_streams: EventStreams::default(),
            adopts_tiering: false,
            join_checks_capacity: true,
            joins_as_read_replica: false,
            awaits_restore: false,
            unix_socket: Default::default(),
            shards: None,
            durability: Durability::Sync,
            log_segment_bytes: crate::limits::SEGMENT_BYTES_MOST,
            fits_segments: false,
            log_writes_in_flight: replication::log::limits::WRITES_IN_FLIGHT_DEFAULT,
            checkpoint_bytes_per_second: crate::limits::CHECKPOINT_BYTES_PER_SECOND,
            checkpoint_log_bytes: crate::limits::CHECKPOINT_LOG_BYTES,
            requirepass: None,
            access: access::Access::default(),
            protected_mode: true,
            proxy_networks: Default::default(),
            disable_thp: true,
            defrag: defrag::DefragSettings::default(),
            tiering: Default::default(),
            can_spare: None,
            load_ns: 0,
            size_logs: SizeLogs::default(),
            maxclients: CLIENTS_MAX,
            clients_possible: usize::MAX,
            timeout_s: 0,
            drain_wait_ms: 3000,
            tcp_keepalive_s: 300,
            io: None,
            poll_us: 0,
            proto_max_bulk_len: engine::limits::STRING_BYTES_MAX,
            encoding: EncodingLimits::default(),
            query_buffer_bytes_max: QUERY_BUFFER_BYTES_MAX,
            output_limits: OutputLimits::default(),
            maxmemory_bytes: 0,
            maxmemory_clients: ClientMemory::Bytes(0),
            eviction: Eviction::default(),
            idempotence: Default::default(),
            entry: EntryLimits::default(),
            applied: Versions::OWN,
            slowlog_slower_than_us: 10_000,
            slowlog_entries_max: SLOWLOG_ENTRIES_MAX,
            latency_threshold_ms: 0,
            latency_tracking: false,
            notified: Classes::default(),
            tracked_keys_max: 1_000_000,
            latency_percentiles: vec![50.0, 99.0, 99.9],
            enable_debug: DebugAccess::No,
            disabled_commands: Default::default(),
            search: Default::default(),
            active_expire: true,
            scripts_may_debug: false,
            busy_reply_threshold_ms: 5000,
            busy_blocks_node: false,
            script_stall_limit_ms: crate::limits::SCRIPT_STALL_MS,
            large: Large::default(),
            stale_reads: StaleReads::Auto,
            archive: archive::Archive::default(),
            encryption: encryption::Encryption::default(),
            lone_address: None,
        }
    }
}

impl Config {
    /// The socket's path and mode. As in Redis, a relative path starts in `dir`, if that was given.
    pub fn unix_socket(&self) -> Option<(PathBuf, u32)> {
        let unix_socket::UnixSocket { path, mode } = &self.unix_socket;
        let has_dir = self.dir.as_os_str() != DIR_DEFAULT;
        (!path.is_empty()).then(|| (if has_dir { self.dir.join(path) } else { path.into() }, *mode))
    }

    /// `port 0` closes the plain port if clients have another way in.
    pub fn has_plain_port(&self) -> bool {
        self.port != 0 || self.tls.port == 0 && self.unix_socket.path.is_empty()
    }

    /// Unconsumed events may take a quarter of the memory, unless the operator has lowered the
    /// streams' length.
    pub fn event_streams_within_memory(&self) -> EventStreams {
        let streams = self.event_streams;
        let memory_bytes = match self.maxmemory_bytes {
            _ if streams.len_max < EventStreams::default().len_max => 0,
            0 => self.overrides.maxmemory_cap_bytes.unwrap_or(0),
            bytes => bytes,
        };
        EventStreams { unconsumed_bytes_max: memory_bytes as usize / 4, ..streams }
    }

    /// Whether the node is part of a cluster, or was.
    pub fn is_member(&self) -> bool {
        self.cluster.is_some()
    }

    /// The query buffer size at which a client is disconnected.
    pub fn query_bytes_max(&self) -> usize {
        self.query_buffer_bytes_max.min(QUERY_BUFFER_BYTES_POSSIBLE)
    }

    /// The configured users, without stored records.
    pub fn users(&self) -> Users {
        Users::new(&self.access.users, self.requirepass.as_deref(), self.access.rescue)
    }

    /// Rejects a non-loopback bind without authentication, in protected mode.
    pub fn check_protection(&self) -> Result<(), String> {
        match self.bind.iter().find(|address| !address.is_loopback()) {
            Some(address) if self.protected_mode && self.users().is_open() => Err(format!(
                "bind {address} would let anyone on the network in: set --requirepass, or pass \
                 --protected-mode no if the network itself is closed"
            )),
            _ => Ok(()),
        }
    }

    /// Whether `protected-mode` rejects a client. Needed because the password may be removed after
    /// the startup check.
    pub fn is_closed_to(&self, users: &Users, client: IpAddr) -> bool {
        users.is_open() && self.protected_mode && !client.to_canonical().is_loopback()
    }

    /// The configured name by which peers reach this node.
    pub fn advertised_name(&self) -> Option<&str> {
        let advertised = self.join.as_ref().and_then(|join| join.advertise.as_deref());
        advertised.or(self.cluster.as_ref().and_then(Cluster::own_name))
    }

    /// The HOST:PORT names configured in `--join` and `--nodes`.
    pub fn names_of_nodes(&self) -> impl Iterator<Item = &String> {
        let member_names = self.cluster.iter().flat_map(|cluster| &cluster.names);
        self.join.iter().flat_map(|join| &join.named).chain(member_names.map(|(_, name)| name))
    }

    /// None without a metrics port.
    pub fn metrics_addresses(&self) -> Vec<std::net::SocketAddr> {
        let bind = self.metrics.bind.as_ref().unwrap_or(&self.bind).iter();
        bind.filter(|_| self.metrics.port != 0).map(|ip| (*ip, self.metrics.port).into()).collect()
    }

    /// Whether this server accepts peer connections.
    pub fn has_port_for_nodes(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| !cluster.detached)
    }

    /// Lowers `maxclients` to fit the descriptor limit instead of failing, as Redis does.
    pub fn limit_clients(&mut self, possible: usize) {
        self.clients_possible = possible;
        if possible < self.maxclients {
            let asked = std::mem::replace(&mut self.maxclients, possible);
            tracing::warn!(
                asked,
                maxclients = possible,
                "maxclients was reduced to fit the limit of open files; raise it (ulimit -n)"
            );
        }
    }

    /// The Raft tick interval.
    pub fn group_tick_ns(&self) -> u64 {
        self.election_timeout_ms * 1_000_000 / GROUP_ELECTION_TICKS as u64
    }

    /// The election timeout, in whole ticks.
    pub fn election_timeout_ns(&self) -> u64 {
        self.group_tick_ns() * GROUP_ELECTION_TICKS as u64
    }

    /// Adopts the stored number of databases, or a higher one of a standalone server's setting.
    pub fn raise_database_count(&mut self, records: &engine::system::Records) {
        let own = if self.has_port_for_nodes() { 0 } else { self.databases };
        let stored = engine::system::databases::count(records);
        self.database_count = self.database_count.max(stored).max(own);
    }

    pub fn engine_settings(&self) -> Settings {
        Settings {
            databases: DatabaseCount { count: self.database_count, awaited: self.databases },
            encoding: self.encoding,
            string_bytes_max: self.proto_max_bulk_len,
            active_expire: self.active_expire,
            cluster_enabled: self.discovery.cluster_enabled,
            is_in_script: false,
            is_in_job: false,
            is_in_transaction: false,
            catalog: Default::default(),
            search: self.search,
            backfill_spare_bytes: usize::MAX,
            can_spare: self.can_spare.unwrap_or(|_| true),
            maxmemory_bytes: self.maxmemory_bytes,
            has_log: self.durability != Durability::None,
            has_archive: self.archive.is_on(),
            tombstones_until_ms: i64::MIN,
            eviction: self.eviction,
            idempotence: self.idempotence,
            entry: EntryLimits {
                can_spare: self.entry.can_spare.and(self.can_spare),
                ..self.entry
            },
            shared_bytes_min: self.large.string_bytes,
            tiering: self.tiering.clone(),
            visible_keys: Default::default(),
        }
    }
}
