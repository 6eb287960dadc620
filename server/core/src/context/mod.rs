//! State shared by all components of a core: ids, settings, clock, outbox and counters.
//!
//! - [`budget`]: work per event loop pass. [`counting`]: statistics. [`pause`]: CLIENT PAUSE.
//! - [`system`]: the copy of users and libraries. [`tokens`]: logins by token.
//! - [`auth`]: users and refused logins. `audit`: events for the audit log. `lifecycle`: shutdown.
//! - `polling`: events that are expected soon. `client_drain`: clients that move to other nodes.

mod audit;
pub mod auth;
pub(crate) mod authors;
pub mod budget;
mod client_drain;
pub(crate) mod counting;
pub(crate) mod lifecycle;
pub(crate) mod outcomes;
pub mod pause;
mod polling;
pub mod system;
pub mod tokens;

use std::sync::Arc;

use auth::Auth;
use base::config::Config;
use base::config::shared::node::NodeSettings;
use base::directory::orders::{StorageOperation, VerifyOrder};
use base::directory::public_id;
use base::limits::{KEPT_INPUT_BYTES_MAX, KEPT_INPUT_BYTES_MIN, TUNNEL_PRIMARY_NS_MAX};
use base::machine::host::Host;
use base::machine::io::{Now, Output};
use base::machine::large::LargeWork;
use base::machine::node::Node;
use base::placement::ActiveCores;
use budget::{Backpressure, Budget, Housekeeping};
use engine::args::Args;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::rng::Rng;
use engine::settings::Settings;
use faults::Fault;
use lifecycle::{ClientDrain, Lifecycle};
use pause::Pause;
use replication::group::NodeId;
use replication::ids::{Index, ShardId};
use replication::log::LogIdentity;
use system::SystemCopy;

use crate::mesh::lead::CoordinatorMessage;
use crate::mesh::message::Message;
use crate::mesh::outbox::Outbox;
use crate::mesh::routing::fan_out::CoreRequest;
use crate::mesh::spread::SpreadMessage;
use crate::metrics::counters::{Counter, Counters};
use crate::metrics::errors::ErrorCounts;
use crate::metrics::measure::CommandMetrics;
use crate::metrics::turns::TurnMeter;

pub struct Context {
    pub id: u16,
    /// The cluster and node that own the data files. The `core` field is ignored.
    pub node: LogIdentity,
    pub config: Config,
    /// The engine's part of the configuration, in its own form.
    pub settings: Settings,
    /// The core that owns each shard.
    homes: Vec<u16>,
    local_shards: std::ops::Range<u16>,
    active_cores: ActiveCores,
    /// How often the active cores have changed since the start.
    core_changes: u64,
    /// The online split that made these shards.
    pub(crate) splits: base::machine::online_split::SplitHistory,
    pub now: Now,
    /// The time of the first turn.
    pub(crate) started: Now,
    /// The state that all cores of the node share.
    pub(crate) shared: Arc<Node>,
    pub rng: Rng,
    pub host: Box<dyn Host>,
    last_ticket: u64,

    /// Pending requests to the runtime; `outbox` has the messages to other cores.
    pub outputs: Vec<Output<Message, StorageOperation>>,
    pub outbox: Outbox,
    /// Messages from this core to itself, handled when the Raft groups are next driven.
    pub own_news: Vec<SpreadMessage>,

    pub auth: Auth,
    /// `None` if nothing is barred.
    pub(crate) bars: Option<Arc<crate::connection::login::Bars>>,
    /// The term of shard 0, as the coordinator has announced it.
    pub(crate) first_shard_term: replication::ids::Term,
    pub(crate) outcomes: outcomes::AppliedOutcomes,
    pub(crate) authors: authors::Authors,
    pub(crate) counters: Counters,
    pub(crate) errors: ErrorCounts,
    pub measures: CommandMetrics,
    pub turn_meter: TurnMeter,

    pub budget: Budget,
    pub pause: Pause,
    pub system: SystemCopy,
    pub(crate) backpressure: Backpressure,
    pub(crate) housekeeping: Housekeeping,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) client_drain: ClientDrain,
    pub(crate) polling: polling::Polling,
    /// A client has sent READONLY to this node since its start.
    pub(crate) has_readers: bool,
    /// With value files and `maxmemory`: the memory that all cores use.
    pub(crate) node_memory_bytes: Option<u64>,
    /// A client of this node has blocked on a key, now or earlier.
    pub(crate) has_blocking_clients: bool,
    /// See `Core::disable_ordering`.
    pub(crate) is_ordering_disabled: bool,
    /// The descriptors that this node reserves for each of `maxclients`, including tunnels.
    pub(crate) descriptors_per_client: usize,
}

