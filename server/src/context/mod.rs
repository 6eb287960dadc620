//! The context of a core's parts: ids, settings, clock, outbox and counters.
//!
//! - [`budget`]: the work of a turn. [`counting`]: commands and turns. [`pause`]: CLIENT PAUSE.
//! - [`system`]: the copy of users and libraries. [`tokens`]: logins by token.
//! - `audit`: events for the audit log.

mod audit;
pub mod budget;
pub mod counting;
pub mod pause;
pub mod system;
pub mod tokens;

use engine::rng::Rng;
use engine::settings::Settings;
use replication::fault::{Fault, is_planted};
use replication::ids::{Index, ShardId};
use replication::log::LogIdentity;
use sha2::{Digest, Sha256};

use crate::acl::failures::Failures;
use crate::acl::log::Log;
use crate::acl::table::Users;
use crate::config::Config;
use crate::config::shared::node::NodeSettings;
use crate::connection::Connection;
use crate::connection::login::Login;
use crate::machine::host::Host;
use crate::machine::io::{Now, Output};
use crate::machine::large::LargeWork;
use crate::mesh::lead::Word;
use crate::mesh::message::Message;
use crate::mesh::outbox::Outbox;
use crate::mesh::question::Question;
use crate::mesh::spread::SpreadNews;
use crate::metrics::measure::Measures;
use crate::metrics::stats::CoreStats;
use crate::metrics::turns::TurnMeter;
use crate::placement::home_of;
use crate::storage::orders::{StorageOperation, VerifyOrder};
use budget::Budget;
use pause::Pause;
use system::SystemCopy;
use tokens::Tokens;

/// Everything that any part may need.
pub struct Context {
    pub id: u16,
    /// The owner of the files; its `core` is of no account.
    pub node: LogIdentity,
    pub config: Config,
    /// The engine's part of the configuration, in its own form.
    pub settings: Settings,
    /// The core that owns each shard.
    pub homes: Vec<u16>,
    pub now: Now,
    pub rng: Rng,
    pub host: Box<dyn Host>,
    last_ticket: u64,

    /// For the runtime, and for other cores.
    pub outputs: Vec<Output<Message, StorageOperation>>,
    pub outbox: Outbox,
    /// For this core itself. Its flows take them in the turn of the groups.
    pub own_news: Vec<SpreadNews>,
    /// Leaders are spread, for the parts that do not know the groups.
    pub is_spread: bool,

    pub users: Users,
    pub failed_logins: Failures,
    pub acl_log: Log,
    pub tokens: Tokens,

    pub stats: CoreStats,
    pub measures: Measures,
    pub turn_meter: TurnMeter,

    pub budget: Budget,
    pub pause: Pause,
    pub system: SystemCopy,
    /// Another core takes our messages too slowly: clients wait.
    pub mesh_pressed: bool,
    /// Some client was stopped because too much waits for the log or for another core.
    pub was_pressed: bool,
    pub next_housekeeping_ns: u64,
    /// Housekeeping stopped at its bound: it goes on in the next turn.
    pub more_housekeeping: bool,

    /// Set by a shutdown: no new commands, stop once everything acknowledged is out.
    pub draining: bool,
    pub stopped: bool,
    /// The log has failed: only this text leaves the core.
    pub failure: Option<String>,
}

pub const COORDINATOR: u16 = 0;

/// The id of the data for clients. The real one seeds the hash of keys and the log's checksums.
pub fn public_id(cluster: u128) -> u128 {
    let digest = Sha256::digest(cluster.to_le_bytes());
    if cluster == 0 { 0 } else { u128::from_le_bytes(std::array::from_fn(|at| digest[at])) }
}

impl Context {
    pub fn new(
        id: u16,
        node: LogIdentity,
        config: Config,
        shard_count: usize,
        seed: u64,
        host: Box<dyn Host>,
    ) -> Context {
        Context {
            id,
            node,
            settings: config.engine_settings(),
            homes: (0..shard_count)
                .map(|shard| home_of(shard, shard_count, config.cores))
                .collect(),
            now: Now::default(),
            rng: Rng::new(seed),
            host,
            own_news: Vec::new(),
            is_spread: false,
            last_ticket: 0,
            outputs: Vec::new(),
            outbox: Outbox::new(id, config.cores),
            users: config.users(),
            failed_logins: Failures::default(),
            acl_log: Log::default(),
            tokens: Tokens::default(),
            stats: CoreStats::default(),
            measures: Measures::new(&config),
            turn_meter: TurnMeter::default(),
            budget: Budget::default(),
            pause: Pause::default(),
            system: SystemCopy { settings: NodeSettings::new(&config), ..SystemCopy::default() },
            mesh_pressed: false,
            was_pressed: false,
            next_housekeeping_ns: 0,
            more_housekeeping: false,
            draining: false,
            stopped: false,
            failure: None,
            config,
        }
    }