/// The core that does node-wide work.
pub(crate) const COORDINATOR: u16 = 0;

impl Context {
    /// `maxclients`, or fewer if tunnels or value files need the descriptors.
    pub(crate) fn clients_max(&self) -> usize {
        self.config.maxclients.min((self.client_descriptors() / self.descriptors_per_client).max(1))
    }

    /// The file descriptors that clients and their tunnels may take.
    pub(crate) fn client_descriptors(&self) -> usize {
        self.config.clients_possible.min(self.settings.tiering.clients_max(self.shard_count()))
    }

    /// The nodes that were busy with a long turn within the last election timeout.
    pub(crate) fn recently_busy_nodes(&self) -> Vec<u64> {
        match faults::Fault::BusyNoticesIgnored.is_injected() {
            true => Vec::new(),
            false => self
                .shared
                .busy_nodes
                .recently_busy(self.now.mono_ns, self.config.election_timeout_ns()),
        }
    }

    /// Whether a restore or a copy is filling the whole database.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.bars.as_ref().is_some_and(|bars| bars.is_incomplete)
    }

    /// The users and the number of databases, which a filter of CLIENT LIST or KILL may name.
    pub(crate) fn known_to_filters(&self) -> (&base::acl::table::Users, usize) {
        (&self.auth.users, self.config.database_count)
    }

    /// Whether this node's cluster lacks a version. A standalone server has all.
    pub(crate) fn lacks_version(&self, version: replication::version::Version) -> bool {
        self.config.has_port_for_nodes()
            && self.shared.cluster_version.load(std::sync::atomic::Ordering::Relaxed) < version.0
    }

    /// Whether the cluster's version has logged messages, and fences that name tunnels.
    pub(crate) fn has_seamless_failover(&self) -> bool {
        self.shared.cluster_version.load(std::sync::atomic::Ordering::Relaxed)
            >= replication::version::Version::SEAMLESS_FAILOVER.0
    }

    /// How long a client waits for the outcome of its commands. Five election timeouts are more
    /// than a failover with two elections takes.
    pub(crate) fn doubt_ns_max(&self, has_election: bool) -> u64 {
        let timeouts = if has_election { 5 } else { 3 };
        TUNNEL_PRIMARY_NS_MAX.max(timeouts * self.config.election_timeout_ns())
    }

    /// The size of a buffer that only a failover needs. A memory limit leaves it a 64th.
    #[inline]
    pub(crate) fn failover_bytes_max(&self, bytes_min: usize, bytes_max: usize) -> usize {
        match self.config.maxmemory_bytes as usize {
            0 => bytes_max,
            limit => (limit / 64).clamp(bytes_min, bytes_max),
        }
    }

    #[inline]
    pub(crate) fn kept_input_bytes_max(&self) -> usize {
        self.failover_bytes_max(KEPT_INPUT_BYTES_MIN, KEPT_INPUT_BYTES_MAX)
    }

    pub(crate) fn is_node_busy(&self, node: Option<NodeId>) -> bool {
        node.is_some_and(|node| self.recently_busy_nodes().contains(&node.0))
    }

    pub fn new(
        id: u16,
        node: LogIdentity,
        config: Config,
        shard_count: usize,
        seed: u64,
        host: Box<dyn Host>,
    ) -> Context {
        let mut context = Context {
            id,
            node,
            settings: config.engine_settings().with_blocking(engine::tier::Blocking::Never),
            homes: Vec::new(),
            local_shards: 0..0,
            active_cores: config.active_cores_at_start(),
            core_changes: 0,
            splits: host.acquaintances().split_history(),
            now: Now::default(),
            rng: Rng::new(seed),
            shared: host.node(),
            started: Now::default(),
            descriptors_per_client: 1,
            host,
            own_news: Vec::new(),
            last_ticket: 0,
            outputs: Vec::new(),
            outbox: Outbox::new(id, config.cores),
            counters: Counters::default(),
            errors: ErrorCounts::default(),
            measures: CommandMetrics::new(&config),
            turn_meter: TurnMeter::default(),
            budget: Budget::default(),
            pause: Pause::default(),
            system: SystemCopy { settings: NodeSettings::new(&config), ..SystemCopy::default() },
            auth: Auth::new(config.users()),
            bars: None,
            first_shard_term: replication::ids::Term(0),
            outcomes: Default::default(),
            authors: Default::default(),
            backpressure: Backpressure::default(),
            housekeeping: Housekeeping::default(),
            lifecycle: Lifecycle::default(),
            client_drain: ClientDrain::default(),
            polling: polling::Polling::default(),
            has_readers: false,
            node_memory_bytes: None,
            has_blocking_clients: false,
            is_ordering_disabled: false,
            config,
        };
        context.set_shard_count(shard_count);
        context
    }

    pub(crate) fn set_shard_count(&mut self, count: usize) {
        self.homes = (0..count).map(|shard| self.active_cores.owner_of(shard, count)).collect();
        self.local_shards = self.active_cores.shards_of(self.id, count);
    }

    pub(crate) fn set_active_cores(&mut self, cores: ActiveCores) {
        self.active_cores = cores;
        self.core_changes += 1;
        self.set_shard_count(self.shard_count());
    }

    pub(crate) fn active_cores(&self) -> ActiveCores {
        self.active_cores
    }

    pub(crate) fn is_active_core(&self) -> bool {
        self.active_cores.contains(self.id)
    }

    /// Scales a limit that applies to each core by the number of cores whose work this one does.
    pub(crate) fn for_group(&self, limit: u64) -> u64 {
        let (cores, group) = (self.active_cores, self.active_cores.group_of(self.id));
        let size = cores.core_of_group(group + 1) - cores.core_of_group(group);
        limit.saturating_mul(if self.is_active_core() { size.into() } else { 1 })
    }

    pub(crate) fn core_changes(&self) -> u64 {
        self.core_changes
    }

    /// Whether no command of this core's clients needs another core.
    #[inline]
    pub(crate) fn owns_all_shards(&self) -> bool {
        self.local_shards.len() == self.homes.len()
    }

    /// Whether the log copies an entry of this length incrementally.
    pub(crate) fn is_long_entry(&self, bytes: usize) -> bool {
        bytes / base::limits::LONG_ENTRY_FACTOR >= self.settings.shared_bytes_min
    }

    /// Whether to apply these effects (logged changes) on a worker thread. Never during shutdown.
    pub(crate) fn is_large_entry(&self, effects: &[u8]) -> bool {
        let min_elements = self.config.large.command_elements;
        min_elements > 0
            && !self.lifecycle.is_draining()
            && engine::replay::apply::has_elements(effects, min_elements)
    }

    /// As [`Context::is_large_entry`] for work of a known size.
    pub(crate) fn is_large_work(&self, elements: usize) -> bool {
        (1..=elements).contains(&self.config.large.command_elements)
            && !self.lifecycle.is_draining()
    }

    /// Whether a command edits so many synonyms or dictionary words that it needs a worker thread.
    pub(crate) fn is_large_edit(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        self.is_large_work(args.len()) && spec.is(Property::EditsLexicon)
    }

    /// Maximum keys or channels watched, subscribed or dropped per client and turn.
    pub(crate) fn names_per_turn(&self) -> usize {
        match self.config.large.command_elements {
            0 => usize::MAX,
            large => large.div_ceil(base::limits::PIECES_PER_LARGE_COMMAND),
        }
    }

    /// Maximum clients served or listed per turn. Each costs as much as four keys or channels.
    pub(crate) fn clients_per_turn(&self) -> usize {
        self.names_per_turn().div_ceil(4)
    }

    /// A new ID, unique on this core, that matches a response to its request.
    pub(crate) fn next_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }

    pub(crate) fn public_id(&self) -> u128 {
        public_id(self.node.cluster)
    }

    pub(crate) fn owns_shard(&self, shard: usize) -> bool {
        self.homes[shard] == self.id
    }

    pub(crate) fn is_coordinator(&self) -> bool {
        self.id == COORDINATOR
    }

    pub(crate) fn other_cores(&self) -> impl Iterator<Item = u16> + use<> {
        let local_core = self.id;
        (0..self.config.cores as u16).filter(move |core| *core != local_core)
    }

    /// The time of this turn, by the clock that leases are measured by.
    pub(super) fn lease_now_ns(&self) -> u64 {
        match Fault::LeaseByWallClock.is_injected() {
            true => self.now.unix_us as u64 * 1000,
            false => self.now.mono_ns,
        }
    }

    /// The deadline for a timeout; `None` for 0, which waits forever.
    pub(crate) fn deadline_after(&self, timeout_ms: u64) -> Option<u64> {
        (timeout_ms > 0)
            .then(|| self.now.mono_ns.saturating_add(timeout_ms.saturating_mul(1_000_000)))
    }

    #[inline]
    pub(crate) fn spend_commands(&mut self, commands: usize) {
        self.budget
            .spend_own(commands, || self.host.monotonic_ns().saturating_sub(self.now.mono_ns));
    }

    pub(crate) fn spend_forwarded(&mut self, commands: usize) {
        self.budget.spend_forwarded(commands, || {
            self.host.monotonic_ns().saturating_sub(self.now.mono_ns)
        });
    }

    /// The cores that own shards, in ascending order.
    pub(crate) fn cores_with_shards(&self) -> Vec<u16> {
        let mut cores = self.homes.clone();
        cores.sort_unstable();
        cores.dedup();
        cores
    }

    pub(crate) fn run_on_worker(&mut self, work: LargeWork) {
        self.outputs.push(Output::Log(StorageOperation::RunLarge(work)));
    }

    /// The settings for a thread that works on this core's shards.
    pub(crate) fn worker_settings(&self) -> Settings {
        self.settings.clone().with_blocking(engine::tier::Blocking::ToRead)
    }

    pub(crate) fn start_value_work(&mut self, work: base::directory::values::ValueWork) {
        self.outputs.push(Output::Log(StorageOperation::Values(Box::new(work))));
    }

    pub(super) fn notify_other_cores(&mut self, message: &CoordinatorMessage) {
        for core in self.other_cores() {
            self.outbox.send(core, Message::Coordinator(Box::new(message.clone())));
        }
    }

    /// Broadcasts to the other cores without waiting for answers.
    pub(crate) fn broadcast_to_cores(&mut self, request: &CoreRequest) {
        let ticket = self.next_ticket();
        self.request_from_other_cores(ticket, request);
    }

    pub(crate) fn request_from_other_cores(&mut self, ticket: u64, request: &CoreRequest) {
        let (local_core, cores) = (self.id, self.config.cores as u16);
        for core in (0..cores).filter(|core| *core != local_core) {
            let request = request.clone();
            self.outbox.send(core, Message::Request { from: local_core, ticket, request });
        }
    }

    #[inline]
    pub(crate) fn flush_outbox(&mut self) {
        if !self.outbox.is_empty() {
            let before = self.outputs.len();
            self.outbox.flush(&mut self.outputs);
            self.counters.add(Counter::MeshMessages, (self.outputs.len() - before) as u64);
        }
    }

    /// Tells all cores that clients read this node's copies of the shards.
    pub(crate) fn announce_readers(&mut self) {
        if !std::mem::replace(&mut self.has_readers, true) {
            self.other_cores().for_each(|core| self.outbox.send(core, Message::HasReaders));
        }
    }

    /// Tells all cores that a write may have to serve blocked clients before the next one runs.
    pub(crate) fn announce_blocking_clients(&mut self) {
        if !std::mem::replace(&mut self.has_blocking_clients, true) {
            self.other_cores().for_each(|core| self.outbox.send(core, Message::HasBlockingClients));
        }
    }

    pub(crate) fn verify_checkpoint(&mut self, shard: ShardId, index: Index, is_received: bool) {
        let (cluster, directory) = (self.node.cluster, self.config.dir.clone());
        let keyring = self.config.encryption.keyring.clone();
        let request = VerifyOrder { shard, index, is_received, cluster, keyring, directory };
        let operation = StorageOperation::VerifyCheckpoint(Box::new(request));
        self.outputs.push(Output::Log(operation));
    }

    pub(crate) fn fail_replica(&mut self, shard: ShardId, reason: &str) {
        let message = format!("replica of shard {}: {reason}; shutting down", shard.0);
        self.lifecycle.fail(message);
    }

    pub(crate) fn shard_count(&self) -> usize {
        self.homes.len()
    }

    /// The core that owns a shard.
    pub(crate) fn owner_of(&self, shard: u16) -> u16 {
        self.homes[usize::from(shard)]
    }

    /// Takes the text of a password that is, or may become, the cluster's.
    pub(crate) fn offer_password(&mut self, password: &[u8]) {
        self.system.settings.offer_password(password);
        self.system.settings.apply_password(&mut self.config, &mut self.auth.users);
    }

    /// Sends an update about shard leaders to any core, including this one.
    pub(crate) fn send_spread_update(&mut self, core: u16, update: SpreadMessage) {
        match core == self.id {
            true => self.own_news.push(update),
            false => self.outbox.send(core, Message::Spread(Box::new(update))),
        }
    }

    pub(crate) fn has_local_updates(&self) -> bool {
        !self.own_news.is_empty()
    }

    pub(crate) fn take_local_updates(&mut self) -> Vec<SpreadMessage> {
        std::mem::take(&mut self.own_news)
    }

    pub(crate) fn local_shards(&self) -> std::ops::Range<u16> {
        self.local_shards.clone()
    }

    /// The owning core, by shard.
    pub(crate) fn shard_owners(&self) -> &[u16] {
        &self.homes
    }
}