    /// Whether the log copies an entry of this length bit by bit.
    pub(crate) fn is_long_entry(&self, bytes: usize) -> bool {
        bytes / crate::limits::LONG_ENTRY_FACTOR >= self.settings.shared_bytes_min
    }

    /// Whether a follower applies these effects beside its core. At a stop nothing new begins.
    pub(crate) fn is_large_entry(&self, effects: &[u8]) -> bool {
        let least = self.config.large.command_elements;
        least > 0 && !self.draining && engine::effect::apply::has_elements(effects, least)
    }

    /// Keys or channels that a turn watches, subscribes or forgets for one client.
    pub(crate) fn piece_names(&self) -> usize {
        match self.config.large.command_elements {
            0 => usize::MAX,
            large => large.div_ceil(crate::limits::PIECES_PER_LARGE_COMMAND),
        }
    }

    /// Clients that a turn serves or lists. Each takes as long as four names.
    pub(crate) fn served_max(&self) -> usize {
        self.piece_names().div_ceil(4)
    }

    pub(crate) fn next_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }

    pub(crate) fn public_id(&self) -> u128 {
        public_id(self.node.cluster)
    }

    pub(crate) fn is_home(&self, shard: usize) -> bool {
        self.homes[shard] == self.id
    }

    pub(crate) fn is_coordinator(&self) -> bool {
        self.id == COORDINATOR
    }

    pub(crate) fn other_cores(&self) -> impl Iterator<Item = u16> + use<> {
        let own = self.id;
        (0..self.config.cores as u16).filter(move |core| *core != own)
    }

    /// The time of this turn, by the clock that leases are measured by.
    pub(super) fn lease_now_ns(&self) -> u64 {
        match is_planted(Fault::LeaseByWallClock) {
            true => self.now.unix_us as u64 * 1000,
            false => self.now.mono_ns,
        }
    }

    /// The end of a wait of so many milliseconds; 0 waits for ever.
    pub(crate) fn deadline_after(&self, timeout_ms: u64) -> Option<u64> {
        (timeout_ms > 0)
            .then(|| self.now.mono_ns.saturating_add(timeout_ms.saturating_mul(1_000_000)))
    }

    /// Whether a client has yet to give the password. As in Redis it need not once there is none.
    #[inline]
    pub(crate) fn is_unauthenticated(&self, connection: &Connection) -> bool {
        !connection.login.is_proven && !self.users.is_open()
    }

    /// The login of a new connection.
    pub(crate) fn first_login(&self) -> Login {
        Login::new(self.users.default_user(), self.users.is_open())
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

    /// Ascending.
    pub(crate) fn cores_with_shards(&self) -> Vec<u16> {
        let mut cores = self.homes.clone();
        cores.sort_unstable();
        cores.dedup();
        cores
    }

    pub(crate) fn run_beside(&mut self, work: LargeWork) {
        self.outputs.push(Output::Log(StorageOperation::RunLarge(work)));
    }

    pub(super) fn tell_others(&mut self, word: &Word) {
        for core in self.other_cores() {
            self.outbox.send(core, Message::Word(Box::new(word.clone())));
        }
    }

    /// The same where nobody waits for it.
    pub(crate) fn tell_others_of(&mut self, news: &Question) {
        let ticket = self.next_ticket();
        self.ask_others(ticket, news);
    }

    pub(crate) fn ask_others(&mut self, ticket: u64, question: &Question) {
        let (own, cores) = (self.id, self.config.cores as u16);
        for core in (0..cores).filter(|core| *core != own) {
            let question = question.clone();
            self.outbox.send(core, Message::Ask { from: own, ticket, question });
        }
    }

    #[inline]
    pub(crate) fn flush_outbox(&mut self) {
        self.outbox.flush(&mut self.outputs);
    }

    pub(crate) fn verify_checkpoint(&mut self, shard: ShardId, index: Index, is_received: bool) {
        let (cluster, directory) = (self.node.cluster, self.config.dir.clone());
        let keyring = self.config.encryption.keyring.clone();
        let order = VerifyOrder { shard, index, is_received, cluster, keyring, directory };
        let operation = StorageOperation::VerifyCheckpoint(Box::new(order));
        self.outputs.push(Output::Log(operation));
    }

    pub(crate) fn fail_replica(&mut self, shard: ShardId, why: &str) {
        let message = format!("replica of shard {}: {why}; the server stops", shard.0);
        self.failure.get_or_insert(message);
    }
}
